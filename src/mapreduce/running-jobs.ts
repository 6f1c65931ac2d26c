/**
 * RunningJobs owns the jobs that were started on this node, handed over to it or taken over by it: their events, time
 * limits and cancellation.
 *
 * Invariant: a job is listed, and can be cancelled, from the call that starts it, while its dispatcher may still load.
 */
import { ClosedError, InvalidArgumentError } from '../base/errors.js'
import { type LinkedSignal, linkSignals, sharedController, whenAborted } from '../base/signals.js'
import { yieldTick } from '../base/waiting.js'
import { JobCancelledError, JobFailedError } from './api/errors.js'
import { JobEvents } from './api/events.js'
import type { CheckedOptions } from './api/job-options.js'
import type { JobResult } from './api/job-result.js'
import type { RunnerContext } from './api/runner-context.js'
import type { Coordinator } from './coordinator/coordinator.js'
import type { JobRecord } from './record/job-record.js'

const maxRunningJobs = 64

const keptEndedJobs = 8

export interface JobObserver {
  readonly events: JobEvents
  /** Aborting it with a JobCancelledError cancels the job. */
  readonly controller: AbortController
}

/** What a JobHandle needs of a job, wherever the job runs. */
export interface ObservedJob extends JobObserver {
  readonly result: Promise<JobResult>
}

export interface RunningJob extends ObservedJob {
  readonly name: string
  readonly id: string | undefined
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
  startOrAttach(job: CheckedOptions, observer: JobObserver): Promise<JobResult>
  find(id: string, observer: JobObserver): Promise<JobResult>
}

const newObserver = (): JobObserver => ({ events: new JobEvents(), controller: sharedController() })

export class RunningJobs {
  readonly #context: RunnerContext
  readonly #dispatcher: () => Promise<Dispatcher>
  readonly #jobs = new Map<string, RunningJob>()
  /** The jobs that callers on this node have started or attached to by their `id`. */
  readonly #byId = new Map<string, ObservedJob & { readonly name: string }>()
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

  /** Throws if a caller on this node cannot start another job. */
  checkCapacity(): void {
    if (this.#isClosed) throw new ClosedError('The node is closed')
    if (this.isFull)
      throw new InvalidArgumentError(`${maxRunningJobs} jobs are already running from this node: wait for one to end`)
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

  /** Returns the names of the jobs that callers on this node have started, by the ids of their handles. */
  started(): [jobId: string, name: string][] {
    const unnamed = this.entries().filter(([, { id, isStartedHere }]) => isStartedHere && id === undefined)
    return [...unnamed, ...this.#byId].map(([jobId, { name }]) => [jobId, name])
  }

  /** A job that this node has taken over may move again, so it is followed through its record like a remote one. */
  find(id: string): ObservedJob {
    const running = this.#jobs.get(id)
    if (running?.isStartedHere) return running
    return this.#byId.get(id) ?? this.#observe((dispatcher, observer) => dispatcher.find(id, observer))
  }

  startOrAttach(id: string, job: CheckedOptions): ObservedJob {
    const observed = this.#observe((dispatcher, observer) => dispatcher.startOrAttach(job, observer))
    const { signal } = job
    const cancel = (): void => observed.controller.abort(new JobCancelledError(id, signal?.reason))
    if (signal?.aborted) cancel()
    const stopListening = signal && whenAborted(signal, cancel)
    const isFirst = !this.#byId.has(id)
    if (isFirst) this.#byId.set(id, { ...observed, name: job.job })
    const forget = (): void => {
      stopListening?.()
      if (isFirst) this.#byId.delete(id)
    }
    observed.result.then(forget, forget)
    return observed
  }

  #observe(follow: (dispatcher: Dispatcher, observer: JobObserver) => Promise<JobResult>): ObservedJob {
    const { runtime } = this.#context
    const observer = newObserver()
    const startedMs = runtime.nowMs()
    const result = this.#dispatcher().then((dispatcher) => follow(dispatcher, observer))
    const finish = (outcome: 'succeeded' | 'failed' | 'cancelled'): void =>
      observer.events.emit({ type: 'job-finished', outcome, elapsedMs: runtime.nowMs() - startedMs })
    result.then(
      () => finish('succeeded'),
      (error) => finish(error instanceof JobCancelledError ? 'cancelled' : 'failed'),
    )
    return { ...observer, result }
  }

  launch(jobId: string, job: CheckedOptions, origin: JobOrigin, { events, controller } = newObserver()): RunningJob {
    const { runtime } = this.#context
    // The job starts in a later tick, so that a caller who iterates over the handle at once sees every event.
    const result = yieldTick(runtime).then(() => this.#run({ ...origin, jobId, job, events }, controller))
    const running: RunningJob = {
      name: job.job,
      id: job.id,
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
    for (const [jobId, { controller, isStartedHere, isDetached, coordinator }] of this.#jobs)
      if (isStartedHere && !isDetached && !coordinator?.isWriting)
        controller.abort(new JobCancelledError(jobId, reason))
    this.#closing.abort(reason)
    await Promise.all([...this.#jobs.values()].map(({ ended }) => ended))
  }
}
