/**
 * JobDispatcher runs each of a node's RunningJobs: inline, with a Coordinator, or by handing it over to another node
 * and following it there.
 *
 * Invariants:
 * 1. A job is coordinated by the node on which `run` was called, which need not run tasks itself, or by a node that
 *    took the job over after that one was gone.
 * 2. A client hands a job over at once if everything that the job needs is in the store.
 */

import { join } from 'node:path'
import { ClosedError, messageOf } from '../base/errors.js'
import { type LinkedSignal, linkSignals, whenAborted } from '../base/signals.js'
import { JobCancelledError } from './api/errors.js'
import type { JobEvent, JobEvents } from './api/events.js'
import type { JobResult } from './api/job-result.js'
import type { RunnerContext } from './api/runner-context.js'
import { Coordinator } from './coordinator/coordinator.js'
import type { JobContext } from './coordinator/coordinator-options.js'
import { runInline } from './inline.js'
import { ArraySink } from './output/array-sink.js'
import { DirectorySink } from './output/directory-sink.js'
import { KvSink } from './output/kv-sink.js'
import type { Sink } from './output/sink.js'
import { Method } from './protocol/methods.js'
import type { JobSpec } from './protocol/record-messages.js'
import { heartbeatRequest } from './protocol/task-messages.js'
import { JobMovedError, JobRecord, type OrphanedJob, type RecordOptions } from './record/job-record.js'
import { canRunAnywhere, canRunHere, jobOf, specOf } from './record/job-spec.js'
import { cancelRemoteJob, followRemoteJob, handOverJob } from './remote-job.js'
import { otherPeers } from './runner-options.js'
import type { JobRun, RunningJobs } from './running-jobs.js'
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

  constructor(context: RunnerContext, jobs: RunningJobs, service: WorkerService) {
    this.#context = context
    this.#jobs = jobs
    this.#service = service
  }

  /** Starts a job that a client hands over, unless it is running already. Returns whether this node has the job. */
  acceptHandover(jobId: string, spec: JobSpec): boolean {
    if (this.#jobs.get(jobId) !== undefined) return true
    if (this.#jobs.isClosed || this.#jobs.isFull || !canRunAnywhere(spec)) return false
    this.#jobs.launch(jobId, jobOf(spec), { hasRemoteCaller: true })
    return true
  }

  /** Continues a job whose coordinator is gone, if this node can run it. Resolves to false to be called again later. */
  async takeOver(jobId: string, orphan: OrphanedJob, previousCoordinator: string): Promise<boolean> {
    if (this.#jobs.isClosed || this.#jobs.get(jobId) !== undefined || this.#jobs.isFull) return false
    if (!(await canRunHere(orphan.spec))) return true
    const record = await JobRecord.takeOver(this.#recordOptions(jobId), orphan)
    if (record === undefined) return false
    if (this.#jobs.isClosed) await record.release()
    else this.#jobs.launch(jobId, jobOf(orphan.spec), { record, previousCoordinator, hasRemoteCaller: true })
    return true
  }

  /** Chooses where the job runs: in this thread, on a node that it is handed over to, or coordinated from here. */
  async execute(run: JobRun, stop: LinkedSignal): Promise<JobResult> {
    const { peers, prepareDirectory } = this.#context
    const { jobId, job, events, hasRemoteCaller } = run
    if (job.engine === 'inline') {
      await prepareDirectory?.()
      return runInline(this.#contextOf(run), stop.signal)
    }
    const others = otherPeers(this.#context)
    const spec = specOf(job)
    const isClient = others.length > 0 && others.length === peers().length
    if (run.record === undefined && isClient && canRunAnywhere(spec)) {
      const address = await handOverJob(this.#context, { jobId, spec }, others, stop.signal)
      if (address !== undefined) return this.follow(jobId, events, stop, address)
    }
    if (prepareDirectory !== undefined) await prepareDirectory()
    // A client that has handed a job over reads the result from the record, even if this is the only node.
    const needsRecord = others.length > 0 || hasRemoteCaller || job.detached
    return this.#coordinate(run, needsRecord ? spec : undefined, stop)
  }

  #contextOf(run: JobRun): JobContext {
    const { jobId, job, events } = run
    const directory = coordinatorDirectory(this.#context.nodeDirectory, jobId)
    const makeSink = (keys: 'text' | 'bytes') => createSink(this.#context, run, directory, keys)
    return { ...this.#context, jobId, job, directory, makeSink, emit: (event) => events.emit(event) }
  }

  /**
   * Coordinates a job from this node. If the job moves to another node, a caller on this node follows it there.
   * @param spec what to record of a new job; undefined if the job needs no record
   */
  async #coordinate(run: JobRun, spec: JobSpec | undefined, stop: LinkedSignal): Promise<JobResult> {
    const { jobId, hasRemoteCaller, previousCoordinator } = run
    const coordination = linkSignals([stop.signal])
    const onMoved = (): void => coordination.abort(new JobMovedError(jobId))
    const stopWaiting = this.#whenClosed(onMoved)
    if (run.record !== undefined) run.record.onMoved = onMoved
    const record = run.record ?? (spec && JobRecord.begin(this.#recordOptions(jobId), spec, onMoved))
    const coordinator = new Coordinator({
      ...this.#contextOf(run),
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
      // The entry would keep this node from taking the job back, should that become necessary.
      this.#jobs.forget(jobId)
      if (this.#jobs.isClosed) await this.#release(jobId, record)
      // No caller on this node waits for a job that was started elsewhere.
      if (run.record !== undefined || hasRemoteCaller) throw error
      return await this.follow(jobId, run.events, stop)
    } finally {
      coordination.release()
      stopWaiting()
    }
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

  #recordOptions(jobId: string): RecordOptions {
    const { messenger, timing } = this.#context
    return { ...this.#context, timing: timing.record, jobId, address: messenger.address, signal: this.#jobs.closing }
  }

  /** Waits for the result of a job that another node coordinates. A JobCancelledError on `stop` cancels it there. */
  async follow(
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

/** Creates the sink that receives a job's output. `directory` is the job's temporary directory on this node. */
function createSink(context: RunnerContext, run: JobRun, directory: string, keys: 'text' | 'bytes'): Sink {
  const { jobId, record } = run
  const { job, output } = run.job
  switch (output.kind) {
    case 'folder':
      return new DirectorySink(output, { name: job, id: jobId, directory, epoch: record?.epoch ?? 1 })
    case 'array':
      return new ArraySink(output, { directory: join(directory, 'parts'), jobId, keys })
    case 'kv': {
      const lock = { ...context, prefix: output.prefix, generation: jobId, job, timing: context.timing.claim }
      const isContinued = record !== undefined && record.journal.length > 0
      return new KvSink(output, { lock, directory: join(directory, 'parts'), jobId, keys, isContinued })
    }
  }
}
