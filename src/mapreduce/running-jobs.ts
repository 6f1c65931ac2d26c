/**
 * RunningJobs owns the jobs that were started on this node, handed over to it or taken over by it. It runs each one
 * inline, with a Coordinator, or by handing it over to another node and following it there.
 *
 * Invariants:
 * 1. A job is coordinated by the node on which `run` was called, which need not run tasks itself, or by a node that
 *    took the job over after that one was gone.
 * 2. A client hands a job over at once if everything that the job needs is in the store.
 */
import { ClosedError, messageOf } from '../base/errors.js'
import { type LinkedSignal, linkSignals, sharedController, whenAborted } from '../base/signals.js'
import { JobCancelledError, JobFailedError } from './api/errors.js'
import { type JobEvent, JobEvents } from './api/events.js'
import type { CheckedOptions } from './api/job-options.js'
import type { JobResult } from './api/job-result.js'
import { Coordinator } from './coordinator/coordinator.js'
import { createSink } from './create-sink.js'
import { runInline } from './inline.js'
import type { JobSpec } from './protocol/record-messages.js'
import { heartbeatRequest, Method } from './protocol/task-messages.js'
import { JobMovedError, JobRecord, type OrphanedJob, type RecordOptions } from './record/job-record.js'
import { canRunAnywhere, canRunHere, jobOf, specOf } from './record/job-spec.js'
import { cancelRemoteJob, followRemoteJob, handOverJob } from './remote-job.js'
import { otherPeers, type RunnerSettings } from './runner-options.js'
import { coordinatorDirectory } from './worker/job-directories.js'
import type { WorkerService } from './worker/worker-service.js'

export const maxRunningJobs = 64
/** How long this node tries to cancel a job on another node. Both limits leave time for a takeover. */
const cancelTimeoutMs = { open: 20_000, closing: 10_000 }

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
interface JobRun extends JobOrigin {
  readonly jobId: string
  readonly job: CheckedOptions
  readonly events: JobEvents
}

export class RunningJobs {
  readonly #settings: RunnerSettings
  readonly #service: WorkerService
  readonly #directoryCleared: Promise<unknown>
  readonly #jobs = new Map<string, RunningJob>()
  /** The events of the jobs that ended last, because a follower may not have fetched all of them yet. */
  readonly #endedEvents = new Map<string, JobEvents>()
  /** Aborted on close, which detaches this node from the jobs that continue without it. */
  readonly #closing = sharedController()
  /** The jobs that this node coordinated until it closed, and must look for when it restarts. */
  readonly #released: string[] = []
  #isClosed = false

  /** @param directoryCleared resolves once the files of the node's previous incarnation are removed */
  constructor(settings: RunnerSettings, service: WorkerService, directoryCleared: Promise<unknown>) {
    this.#settings = settings
    this.#service = service
    this.#directoryCleared = directoryCleared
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

  /** Starts a job for a caller on this node. */
  start(jobId: string, job: CheckedOptions): RunningJob {
    return this.#launch(jobId, job, { hasRemoteCaller: false })
  }

  /** Starts a job that a client hands over, unless it is running already. Returns whether this node has the job. */
  acceptHandover(jobId: string, spec: JobSpec): boolean {
    if (this.#jobs.has(jobId)) return true
    if (this.#isClosed || this.isFull || !canRunAnywhere(spec)) return false
    this.#launch(jobId, jobOf(spec), { hasRemoteCaller: true })
    return true
  }

  /** Continues a job whose coordinator is gone, if this node can run it. Resolves to false to be called again later. */
  async takeOver(jobId: string, orphan: OrphanedJob, previousCoordinator: string): Promise<boolean> {
    if (this.#isClosed || this.#jobs.has(jobId) || this.isFull) return false
    if (!(await canRunHere(orphan.spec))) return true
    const record = await JobRecord.takeOver(this.#recordOptions(jobId), orphan)
    if (record === undefined) return false
    if (this.#isClosed) await record.release()
    else this.#launch(jobId, jobOf(orphan.spec), { record, previousCoordinator, hasRemoteCaller: true })
    return true
  }

  /** Follows a job through its record, wherever it runs. */
  observe(jobId: string): ObservedJob {
    const { runtime } = this.#settings
    const events = new JobEvents()
    const controller = sharedController()
    const startedMs = runtime.nowMs()
    const result = this.#follow(jobId, events, controller)
    const finish = (outcome: 'succeeded' | 'failed'): void =>
      events.emit({ type: 'job-finished', outcome, elapsedMs: runtime.nowMs() - startedMs })
    result.then(
      () => finish('succeeded'),
      () => finish('failed'),
    )
    return { events, result, controller }
  }

  #launch(jobId: string, job: CheckedOptions, origin: JobOrigin): RunningJob {
    const { runtime } = this.#settings
    const events = new JobEvents()
    const controller = sharedController()
    // The job starts in a later tick, so that a caller who iterates over the handle at once sees every event.
    const result = new Promise<void>((resolve) => runtime.defer(resolve)).then(() =>
      this.#run({ ...origin, jobId, job, events }, controller),
    )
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
    const { runtime } = this.#settings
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
      await this.#directoryCleared
      // A job that was taken over has a record already, which only its coordinator ends.
      if (run.record === undefined) stop.signal.throwIfAborted()
      const result = await this.#execute(run, stop)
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

  /** Chooses where the job runs: in this thread, on a node that it is handed over to, or coordinated from here. */
  async #execute(run: JobRun, stop: LinkedSignal): Promise<JobResult> {
    const { messenger, nodeId, peers, jobs, taskMemoryBytes, timing, prepareDirectory } = this.#settings
    const { jobId, job, events, hasRemoteCaller } = run
    if (job.engine === 'inline') {
      await prepareDirectory?.()
      return runInline({ ...this.#engineOptions(run), jobs, nodeId, taskMemoryBytes }, stop.signal)
    }
    const others = otherPeers(this.#settings)
    const spec = specOf(job)
    const isClient = others.length > 0 && others.length === peers().length
    if (run.record === undefined && isClient && canRunAnywhere(spec)) {
      const address = await handOverJob(messenger, { jobId, spec }, others, timing.nodeTimeoutMs, stop.signal)
      if (address !== undefined) return this.#follow(jobId, events, stop, address)
    }
    if (prepareDirectory !== undefined) await prepareDirectory()
    // A client that has handed a job over reads the result from the record, even if this is the only node.
    const needsRecord = others.length > 0 || hasRemoteCaller || job.detached
    return this.#coordinate(run, needsRecord ? spec : undefined, stop)
  }

  /** The options that the inline engine and the coordinator have in common. */
  #engineOptions({ jobId, job, events, record }: JobRun) {
    const { kv, placement, runtime, nodeDirectory } = this.#settings
    const directory = coordinatorDirectory(nodeDirectory, jobId)
    return {
      ...{ jobId, job, kv, placement, directory, runtime },
      makeSink: (keys: () => 'text' | 'bytes') => createSink(this.#settings, { jobId, job, directory, keys, record }),
      emit: (event: JobEvent) => events.emit(event),
    }
  }

  /**
   * Coordinates a job from this node. If the job moves to another node, a caller on this node follows it there.
   * @param spec what to record of a new job; undefined if the job needs no record
   */
  async #coordinate(run: JobRun, spec: JobSpec | undefined, stop: LinkedSignal): Promise<JobResult> {
    const { messenger, peers, timing } = this.#settings
    const { jobId, hasRemoteCaller, previousCoordinator } = run
    const coordination = linkSignals([stop.signal])
    const onMoved = (): void => coordination.abort(new JobMovedError(jobId))
    const stopWaiting = this.#whenClosed(onMoved)
    if (run.record !== undefined) run.record.onMoved = onMoved
    const record = run.record ?? (spec && JobRecord.begin(this.#recordOptions(jobId), spec, onMoved))
    const coordinator = new Coordinator({
      ...this.#engineOptions(run),
      ...{ messenger, peers, timing, record, hasRemoteCaller, previousCoordinator },
      linkLocalOutput: (name, path) => this.#service.linkOutput(jobId, name, path),
    })
    const running = this.#jobs.get(jobId)
    if (running !== undefined) running.coordinator = coordinator
    try {
      return await coordinator.run(coordination.signal)
    } catch (error) {
      if (!(error instanceof JobMovedError)) throw error
      // The entry would keep this node from taking the job back, should that become necessary.
      this.#jobs.delete(jobId)
      if (this.#isClosed) await this.#release(jobId, record)
      // No caller on this node waits for a job that was started elsewhere.
      if (run.record !== undefined || hasRemoteCaller) throw error
      return await this.#follow(jobId, run.events, stop)
    } finally {
      coordination.release()
      stopWaiting()
    }
  }

  /** Leaves a job to the other nodes. A heartbeat announces it to those that have not heard of it yet. */
  async #release(jobId: string, record: JobRecord | undefined): Promise<void> {
    const { messenger, peers, timing } = this.#settings
    const others = otherPeers(this.#settings)
    // Only a member of the cluster comes back to look for its jobs. A client does not.
    if (others.length < peers().length) this.#released.push(jobId)
    const payload = heartbeatRequest.encode({ jobId, session: 1 })
    const options = { timeoutMs: timing.nodeTimeoutMs }
    const heartbeats = others.map(({ address }) => messenger.request(address, Method.heartbeat, payload, options))
    await Promise.allSettled([record?.release(), ...heartbeats])
  }

  #recordOptions(jobId: string): RecordOptions {
    const { kv, runtime, nodeId, messenger, timing } = this.#settings
    const { signal } = this.#closing
    return { kv, runtime, timing: timing.record, jobId, nodeId, address: messenger.address, signal }
  }

  /** Waits for the result of a job that another node coordinates. A JobCancelledError on `stop` cancels it there. */
  async #follow(
    jobId: string,
    events: JobEvents,
    stop: Pick<LinkedSignal, 'signal' | 'abort'>,
    address?: string,
  ): Promise<JobResult> {
    const { kv, messenger, runtime, peers, timing } = this.#settings
    const options = {
      ...{ kv, messenger, runtime, peers, jobId, heartbeatMs: timing.heartbeatMs },
      // This is generous because all nodes may be restarting.
      orphanTimeoutMs: timing.coordinatorTimeoutMs * 4,
      emit: (event: JobEvent): void => events.emit(event),
    }
    const stopWaiting = this.#whenClosed(() =>
      stop.abort(new ClosedError(`The node is closed: job ${jobId} continues without it`)),
    )
    try {
      return await followRemoteJob(options, stop.signal, address)
    } catch (error) {
      const { reason } = stop.signal
      if (!(reason instanceof JobCancelledError)) throw reason ?? error
      const timeoutMs = this.#isClosed ? cancelTimeoutMs.closing : cancelTimeoutMs.open
      const result = await cancelRemoteJob(options, messageOf(reason.cause ?? reason), timeoutMs)
      if (result === undefined) throw reason
      return result
    } finally {
      stopWaiting()
    }
  }

  /** Calls `listener` when the node closes, or at once if it is closed. Returns a function that unregisters it. */
  #whenClosed(listener: () => void): () => void {
    if (!this.#isClosed) return whenAborted(this.#closing.signal, listener)
    listener()
    return () => {}
  }

  /**
   * Cancels the jobs that were started here and are not detached, and leaves all others to the remaining nodes.
   * Resolves to the ids of the jobs that this node must look for when it restarts.
   */
  async close(): Promise<readonly string[]> {
    this.#isClosed = true
    const reason = new ClosedError('The node is closed')
    for (const [jobId, { controller, isStartedHere, isDetached }] of this.#jobs)
      if (isStartedHere && !isDetached) controller.abort(new JobCancelledError(jobId, reason))
    this.#closing.abort(reason)
    await Promise.all([...this.#jobs.values()].map(({ ended }) => ended))
    return this.#released
  }
}
