/**
 * Coordinator: runs one job from one node, mostly the one that started it: plans the input, gives tasks to nodes, takes
 * their reports, collects the parts of the output and commits it. What it knows goes into the job's record, from which
 * the coordinator of another node goes on if this one dies (recovery.ts).
 *
 * Invariants:
 * 1. What happens to tasks is decided by the TaskTable alone.
 * 2. A part goes to the sink once, whole and checked against the checksum that its attempt reported.
 * 3. The output is committed only when every reduce is done.
 * 4. Whatever ends the job, its nodes are told, its temporary files go, and an uncommitted output is taken back.
 */

import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import PQueue from 'p-queue'
import { ClosedError, InvalidArgumentError, messageOf, QuorateError, UnavailableError } from '../../base/errors.js'
import { isTransient } from '../../base/retry.js'
import { queueMicrotask, type Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import type { Sender } from '../../transport/rpc/messenger.js'
import type { RecordKind } from '../api/data-formats.js'
import { type AttemptRecord, JobFailedError } from '../api/errors.js'
import type { JobEvent } from '../api/events.js'
import { recordsOf } from '../api/job.js'
import { type CheckedOptions, type JobResult, StatsCollector, stagesOf } from '../api/job-options.js'
import { limits } from '../api/limits.js'
import type { OutputResult, Sink } from '../api/output.js'
import { failureOf, withPlace } from '../plan/input-position.js'
import { goesByShards, type PlacedStore } from '../plan/placement.js'
import { planInput } from '../plan/plan-input.js'
import { digestOf, type SplitFiles } from '../plan/split-files.js'
import { fixedRange, type InputPlan, shardOf } from '../plan/splits.js'
import type { JobMessenger } from '../protocol/loopback.js'
import { endRequest, Method, type Outcome, type Report } from '../protocol/task-messages.js'
import { encodeError, encodeRefusal, encodeResult } from '../record/job-outcome.js'
import { JobMovedError, type JobRecord, unrecorded } from '../record/job-record.js'
import { Sampling } from '../shuffle/key-ranges.js'
import type { JobDescription } from '../task/thread.js'
import { copyBytes } from '../util/byte-builder.js'
import { withFolder } from '../util/disk-full.js'
import { collect } from '../worker/collect.js'
import type { AttemptName } from '../worker/task-outputs.js'
import { digestOfWork } from '../worker/worker-job.js'
import type { PeerAddress } from '../worker/worker-service.js'
import { Dispatcher } from './dispatcher.js'
import { Copies } from './output-copies.js'
import { describePlan, Recovery, toRange } from './recovery.js'
import { type Attempt, type MapTask, type ReduceTask, type Task, TaskTable, taskName } from './task-table.js'
import { type JobState, jobOfTask, mapWork, requestFor } from './task-work.js'
import { type Member, Members } from './worker-nodes.js'

export interface CoordinatorTiming {
  readonly heartbeatMs: number
  readonly nodeTimeoutMs: number
  /** How long a job waits for a node that can run it. */
  readonly noWorkersTimeoutMs: number
  /** When a slow task is given to a second node, unless the job says otherwise; 0: never. */
  readonly backupAfterMs: number
}

export interface CoordinatorOptions extends PlacedStore {
  readonly jobId: string
  readonly job: CheckedOptions
  readonly messenger: JobMessenger
  readonly peers: () => readonly PeerAddress[]
  readonly runtime: Runtime
  readonly timing: CoordinatorTiming
  /** This job's own folder on this node. */
  readonly folder: string
  readonly makeSink: (keys: () => 'text' | 'bytes') => Sink
  readonly emit: (event: JobEvent) => void
  /** Undefined: the job ends with this node. */
  readonly record: JobRecord | undefined
  /** Somebody on another node waits for the result. */
  readonly isWanted: boolean
  /** Who coordinated the job before, if that is known. */
  readonly earlierNode: string | undefined
  /** Puts what an attempt made on this node at a path, when that needs no copy. Resolves to whether it is there. */
  readonly takeOwn: (name: AttemptName, path: string) => Promise<boolean>
}

const partsCollectedAtOnce = 2
const noDurations = { done: 0, totalMs: 0 }
/** A task is slow that takes so many times as long as others have. */
const slowFactor = 2
/** Reduces that lost an input wait a little, so that a node that is gone is known as such. */
const lostInputWaitMs = 200

export class Coordinator {
  readonly #options: CoordinatorOptions
  readonly #runtime: Runtime
  readonly #members: Members
  readonly #dispatcher: Dispatcher
  readonly #stats = new StatsCollector()
  readonly #collecting = new PQueue({ concurrency: partsCollectedAtOnce })
  readonly #ending = sharedController()
  readonly #startedMs: number
  #description: JobDescription | undefined
  #onDescription: (() => void) | undefined
  #table: TaskTable | undefined
  #plan: InputPlan | undefined
  #sink: Sink | undefined
  #sinkFolder = ''
  /** Of a job that is sorted: the cuts between its parts, and what looks for them before any map counts. */
  #cuts: readonly Uint8Array[] | undefined
  #sampling: Sampling | undefined
  #settle: { resolve: () => void; reject: (error: unknown) => void } | undefined
  #cancelWake: () => void = () => {}
  #cancelWatch: () => void = () => {}
  #scheduling = false
  /** Of attempts that have succeeded, by stage. */
  readonly #durations: { readonly done: number; readonly totalMs: number }[] = []
  /** Attempts that still run though another one of their task was faster. */
  readonly #overtaken = new Set<string>()
  readonly #recovery: Recovery | undefined
  /** Undefined: nobody could go on with the job. */
  #copies: Copies | undefined

  constructor(options: CoordinatorOptions) {
    this.#options = options
    this.#runtime = options.runtime
    const { record } = options
    if (record !== undefined && record.epoch > 1) this.#recovery = new Recovery(options, record)
    this.#startedMs = options.runtime.nowMs() - (this.#recovery?.elapsedMs ?? 0)
    this.#members = new Members({
      messenger: options.messenger,
      runtime: options.runtime,
      peers: options.peers,
      jobId: options.jobId,
      jobs: stagesOf(options.job).map(({ job }) => job),
      heartbeatMs: options.timing.heartbeatMs,
      nodeTimeoutMs: options.timing.nodeTimeoutMs,
      onMet: async (member) => this.#recovery?.adopt(member),
      onUsable: (member, description) => this.#usable(member, description),
      onLost: (member) => this.#lost(member),
      onAttempts: (member, attempts, askedMs) => this.#compare(member, attempts, askedMs),
    })
    this.#dispatcher = new Dispatcher({
      messenger: options.messenger,
      runtime: options.runtime,
      members: this.#members,
      heartbeatMs: options.timing.heartbeatMs,
      nodeTimeoutMs: options.timing.nodeTimeoutMs,
      holdersOf: (task) => {
        const shard = task.kind === 'map' ? shardOf(task.split) : undefined
        return shard === undefined ? [] : (options.placement?.holdersOf(shard) ?? [])
      },
      helpAfterMs: options.job.backupAfterMs ?? options.timing.backupAfterMs,
      signal: this.#ending.signal,
      onAccepted: (task, attempt) => this.#begun(task, attempt),
      onRefused: (task, attempt) => {
        if (task.backup === attempt) task.backup = undefined
        else if (task.backup !== undefined) this.#table?.settle(task, task.backup)
        else this.#table?.giveBack(task, 0)
        this.#schedule()
      },
    })
  }

  /** Runs the job to its end. @throws JobMovedError when another node has taken it over */
  async run(signal: AbortSignal): Promise<JobResult> {
    const { record, isWanted, folder, jobId } = this.#options
    let result: JobResult
    try {
      result = await this.#run(signal)
    } catch (thrown) {
      // What is stopped for a move may end with an error of its own, which is not the job's.
      const error = signal.reason instanceof JobMovedError ? signal.reason : thrown
      this.#ending.abort(this.#ending.signal.reason ?? error)
      // What fails here may do so because another node is at it.
      const moved = await record?.flush().catch((thrown) => (thrown instanceof JobMovedError ? thrown : undefined))
      const named = withFolder(error, folder, 'the temporary folder')
      const isFull = named !== error
      const reason =
        moved ?? (isFull ? new JobFailedError('DISK_FULL', messageOf(named), jobId, {}, { cause: error }) : error)
      await this.#end(reason instanceof JobMovedError ? undefined : async () => encodeError(reason))
      throw reason
    }
    await this.#end(() => encodeResult(result, isWanted))
    return result
  }

  async #run(signal: AbortSignal): Promise<JobResult> {
    const { job, makeSink, emit, record } = this.#options
    const ended = new Promise<never>((_, reject) => {
      const end = (): void => {
        this.#ending.abort(signal.reason)
        reject(signal.reason)
      }
      if (signal.aborted) end()
      else signal.addEventListener('abort', end, { once: true })
    })
    ended.catch(() => {})
    this.#members.start()
    this.#watchWorkers()
    const described = new Promise<void>((resolve, reject) => {
      this.#onDescription = resolve
      this.#settle = { resolve: () => {}, reject }
    })
    await Promise.race([described, ended])
    this.#sink = makeSink(() => this.#description?.keys ?? 'text')
    // Waited for, also when the job is cancelled: only what is there by then is taken back.
    this.#sinkFolder = await this.#sink.prepare(this.#ending.signal)
    if (this.#sink.committed !== undefined) return this.#committed(this.#sink.committed)
    const records = this.#recordsOf(this.#description)
    const planOptions = {
      splitBytes: job.splitBytes,
      maxTasks: limits.maxTasks,
      records,
      byShards: goesByShards(this.#options),
      signal: this.#ending.signal,
    }
    this.#plan = await planInput(this.#options, planOptions, this.#recovery?.plan)
    signal.throwIfAborted()
    const retry = { maxAttempts: job.maxAttempts, backoff: job.backoff }
    const table = new TaskTable({
      splits: this.#plan.splits,
      reducers: job.reducers,
      retry,
      random: () => this.#runtime.random(),
    })
    if (this.#description?.sorted && job.reducers > 1 && table.maps.length > 0) {
      this.#cuts = this.#recovery?.cuts
      const maps = job.before.at(-1)?.reducers ?? table.maps.length
      if (this.#cuts === undefined) this.#sampling = new Sampling(maps, job.reducers, table.maps.length - maps)
    }
    if (record !== undefined && this.#recovery?.plan === undefined) {
      record.note({ ...describePlan(this.#plan), elapsedMs: this.#elapsedMs })
      // Tasks count for the next coordinator only with their plan.
      if (job.detached) await record.flush().catch(ignorePassing)
      else record.flushSoon()
    }
    const allDone = new Promise<void>((resolve, reject) => {
      this.#settle = { resolve, reject }
    })
    allDone.catch(() => {})
    if (this.#recovery !== undefined) await Promise.race([this.#recover(this.#recovery, table), ended])
    this.#table = table
    if (record !== undefined && describePlan(this.#plan).isLasting)
      this.#copies = new Copies(this.#options, this.#members, this.#ending.signal)
    for (const held of this.#recovery?.own ?? []) void this.#copies?.add(held)
    emit({ type: 'job-started', jobId: this.#options.jobId, maps: table.maps.length, reducers: job.reducers })
    await this.#recovery?.reportAgain((member, report) => this.#take(member, report))
    for (const member of this.#members.all) if (member.state === 'lost') this.#lost(member)
    this.#schedule()
    await Promise.race([allDone, ended])
    await this.#plan.check?.()
    // Not without the claim, and with all that whoever may have to finish it must know.
    if (job.output.kind !== 'array') await record?.flush().catch(ignorePassing)
    signal.throwIfAborted()
    const output = await this.#sink.commit(this.#ending.signal)
    this.#sink = undefined
    return this.#resultOf(output, table.maps.length)
  }

  get #elapsedMs(): number {
    return Math.round(this.#runtime.nowMs() - this.#startedMs)
  }

  #resultOf(output: OutputResult, maps: number): JobResult {
    const { jobId, job } = this.#options
    const stats = this.#stats.finish(maps, job.reducers, this.#runtime.nowMs() - this.#startedMs)
    return { jobId, output, counters: { ...this.#stats.counters }, stats, warnings: this.#stats.warnings }
  }

  /** An earlier coordinator has committed the output, and died before it could say so. */
  #committed(output: OutputResult): JobResult {
    this.#sink = undefined
    let maps = this.#recovery?.plan?.splits ?? 0
    for (const entry of this.#recovery?.journal ?? []) {
      if (entry.kind === 'mapped') maps += entry.rest.length
      if ('outcome' in entry) this.#count(entry.outcome)
    }
    return this.#resultOf(output, maps)
  }

  /** Puts the tasks into the state in which the earlier coordinator has left them. */
  async #recover(recovery: Recovery, table: TaskTable): Promise<void> {
    await recovery.gather(this.#members, this.#options.earlierNode, this.#ending.signal)
    await recovery.restore(table, this.#sink as Sink, {
      inputOf: (task) => this.#inputOf(table, task),
      isSettled: (task) => !this.#lacksCuts(task),
      count: (outcome) => this.#count(outcome),
      nowMs: this.#runtime.nowMs(),
    })
  }

  /** Adds what an attempt has reported to the job's sums. */
  #count(outcome: Outcome): void {
    const stats = this.#stats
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

  #recordsOf(description: JobDescription | undefined): RecordKind {
    return recordsOf(description?.input, this.#options.job.input.kind)
  }

  /**
   * Ends all that still goes on, and removes all that is left. `end`: how the job ended, for its record; undefined:
   * another node goes on with it.
   */
  async #end(end: (() => Promise<Uint8Array[]>) | undefined): Promise<void> {
    const { warnings } = this.#stats
    this.#ending.abort(this.#ending.signal.reason ?? new UnavailableError('the job is over'))
    this.#cancelWake()
    this.#cancelWatch()
    this.#members.stop()
    this.#collecting.clear()
    await this.#collecting.onIdle()
    const { messenger, jobId, timing, folder, record } = this.#options
    if (record?.problem !== undefined) warnings.push(unrecorded(record.problem))
    const payload = endRequest.encode({ jobId })
    // This node may have kept something of the job, though it has not got to work yet.
    const isOwn = (address: string): boolean => address === messenger.address
    const tell = (end === undefined ? [] : this.#members.all)
      .filter(
        ({ state, session, address }) => state === 'usable' || (state === 'lost' && session > 1) || isOwn(address),
      )
      // A node that cannot be told ends the job by itself, when it hears no more of it.
      .map(({ address }) =>
        messenger.request(address, Method.end, payload, { timeoutMs: timing.nodeTimeoutMs }).catch(() => {}),
      )
    const leaving =
      end === undefined ? this.#sink?.leave?.() : this.#sink?.abort().then((left) => warnings.push(...left))
    const recording = end?.().then((bytes) => record?.end(bytes).catch((error) => record.end(encodeRefusal(error))))
    // Whoever asks for the result later will miss it; here it is.
    const cleaning = [this.#plan?.close(), leaving, recording?.catch(() => {})]
    for (const { status, reason } of (await Promise.allSettled([...cleaning, ...tell])) as {
      status: string
      reason?: unknown
    }[]) {
      if (status === 'rejected') warnings.push(`not all could be cleaned up: ${String(reason)}`)
    }
    await rm(folder, { recursive: true, force: true, maxRetries: 5, retryDelay: 50 }).catch((error) => {
      warnings.push(`temporary files could not be removed: ${String(error)}`)
    })
  }

  #failOutput(thrown: unknown): void {
    const error = withFolder(thrown, this.#sinkFolder, 'the output')
    if (error === thrown) return this.#fail(error)
    this.#fail(new JobFailedError('OUTPUT_FAILED', messageOf(error), this.#options.jobId, {}, { cause: thrown }))
  }

  #fail(error: unknown): void {
    this.#settle?.reject(error)
  }

  // Nodes.

  #usable(member: Member, description: JobDescription): void {
    if (this.#description === undefined) {
      this.#description = description
      this.#onDescription?.()
    } else if (!isDeepStrictEqual(description, this.#description)) {
      // Another version of the job: its results would not fit.
      member.state = 'without'
    }
    this.#copies?.renew()
    this.#schedule()
  }

  /** Fails the job when no node can run it. */
  #watchWorkers(): void {
    if (this.#ending.signal.aborted) return
    const { timing, jobId, job } = this.#options
    if (this.#members.nobodyHasIt) {
      const problem = this.#members.all.find((member) => member.problem !== undefined)?.problem
      const names = stagesOf(job).map((stage) => stage.job)
      const what = names.length === 1 ? 'a job' : 'all of the jobs'
      this.#fail(problem ?? new InvalidArgumentError(`no node has ${what} ${names.join(', ')}`, 'UNKNOWN_JOB'))
    } else if (this.#members.idleMs > timing.noWorkersTimeoutMs) {
      this.#fail(
        new JobFailedError(
          'NO_WORKERS',
          `no node that could run it has answered for ${timing.noWorkersTimeoutMs} ms`,
          jobId,
        ),
      )
    }
    this.#backUp()
    // Shards move, and nodes come to help.
    this.#schedule()
    this.#cancelWatch = this.#runtime.schedule(timing.heartbeatMs, () => this.#watchWorkers())
  }

  #lost(member: Member): void {
    const table = this.#table
    if (table === undefined || this.#ending.signal.aborted) return
    const { attempts, outputs } = table.heldBy(member.id)
    const lost: string[] = []
    for (const task of table.backupsOn(member.id)) task.backup = undefined
    for (const { id, output } of outputs) if (table.mapLost(id, output?.attempt ?? 0)) lost.push(`map-${id}`)
    for (const task of attempts) {
      lost.push(taskName(task))
      this.#loseAttempt(task, 'WORKER_LOST', `node ${member.id} does not answer`)
    }
    this.#options.emit({ type: 'worker-lost', nodeId: member.id, tasks: lost })
    this.#copies?.renew()
    this.#schedule()
  }

  #loseAttempt(task: Task, code: string, message: string): void {
    const nowMs = this.#runtime.nowMs()
    const record = this.#record(task, { code, message })
    this.#stats.retried++
    if (this.#table?.lose(task, record, nowMs) === undefined) this.#exhausted(task, record)
  }

  /** Attempts that a node has confirmed but knows no more of are lost. */
  #compare(member: Member, attempts: readonly AttemptName[], askedMs: number): void {
    const table = this.#table
    if (table === undefined || this.#ending.signal.aborted) return
    const known = new Set(attempts.map(({ kind, taskId, attempt }) => `${kind}-${taskId}-${attempt}`))
    for (const task of table.backupsOn(member.id)) {
      const { number, acknowledgedMs = askedMs } = task.backup as Attempt
      if (acknowledgedMs >= askedMs || known.has(`${task.kind}-${task.id}-${number}`)) continue
      member.running--
      task.backup = undefined
    }
    for (const task of table.heldBy(member.id).attempts) {
      const { current } = task
      if (
        task.state !== 'running' ||
        current?.acknowledgedMs === undefined ||
        current.acknowledgedMs >= askedMs ||
        current.reported
      )
        continue
      if (known.has(`${task.kind}-${task.id}-${current.number}`)) continue
      member.running--
      this.#loseAttempt(task, 'ATTEMPT_LOST', `node ${member.id} knows no more of it`)
    }
    this.#schedule()
  }

  // Tasks.

  /** Gives out what can be given out, at the end of the turn. */
  #schedule(): void {
    if (this.#scheduling || this.#table === undefined || this.#ending.signal.aborted) return
    this.#scheduling = true
    queueMicrotask(() => {
      this.#scheduling = false
      this.#giveOut()
    })
  }

  #giveOut(): void {
    const table = this.#table
    if (table === undefined || this.#ending.signal.aborted) return
    if (table.allDone) {
      this.#settle?.resolve()
      return
    }
    const nowMs = this.#runtime.nowMs()
    for (const task of table.runnable(nowMs)) {
      if (this.#dispatcher.free(nowMs).length === 0) break
      if (this.#isHeldBack(task)) continue
      const member = this.#dispatcher.choose(task, nowMs)
      if (member === undefined) continue
      const attempt = table.start(task, member.id, member.session, nowMs)
      member.running++
      void this.#dispatcher.send(task, attempt, member, requestFor(this.#stateOf(table), task, attempt))
    }
    this.#cancelWake()
    let delayMs = table.nextDelayMs(nowMs)
    for (const { notBeforeMs } of this.#members.all)
      if (notBeforeMs > nowMs) delayMs = Math.min(delayMs ?? notBeforeMs - nowMs, notBeforeMs - nowMs)
    if (delayMs !== undefined && Number.isFinite(delayMs))
      this.#cancelWake = this.#runtime.schedule(delayMs, () => this.#schedule())
  }

  /** Whether a task needs the ranges of the parts of the output, and these are still looked for. */
  #lacksCuts(task: Task): boolean {
    const { job } = this.#options
    return this.#sampling !== undefined && jobOfTask(job, task) === job
  }

  /** Until they are found, only those of them run that give a sample. */
  #isHeldBack(task: Task): boolean {
    return this.#lacksCuts(task) && !this.#sampling?.wants(task.id)
  }

  /** Gives slow tasks to a second node, when there is nothing else left to give. */
  #backUp(): void {
    const table = this.#table
    const { job, timing } = this.#options
    const { backupAfterMs = timing.backupAfterMs } = job
    if (table === undefined || backupAfterMs === 0) return
    const nowMs = this.#runtime.nowMs()
    const { done, totalMs } = this.#durations[table.stage] ?? noDurations
    const afterMs = Math.max(backupAfterMs, done === 0 ? 0 : (totalMs / done) * slowFactor)
    for (const task of table.slow(nowMs, afterMs, (task) => this.#isHeldBack(task))) {
      const member = this.#dispatcher.choose(task, nowMs, task.current?.nodeId)
      if (member === undefined) continue
      const attempt = table.startBackup(task, member.id, member.session, nowMs)
      member.running++
      void this.#dispatcher.send(task, attempt, member, requestFor(this.#stateOf(table), task, attempt))
    }
  }

  #stateOf(table: TaskTable): JobState {
    const { jobId, job } = this.#options
    const cuts = this.#sampling === undefined ? this.#cuts : []
    return { jobId, job, table, cuts, records: this.#recordsOf(this.#description), output: (this.#sink as Sink).format }
  }

  /** An attempt has begun, as its node's answer or its report shows, whichever comes first. */
  #begun(task: Task, attempt: Attempt): void {
    if (attempt.begun) return
    attempt.begun = true
    this.#stats.attempts++
    this.#options.emit({
      type: 'task-started',
      taskId: taskName(task),
      attempt: attempt.number,
      nodeId: attempt.nodeId,
    })
  }

  /** The files of a split, for the node that maps it; undefined when it has to ask for the bytes. */
  async filesOf(taskId: number, isOwnNode: boolean): Promise<SplitFiles | undefined> {
    const task = this.#table?.find('map', taskId) as MapTask | undefined
    const split = task?.split.kind === 'held' ? task.split : undefined
    const pieces = split?.files?.()
    if (split === undefined || pieces === undefined) return undefined
    return { pieces, digest: isOwnNode ? undefined : await digestOf(split) }
  }

  /** Bytes of a split, for the node that maps it. */
  async readInput(taskId: number, offset: number, length: number): Promise<Uint8Array> {
    const task = this.#table?.find('map', taskId) as MapTask | undefined
    if (task?.split.kind !== 'held' || offset + length > task.split.length)
      throw new InvalidArgumentError(`map-${taskId} has no such input`)
    try {
      return await task.split.read(offset, length)
    } catch (error) {
      // The input itself is at fault: no other attempt would fare better.
      if (error instanceof InvalidArgumentError) this.#fail(error)
      if (error instanceof QuorateError) throw error
      if (this.#ending.signal.aborted) throw new ClosedError('the job is over')
      throw new UnavailableError(`the input of map-${taskId} cannot be read: ${messageOf(error)}`)
    }
  }

  /** An attempt has ended, says its node. One of this node counts when its output is on another one, too. */
  async report(from: Sender, report: Report): Promise<'accepted' | 'stale'> {
    const { kind, taskId, attempt, session, outcome } = report
    const task = this.#table?.current(kind, taskId, attempt, from.nodeId, session)
    const hasOutput = task?.state === 'running' && outcome.kind !== 'failed' && !this.#lacksCuts(task)
    if (hasOutput && this.#copies !== undefined && from.address === this.#options.messenger.address) {
      const input = task.kind === 'map' ? this.#inputOf(this.#table as TaskTable, task) : new Uint8Array(0)
      await this.#copies.add({ kind, taskId, attempt, input, outcome })
    }
    return this.#take(from, report)
  }

  #inputOf(table: TaskTable, task: MapTask): Uint8Array {
    return digestOfWork(mapWork(this.#stateOf(table), task))
  }

  async #take(from: Sender, report: Report): Promise<'accepted' | 'stale'> {
    const table = this.#table
    if (this.#ending.signal.reason instanceof JobMovedError)
      throw new UnavailableError(`job ${this.#options.jobId} is another node's from now on`)
    if (this.#ending.signal.aborted) return 'stale'
    // It knows tasks that its predecessor gave out, and will soon know which.
    if (table === undefined) throw new UnavailableError(`job ${this.#options.jobId} is being taken over`)
    const { kind, taskId, attempt, session, outcome } = report
    const task = table.current(kind, taskId, attempt, from.nodeId, session)
    const member = this.#members.get(from.nodeId)
    if (task === undefined) {
      // One that another attempt was faster than: its thread is free now.
      if (
        this.#overtaken.delete(`${from.nodeId} ${session} ${kind}-${taskId}-${attempt}`) &&
        member?.session === session
      )
        member.running--
      return 'stale'
    }
    // It is not news: the first reply was lost. The output is wanted still.
    const current = (task.backup?.number === attempt ? task.backup : task.current) as Attempt
    if (task.state !== 'running' || current.reported) return 'accepted'
    const { reducers } = jobOfTask(this.#options.job, task)
    if (outcome.kind === 'mapped' && !hasParts(outcome, reducers))
      throw new InvalidArgumentError(`the report of ${taskName(task)} does not have ${reducers} parts`)
    if (outcome.kind !== 'failed' && (outcome.kind === 'mapped') !== (task.kind === 'map'))
      throw new InvalidArgumentError('a report of the wrong kind')
    current.reported = true
    this.#begun(task, current)
    if (outcome.kind === 'failed' && current === task.backup) {
      // The first one still runs, and may do better.
      task.backup = undefined
      if (member !== undefined) member.running--
      return 'accepted'
    }
    if (outcome.kind !== 'failed') {
      const other = table.settle(task, current)
      if (other !== undefined) this.#overtaken.add(`${other.nodeId} ${other.session} ${kind}-${taskId}-${other.number}`)
    }
    if (outcome.kind === 'mapped' && this.#lacksCuts(task)) {
      if (member !== undefined && member.session === session) member.running--
      void this.#sampled(task, outcome.sample ?? [])
      return 'stale'
    }
    let rest: InputPlan['splits'] = []
    if (outcome.kind === 'mapped' && outcome.next !== undefined) {
      try {
        rest = await this.#divideRest(task as MapTask, outcome.next)
      } catch (error) {
        // The node reports again.
        current.reported = false
        throw error
      }
      if (task.current !== current) return 'stale'
    }
    if (member !== undefined && member.session === session) member.running--
    if (outcome.kind === 'failed') this.#failed(task, outcome)
    else if (outcome.kind === 'mapped') this.#mapped(task as MapTask, outcome, rest)
    else this.#reduced(task as ReduceTask, outcome)
    this.#schedule()
    return 'accepted'
  }

  /** A map has run for its sample, and waits to run for its output. */
  async #sampled(task: Task, keys: readonly Uint8Array[]): Promise<void> {
    this.#table?.giveBack(task, 0)
    // Copied: what came with a message lives as long as the message.
    const cuts = this.#sampling?.add(
      task.id,
      keys.map((key) => copyBytes(key)),
    )
    if (cuts === undefined) return this.#schedule()
    const { record } = this.#options
    record?.note({ kind: 'cut', cuts, elapsedMs: this.#elapsedMs })
    // Whoever takes the job over can use what maps have done only with the same ranges. Without them it begins anew.
    await record?.flush().catch(() => {})
    this.#cuts = cuts
    this.#sampling = undefined
    this.#schedule()
  }

  /** New splits for what a task left of its range. */
  async #divideRest({ split }: MapTask, next: Uint8Array): Promise<InputPlan['splits']> {
    if (split.kind !== 'range' || split.maxBytes === undefined)
      throw new InvalidArgumentError('a task stopped early that should not have')
    // Copied: what came with a message lives as long as the message.
    return (await this.#plan?.divide({ from: copyBytes(next), to: split.range.to }, split.shard)) ?? []
  }

  #mapped(task: MapTask, outcome: Outcome & { kind: 'mapped' }, rest: InputPlan['splits']): void {
    task.split = fixedRange(task.split, outcome.next)
    this.#table?.mapDone(task, outcome.segments, rest)
    this.#finished(task)
    this.#countOnce(task, outcome)
    try {
      this.#stats.checkSkipped(this.#options.job, this.#options.jobId)
    } catch (error) {
      this.#fail(error)
    }
    this.#options.record?.note({
      ...{ kind: 'mapped', taskId: task.id, attempt: task.output?.attempt ?? 1, nodeId: task.output?.nodeId ?? '' },
      ...{ outcome: { ...outcome, segments: [] }, rest: rest.map(toRange), elapsedMs: this.#elapsedMs },
    })
    // These are part of the plan.
    if (rest.length > 0) this.#options.record?.flushSoon()
    this.#progress('map')
  }

  #reduced(task: ReduceTask, outcome: Outcome & { kind: 'reduced' }): void {
    const table = this.#table as TaskTable
    table.reduceCollecting(task)
    const attempt = task.current as Attempt
    void this.#collecting.add(async () => {
      if (task.current !== attempt || this.#ending.signal.aborted) return
      const path = join(this.#sinkFolder, `collected-${task.id}-${attempt.number}`)
      const { messenger, jobId } = this.#options
      const signal = this.#ending.signal
      try {
        const address = this.#members.get(attempt.nodeId)?.address
        if (address === undefined) throw new UnavailableError(`node ${attempt.nodeId} is gone`)
        const name = { kind: 'reduce', taskId: task.id, attempt: attempt.number } as const
        const source = { address, jobId, name, segment: 0, length: outcome.length, checksum: outcome.checksum }
        const isOwn = address === messenger.address && (await this.#options.takeOwn(name, path))
        if (!isOwn) await collect({ messenger, runtime: this.#runtime, signal }, source, path)
      } catch (error) {
        await rm(path, { force: true })
        if (signal.aborted || task.current !== attempt) return
        if (!(error instanceof QuorateError)) return this.#failOutput(error)
        this.#loseAttempt(
          task,
          'OUTPUT_LOST',
          `its output could not be had from node ${attempt.nodeId}: ${error.message}`,
        )
        this.#schedule()
        return
      }
      if (task.current !== attempt) return rm(path, { force: true })
      try {
        table.reduceStoring(task)
        await this.#sink?.accept(
          task.id,
          path,
          { bytes: outcome.length, pairs: outcome.pairs, checksum: outcome.checksum },
          signal,
        )
        table.reduceDone(task)
      } catch (error) {
        return this.#failOutput(error)
      }
      this.#countOnce(task, outcome)
      this.#options.record?.note({
        ...{ kind: 'reduced', taskId: task.id, attempt: attempt.number, nodeId: attempt.nodeId },
        ...{ outcome, elapsedMs: this.#elapsedMs },
      })
      this.#finished(task)
      this.#progress('reduce')
      this.#schedule()
    })
  }

  #countOnce(task: Task, outcome: Outcome): void {
    if (!task.counted) this.#count(outcome)
    task.counted = true
  }

  #failed(task: Task, outcome: Outcome & { kind: 'failed' }): void {
    const table = this.#table as TaskTable
    const { lostMap } = outcome
    if (lostMap !== undefined && table.stageOf(task) > 0) {
      const output = (table.find('map', lostMap.map) as MapTask | undefined)?.output
      const holder = output === undefined ? undefined : this.#members.get(output.nodeId)
      // Not merely slow to answer: it has it no more, or is lost, or was tried before.
      const isLost = lostMap.gone || holder?.state !== 'usable' || task.losses > 0
      // One of an earlier coordinator knew nothing of copies.
      if (isLost && !task.current?.isResumed) table.mapLost(lostMap.map, lostMap.attempt)
      this.#loseAttempt(task, outcome.code, outcome.message)
      if (task.state === 'waiting')
        task.notBeforeMs = Math.max(task.notBeforeMs, this.#runtime.nowMs() + lostInputWaitMs)
      return
    }
    const record = this.#record(task, outcome)
    const { nodeId, number } = task.current as Attempt
    const willRetryInMs = table.fail(task, record, this.#runtime.nowMs())
    this.#stats.retried++
    this.#options.emit({
      type: 'task-failed',
      taskId: taskName(task),
      attempt: number,
      nodeId,
      code: record.code,
      message: withPlace(record),
      willRetryInMs,
    })
    if (willRetryInMs === undefined) this.#exhausted(task, record)
  }

  #record(
    task: Task,
    failure: { code: string; message: string; at?: string | undefined; stack?: string | undefined },
  ): AttemptRecord {
    const { number, nodeId, startedMs } = task.current as Attempt
    const { code, message, at, stack } = failure
    return { attempt: number, nodeId, code, message, at, stack, durationMs: this.#runtime.nowMs() - startedMs }
  }

  #exhausted(task: Task, last: AttemptRecord): void {
    const split = task.kind === 'map' ? task.split : undefined
    void failureOf(this.#options.jobId, taskName(task), task.history.length > 0 ? task.history : [last], split).then(
      (error) => this.#fail(error),
    )
  }

  #finished(task: Task): void {
    const { number, nodeId, startedMs } = task.current as Attempt
    const stage = (this.#table as TaskTable).stageOf(task)
    const { done, totalMs } = this.#durations[stage] ?? noDurations
    this.#durations[stage] = { done: done + 1, totalMs: totalMs + this.#runtime.nowMs() - startedMs }
    this.#options.emit({
      type: 'task-finished',
      taskId: taskName(task),
      attempt: number,
      nodeId,
      durationMs: this.#runtime.nowMs() - startedMs,
    })
  }

  #progress(phase: 'map' | 'reduce'): void {
    const table = this.#table as TaskTable
    const [done, total, bytes] =
      phase === 'map'
        ? [table.mapsDone, table.maps.length, this.#stats.inputBytes]
        : [table.reducesDone, table.reduces.length, this.#stats.shuffledBytes]
    this.#options.emit({
      type: 'progress',
      phase,
      done,
      total,
      bytes,
      elapsedMs: this.#runtime.nowMs() - this.#startedMs,
    })
  }
}

/** The output has a fence of its own, should the store be away. */
function ignorePassing(error: unknown): void {
  if (!isTransient(error, { idempotent: true })) throw error
}

function hasParts({ segments }: Outcome & { kind: 'mapped' }, parts: number): boolean {
  return segments.every(({ lengths, checksums }) => lengths.length === parts && checksums.length === parts)
}
