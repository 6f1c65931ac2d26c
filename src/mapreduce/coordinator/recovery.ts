/**
 * Recovery lets a coordinator continue a job that another coordinator started. It rebuilds the state of the tasks from
 * the job's journal and from the attempts that the worker nodes still hold.
 *
 * Invariants:
 * 1. A finished task does not run again unless its output is gone.
 * 2. The output of a map counts only if it was made from the input that the task has now.
 * 3. A node that responds late gets a new session, which discards its work: its tasks may have been reassigned by then.
 */

import { InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { pollUntil } from '../../base/retry.js'
import type { Sender } from '../../transport/rpc/messenger.js'
import type { Sink } from '../output/sink.js'
import { type EarlierPlan, fixedRange, type InputPlan, type RangeSplit, type Split } from '../plan/splits.js'
import { RecordMethod } from '../protocol/methods.js'
import { adoptReply, adoptRequest, type HeldAttempt, type JournalEntry } from '../protocol/record-messages.js'
import type { Report } from '../protocol/task-messages.js'
import type { JobRecord } from '../record/job-record.js'
import type { CoordinatorOptions } from './coordinator-options.js'
import type { JobProgress } from './job-progress.js'
import type { PlannedJob } from './planned-job.js'
import type { MapTask, ReduceTask, Task } from './task-state.js'
import type { TaskTable } from './task-table.js'
import type { WorkerNode, WorkerNodes } from './worker-nodes.js'

type Planned = Extract<JournalEntry, { readonly kind: 'planned' }>
type Mapped = Extract<JournalEntry, { readonly kind: 'mapped' }>
type Reduced = Extract<JournalEntry, { readonly kind: 'reduced' }>

export function toRange(split: Split): Planned['ranges'][number] {
  if (split.kind !== 'range')
    throw new InvalidArgumentError(
      `Only a split of a key range can be recorded as a range, got a split of kind "${split.kind}"`,
    )
  const { range, maxBytes, prefixBytes, shard } = split
  return { ...range, maxBytes, prefixBytes, shard }
}

function toSplit({ from, to, maxBytes, prefixBytes, shard }: Planned['ranges'][number]): RangeSplit {
  return { kind: 'range', range: { from, to }, maxBytes, prefixBytes, shard }
}

/** Returns the journal entry from which another coordinator can rebuild the same plan. */
export function describePlan({ splits, source, snapshot }: InputPlan): Omit<Planned, 'elapsedMs'> {
  const ranges = splits.filter((split) => split.kind === 'range')
  const isLasting = source?.isLasting ?? !splits.some(({ kind }) => kind === 'held')
  return {
    kind: 'planned',
    digest: source?.digest,
    latest: source?.latest ?? [],
    ranges: ranges.map(toRange),
    splits: splits.length,
    isLasting,
    snapshot,
  }
}

interface Inventory {
  readonly node: WorkerNode
  readonly attempts: readonly HeldAttempt[]
}

/** An attempt from the inventory of a node. */
type AttemptOnNode = HeldAttempt & { readonly node: WorkerNode }

/**
 * Identifies the keys that an attempt of a map has read. The digest alone does not: two attempts with the same range
 * may stop at different keys if the store has changed between them.
 */
interface Extent {
  /** The digest of the input that the attempt was given. */
  readonly input: Uint8Array
  /** The key at which the attempt stopped early, if it did. */
  readonly next: Uint8Array | undefined
}

export class Recovery {
  readonly journal: readonly JournalEntry[]
  readonly plan: EarlierPlan | undefined
  /** The split points of a sorted job, if the previous coordinator recorded them. */
  readonly splitPoints: readonly Uint8Array[] | undefined
  /** How long the job had run at its last journal entry. */
  readonly elapsedMs: number
  readonly #options: CoordinatorOptions
  readonly #epoch: number
  readonly #inventories: Inventory[] = []
  readonly #unrecordedReports: { readonly node: WorkerNode; readonly report: Report }[] = []
  /** By map id: the extent of the first attempt in the journal, which fixed the map's range. */
  readonly #recordedExtents = new Map<number, Extent>()
  #acceptsInventories = true

  constructor(options: CoordinatorOptions, record: JobRecord) {
    this.#options = options
    this.#epoch = record.epoch
    this.journal = record.journal
    const planned = this.journal.find((entry) => entry.kind === 'planned')
    this.plan = planned === undefined ? undefined : { ...planned, ranges: planned.ranges.map(toSplit) }
    this.splitPoints = this.journal.find((entry) => entry.kind === 'sampled')?.splitPoints
    this.elapsedMs = this.journal.at(-1)?.elapsedMs ?? 0
  }

  /** Makes a node work for this coordinator, and fetches the list of the attempts that it holds. */
  async adopt(node: WorkerNode): Promise<void> {
    const { messenger, jobId, timing } = this.#options
    const attempts: HeldAttempt[] = []
    let session = 0
    for (let after: number | undefined = 0; after !== undefined;) {
      const payload = adoptRequest.encode({ jobId, epoch: this.#epoch, after })
      const reply = await messenger.request(node.address, RecordMethod.adopt, payload, {
        lane: 'bulk',
        timeoutMs: timing.nodeTimeoutMs,
      })
      const page = adoptReply.decode(reply)
      session = page.session
      attempts.push(...page.attempts)
      after = page.next
    }
    const isUsed = this.#acceptsInventories && attempts.length > 0
    node.session = isUsed ? session : Math.max(session + 1, node.session)
    if (isUsed) this.#inventories.push({ node, attempts })
  }

  /**
   * Waits for the inventories of all nodes that respond within the node timeout. It does not wait for the previous
   * coordinator, which is most likely gone.
   */
  async awaitInventories(
    nodes: WorkerNodes,
    previousCoordinator: string | undefined,
    signal: AbortSignal,
  ): Promise<void> {
    const { runtime, timing } = this.#options
    const isMissing = ({ id, state }: WorkerNode): boolean => state === 'pending' && id !== previousCoordinator
    const polling = { runtime, delayMs: timing.heartbeatMs / 10, timeoutMs: timing.nodeTimeoutMs, signal }
    await pollUntil(polling, () => !nodes.all.some(isMissing))
    this.ignoreInventories()
  }

  /** Makes the nodes that respond from now on discard their work. */
  ignoreInventories(): void {
    this.#acceptsInventories = false
  }

  /** Restores the state of the tasks from the journal and from the nodes' inventories. */
  async restore(planned: PlannedJob, sink: Sink, progress: JobProgress): Promise<void> {
    const { table } = planned
    const nowMs = this.#options.runtime.nowMs()
    // Without a recorded plan, the nodes' work may belong to a different plan, so the job starts over.
    if (this.plan === undefined) return reserveAttemptNumbers(table, this.#heldAttempts())

    // The record says which tasks have finished or failed.
    await this.#replayJournal(planned, sink, progress)
    this.#restoreFailures(table)

    // The inventories say which output still exists. A node may have been lost since it sent its inventory.
    const held = this.#heldAttempts().filter(({ node }) => node.state === 'usable')
    reserveAttemptNumbers(table, held)
    for (const attempt of held) this.#restoreMapOutput(planned, attempt)
    table.requeueMapsWithoutOutput()

    // This comes last, because a node may already be repeating a map that has just been requeued.
    for (const attempt of held) this.#resumeAttempt(planned, attempt, nowMs)
  }

  #heldAttempts(): AttemptOnNode[] {
    return this.#inventories.flatMap(({ node, attempts }) => attempts.map((attempt) => ({ node, ...attempt })))
  }

  /** Replays the finished tasks in their original order, which gives the maps of remainders their original ids. */
  async #replayJournal(planned: PlannedJob, sink: Sink, progress: JobProgress): Promise<void> {
    for (const entry of this.journal) {
      if (entry.kind === 'planned' || entry.kind === 'sampled') continue
      const task = planned.table.find(entry.kind === 'mapped' ? 'map' : 'reduce', entry.taskId)
      if (task === undefined)
        throw new UnavailableError(
          `The record of job ${this.#options.jobId} does not match its plan: it names the unknown task ${entry.taskId}`,
        )
      progress.countOnce(task, entry.outcome)
      if (entry.kind === 'mapped') this.#replayMap(planned, task as MapTask, entry)
      else await this.#replayReduce(planned.table, sink, task as ReduceTask, entry)
    }
  }

  /** Marks a map as done, without its output. A map whose output was lost once is in the journal twice. */
  #replayMap(planned: PlannedJob, task: MapTask, { attempt, outcome, remainder }: Mapped): void {
    if (outcome.kind !== 'mapped') return
    // The digest is taken first, because fixing the range changes it.
    if (!this.#recordedExtents.has(task.id))
      this.#recordedExtents.set(task.id, { input: planned.inputDigestOf(task), next: outcome.next })
    task.split = fixedRange(task.split, outcome.next)
    planned.table.restoreMap(task, attempt, remainder.map(toSplit))
  }

  /** Marks a reduce as done if the sink still has its part. */
  async #replayReduce(table: TaskTable, sink: Sink, task: ReduceTask, { attempt, outcome }: Reduced): Promise<void> {
    if (outcome.kind !== 'reduced' || task.state === 'done') return
    const { length: bytes, pairs, checksum } = outcome
    table.reserveAttempt('reduce', task.id, attempt)
    if (await sink.restore?.(task.id, { bytes, pairs, checksum })) table.restoreReduce(task)
  }

  /** Makes the failures under earlier coordinators count towards `maxAttempts`. */
  #restoreFailures(table: TaskTable): void {
    for (const { kind, taskId, ...failure } of this.#options.record?.history.failures ?? [])
      table.restoreFailure(kind, taskId, failure)
  }

  /** Uses an attempt as the output of a finished map, if it has read exactly the map's input (invariant 2). */
  #restoreMapOutput(planned: PlannedJob, held: AttemptOnNode): void {
    const { node, kind, taskId, attempt, input, outcome } = held
    const task = planned.table.find(kind, taskId)
    if (task?.kind !== 'map' || outcome?.kind !== 'mapped') return
    if (task.state !== 'done' || task.output !== undefined) return
    // An attempt that started before the range was fixed has the recorded extent, and a later one the current input.
    const recorded = this.#recordedExtents.get(taskId)
    const hasRecordedExtent = recorded !== undefined && isSameExtent(recorded, { input, next: outcome.next })
    if (hasRecordedExtent || hasCurrentInput(planned, task, held))
      planned.table.restoreOutput(task, { nodeId: node.id, attempt, segments: outcome.segments })
  }

  /** Continues a waiting task with an attempt that a node holds. `replayReports` completes one that has finished. */
  #resumeAttempt(planned: PlannedJob, held: AttemptOnNode, nowMs: number): void {
    const { node, kind, taskId, attempt, outcome } = held
    const task = planned.table.find(kind, taskId)
    if (task === undefined || !canResume(planned, task, held)) return
    planned.table.resume(task, attempt, node.id, node.session, nowMs)
    node.running++
    if (outcome === undefined) return
    const { jobId } = this.#options
    this.#unrecordedReports.push({ node, report: { jobId, session: node.session, kind, taskId, attempt, outcome } })
  }

  /** The attempts that this coordinator's own node has finished, or holds a copy of. */
  get localAttempts(): HeldAttempt[] {
    const local = this.#inventories.find(({ node }) => node.address === this.#options.messenger.address)
    return local?.attempts.filter(({ outcome }) => outcome !== undefined) ?? []
  }

  /** Processes the attempts that had finished but were not in the journal, as if their reports arrived now. */
  async replayReports(report: (from: Sender, report: Report) => Promise<unknown>): Promise<void> {
    const reports = this.#unrecordedReports.splice(0)
    await Promise.all(reports.map(({ node: { id, address }, report: each }) => report({ nodeId: id, address }, each)))
  }
}

function isSameExtent(left: Extent, right: Extent): boolean {
  if (Buffer.compare(left.input, right.input) !== 0) return false
  if (left.next === undefined || right.next === undefined) return left.next === right.next
  return Buffer.compare(left.next, right.next) === 0
}

/** Whether an attempt was given the input that a new attempt of its task would get. */
function hasCurrentInput(planned: PlannedJob, task: Task, { input }: HeldAttempt): boolean {
  return Buffer.compare(planned.inputDigestOf(task), input) === 0
}

/** Whether an attempt that a node holds can take the place of a new attempt of the task. */
function canResume(planned: PlannedJob, task: Task, held: HeldAttempt): boolean {
  if (task.state !== 'waiting') return false
  // A node's work on a task counts only once it is known how the task's output is partitioned.
  if (planned.awaitsSplitPoints(task)) return false
  // The input of a reduce changes only when the job starts over.
  if (task.kind === 'reduce' && !planned.run?.restarts) return true
  return hasCurrentInput(planned, task, held)
}

/** Keeps new attempts from reusing these numbers, so that no node mistakes a new attempt for an old one. */
function reserveAttemptNumbers(table: TaskTable, attempts: readonly HeldAttempt[]): void {
  for (const { kind, taskId, attempt } of attempts) table.reserveAttempt(kind, taskId, attempt)
}
