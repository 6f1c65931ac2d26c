/**
 * Settles the transactions over several groups from replicas that did not stop at one point in time. Unlike in a backup,
 * a missing commit record proves nothing: the home's replica may be behind the commit, or so far ahead of a part that it
 * has forgotten the record. The steps in the retained logs therefore count as evidence too.
 *
 * Invariants:
 * 1. A prepared part is applied only with proof of the commit: a commit record, a `forget`, or a `resolve` that applies.
 * 2. A transaction whose shards are all current is never in doubt.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { batchVersion, CommandType, readBatch } from '../../protocol/entries/command.js'
import { readStep, type Step, StepAction, StepMark } from '../../protocol/entries/commit-step.js'
import { isMoveEntry, MoveAction, readMoveEntry } from '../../protocol/entries/move-entry.js'
import type { Footprint } from '../../protocol/keys/footprint.js'
import { EntryKind } from '../../raft/types.js'
import type { ReplayedGroup } from './replayed-group.js'
import type { RecoveredShard } from './shard-owners.js'
import type { DoubtfulTransaction } from './summary.js'
import { entriesOf, type StoredReplica } from './survivor.js'

/** What one step or record of a shard says about a transaction. */
interface Trace {
  readonly id: string
  readonly shard: number
  readonly provesCommit: boolean
  readonly keys: readonly string[]
  /** The other shards in which the transaction writes. */
  readonly others: readonly number[]
}

export interface TracedGroup {
  readonly traces: readonly Trace[]
  readonly replayed: ReplayedGroup
}

/** All that is known of one transaction. */
interface Evidence {
  isCommitted: boolean
  readonly keys: string[]
  /** The shards that have seen the transaction. */
  readonly seenIn: Set<number>
  /** The shards that have applied its writes, or still hold them prepared. */
  readonly keptIn: Set<number>
  /** The groups that have proof of its commit. */
  readonly provenIn: Set<number>
}

/** When a group has this many traces, the older half is dropped. */
const maxTraces = 100_000

const keysOf = ({ writes }: Footprint) => writes.map(({ name }) => name)

function tracesOf(shard: number, step: Step): Trace[] {
  const trace = { shard, provesCommit: false, keys: [], others: [] }
  switch (step.action) {
    case StepAction.prepare: {
      const keys = keysOf(step.footprint)
      return keys.length === 0 ? [] : [{ ...trace, id: step.id, keys, others: [step.home] }]
    }
    case StepAction.commit: {
      if (step.prepared === null) return []
      const keys = step.parts.flatMap(({ footprint }) => keysOf(footprint))
      return [{ ...trace, id: step.prepared.id, keys, others: step.prepared.shards }]
    }
    case StepAction.resolve:
      return step.isCommitted ? [{ ...trace, id: step.id, provesCommit: true }] : []
    case StepAction.forget:
      return step.ids.map((id) => ({ ...trace, id, provesCommit: true }))
    default:
      return []
  }
}

/** Reads the latest steps of transactions from a replica's log, including those that its state has applied. */
export async function readTraces(replica: StoredReplica, signal?: AbortSignal): Promise<Trace[]> {
  const { index } = replica.loaded.base
  const traces: Trace[] = []
  /** The steps for these shards had no effect here, and were sent again to another group. */
  const frozen = new Set<number>()
  for await (const { kind, data } of entriesOf(replica, index + 1, signal)) {
    if (kind !== EntryKind.command) continue
    if (isMoveEntry(data)) {
      const { action, shard } = readMoveEntry(data)
      if (action === MoveAction.freeze) frozen.add(shard)
      if (action === MoveAction.resume || action === MoveAction.install) frozen.delete(shard)
    }
    if (data[0] !== batchVersion) continue
    for (const { type, shard, value } of readBatch(data).commands)
      if (type === CommandType.step && value![0] === StepMark.none)
        traces.push(...tracesOf(shard, readStep(value!)).filter((each) => each.provesCommit || !frozen.has(shard)))
    if (traces.length >= maxTraces) traces.splice(0, traces.length - maxTraces / 2)
  }
  return traces
}

/** Whether a replica's log is whole, and has no transaction that writes outside its home's group. */
export const hasNeverPrepared = ({ loaded }: StoredReplica, traces: readonly Trace[]): boolean =>
  loaded.base.index === 0 && traces.length === 0

/** Returns the traces of the prepared writes and the commit records that a group's shards still hold. */
function unfinishedIn({ group, machine }: ReplayedGroup, owners: readonly RecoveredShard[]): Trace[] {
  const traces: Trace[] = []
  for (const { shard } of owners.filter((owner) => owner.group === group)) {
    const record = machine.locks.recordOf(shard)
    for (const part of record?.parts.values() ?? [])
      if (part.writes.length > 0)
        traces.push({ id: part.id, shard, provesCommit: false, keys: keysOf(part), others: [part.home] })
    for (const { id, shards } of record?.commits.values() ?? [])
      traces.push({ id, shard, provesCommit: true, keys: [], others: shards })
  }
  return traces
}

/**
 * Returns the ids of the unfinished transactions that have committed, and the transactions in doubt. `isCurrent` says
 * whether a shard is certain to have all its committed entries.
 */
export function settleTransactions(
  groups: readonly TracedGroup[],
  owners: readonly RecoveredShard[],
  isCurrent: (shard: number) => boolean,
): { readonly committed: ReadonlySet<string>; readonly inDoubt: DoubtfulTransaction[] } {
  const known = new Map<string, Evidence>()
  const unfinished = groups.flatMap(({ replayed, traces }) => {
    const own = unfinishedIn(replayed, owners)
    for (const { id, shard, provesCommit, keys } of [...traces, ...own]) {
      const evidence = known.getOrInsertComputed(
        id,
        (): Evidence => ({ isCommitted: false, keys: [], seenIn: new Set(), keptIn: new Set(), provenIn: new Set() }),
      )
      evidence.isCommitted ||= provesCommit
      for (const key of keys) evidence.keys.push(key)
      evidence.seenIn.add(shard)
      if (!provesCommit) continue
      evidence.keptIn.add(shard)
      evidence.provenIn.add(replayed.group)
    }
    for (const { id, shard } of own) known.get(id)!.keptIn.add(shard)
    return own
  })
  const unconfirmed = ({ id, others }: Trace) =>
    others.filter((shard) => !isCurrent(shard) && !known.get(id)!.seenIn.has(shard))
  const committed = new Set(unfinished.map(({ id }) => id).filter((id) => known.get(id)!.isCommitted))
  const doubtful = new Set<string>()
  for (const trace of unfinished) {
    const { id, shard, others, provesCommit } = trace
    if (committed.has(id) ? unconfirmed(trace).length > 0 : ![shard, ...others].every(isCurrent)) doubtful.add(id)
    // A deposed leader's log may end with a commit that the cluster never made, and whose parts it then discarded.
    if (provesCommit && !isCurrent(shard) && !others.every((other) => known.get(id)!.keptIn.has(other)))
      doubtful.add(id)
  }
  for (const { traces } of groups) {
    const hasPassed = progressOf(traces, known)
    for (const trace of traces) {
      const mayLack = (shard: number) => {
        const { copy, group } = owners[shard]!
        return copy === 'outdated' || (copy === 'latest' && !hasPassed(group, trace.id))
      }
      if (known.get(trace.id)!.isCommitted && unconfirmed(trace).some(mayLack)) doubtful.add(trace.id)
    }
  }
  return { committed, inDoubt: [...doubtful].map((id) => describe(id, known.get(id)!)) }
}

/**
 * A transaction of one log that another group's log lacks is either beyond that log's end, or was compacted. Returns a
 * test for the latter: the other group knows of the commit of a transaction that began here after this one had ended.
 */
function progressOf(traces: readonly Trace[], known: ReadonlyMap<string, Evidence>) {
  const endedAt = new Map<string, number>()
  const reached = new Map<number, number>()
  for (const [position, { id, provesCommit }] of traces.entries()) {
    if (provesCommit) endedAt.set(id, position)
    else for (const group of known.get(id)!.provenIn) reached.set(group, position)
  }
  return (group: number, id: string) => (reached.get(group) ?? -1) > (endedAt.get(id) ?? traces.length)
}

function describe(id: string, { isCommitted, keys }: Evidence): DoubtfulTransaction {
  return {
    id: Buffer.from(id, 'latin1').toString('hex'),
    outcome: isCommitted ? 'partial' : 'discarded',
    keys: [...new Set(keys)].sort().map((key) => fromLatin1(key)),
  }
}
