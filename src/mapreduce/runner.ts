/**
 * JobRunner: a node's MapReduce. Works for the jobs of other nodes, and runs those that are started here.
 *
 * Invariants:
 * 1. A job is coordinated by the runner on which `run` was called, which need not run tasks itself, or by one that took
 *    it over when that was gone. A client hands its jobs over at once, when all that they need is in the store.
 * 2. Temporary files lie in a folder of this runner's own, which is cleared when it starts and removed when it closes.
 * 3. After `close` no thread, timer or file of it is left, but for jobs that go on: an empty folder, and what the tasks
 *    of those that are detached have made.
 */
import { mkdir, rmdir } from 'node:fs/promises'
import { availableParallelism } from 'node:os'
import { dirname, join } from 'node:path'
import { ClosedError, InvalidArgumentError, messageOf, QuorateError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { sharedController, whenAborted } from '../base/signals.js'
import type { KV } from '../engine/kv/kv.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import { readyJobs } from './api/built-in-jobs.js'
import { JobCancelledError, JobFailedError } from './api/errors.js'
import { type JobEvent, JobEvents } from './api/events.js'
import { isJobName } from './api/job.js'
import { JobHandle } from './api/job-handle.js'
import { type CheckedOptions, checkJob, type JobOptions, type JobResult } from './api/job-options.js'
import type { JobOutput, Sink } from './api/output.js'
import type { JobName, NeededParams } from './api/registered-jobs.js'
import { Coordinator, type CoordinatorTiming } from './coordinator/coordinator.js'
import { runInline } from './inline.js'
import { ArraySink } from './output/array-sink.js'
import { FolderSink } from './output/directory-sink.js'
import { KvSink } from './output/kv-sink.js'
import { type ClaimTiming, defaultClaimTiming } from './output/output-claim.js'
import type { Placement } from './plan/placement.js'
import { refuseCyclicKeys } from './plan/plan-keys.js'
import { Loopback } from './protocol/loopback.js'
import {
  adoptReply,
  adoptRequest,
  cancelRequest,
  copyReply,
  copyRequest,
  followReply,
  followRequest,
  type JobSpec,
  RecordMethod,
  startReply,
  startRequest,
} from './protocol/record-messages.js'
import {
  beatRequest,
  inputRequest,
  Method,
  reportReply,
  reportRequest,
  sourceMessage,
  sourceRequest,
} from './protocol/task-messages.js'
import {
  defaultRecordTiming,
  JobMovedError,
  JobRecord,
  type OrphanedJob,
  type RecordOptions,
  type RecordTiming,
} from './record/job-record.js'
import { canRunHere, isAnywhere, jobOf, specOf } from './record/job-spec.js'
import { Takeovers } from './record/takeovers.js'
import { cancelFollowed, followJob, followWaitMs } from './remote-job.js'
import { copyBytes } from './util/byte-builder.js'
import { clearFolder, type EarlierJobs, folderOfNode } from './worker/job-directories.js'
import { type PeerAddress, WorkerService } from './worker/worker-service.js'

export interface JobRunnerOptions {
  readonly messenger: MessengerFace
  readonly kv: KV
  /** Where `kv` keeps its keys. Without it any node maps any of them. */
  readonly placement?: Placement
  readonly nodeId: string
  /** The nodes of the cluster that may run tasks, this one included if it may. Asked again and again: it may change. */
  readonly peers: () => readonly PeerAddress[]
  /** The jobs that this node can run, beside those that are always there: modules by the names of their jobs. */
  readonly jobs?: Readonly<Record<string, URL>>
  /** Where temporary files may be put; `quorate-jobs` is made in it. */
  readonly temporaryFolder: string
  /** Awaited before a job that is run from here puts anything there. */
  readonly prepareFolder?: () => Promise<void>
  readonly runtime?: Runtime
  /** Worker threads; 0: only coordinates. Default: the processors of the machine. */
  readonly workers?: number
  /** JavaScript heap of a worker thread, in bytes: user code that takes more loses its thread. Default 512 MiB. */
  readonly threadHeapBytes?: number
  /** Memory of a task for what it groups, in bytes. Default 64 MiB. */
  readonly taskMemoryBytes?: number
  /** Outputs of tasks that are kept in memory, over all jobs, in bytes; more goes to files. Default 16 MiB. */
  readonly outputMemoryBytes?: number
  readonly timing?: Partial<JobTiming>
}

export interface JobTiming extends CoordinatorTiming {
  /** A node that hears nothing of a job's coordinator for so long drops the job. */
  readonly coordinatorTimeoutMs: number
  /** How a job tells in the store that it has a coordinator, and how long its record stays. */
  readonly record: RecordTiming
  /** How an unfinished output in the store tells that its job lives. */
  readonly claim: ClaimTiming
}

/**
 * Heartbeats each 500 ms, a node is given up after 3 s, a coordinator after 15 s, a job without any node after 30 s.
 */
export const defaultJobTiming: JobTiming = {
  heartbeatMs: 500,
  nodeTimeoutMs: 3000,
  noWorkersTimeoutMs: 30_000,
  backupAfterMs: 10_000,
  coordinatorTimeoutMs: 15_000,
  record: defaultRecordTiming,
  claim: defaultClaimTiming,
}

const maxJobsAtOnce = 64
/** How long it is tried to cancel a job of another node: a takeover fits into both. */
const cancelMs = { open: 20_000, closing: 10_000 }

/** A job that runs, as the node says that coordinates it. */
export interface JobStatus {
  readonly jobId: string
  /** The name of the job. */
  readonly job: string
  readonly phase: 'map' | 'reduce'
  /** Tasks of this phase. */
  readonly done: number
  readonly total: number
  readonly elapsedMs: number
}

interface RunningJob {
  readonly job: string
  readonly startedMs: number
  readonly events: JobEvents
  readonly controller: AbortController
  readonly result: Promise<JobResult>
  readonly ended: Promise<unknown>
  /** It was started here. */
  readonly isOwn: boolean
  readonly isDetached: boolean
  /** Undefined: another node has it. */
  coordinator: Coordinator | undefined
}

/** How this node came to a job. */
interface Beginning {
  /** Of a job that another node has begun. */
  readonly record?: JobRecord | undefined
  readonly earlierNode?: string | undefined
  /** Somebody on another node waits for the result. */
  readonly isWanted: boolean
}

export class JobRunner {
  readonly #options: JobRunnerOptions
  readonly #runtime: Runtime
  readonly #timing: JobTiming
  readonly #folder: string
  readonly #messenger: Loopback
  readonly #service: WorkerService
  readonly #jobs = new Map<string, RunningJob>()
  /** Lets go of the jobs that go on without this node. */
  readonly #closing = sharedController()
  /** Those of them that it has coordinated. */
  readonly #released: string[] = []
  readonly #takeovers: Takeovers
  readonly #cleared: Promise<EarlierJobs>
  #closed = false

  constructor(options: JobRunnerOptions) {
    const { workers = availableParallelism() } = options
    const jobs = { ...readyJobs, ...options.jobs }
    for (const [name, url] of Object.entries(jobs)) {
      if (!isJobName(name)) throw new InvalidArgumentError(`${name} cannot be the name of a job`, 'INVALID_JOB')
      if (!isUrl(url))
        throw new InvalidArgumentError(
          `job ${name} must be registered by the URL of its module, got ${describe(url)}`,
          'INVALID_JOB',
        )
    }
    if (!Number.isSafeInteger(workers) || workers < 0 || workers > 1024)
      throw new InvalidArgumentError(`workers must be a whole number from 0 to 1024`)
    const { taskMemoryBytes = 1 } = options
    if (!Number.isSafeInteger(taskMemoryBytes) || taskMemoryBytes < 1)
      throw new InvalidArgumentError('taskMemoryBytes must be a whole number of bytes')
    this.#options = { ...options, jobs }
    this.#runtime = options.runtime ?? systemRuntime
    this.#timing = { ...defaultJobTiming, ...options.timing }
    this.#folder = folderOfNode(options.temporaryFolder, options.nodeId)
    this.#cleared = clearFolder(this.#folder)
    this.#cleared.catch(() => {})
    const { kv, nodeId, peers } = options
    const messenger = new Loopback(options.messenger, nodeId)
    this.#messenger = messenger
    this.#service = new WorkerService({
      ...{ messenger, kv, nodeId, peers, jobs, workers, folder: join(this.#folder, 'tasks'), runtime: this.#runtime },
      placement: options.placement,
      incarnation: Buffer.from(this.#runtime.randomBytes(8)).toString('hex'),
      coordinatorTimeoutMs: this.#timing.coordinatorTimeoutMs,
      threadHeapBytes: options.threadHeapBytes ?? 512 * 1024 * 1024,
      taskMemoryBytes: options.taskMemoryBytes ?? 64 * 1024 * 1024,
      outputMemoryBytes: options.outputMemoryBytes ?? 16 * 1024 * 1024,
      claimTiming: this.#timing.claim,
      kept: this.#cleared.then(
        ({ kept }) => kept,
        () => new Map(),
      ),
      detachedTimeoutMs: this.#timing.record.keepMs,
      onBeat: (jobId, coordinator) => this.#takeovers.heard(jobId, coordinator),
      onEnd: (jobId) => this.#takeovers.forget(jobId),
      ownFilesOf: async (jobId, taskId) => this.#jobs.get(jobId)?.coordinator?.filesOf(taskId, true),
    })
    this.#takeovers = new Takeovers({
      ...{ kv, runtime: this.#runtime, silenceMs: this.#timing.nodeTimeoutMs },
      takeOver: (jobId, job, earlierNode) => this.#takeOver(jobId, job, earlierNode),
    })
    const { nodeTimeoutMs, heartbeatMs } = this.#timing
    // A cluster that shows no sign of jobs is not searched for them.
    const hasJobs = Object.keys(options.jobs ?? {}).length > 0 && workers > 0
    void this.#cleared.then(
      ({ coordinated, kept }) => {
        for (const [jobId, prefix] of coordinated) if (prefix !== undefined) this.#service.discardOutput(prefix, jobId)
        if (hasJobs || coordinated.size + kept.size > 0) this.#takeovers.lookForOrphans(nodeTimeoutMs)
      },
      () => {},
    )
    if (hasJobs) {
      options.messenger.onPeerState?.((address, state, lostId) => {
        if (state === 'lost' && peers().some((peer) => peer.id === lostId || peer.address === address))
          this.#takeovers.lookForOrphans(heartbeatMs)
      })
    }
    this.#serveOthers(messenger)
    messenger.handle(Method.report, async (from, payload) => {
      const report = reportRequest.decode(payload)
      const answer = (await this.#jobs.get(report.jobId)?.coordinator?.report(from, report)) ?? 'unknown'
      return reportReply.encode({ answer })
    })
    messenger.handle(Method.source, async (_from, payload) => {
      const { jobId, taskId } = sourceRequest.decode(payload)
      const coordinator = this.#jobs.get(jobId)?.coordinator
      return sourceMessage.encode({ files: await coordinator?.filesOf(taskId, false) })
    })
    messenger.handle(Method.input, (_from, payload) => {
      const { jobId, taskId, offset, length } = inputRequest.decode(payload)
      const coordinator = this.#jobs.get(jobId)?.coordinator
      if (coordinator === undefined) throw new QuorateError('UNKNOWN_JOB', `no job ${jobId} here`, false)
      return coordinator.readInput(taskId, offset, length)
    })
  }

  get #others(): PeerAddress[] {
    return this.#options.peers().filter(({ id }) => id !== this.#options.nodeId)
  }

  /** Calls back when the node closes, or at once. Returns how to wait no longer. */
  #whenClosed(act: () => void): () => void {
    if (!this.#closed) return whenAborted(this.#closing.signal, act)
    act()
    return () => {}
  }

  /**
   * Starts a job on the cluster, coordinated from here.
   *
   * ```ts
   * const job = runner.run({ job: 'word-count', input: fromKv({ prefix: 'doc/' }), output: toArray() })
   * const { output } = await job.result()
   * ```
   *
   * @throws InvalidArgumentError when an option is wrong; everything later comes with `result()`.
   */
  run<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    const checked = checkJob(options)
    if (this.#closed) throw new ClosedError('the node is closed')
    if (this.#jobs.size >= maxJobsAtOnce)
      throw new InvalidArgumentError(`${maxJobsAtOnce} jobs are running from here already`)
    if (checked.input.kind === 'kv' && checked.output.kind === 'kv')
      refuseCyclicKeys(checked.input.prefix, checked.output.prefix)
    if (checked.detached && (checked.engine === 'inline' || specOf(checked).input.kind === 'own'))
      throw new InvalidArgumentError('a job that reads a stream or a list, or runs inline, cannot be detached')
    const jobId = Buffer.from(this.#runtime.randomBytes(16)).toString('hex')
    return this.#launch(jobId, checked, { isWanted: false }) as JobHandle<Output>
  }

  /**
   * A job of any node by its id: its progress, its result, and `cancel`. A result is kept for ten minutes; that of a
   * `toArray` only when it is small, or when the node that started the job is gone.
   */
  job(jobId: string): JobHandle {
    if (typeof jobId !== 'string' || !/^[0-9a-f]{32}$/.test(jobId))
      throw new InvalidArgumentError(`Expected \`jobId\` to be the id of a job, got ${describe(jobId)}`)
    if (this.#closed) throw new ClosedError('the node is closed')
    const own = this.#jobs.get(jobId)
    // One that was taken over may move on.
    if (own?.isOwn) return this.#handleOf(jobId, own)
    if (own === undefined && this.#others.length === 0) this.#takeovers.lookNow(jobId)
    const events = new JobEvents()
    const controller = sharedController()
    const startedMs = this.#runtime.nowMs()
    const result = this.#follow(jobId, events, controller)
    const finish = (outcome: 'succeeded' | 'failed'): void =>
      events.emit({ type: 'job-finished', outcome, elapsedMs: this.#runtime.nowMs() - startedMs })
    result.then(
      () => finish('succeeded'),
      () => finish('failed'),
    )
    return this.#handleOf(jobId, { events, result, controller })
  }

  #handleOf(
    jobId: string,
    { events, result, controller }: Pick<RunningJob, 'events' | 'result' | 'controller'>,
  ): JobHandle {
    const cancel = (reason: unknown): void => controller.abort(new JobCancelledError(jobId, reason))
    return new JobHandle({ jobId, events, result, cancel })
  }

  #launch(jobId: string, checked: CheckedOptions, how: Beginning): JobHandle {
    const events = new JobEvents()
    const controller = sharedController()
    // Started in a later turn, so that whoever iterates at once sees every event.
    const result = new Promise<void>((resolve) => this.#runtime.defer(resolve)).then(() =>
      this.#run(jobId, checked, events, controller, how),
    )
    const running: RunningJob = {
      ...{ job: checked.job, startedMs: this.#runtime.nowMs(), events, result, isOwn: !how.isWanted },
      ...{ isDetached: checked.detached, controller, ended: result.catch(() => {}), coordinator: undefined },
    }
    this.#jobs.set(jobId, running)
    return this.#handleOf(jobId, running)
  }

  /** What other nodes ask of the jobs that are coordinated here. */
  #serveOthers(messenger: Loopback): void {
    messenger.handle(RecordMethod.adopt, async (from, payload) =>
      adoptReply.encode(await this.#service.adopt(from, adoptRequest.decode(payload))),
    )
    messenger.handle(RecordMethod.copy, async (from, payload) =>
      // What it says is kept for longer than the message lives.
      copyReply.encode({ isKept: await this.#service.copy(from, copyRequest.decode(copyBytes(payload))) }),
    )
    messenger.handle(RecordMethod.start, async (_from, payload) => {
      const { jobId, spec } = startRequest.decode(payload)
      if (!this.#jobs.has(jobId)) {
        if (this.#closed || this.#jobs.size >= maxJobsAtOnce || !isAnywhere(spec))
          return startReply.encode({ isTaken: false })
        this.#launch(jobId, jobOf(spec), { isWanted: true })
      }
      return startReply.encode({ isTaken: true })
    })
    messenger.handle(RecordMethod.follow, async (_from, payload) => {
      const { jobId, seen } = followRequest.decode(payload)
      const job = this.#jobs.get(jobId)
      if (job === undefined) return followReply.encode({ isOver: true, seen, progress: undefined })
      const { events } = job
      await events.after(seen, (end) => this.#runtime.schedule(followWaitMs, end))
      return followReply.encode({ isOver: events.isOver, seen: events.changes, progress: events.progress })
    })
    messenger.handle(RecordMethod.cancel, async (_from, payload) => {
      const { jobId, reason } = cancelRequest.decode(payload)
      const job = this.#jobs.get(jobId)
      job?.controller.abort(new JobCancelledError(jobId, new Error(reason)))
      await job?.ended
      return new Uint8Array(0)
    })
  }

  /** The jobs that are coordinated here and run now. */
  running(): JobStatus[] {
    return [...this.#jobs].map(([jobId, { job, startedMs, events }]) => {
      const { phase = 'map', done = 0, total = 0 } = events.progress ?? {}
      return { jobId, job, phase, done, total, elapsedMs: Math.round(this.#runtime.nowMs() - startedMs) }
    })
  }

  async #run(
    jobId: string,
    checked: CheckedOptions,
    events: JobEvents,
    controller: AbortController,
    how: Beginning,
  ): Promise<JobResult> {
    const startedMs = this.#runtime.nowMs() - (how.record?.journal.at(-1)?.elapsedMs ?? 0)
    const { signal, timeoutMs } = checked
    const onAbort = (): void => controller.abort(new JobCancelledError(jobId, signal?.reason))
    const cancelTimer =
      timeoutMs === undefined
        ? (): void => {}
        : this.#runtime.schedule(Math.max(1, startedMs + timeoutMs - this.#runtime.nowMs()), () =>
            controller.abort(new JobFailedError('JOB_TIMEOUT', `the job took more than ${timeoutMs} ms`, jobId)),
          )
    let outcome: 'succeeded' | 'failed' | 'cancelled' = 'failed'
    let stopListening = (): void => {}
    try {
      if (signal?.aborted) onAbort()
      else if (signal !== undefined) stopListening = whenAborted(signal, onAbort)
      await this.#cleared
      controller.signal.throwIfAborted()
      const result = await this.#runEngine(jobId, checked, events, controller, how)
      outcome = 'succeeded'
      return result
    } catch (error) {
      if (error instanceof JobCancelledError) outcome = 'cancelled'
      throw error
    } finally {
      cancelTimer()
      stopListening()
      // Unless this node has taken it up again.
      if (this.#jobs.get(jobId)?.events === events) this.#jobs.delete(jobId)
      events.emit({ type: 'job-finished', outcome, elapsedMs: this.#runtime.nowMs() - startedMs })
    }
  }

  async #runEngine(
    jobId: string,
    job: CheckedOptions,
    events: JobEvents,
    controller: AbortController,
    how: Beginning,
  ): Promise<JobResult> {
    const { signal } = controller
    const { kv, placement, nodeId, peers, jobs = {} } = this.#options
    const folder = join(this.#folder, 'coordinated', jobId)
    const shared = {
      ...{ jobId, job, kv, placement, folder, runtime: this.#runtime },
      makeSink: (keys: () => 'text' | 'bytes') => this.#makeSink(jobId, job, folder, keys, how.record),
      emit: (event: Parameters<JobEvents['emit']>[0]) => events.emit(event),
    }
    if (job.engine === 'inline') {
      await this.#options.prepareFolder?.()
      return runInline(
        { ...shared, jobs, nodeId, taskMemoryBytes: this.#options.taskMemoryBytes ?? 64 * 1024 * 1024 },
        signal,
      )
    }
    const others = this.#others
    const spec = specOf(job)
    if (how.record === undefined && others.length > 0 && others.length === peers().length && isAnywhere(spec)) {
      const address = await this.#handOver(jobId, spec, others, signal)
      if (address !== undefined) return this.#follow(jobId, events, controller, address)
    }
    if (this.#options.prepareFolder !== undefined) await this.#options.prepareFolder()
    const moving = sharedController()
    if (signal.aborted) moving.abort(signal.reason)
    const stopListening = whenAborted(signal, () => moving.abort(signal.reason))
    const onMoved = (): void => moving.abort(new JobMovedError(jobId))
    const stopWaiting = this.#whenClosed(onMoved)
    if (how.record !== undefined) how.record.onMoved = onMoved
    // Whoever has handed a job over reads its result from the record, also where there is no other node.
    const isAlone = others.length === 0 && !how.isWanted && !job.detached
    const record = how.record ?? (isAlone ? undefined : JobRecord.begin(this.#recordOptions(jobId), spec, onMoved))
    const coordinator = new Coordinator({
      ...{ ...shared, messenger: this.#messenger, peers, timing: this.#timing, record, isWanted: how.isWanted },
      earlierNode: how.earlierNode,
      takeOwn: (name, path) => this.#service.handOver(jobId, name, path),
    })
    const running = this.#jobs.get(jobId)
    if (running !== undefined) running.coordinator = coordinator
    try {
      return await coordinator.run(moving.signal)
    } catch (error) {
      if (!(error instanceof JobMovedError)) throw error
      // Not kept from taking it back, should it have to.
      this.#jobs.delete(jobId)
      if (this.#closed) await this.#release(jobId, record)
      // Nobody here waits for the job of another node.
      if (how.record !== undefined || how.isWanted) throw error
      return await this.#follow(jobId, events, controller)
    } finally {
      stopListening()
      stopWaiting()
    }
  }

  /** Leaves a job to the other nodes, which may not have heard of it yet. */
  async #release(jobId: string, record: JobRecord | undefined): Promise<void> {
    // A client does not come back.
    if (this.#others.length < this.#options.peers().length) this.#released.push(jobId)
    const payload = beatRequest.encode({ jobId, session: 1 })
    const limit = { timeoutMs: this.#timing.nodeTimeoutMs }
    const told = this.#others.map(({ address }) => this.#messenger.request(address, Method.beat, payload, limit))
    await Promise.allSettled([record?.release(), ...told])
  }

  #recordOptions(jobId: string): RecordOptions {
    const { kv, nodeId } = this.#options
    const { address } = this.#messenger
    return {
      ...{ kv, runtime: this.#runtime, timing: this.#timing.record },
      jobId,
      nodeId,
      address,
      signal: this.#closing.signal,
    }
  }

  /** Lets a node of the cluster coordinate a job. Gives its address; undefined when none does. */
  async #handOver(
    jobId: string,
    spec: JobSpec,
    members: readonly PeerAddress[],
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const payload = startRequest.encode({ jobId, spec })
    for (const { address } of members) {
      try {
        // Without the signal: a job that was taken has to be cancelled there.
        const options = { timeoutMs: this.#timing.nodeTimeoutMs }
        const reply = await this.#messenger.request(address, RecordMethod.start, payload, options)
        if (startReply.decode(reply).isTaken) return address
      } catch {
        // Away or full. Should it have begun all the same, the record has one of them only.
        signal.throwIfAborted()
      }
    }
    return undefined
  }

  /** The result of a job that another node coordinates; cancels it with the signal. */
  async #follow(jobId: string, events: JobEvents, controller: AbortController, address?: string): Promise<JobResult> {
    const { signal } = controller
    const { heartbeatMs, coordinatorTimeoutMs } = this.#timing
    const emit = (event: JobEvent): void => events.emit(event)
    const options = {
      ...{ kv: this.#options.kv, messenger: this.#messenger, runtime: this.#runtime, peers: this.#options.peers },
      // All nodes may be on their way back.
      ...{ jobId, heartbeatMs, patienceMs: coordinatorTimeoutMs * 4, emit },
    }
    const stopWaiting = this.#whenClosed(() =>
      controller.abort(new ClosedError(`the node is closed: job ${jobId} goes on without it`)),
    )
    try {
      return await followJob(options, signal, address)
    } catch (error) {
      const { reason } = signal
      if (!(reason instanceof JobCancelledError)) throw reason ?? error
      const timeoutMs = this.#closed ? cancelMs.closing : cancelMs.open
      const result = await cancelFollowed(options, messageOf(reason.cause ?? reason), timeoutMs)
      if (result === undefined) throw reason
      return result
    } finally {
      stopWaiting()
    }
  }

  /** Goes on with a job whose coordinator is gone. False: not now. */
  async #takeOver(jobId: string, job: OrphanedJob, earlierNode: string): Promise<boolean> {
    if (this.#closed || this.#jobs.has(jobId) || this.#jobs.size >= maxJobsAtOnce) return false
    if (!(await canRunHere(job.spec))) return true
    const record = await JobRecord.takeOver(this.#recordOptions(jobId), job)
    if (record === undefined) return false
    if (this.#closed) await record.release()
    else this.#launch(jobId, jobOf(job.spec), { record, earlierNode, isWanted: true })
    return true
  }

  #makeSink(
    jobId: string,
    { job, output }: CheckedOptions,
    folder: string,
    keys: () => 'text' | 'bytes',
    record: JobRecord | undefined,
  ): Sink {
    const { kv, nodeId } = this.#options
    switch (output.kind) {
      case 'folder':
        return new FolderSink(output, { name: job, id: jobId, folder, epoch: record?.epoch ?? 1 })
      case 'array':
        return new ArraySink(output, { folder: join(folder, 'parts'), jobId, keys })
      case 'kv': {
        const claim = {
          kv,
          prefix: output.prefix,
          generation: jobId,
          nodeId,
          job,
          runtime: this.#runtime,
          timing: this.#timing.claim,
        }
        const isContinued = record !== undefined && record.journal.length > 0
        return new KvSink(output, { claim, folder: join(folder, 'parts'), jobId, keys, isContinued })
      }
    }
  }

  /**
   * Cancels the jobs that were started here, leaves those that are detached or were taken over to others, drops those
   * that it works for, stops all threads and removes all temporary files. Idempotent.
   */
  async close(): Promise<void> {
    this.#closed = true
    const reason = new ClosedError('the node is closed')
    this.#takeovers.close()
    for (const [jobId, { controller, isOwn, isDetached }] of this.#jobs)
      if (isOwn && !isDetached) controller.abort(new JobCancelledError(jobId, reason))
    this.#closing.abort(reason)
    await Promise.all([...this.#jobs.values()].map(({ ended }) => ended))
    await this.#service.close()
    await clearFolder(this.#folder)
    // So it looks for them when it is back: all other nodes may be closed, too.
    for (const jobId of this.#released)
      await mkdir(join(this.#folder, 'coordinated', jobId), { recursive: true }).catch(() => {})
    // The folder that runners share goes with the last of them; while there is another one it is not empty.
    await rmdir(dirname(this.#folder)).catch(() => {})
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

/** Whether a value is a URL, of whatever realm. */
function isUrl(value: unknown): value is URL {
  return Object.prototype.toString.call(value) === '[object URL]'
}
