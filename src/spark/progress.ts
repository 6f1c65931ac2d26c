/** TaskProgress turns the ends of Spark's tasks into the progress of a job, and counts its attempts. */
import { systemRuntime } from '../base/runtime.js'
import type { StatsCollector } from '../mapreduce/api/job-result.js'
import type { Phase } from './messages.js'

export interface PhaseProgress {
  readonly phase: Phase
  readonly done: number
  readonly total: number
  readonly elapsedMs: number
  readonly remainingMs: number | undefined
}

export class TaskProgress {
  readonly #stats: StatsCollector
  readonly #onProgress: (progress: PhaseProgress) => void
  readonly #startedMs = systemRuntime.nowMs()
  #current: { phase: Phase; total: number; startedMs: number; done: Set<number> } | undefined

  constructor(stats: StatsCollector, onProgress: (progress: PhaseProgress) => void) {
    this.#stats = stats
    this.#onProgress = onProgress
  }

  get elapsedMs(): number {
    return systemRuntime.nowMs() - this.#startedMs
  }

  start(phase: Phase, total: number): void {
    this.#current = { phase, total, startedMs: this.elapsedMs, done: new Set() }
    this.#report()
  }

  /** A map may also end during the reduce phase, if its output was lost with an executor. */
  taskEnded(phase: Phase, partition: number, isSuccess: boolean): void {
    this.#stats.attempts++
    if (!isSuccess) this.#stats.retried++
    if (!isSuccess || phase !== this.#current?.phase) return
    this.#current.done.add(partition)
    this.#report()
  }

  #report(): void {
    const { phase, total, startedMs, done } = this.#current!
    const { elapsedMs } = this
    const remainingMs = done.size === 0 ? undefined : ((elapsedMs - startedMs) / done.size) * (total - done.size)
    this.#onProgress({ phase, done: done.size, total, elapsedMs, remainingMs })
  }
}
