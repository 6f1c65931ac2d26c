/**
 * JobProgress collects the statistics of a job at its coordinator, and emits the job's task and progress events.
 *
 * Invariant: a task adds to the statistics once, however often it runs.
 */
import type { AttemptRecord } from '../api/errors.js'
import { type JobResult, StatsCollector } from '../api/job-result.js'
import type { OutputResult } from '../api/output.js'
import { withPosition } from '../plan/input-position.js'
import type { Outcome } from '../protocol/task-messages.js'
import type { CoordinatorOptions } from './coordinator-options.js'
import { type ScheduledAttempt, type Task, taskName } from './task-state.js'
import type { TaskTable } from './task-table.js'

const noDurations = { done: 0, totalMs: 0 }

export class JobProgress {
  readonly stats = new StatsCollector()
  readonly #options: CoordinatorOptions
  readonly #startedMs: number
  /** The number and total duration of successful attempts, by stage. */
  readonly #durations: { readonly done: number; readonly totalMs: number }[] = []

  /** @param previousMs how long the job ran under previous coordinators */
  constructor(options: CoordinatorOptions, previousMs: number) {
    this.#options = options
    this.#startedMs = options.runtime.nowMs() - previousMs
  }

  /** The time since the job started, rounded to an integer for the journal. */
  get elapsedMs(): number {
    return Math.round(this.#msSince(this.#startedMs))
  }

  #msSince(timeMs: number): number {
    return this.#options.runtime.nowMs() - timeMs
  }

  /** The mean duration of the successful attempts of a stage, or 0 if there are none yet. */
  meanDurationMs(stage: number): number {
    const { done, totalMs } = this.#durations[stage] ?? noDurations
    return done === 0 ? 0 : totalMs / done
  }

  /** Adds the outcome of an attempt to the job's totals. */
  count(outcome: Outcome): void {
    const { stats } = this
    if (outcome.kind === 'failed') return
    stats.spilledBytes += outcome.spilledBytes
    stats.count(outcome.counters)
    if (outcome.kind === 'mapped') {
      stats.inputBytes += outcome.inputBytes
      stats.inputRecords += outcome.records
      stats.mapPairs += outcome.pairs
      stats.shuffledBytes += outcome.shuffledBytes ?? 0
    } else {
      stats.outputBytes += outcome.length
      stats.outputPairs += outcome.pairs
      stats.shuffledBytes += outcome.inputBytes
    }
  }

  /** Adds the outcome to the totals, unless an earlier attempt of the task has been counted. */
  countOnce(task: Task, outcome: Outcome): void {
    if (!task.isCounted) this.count(outcome)
    task.isCounted = true
  }

  /** Emits `task-started` once for an attempt: on its node's response or on its report, whichever arrives first. */
  taskStarted(task: Task, attempt: ScheduledAttempt): void {
    if (attempt.isStarted) return
    attempt.isStarted = true
    this.stats.attempts++
    const { number, nodeId } = attempt
    this.#options.emit({ type: 'task-started', taskId: taskName(task), attempt: number, nodeId })
  }

  taskFinished(table: TaskTable, task: Task): void {
    const { number, nodeId, startedMs } = task.current as ScheduledAttempt
    const durationMs = this.#msSince(startedMs)
    const stage = table.stageOf(task)
    const { done, totalMs } = this.#durations[stage] ?? noDurations
    this.#durations[stage] = { done: done + 1, totalMs: totalMs + durationMs }
    this.#options.emit({ type: 'task-finished', taskId: taskName(task), attempt: number, nodeId, durationMs })
  }

  taskFailed(task: Task, failure: AttemptRecord, willRetryInMs: number | undefined): void {
    const { attempt, nodeId, code } = failure
    const message = withPosition(failure)
    this.stats.retried++
    this.#options.emit({ type: 'task-failed', taskId: taskName(task), attempt, nodeId, code, message, willRetryInMs })
  }

  emitProgress(table: TaskTable, phase: 'map' | 'reduce'): void {
    const [done, total, bytes] =
      phase === 'map'
        ? [table.mapsDone, table.maps.length, this.stats.inputBytes]
        : [table.reducesDone, table.reduces.length, this.stats.shuffledBytes]
    this.#options.emit({ type: 'progress', phase, done, total, bytes, elapsedMs: this.#msSince(this.#startedMs) })
  }

  /** Builds the job's result. It shares its `warnings` array with `stats`, so that cleanup can still add to it. */
  result(output: OutputResult, maps: number): JobResult {
    const { jobId, job } = this.#options
    const stats = this.stats.finish(maps, job.reducers, this.#msSince(this.#startedMs))
    return { jobId, output, counters: { ...this.stats.counters }, stats, warnings: this.stats.warnings }
  }
}
