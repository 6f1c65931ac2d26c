/**
 * JobProgress collects the statistics of a job and emits its events, for a coordinator or for the inline engine.
 *
 * Invariant: a task adds to the statistics once, however often it runs.
 */
import type { AttemptRecord } from '../api/errors.js'
import { type JobResult, StatsCollector } from '../api/job-result.js'
import type { OutputResult } from '../api/output.js'
import { withPosition } from '../plan/input-position.js'
import type { Outcome } from '../protocol/task-messages.js'
import type { JobContext } from './coordinator-options.js'
import { type ScheduledAttempt, type Task, type TaskId, taskName } from './task-state.js'

type ObservedAttempt = Pick<ScheduledAttempt, 'number' | 'nodeId' | 'startedMs' | 'isStarted'>

const noDurations = { done: 0, totalMs: 0 }

export class JobProgress {
  readonly stats = new StatsCollector()
  readonly #context: JobContext
  readonly #startedMs: number
  /** The number and total duration of successful attempts, by stage. */
  readonly #durations: { readonly done: number; readonly totalMs: number }[] = []

  /** @param previousMs how long the job ran under previous coordinators */
  constructor(context: JobContext, previousMs: number) {
    this.#context = context
    this.#startedMs = context.runtime.nowMs() - previousMs
  }

  /** The time since the job started, rounded to an integer for the journal. */
  get elapsedMs(): number {
    return Math.round(this.#msSince(this.#startedMs))
  }

  #msSince(timeMs: number): number {
    return this.#context.runtime.nowMs() - timeMs
  }

  /** The mean duration of the successful attempts of a stage, or 0 if there are none yet. */
  meanDurationMs(stage: number): number {
    const { done, totalMs } = this.#durations[stage] ?? noDurations
    return done === 0 ? 0 : totalMs / done
  }

  /** Adds the outcome of an attempt to the job's totals. */
  count(outcome: Outcome): void {
    if (outcome.kind === 'mapped') this.stats.addMap(outcome)
    else if (outcome.kind === 'reduced') this.stats.addReduce(outcome, outcome.length)
  }

  /** Adds the outcome to the totals, unless an earlier attempt of the task has been counted. */
  countOnce(task: Task, outcome: Outcome): void {
    if (!task.isCounted) this.count(outcome)
    task.isCounted = true
  }

  /** Emits `task-started` once for an attempt: on its node's response or on its report, whichever arrives first. */
  taskStarted(task: TaskId, attempt: ObservedAttempt): void {
    if (attempt.isStarted) return
    attempt.isStarted = true
    this.stats.totals.attempts++
    const { number, nodeId } = attempt
    this.#context.emit({ type: 'task-started', taskId: taskName(task), attempt: number, nodeId })
  }

  taskFinished(task: TaskId, { number, nodeId, startedMs }: ObservedAttempt, stage = 0): void {
    const durationMs = this.#msSince(startedMs)
    const { done, totalMs } = this.#durations[stage] ?? noDurations
    this.#durations[stage] = { done: done + 1, totalMs: totalMs + durationMs }
    this.#context.emit({ type: 'task-finished', taskId: taskName(task), attempt: number, nodeId, durationMs })
  }

  taskFailed(task: TaskId, failure: AttemptRecord, willRetryInMs: number | undefined): void {
    const { attempt, nodeId, code } = failure
    const message = withPosition(failure)
    this.stats.totals.retried++
    this.#context.emit({ type: 'task-failed', taskId: taskName(task), attempt, nodeId, code, message, willRetryInMs })
  }

  emitProgress(phase: 'map' | 'reduce', done: number, total: number): void {
    const bytes = phase === 'map' ? this.stats.totals.inputBytes : this.stats.totals.shuffledBytes
    this.#context.emit({ type: 'progress', phase, done, total, bytes, elapsedMs: this.#msSince(this.#startedMs) })
  }

  result(output: OutputResult, maps: number, reducers: number): JobResult {
    const { jobId, job } = this.#context
    return this.stats.result(job.id ?? jobId, output, maps, reducers, this.#msSince(this.#startedMs))
  }
}
