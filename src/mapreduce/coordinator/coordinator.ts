/**
 * Coordinator runs one job from one node, usually the node that started it. It finds worker nodes, plans the input,
 * waits for the tasks, commits the output and cleans up. `Scheduler`, `ReportHandler` and `PartCollector` run the tasks
 * in between. Progress goes into the job's record, from which another node continues if this one dies (recovery.ts).
 *
 * Invariants:
 * 1. The output is committed only when every reduce is done.
 * 2. However the job ends, its nodes are notified, its temporary files are removed, and an uncommitted output is rolled
 *    back.
 * 3. A result comes from one snapshot and one version of the job. If either is gone, the job starts over.
 */

import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import { ClosedError, InvalidArgumentError, messageOf, QuorateError, UnavailableError } from '../../base/errors.js'
import { isTransient, retry } from '../../base/retry.js'
import { linkSignals, sharedController } from '../../base/signals.js'
import type { Sender } from '../../transport/rpc/messenger.js'
import type { RecordKind } from '../api/data-formats.js'
import { JobFailedError, jobChangedCode } from '../api/errors.js'
import { recordsOf } from '../api/job.js'
import { isOnlyInProcess, stagesOf } from '../api/job-options.js'
import type { JobResult } from '../api/job-result.js'
import { limits } from '../api/limits.js'
import type { OutputResult } from '../api/output.js'
import { placeMarker, removeMarker } from '../output/job-marker.js'
import type { Sink } from '../output/sink.js'
import { mapsByShard } from '../plan/placement.js'
import { type JobPlan, planInput } from '../plan/plan-input.js'
import { withCounts } from '../plan/reduce-tasks.js'
import { digestOf } from '../plan/split-files.js'
import type { Split, SplitFiles } from '../plan/splits.js'
import { Method } from '../protocol/methods.js'
import { endRequest, type Outcome, type Report } from '../protocol/task-messages.js'
import { encodeError, encodeRejection, encodeResult, withJob } from '../record/job-outcome.js'
import { JobMovedError, unrecordedWarning } from '../record/job-record.js'
import { directoryOf } from '../record/job-spec.js'
import type { JobDescription } from '../task/run-task.js'
import { describeDiskFull } from '../util/disk-full.js'
import { storeRetry } from '../util/store-retry.js'
import { checkViews } from './check-views.js'
import type { CoordinatorOptions } from './coordinator-options.js'
import type { SchedulingContext } from './dispatcher.js'
import { JobProgress } from './job-progress.js'
import { OutputCopies } from './output-copies.js'
import { PartCollector } from './part-collector.js'
import { PlannedJob } from './planned-job.js'
import { describePlan, Recovery } from './recovery.js'
import { hasEnded, ReportHandler, type Verdict } from './report-handler.js'
import { Scheduler } from './scheduler.js'
import type { MapTask } from './task-state.js'
import { type WorkerNode, WorkerNodes } from './worker-nodes.js'

/** The components that run the tasks. They exist once the job is planned and, after a takeover, recovered. */
interface Execution {
  readonly planned: PlannedJob
  readonly scheduler: Scheduler
  readonly collector: PartCollector
  readonly reports: ReportHandler
  /** Undefined if no other node could continue the job, which makes copies useless. */
  readonly copies: OutputCopies | undefined
}

export class Coordinator {
  readonly #options: CoordinatorOptions
  readonly #nodes: WorkerNodes
  #progress: JobProgress
  /** Defined if another node coordinated the job before, until the job starts over. */
  #recovery: Recovery | undefined
  /** The reason for each time that the job has started over. */
  #restarts: readonly string[]
  /** Aborted when the job ends on this node, for any reason. */
  readonly #stopped = sharedController()
  #onDescribed: (description: JobDescription) => void = () => {}
  /** Rejects the promise that `#run` is waiting for. */
  #fail: (error: unknown) => void = () => {}
  /** The sink, until its output is committed. */
  #sink: Sink | undefined
  #plan: (JobPlan & { readonly records: RecordKind }) | undefined
  #execution: Execution | undefined
  readonly #loop: ControlLoop

  constructor(options: CoordinatorOptions) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, () => this.#tick())
    const { record } = options
    const recovery = record !== undefined && record.epoch > 1 ? new Recovery(options, record) : undefined
    this.#recovery = recovery
    this.#restarts = record?.history.restarts ?? []
    this.#progress = new JobProgress(options, this.#recovery?.elapsedMs ?? 0)
    this.#nodes = new WorkerNodes(options, {
      onFirstContact: async (node) => recovery?.adopt(node),
      onUsable: (_node, description) => this.#onNodeUsable(description),
      onLost: (node) => this.#onNodeLost(node),
      onAttempts: (node, attempts, sentMs) => this.#execution?.scheduler.reconcile(node, attempts, sentMs),
    })
  }

  /** Whether the job has begun to change its output view, and so can no longer be cancelled. */
  get isWriting(): boolean {
    return this.#options.record?.commit !== undefined
  }

  /**
   * Runs the job to its end.
   * @throws JobMovedError if another node has taken the job over
   */
  async run(signal: AbortSignal): Promise<JobResult> {
    const { record, hasRemoteCaller, directory, jobId, job } = this.#options
    let result: JobResult
    try {
      result = await this.#run(signal)
    } catch (thrown) {
      // Work that is aborted by a move may throw an error of its own, which is not the job's error.
      const error = signal.reason instanceof JobMovedError ? signal.reason : thrown
      this.#stopped.abort(this.#stopped.signal.reason ?? error)
      // A takeover by another node may be the cause of the failure. A write to the record finds out.
      const moved = await record?.flush().catch((thrown) => (thrown instanceof JobMovedError ? thrown : undefined))
      const described = describeDiskFull(error, directory, 'the temporary directory')
      const isDiskFull = described !== error
      const reason =
        moved ??
        (isDiskFull ? new JobFailedError('DISK_FULL', messageOf(described), jobId, {}, { cause: error }) : error)
      await this.#cleanUp(reason instanceof JobMovedError ? undefined : async () => encodeError(reason))
      throw reason
    }
    await this.#cleanUp(() => encodeResult(result, hasRemoteCaller || job.id !== undefined))
    return result
  }

  async #run(signal: AbortSignal): Promise<JobResult> {
    const aborted = new Promise<never>((_, reject) => {
      const onAbort = (): void => {
        this.#stopped.abort(signal.reason)
        reject(signal.reason)
      }
      if (signal.aborted) onAbort()
      else signal.addEventListener('abort', onAbort, { once: true })
    })
    aborted.catch(() => {})
    if (this.#hasDiedTooOften) return this.#giveUp()
    // The heartbeats also make the other nodes watch over this coordinator.
    this.#nodes.start()
    if (this.isWriting) return this.#finishWriting()
    this.#tick()
    for (;;) {
      const round = linkSignals([this.#stopped.signal])
      try {
        return await this.#compute(round.signal, aborted)
      } catch (error) {
        if (!(error instanceof UnavailableError && ['SNAPSHOT_LOST', jobChangedCode].includes(error.code))) throw error
        round.abort(error)
        const committed = await this.#startOver(error)
        if (committed !== undefined) return this.#resultFromJournal(committed)
      }
    }
  }

  /** Runs the tasks and commits their output. `signal` aborts when the job ends or starts over. */
  async #compute(signal: AbortSignal, aborted: Promise<never>): Promise<JobResult> {
    const { job, makeSink, record } = this.#options
    const described = new Promise<JobDescription>((resolve, reject) => {
      this.#onDescribed = resolve
      this.#fail = reject
    })
    const description = await Promise.race([described, aborted])
    checkViews(job, description)
    const sink = makeSink(description.keys)
    this.#sink = sink
    // This is awaited even if the job is cancelled, because the rollback removes only what exists by then.
    const sinkDirectory = await sink.prepare(this.#stopped.signal)
    if (sink.committed !== undefined) return this.#resultFromJournal(sink.committed)
    await this.#markDirectory()
    const planned = await this.#planJob(description, sink, signal)
    let onAllDone = (): void => {}
    const allDone = new Promise<void>((resolve, reject) => {
      onAllDone = resolve
      this.#fail = reject
    })
    allDone.catch(() => {})
    if (this.#recovery !== undefined) await Promise.race([this.#recover(this.#recovery, planned, sink), aborted])
    await this.#startTasks(planned, sink, sinkDirectory, signal, onAllDone)
    await Promise.race([allDone, aborted])
    await planned.plan.check?.()
    // Writing a view may take long, and needs no snapshot.
    if (planned.plan.snapshot !== undefined) await planned.plan.close()
    this.#addWarnings()
    // The commit needs ownership of the job, and a node that has to finish it needs the complete journal.
    if (job.output.kind !== 'array') await record?.flush().catch(ignoreTransient)
    signal.throwIfAborted()
    const output = await sink.commit(this.#stopped.signal)
    this.#progress.stats.addWarningsOf(sink)
    this.#sink = undefined
    return this.#progress.result(output, planned.table.maps.length, planned.job.reducers)
  }

  /** The local directory of the output, if another coordinator may have to recognize it. */
  get #markedDirectory(): string | undefined {
    const { job, record } = this.#options
    return record === undefined || isOnlyInProcess(job.input) ? undefined : directoryOf(job)
  }

  async #markDirectory(): Promise<void> {
    const { jobId, record } = this.#options
    if (this.#markedDirectory === undefined) return
    await placeMarker(this.#markedDirectory, jobId)
    record?.noteMarker()
  }

  /** Throws if the input as a whole shows that the result is wrong. */
  #addWarnings(): void {
    this.#progress.stats.checkFindings(this.#options.jobId)
    const { warnings } = this.#progress.stats
    const others = this.#nodes.all.filter(({ hasOtherVersion }) => hasOtherVersion).map(({ id }) => id)
    if (others.length > 0) warnings.push(`Nodes with another version of the job were not used: ${others.join(', ')}`)
    for (const reason of new Set(this.#restarts)) warnings.push(`The job started over. ${reason}`)
  }

  /** Discards all work. Resolves to the output instead, if a previous coordinator has committed it. */
  async #startOver(cause: UnavailableError): Promise<OutputResult | undefined> {
    const { job, jobId, record } = this.#options
    const execution = this.#execution
    this.#execution = undefined
    execution?.scheduler.stop()
    await execution?.collector.stop()
    const sink = this.#sink ?? (await this.#openSink())
    if (sink.committed !== undefined) return sink.committed
    const reason = cause.message.slice(0, 300)
    if (this.#restarts.length >= job.maxAttempts) {
      const hasChanged = cause.code === jobChangedCode
      const remedy = hasChanged ? '' : ' or `tuning.oldVersionBytes`, or pass `snapshot: false`'
      const message = `${reason}. The job has already started over ${job.maxAttempts} times: raise \`maxAttempts\`${remedy}`
      throw new JobFailedError(hasChanged ? jobChangedCode : 'SNAPSHOT_LOST', message, jobId, {}, { cause })
    }
    this.#restarts = [...this.#restarts, reason]
    this.#recovery?.ignoreInventories()
    this.#recovery = undefined
    this.#progress = new JobProgress(this.#options, this.#progress.elapsedMs)
    record?.restart(this.#restarts)
    await this.#flush()
    const [leftover] = await sink.abort()
    if (leftover !== undefined) throw new JobFailedError('OUTPUT_FAILED', leftover, jobId)
    await rm(join(this.#options.directory, 'parts'), { recursive: true, force: true })
    this.#sink = undefined
    // Any other plan stays valid, and a stream could not be read again.
    if (this.#plan?.snapshot !== undefined) {
      await this.#plan.close()
      this.#plan = undefined
    }
    // A node that has responded in the meantime may have set the version again.
    record?.note({ version: undefined })
    this.#nodes.reset()
    return undefined
  }

  #flush(): Promise<void> {
    const { record, runtime } = this.#options
    return retry({ ...storeRetry, runtime, signal: this.#stopped.signal }, async () => record?.flush())
  }

  /** Opens the sink without a description of the job, to find, finish or roll back the work of a predecessor. */
  async #openSink(): Promise<Sink> {
    this.#sink = this.#options.makeSink('text')
    await this.#sink.prepare(this.#stopped.signal)
    return this.#sink
  }

  /** Writes the output that a previous coordinator has staged, and had begun to write. */
  async #finishWriting(): Promise<JobResult> {
    const sink = await this.#openSink()
    for (const entry of this.#recovery!.journal)
      if (entry.kind === 'reduced' && entry.outcome.kind === 'reduced')
        await sink.restore!(entry.taskId, { ...entry.outcome, bytes: entry.outcome.length })
    return this.#resultFromJournal(await sink.commit(this.#stopped.signal))
  }

  /** A single death never ends a job, whatever its `maxAttempts`: one is no sign that the job is the cause. */
  get #hasDiedTooOften(): boolean {
    const { record, job } = this.#options
    return !this.isWriting && (record?.history.deaths ?? 0) >= Math.max(2, job.maxAttempts)
  }

  /** Ends the job without loading it on any node. */
  async #giveUp(): Promise<JobResult> {
    const { record, jobId } = this.#options
    const sink = await this.#openSink()
    if (sink.committed !== undefined) return this.#resultFromJournal(sink.committed)
    const message = `The node that coordinated the job died ${record?.history.deaths} times before the same task could finish, so the job may be the cause: check its memory use, or raise \`maxAttempts\``
    throw new JobFailedError('COORDINATOR_LOST', message, jobId)
  }

  /** Divides the input into splits, or rebuilds the plan of a previous coordinator, and records a new plan. */
  async #planJob(description: JobDescription, sink: Sink, signal: AbortSignal): Promise<PlannedJob> {
    const { job, jobId, record } = this.#options
    const { version } = description
    const records = recordsOf(description.input, job.input.kind)
    const planOptions = {
      splitBytes: job.splitBytes,
      maxTasks: limits.maxTasks,
      records,
      byShards: mapsByShard(this.#options),
      signal: this.#stopped.signal,
    }
    if (this.#plan !== undefined && this.#plan.records !== records)
      throw new JobFailedError(jobChangedCode, 'The new version of the job has another `input`: run it again', jobId)
    const context = { ...this.#options, job: withCounts(job, record?.history.reducers) }
    const plan = this.#plan ?? { ...(await planInput(context, planOptions, this.#recovery?.plan)), records }
    this.#plan = plan
    signal.throwIfAborted()
    const sized = { ...this.#options, job: withCounts(job, plan.reducers) }
    const planned = new PlannedJob(sized, {
      plan,
      records,
      output: sink.format,
      run: version === undefined ? undefined : { version, restarts: this.#restarts.length },
      isSorted: description.sorted ?? false,
      splitPoints: this.#recovery?.splitPoints,
    })
    if (record !== undefined && this.#recovery?.plan === undefined) {
      record.note({ reducers: plan.reducers })
      record.append({ ...describePlan(plan), elapsedMs: this.#progress.elapsedMs })
      // The next coordinator can use finished tasks only if it has their plan.
      if (plan.snapshot !== undefined) await this.#flush()
      else if (job.detached) await record.flush().catch(ignoreTransient)
      else record.flushSoon()
    }
    return planned
  }

  /** Restores the tasks to the state in which the previous coordinator left them. */
  async #recover(recovery: Recovery, planned: PlannedJob, sink: Sink): Promise<void> {
    await recovery.awaitInventories(this.#nodes, this.#options.previousCoordinator, this.#stopped.signal)
    await recovery.restore(planned, sink, this.#progress)
  }

  async #startTasks(
    planned: PlannedJob,
    sink: Sink,
    sinkDirectory: string,
    signal: AbortSignal,
    onAllDone: () => void,
  ) {
    const options = this.#options
    const nodes = this.#nodes
    const context: SchedulingContext = { options, planned, nodes, signal, progress: this.#progress, fail: this.#fail }
    const canBeTakenOver = options.record !== undefined && describePlan(planned.plan).isLasting
    const copies = canBeTakenOver ? new OutputCopies(options, nodes, signal) : undefined
    const scheduler = new Scheduler(context, onAllDone)
    const collector = new PartCollector(context, scheduler, sink, sinkDirectory)
    const reports = new ReportHandler(context, scheduler, collector, copies)
    this.#execution = { planned, scheduler, collector, reports, copies }
    if (copies) for (const held of this.#recovery?.localAttempts ?? []) inBackground(copies.add(held))
    const { jobId, job, table } = planned
    options.emit({ type: 'job-started', jobId, maps: table.maps.length, reducers: job.reducers })
    await this.#recovery?.replayReports((from, report) => reports.apply(from, report))
    for (const node of nodes.all) if (node.state === 'lost') this.#onNodeLost(node)
    scheduler.schedule()
  }

  /** The result of a job whose previous coordinator committed the output and died before it could record that. */
  #resultFromJournal(output: OutputResult): JobResult {
    this.#progress.stats.addWarningsOf(this.#sink)
    this.#sink = undefined
    let maps = this.#recovery?.plan?.splits ?? 0
    // A map whose output was lost has several entries.
    const outcomes = new Map<string, Outcome>()
    for (const entry of this.#recovery?.journal ?? []) {
      if (entry.kind === 'mapped') maps += entry.remainder.length
      if ('outcome' in entry) outcomes.set(`${entry.kind} ${entry.taskId}`, entry.outcome)
    }
    for (const outcome of outcomes.values()) this.#progress.count(outcome)
    // Only this journal is certainly complete.
    if (this.isWriting) this.#addWarnings()
    const { job, record } = this.#options
    return this.#progress.result(output, maps, withCounts(job, record?.history.reducers).reducers)
  }

  /**
   * Stops all work and removes everything that is left.
   * @param encodeOutcome encodes the result or error for the job's record; undefined if another node continues the job
   */
  async #cleanUp(encodeOutcome: (() => Promise<Uint8Array[]>) | undefined): Promise<void> {
    const { warnings } = this.#progress.stats
    const { directory, record, jobId, job } = this.#options
    this.#stopped.abort(this.#stopped.signal.reason ?? new UnavailableError(`Job ${jobId} has ended`))
    this.#execution?.scheduler.stop()
    this.#loop.close()
    this.#nodes.stop()
    await this.#execution?.collector.stop()
    if (record?.writeError !== undefined) warnings.push(unrecordedWarning(record.writeError))
    const hasMoved = encodeOutcome === undefined
    if (!hasMoved && this.#markedDirectory) await removeMarker(this.#markedDirectory, jobId).catch(() => {})
    const notifications = hasMoved ? [] : this.#notifyNodesOfEnd()
    const sinkClosed = hasMoved ? this.#sink?.leave?.() : this.#sink?.abort().then((left) => warnings.push(...left))
    // If the outcome cannot be recorded, only later readers miss it: the caller on this node still gets it.
    const recorded = encodeOutcome?.()
      .then((values) =>
        record?.end(withJob(values, job)).catch((error) => record.end(withJob(encodeRejection(error), job))),
      )
      .catch(() => {})
    for (const step of await Promise.allSettled([this.#plan?.close(hasMoved), sinkClosed, recorded, ...notifications]))
      if (step.status === 'rejected') warnings.push(`The cleanup after the job is incomplete: ${String(step.reason)}`)
    await rm(directory, { recursive: true, force: true, maxRetries: 5, retryDelay: 50 }).catch((error) => {
      warnings.push(`The job's temporary files could not be removed: ${String(error)}`)
    })
  }

  /** Notifies every node that may hold data of the job. A node that is not reached drops the job after a timeout. */
  #notifyNodesOfEnd(): Promise<unknown>[] {
    const { messenger, jobId, timing, peers } = this.#options
    const payload = endRequest.encode({ jobId })
    // This node may hold persisted attempts even if it has not become usable yet.
    const mayHoldData = ({ state, session, address }: WorkerNode): boolean =>
      state === 'usable' || session > 1 || address === messenger.address
    return (this.#hasDiedTooOften ? peers() : this.#nodes.all.filter(mayHoldData)).map(({ address }) =>
      messenger.request(address, Method.end, payload, { timeoutMs: timing.nodeTimeoutMs }).catch(() => {}),
    )
  }

  #onNodeUsable(description: JobDescription): void {
    this.#onDescribed(description)
    this.#execution?.copies?.repair()
    this.#execution?.scheduler.schedule()
  }

  #onNodeLost(node: WorkerNode): void {
    if (this.#execution === undefined || this.#stopped.signal.aborted) return
    const { scheduler, copies } = this.#execution
    scheduler.requeueTasksOf(node)
    copies?.repair()
    scheduler.schedule()
  }

  /** Runs once per heartbeat interval. Fails the job if no node can run it, and looks for tasks to start. */
  #tick(): void {
    if (this.#stopped.signal.aborted) return
    const { timing, jobId, job } = this.#options
    const isIdle = this.#nodes.idleMs > timing.noWorkersTimeoutMs
    if ((this.#nodes.noneHasJob || isIdle) && this.#nodes.all.some(({ hasOtherVersion }) => hasOtherVersion)) {
      this.#fail(new UnavailableError('No node has the version of the job with which it began', jobChangedCode))
    } else if (this.#nodes.noneHasJob) {
      const loadError = this.#nodes.all.find((node) => node.loadError !== undefined)?.loadError
      const names = stagesOf(job).map((stage) => stage.job)
      const missing = `${names.length === 1 ? 'a job' : 'all of the jobs'} ${names.join(', ')}`
      const message = `No node has ${missing}: register each job in \`jobs\` on a member or local store that has workers, or start one with \`quorate serve --workers 2 --jobs NAME=FILE\``
      this.#fail(loadError ?? new InvalidArgumentError(message, 'UNKNOWN_JOB'))
    } else if (isIdle) {
      const message = `No node that could run the job has responded for ${timing.noWorkersTimeoutMs} ms: check that the nodes are up and reachable, and that this is not a client with restricted permissions`
      this.#fail(new JobFailedError('NO_WORKERS', message, jobId))
    }
    this.#execution?.scheduler.speculate()
    // A waiting task may have become runnable without any event: shards move, and idle nodes start to steal work.
    this.#execution?.scheduler.schedule()
    this.#loop.wakeWithin(timing.heartbeatMs)
  }

  /** Handles a worker node's report that an attempt has ended. */
  async report(from: Sender, report: Report): Promise<Verdict> {
    if (this.#execution !== undefined) return this.#execution.reports.handle(from, report)
    const { jobId } = this.#options
    if (hasEnded(jobId, this.#stopped.signal)) return 'stale'
    // The report is for a task of the previous coordinator. The worker retries until recovery has finished.
    throw new UnavailableError(`Job ${jobId} is being taken over`)
  }

  /** The files of a split, for the node that maps it. Undefined if that node has to request the bytes instead. */
  async filesOf(taskId: number, isLocal: boolean): Promise<SplitFiles | undefined> {
    const split = this.#splitOf(taskId)
    if (split?.kind !== 'held') return undefined
    const pieces = split.files?.()
    return pieces && { pieces, digest: isLocal || split.isInObjects ? undefined : await digestOf(split) }
  }

  /** Reads bytes of a split for the node that maps it. */
  async readInput(taskId: number, offset: number, length: number): Promise<Uint8Array> {
    const split = this.#splitOf(taskId)
    if (split?.kind !== 'held' || offset + length > split.length)
      throw new InvalidArgumentError(`The input of map-${taskId} does not have ${length} bytes at offset ${offset}`)
    try {
      return await split.read(offset, length)
    } catch (error) {
      // The input itself is at fault, so another attempt would fail too.
      if (error instanceof InvalidArgumentError) this.#fail(error)
      if (error instanceof QuorateError) throw error
      if (this.#stopped.signal.aborted) throw new ClosedError(`Job ${this.#options.jobId} has ended`)
      throw new UnavailableError(`The input of map-${taskId} cannot be read: ${messageOf(error)}`)
    }
  }

  #splitOf(taskId: number): Split | undefined {
    return (this.#execution?.planned.table.find('map', taskId) as MapTask | undefined)?.split
  }
}

/** Lets the job continue while the store is unreachable. That is safe because the output has its own fencing. */
function ignoreTransient(error: unknown): void {
  if (!isTransient(error, { idempotent: true })) throw error
}
