/**
 * Recovery lets a coordinator continue a job that another coordinator started. It rebuilds the state of the tasks from
 * the job's journal and from the attempts that the worker nodes still hold.
 *
 * Invariants:
 * 1. A finished task does not run again unless its output is gone.
 * 2. The output of a map counts only if it was made from the input that the task has now.
 * 3. A node that responds late gets a new session, which discards its work: its tasks may have been reassigned by then.
 */

import { isDeepStrictEqual } from 'node:util'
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
    for (let after: number | undefined = 0; after !== undefined; ) {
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

  /** Reserves the attempt numbers that nodes hold, so that no node mistakes a new attempt for an old one. */
  #reserveAttemptNumbers(table: TaskTable): void {
    for (const { attempts } of this.#inventories)
      for (const { kind, taskId, attempt } of attempts) table.reserveAttempt(kind, taskId, attempt)
  }

  /** Restores the state of the tasks from the journal and from the nodes' inventories. */
  async restore(planned: PlannedJob, sink: Sink, progress: JobProgress): Promise<void> {
    const { table } = planned
    const nowMs = this.#options.runtime.nowMs()
    // Without a recorded plan, the nodes' work may belong to a different plan, so the job starts over.
    if (this.plan === undefined) return this.#reserveAttemptNumbers(table)
    /** By map id: the digest of the map's input before its range was fixed, and the key at which the map stopped. */
    const recordedExtents = new Map<number, readonly unknown[]>()
    const extentOf = (input: Uint8Array, next: Uint8Array | undefined) => [
      Buffer.from(input),
      next && Buffer.from(next),
    ]
    for (const entry of this.journal) {
      if (entry.kind === 'planned' || entry.kind === 'sampled') continue
      const { taskId, attempt, outcome } = entry
      const task = table.find(entry.kind === 'mapped' ? 'map' : 'reduce', taskId)
      if (task === undefined)
        throw new UnavailableError(
          `The record of job ${this.#options.jobId} does not match its plan: it names the unknown task ${taskId}`,
        )
      progress.countOnce(task, outcome)
      if (entry.kind === 'mapped' && outcome.kind === 'mapped') {
        const map = task as MapTask
        if (!recordedExtents.has(taskId))
          recordedExtents.set(taskId, extentOf(planned.inputDigestOf(map), outcome.next))
        map.split = fixedRange(map.split, outcome.next)
        table.restoreMap(map, attempt, entry.remainder.map(toSplit))
      } else if (outcome.kind === 'reduced' && task.state !== 'done') {
        const { length: bytes, pairs, checksum } = outcome
        table.reserveAttempt('reduce', taskId, attempt)
        if (await sink.restore?.(taskId, { bytes, pairs, checksum })) table.restoreReduce(task as ReduceTask)
      }
    }
    for (const { kind, taskId, ...failure } of this.#options.record?.history.failures ?? [])
      table.restoreFailure(kind, taskId, failure)
    const held = this.#inventories
      .filter(({ node }) => node.state === 'usable')
      .flatMap(({ node, attempts }) => attempts.map((attempt) => ({ node, ...attempt })))
    for (const { kind, taskId, attempt } of held) table.reserveAttempt(kind, taskId, attempt)
    const hasSameInput = (task: Task, input: Uint8Array): boolean =>
      Buffer.compare(planned.inputDigestOf(task), input) === 0
    for (const { node, kind, taskId, attempt, input, outcome } of held) {
      const task = kind === 'map' ? (table.find(kind, taskId) as MapTask | undefined) : undefined
      if (task?.state !== 'done' || task.output !== undefined || outcome?.kind !== 'mapped') continue
      if (isDeepStrictEqual(recordedExtents.get(taskId), extentOf(input, outcome.next)) || hasSameInput(task, input))
        table.restoreOutput(task, { nodeId: node.id, attempt, segments: outcome.segments })
    }
    table.requeueMapsWithoutOutput()
    for (const { node, kind, taskId, attempt, input, outcome } of held) {
      const task = table.find(kind, taskId)
      // A node's work on a task counts only once it is known how the task's output is partitioned.
      if (
        task?.state !== 'waiting' ||
        planned.awaitsSplitPoints(task) ||
        ((task.kind === 'map' || planned.run?.restarts) && !hasSameInput(task, input))
      )
        continue
      table.resume(task, attempt, node.id, node.session, nowMs)
      node.running++
      if (outcome === undefined) continue
      const { jobId } = this.#options
      this.#unrecordedReports.push({ node, report: { jobId, session: node.session, kind, taskId, attempt, outcome } })
    }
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
