/**
 * JobDispatcher runs each of a node's RunningJobs: inline, with a Coordinator, or by handing it over to another node
 * and following it there. For a job with an `id`, it first looks for a run to attach to.
 *
 * Invariants:
 * 1. A job is coordinated by the node on which `run` was called, which need not run tasks itself, or by a node that
 *    took the job over after that one was gone.
 * 2. A client hands a job over at once if everything that the job needs is in the store.
 */

import { join } from 'node:path'
import { ClosedError, messageOf } from '../base/errors.js'
import { retry } from '../base/retry.js'
import { type LinkedSignal, linkSignals, sharedController, whenAborted } from '../base/signals.js'
import { isUrl } from '../base/urls.js'
import { JobCancelledError } from './api/errors.js'
import type { JobEvent, JobEvents } from './api/events.js'
import { type CheckedOptions, isGeneratedId } from './api/job-options.js'
import type { JobResult } from './api/job-result.js'
import type { RunnerContext } from './api/runner-context.js'
import { sourcesOf } from './api/store-input.js'
import { Coordinator } from './coordinator/coordinator.js'
import type { JobContext } from './coordinator/coordinator-options.js'
import { runInline } from './inline.js'
import { checkScheme, ObjectAccess } from './objects/object-access.js'
import { ObjectSink } from './objects/object-sink.js'
import { ArraySink } from './output/array-sink.js'
import { DirectorySink } from './output/directory-sink.js'
import { KvSink } from './output/kv-sink.js'
import type { Sink } from './output/sink.js'
import { countsOf } from './plan/reduce-tasks.js'
import { Method } from './protocol/methods.js'
import type { JobSpec } from './protocol/record-messages.js'
import { heartbeatRequest } from './protocol/task-messages.js'
import { dropReservation, latestRun, reserveRun } from './record/job-ids.js'
import { JobMovedError, JobRecord, recordOptionsOf } from './record/job-record.js'
import { canRunAnywhere, needsModule, specOf, urlsOf } from './record/job-spec.js'
import { cancelRemoteJob, followRemoteJob, handOverJob, unknownJob } from './remote-job.js'
import { otherPeers } from './runner-options.js'
import type { JobObserver, JobRun, RunningJobs } from './running-jobs.js'
import { declaredViews } from './task/job-views.js'
import { loadJob } from './task/run-task.js'
import { storeRetry } from './util/store-retry.js'
import { ViewSink } from './view-output/view-sink.js'
import { coordinatorDirectory } from './worker/job-directories.js'
import type { WorkerService } from './worker/worker-service.js'

/** How long this node tries to cancel a job on another node. Both limits leave time for a takeover. */
const cancelTimeoutMs = { open: 20_000, closing: 10_000 }

export class JobDispatcher {
  /** The jobs that this node coordinated until it closed, and must look for when it restarts. */
  readonly released: string[] = []
  readonly #context: RunnerContext
  readonly #jobs: RunningJobs
  readonly #service: WorkerService
  /** Makes this node take a job over if it has no coordinator. */
  readonly #monitor: (jobId: string) => void

  constructor(context: RunnerContext, jobs: RunningJobs, service: WorkerService, monitor: (jobId: string) => void) {
    this.#monitor = monitor
    this.#context = context
    this.#jobs = jobs
    this.#service = service
  }

  /** Chooses where the job runs: in this thread, on a node that it is handed over to, or coordinated from here. */
  async execute(run: JobRun, stop: LinkedSignal): Promise<JobResult> {
    const { peers, prepareDirectory, placement } = this.#context
    const { jobId, job, events, hasRemoteCaller } = run
    if (!hasRemoteCaller) await this.#admit(job, stop.signal)

    if (job.engine === 'inline') {
      await prepareDirectory?.()
      return runInline(this.#contextOf(run), stop.signal)
    }

    const others = otherPeers(this.#context)
    const spec = specOf(job)
    // A member is among its own peers, and a client is not.
    const isClient = others.length > 0 && others.length === peers().length
    if (run.record === undefined && isClient && canRunAnywhere(spec)) {
      const address = await handOverJob(this.#context, { jobId, spec, reducers: countsOf(job) }, others, stop.signal)
      if (address !== undefined) return this.#follow(jobId, events, stop, address)
    }

    if (prepareDirectory !== undefined) await prepareDirectory()
    // Clients find a job by its record, even if this is the only node.
    const isCluster = others.length > 0 || hasRemoteCaller || placement !== undefined
    const needsRecord = isCluster || job.detached || job.output.kind === 'view'
    return this.#coordinate(run, needsRecord ? spec : undefined, stop)
  }

  /** Runs a job that has an `id`, or follows the one that is already running under it. */
  async startOrAttach(job: CheckedOptions, observer: JobObserver): Promise<JobResult> {
    const { runtime } = this.#context
    const { events, controller } = observer
    // The handle's signal does not stop the search, because a cancellation must reach a job that is running.
    const signal = this.#jobs.closing
    await this.#admit(job, signal)
    const reserve = () => reserveRun(this.#context, specOf(job), signal)
    const { jobId, isNew } = await retry({ ...storeRetry, runtime, signal }, reserve)
    if (!isNew) {
      this.#monitor(jobId)
      return this.#follow(jobId, events, controller)
    }
    try {
      this.#jobs.checkCapacity()
      return await this.#jobs.launch(jobId, job, { hasRemoteCaller: false }, observer).result
    } catch (error) {
      if (!this.#jobs.isClosed) await dropReservation(this.#context, jobId).catch(() => {})
      throw error
    }
  }

  /** Follows the latest run of the job with a generated or a chosen id. */
  async find(id: string, { events, controller }: JobObserver): Promise<JobResult> {
    const { kv, runtime } = this.#context
    const latest = () => latestRun(kv, id)
    const jobId = (await retry({ ...storeRetry, runtime, signal: this.#jobs.closing }, latest)) ?? id
    if (!isGeneratedId(jobId)) throw unknownJob(id)
    if (otherPeers(this.#context).length === 0) this.#monitor(jobId)
    return this.#follow(jobId, events, controller)
  }

  /** Refuses a new job that this node may not run, and makes one that relies on the cluster's map wait for it. */
  async #admit(job: CheckedOptions, signal: AbortSignal): Promise<void> {
    const { id, input, output } = job
    const access = new ObjectAccess(this.#context.jobStorage)
    for (const url of urlsOf(job)) {
      checkScheme(url, output.kind === 'folder' && url === output.path ? 'output' : 'input')
      await access.locate(url)
    }
    if (id !== undefined || input.kind === 'ranges' || output.kind === 'view')
      await this.#context.placement?.ready?.(signal)
    for (const { checkBounds } of [...sourcesOf(input), ...(output.kind === 'view' ? [output] : [])])
      if (checkBounds) await retry({ ...storeRetry, runtime: this.#context.runtime, signal }, () => checkBounds(signal))
  }

  #contextOf(run: JobRun, record?: JobRecord, moved?: AbortSignal): JobContext {
    const { jobId, job, events } = run
    const directory = coordinatorDirectory(this.#context.nodeDirectory, jobId)
    const makeSink = (keys: 'text' | 'bytes') =>
      createSink({ ...this.#context, jobId, job, directory, record, moved }, keys)
    return { ...this.#context, jobId, job, directory, makeSink, emit: (event) => events.emit(event) }
  }

  /**
   * Coordinates a job from this node. If the job moves to another node, a caller on this node follows it there.
   * @param spec what to record of a new job; undefined if the job needs no record
   */
  async #coordinate(run: JobRun, spec: JobSpec | undefined, stop: LinkedSignal): Promise<JobResult> {
    const { jobId, hasRemoteCaller, previousCoordinator } = run
    // The job moves when this node closes, or when its record shows that another node has taken it over.
    const moved = sharedController()
    const coordination = linkSignals([stop.signal, moved.signal])
    const onMoved = (): void => moved.abort(new JobMovedError(jobId))
    const stopWaiting = this.#whenClosed(onMoved)
    if (run.record !== undefined) run.record.onMoved = onMoved
    const record =
      run.record ??
      (spec &&
        JobRecord.begin(recordOptionsOf(this.#context, jobId, this.#jobs.closing), spec, onMoved, countsOf(run.job)))
    const coordinator = new Coordinator({
      ...this.#contextOf(run, record, moved.signal),
      record,
      hasRemoteCaller,
      previousCoordinator,
      linkLocalOutput: (name, path) => this.#service.linkOutput(jobId, name, path),
    })
    const running = this.#jobs.get(jobId)
    if (running !== undefined) running.coordinator = coordinator
    try {
      return await coordinator.run(coordination.signal)
    } catch (error) {
      if (!(error instanceof JobMovedError)) throw error
      return await this.#afterMove(run, record, stop, error)
    } finally {
      coordination.release()
      stopWaiting()
    }
  }

  /** Gives up a job that another node continues, and follows it there if its caller is on this node. */
  async #afterMove(
    run: JobRun,
    record: JobRecord | undefined,
    stop: LinkedSignal,
    error: JobMovedError,
  ): Promise<JobResult> {
    const { jobId } = run
    // The entry would keep this node from taking the job back, should that become necessary.
    this.#jobs.forget(jobId)
    if (this.#jobs.isClosed) await this.#release(jobId, record)
    const wasStartedElsewhere = run.record !== undefined || run.hasRemoteCaller
    if (wasStartedElsewhere) throw error
    return this.#follow(jobId, run.events, stop)
  }

  /** Leaves a job to the other nodes. A heartbeat announces it to those that have not heard of it yet. */
  async #release(jobId: string, record: JobRecord | undefined): Promise<void> {
    const { messenger, peers, timing } = this.#context
    const others = otherPeers(this.#context)
    // Only a member of the cluster comes back to look for its jobs. A client does not.
    if (others.length < peers().length) this.released.push(jobId)
    const payload = heartbeatRequest.encode({ jobId, session: 1 })
    const options = { timeoutMs: timing.nodeTimeoutMs }
    const heartbeats = others.map(({ address }) => messenger.request(address, Method.heartbeat, payload, options))
    await Promise.allSettled([record?.release(), ...heartbeats])
  }

  /** Waits for the result of a job that another node coordinates. A JobCancelledError on `stop` cancels it there. */
  async #follow(
    jobId: string,
    events: JobEvents,
    stop: Pick<LinkedSignal, 'signal' | 'abort'>,
    address?: string,
  ): Promise<JobResult> {
    const options = { ...this.#context, jobId, emit: (event: JobEvent) => events.emit(event) }
    const stopWaiting = this.#whenClosed(() =>
      stop.abort(new ClosedError(`The node is closed: job ${jobId} continues without it`)),
    )
    try {
      return await followRemoteJob(options, stop.signal, address)
    } catch (error) {
      const { reason } = stop.signal
      if (!(reason instanceof JobCancelledError)) throw reason ?? error
      const timeoutMs = this.#jobs.isClosed ? cancelTimeoutMs.closing : cancelTimeoutMs.open
      const result = await cancelRemoteJob(options, messageOf(reason.cause ?? reason), timeoutMs)
      if (result === undefined) throw reason
      return result
    } finally {
      stopWaiting()
    }
  }

  /** Calls `listener` when the node closes, or at once if it is closed. Returns a function that unregisters it. */
  #whenClosed(listener: () => void): () => void {
    if (!this.#jobs.isClosed) return whenAborted(this.#jobs.closing, listener)
    listener()
    return () => {}
  }
}

interface SinkContext extends Omit<JobContext, 'makeSink' | 'emit'> {
  readonly record: JobRecord | undefined
  /** Aborts when another node must continue the job. */
  readonly moved: AbortSignal | undefined
}

/** Creates the sink that receives a job's output. */
function createSink(context: SinkContext, keys: 'text' | 'bytes'): Sink {
  const { jobId, record } = context
  const { job, output } = context.job
  const directory = join(context.directory, 'parts')
  switch (output.kind) {
    case 'folder': {
      const writer = { name: job, id: jobId, epoch: record?.epoch ?? 1 }
      return isUrl(output.path)
        ? new ObjectSink(output, new ObjectAccess(context.jobStorage), { ...writer, directory })
        : new DirectorySink(output, { ...writer, directory: context.directory })
    }
    case 'array':
      return new ArraySink(output, { directory, jobId, keys })
    case 'kv': {
      const lock = { ...context, prefix: output.prefix, generation: jobId, job, timing: context.timing.claim }
      const isContinued = record !== undefined && record.journal.length > 0
      return new KvSink(output, { lock, directory, jobId, keys, isContinued })
    }
    case 'view': {
      const loadView = async () => {
        if (output.declaration !== undefined || !needsModule(context.job)) return output.declaration
        return (await declaredViews(await loadJob(context.jobs[job]!.href, job), 'writes')).get(undefined)
      }
      return new ViewSink(output, { ...context, directory, loadView })
    }
  }
}
