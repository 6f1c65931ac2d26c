/**
 * RunningJobs owns the jobs that were started on this node, handed over to it or taken over by it: their events, time
 * limits and cancellation.
 *
 * Invariant: a job is listed, and can be cancelled, from the call that starts it, while its dispatcher may still load.
 */
import { ClosedError } from '../base/errors.js'
import { type LinkedSignal, linkSignals, sharedController, whenAborted } from '../base/signals.js'
import { yieldTick } from '../base/waiting.js'
import { JobCancelledError, JobFailedError } from './api/errors.js'
import { JobEvents } from './api/events.js'
import type { CheckedOptions } from './api/job-options.js'
import type { JobResult } from './api/job-result.js'
import type { RunnerContext } from './api/runner-context.js'
import type { Coordinator } from './coordinator/coordinator.js'
import type { JobRecord } from './record/job-record.js'

export const maxRunningJobs = 64

const keptEndedJobs = 8

/** What a JobHandle needs of a job, wherever the job runs. */
export interface ObservedJob {
  readonly events: JobEvents
  /** Aborting it with a JobCancelledError cancels the job. */
  readonly controller: AbortController
  readonly result: Promise<JobResult>
}

export interface RunningJob extends ObservedJob {
  readonly name: string
  readonly startedMs: number
  /** Resolves when `result` has settled, and never rejects. */
  readonly ended: Promise<unknown>
  readonly isStartedHere: boolean
  readonly isDetached: boolean
  /** Undefined unless this node coordinates the job. */
  coordinator: Coordinator | undefined
}

/** How a job came to this node. */
interface JobOrigin {
  /** Whether a caller on another node waits for the result. */
  readonly hasRemoteCaller: boolean
  /** The record of a job that this node has taken over. */
  readonly record?: JobRecord
  readonly previousCoordinator?: string
}

/** One execution of a job on this node. */
export interface JobRun extends JobOrigin {
  readonly jobId: string
  readonly job: CheckedOptions
  readonly events: JobEvents
}

/** The part of JobDispatcher that runs a job, or follows it on another node. */
interface Dispatcher {
  execute(run: JobRun, stop: LinkedSignal): Promise<JobResult>
  follow(jobId: string, events: JobEvents, stop: AbortController): Promise<JobResult>
}

export class RunningJobs {
  readonly #context: RunnerContext
  readonly #dispatcher: () => Promise<Dispatcher>
  readonly #jobs = new Map<string, RunningJob>()
  /** The events of the jobs that ended last, because a follower may not have fetched all of them yet. */
  readonly #endedEvents = new Map<string, JobEvents>()
  /** Aborted on close, which detaches this node from the jobs that continue without it. */
  readonly #closing = sharedController()
  #isClosed = false

  constructor(context: RunnerContext, dispatcher: () => Promise<Dispatcher>) {
    this.#context = context
    this.#dispatcher = dispatcher
  }

  get closing(): AbortSignal {
    return this.#closing.signal
  }

  get isClosed(): boolean {
    return this.#isClosed
  }

  get isFull(): boolean {
    return this.#jobs.size >= maxRunningJobs
  }

  get(jobId: string): RunningJob | undefined {
    return this.#jobs.get(jobId)
  }

  /** Returns the events of a job that is running or has just ended. */
  eventsOf(jobId: string): JobEvents | undefined {
    return this.#jobs.get(jobId)?.events ?? this.#endedEvents.get(jobId)
  }

  entries(): [jobId: string, job: RunningJob][] {
    return [...this.#jobs]
  }

  forget(jobId: string): void {
    this.#jobs.delete(jobId)
  }

  /** Follows a job through its record, wherever it runs. */
  observe(jobId: string): ObservedJob {
    const { runtime } = this.#context
    const events = new JobEvents()
    const controller = sharedController()
    const startedMs = runtime.nowMs()
    const result = this.#dispatcher().then((dispatcher) => dispatcher.follow(jobId, events, controller))
    const finish = (outcome: 'succeeded' | 'failed'): void =>
      events.emit({ type: 'job-finished', outcome, elapsedMs: runtime.nowMs() - startedMs })
    result.then(
      () => finish('succeeded'),
      () => finish('failed'),
    )
    return { events, result, controller }
  }

  launch(jobId: string, job: CheckedOptions, origin: JobOrigin): RunningJob {
    const { runtime } = this.#context
    const events = new JobEvents()
    const controller = sharedController()
    // The job starts in a later tick, so that a caller who iterates over the handle at once sees every event.
    const result = yieldTick(runtime).then(() => this.#run({ ...origin, jobId, job, events }, controller))
    const running: RunningJob = {
      name: job.job,
      startedMs: runtime.nowMs(),
      events,
      controller,
      result,
      ended: result.catch(() => {}),
      isStartedHere: !origin.hasRemoteCaller,
      isDetached: job.detached,
      coordinator: undefined,
    }
    this.#jobs.set(jobId, running)
    return running
  }

  /** Runs a job under its time limit and its caller's signal, and emits `job-finished`. */
  async #run(run: JobRun, controller: AbortController): Promise<JobResult> {
    const { runtime } = this.#context
    const { jobId, events } = run
    const { signal, timeoutMs } = run.job
    const startedMs = runtime.nowMs() - (run.record?.journal.at(-1)?.elapsedMs ?? 0)
    const stop = linkSignals([controller.signal], {
      runtime,
      timeoutMs: timeoutMs === undefined ? undefined : Math.max(1, startedMs + timeoutMs - runtime.nowMs()),
      reason: () =>
        new JobFailedError('JOB_TIMEOUT', `The job took more than ${timeoutMs} ms, which is its time limit`, jobId),
    })
    const cancel = (): void => stop.abort(new JobCancelledError(jobId, signal?.reason))
    let outcome: 'succeeded' | 'failed' | 'cancelled' = 'failed'
    let stopListening = (): void => {}
    try {
      if (signal?.aborted) cancel()
      else if (signal !== undefined) stopListening = whenAborted(signal, cancel)
      const dispatcher = await this.#dispatcher()
      // A job that was taken over has a record already, which only its coordinator ends.
      if (run.record === undefined) stop.signal.throwIfAborted()
      const result = await dispatcher.execute(run, stop)
      outcome = 'succeeded'
      return result
    } catch (error) {
      if (error instanceof JobCancelledError) outcome = 'cancelled'
      throw error
    } finally {
      stop.release()
      stopListening()
      // If this node has taken the job over again, the entry belongs to that newer run.
      if (this.#jobs.get(jobId)?.events === events) this.#jobs.delete(jobId)
      if (run.hasRemoteCaller) this.#endedEvents.set(jobId, events)
      if (this.#endedEvents.size > keptEndedJobs) this.#endedEvents.delete(this.#endedEvents.keys().next().value!)
      events.emit({ type: 'job-finished', outcome, elapsedMs: runtime.nowMs() - startedMs })
    }
  }

  /** Cancels the jobs that were started here and are not detached, and leaves all others to the remaining nodes. */
  async close(): Promise<void> {
    this.#isClosed = true
    const reason = new ClosedError('The node is closed')
    for (const [jobId, { controller, isStartedHere, isDetached }] of this.#jobs)
      if (isStartedHere && !isDetached) controller.abort(new JobCancelledError(jobId, reason))
    this.#closing.abort(reason)
    await Promise.all([...this.#jobs.values()].map(({ ended }) => ended))
  }
}
