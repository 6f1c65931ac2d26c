/**
 * Decides whether a recovery may have kept only a part of a transaction. The list of settlement.ts cannot, because a
 * compacted log has forgotten its transactions (docs/internals/recovery.md).
 *
 * Invariant: the answer is no only with a proof.
 */
import type { RecoveredShard } from './shard-owners.js'

export interface Evidence {
  readonly owners: readonly RecoveredShard[]
  /** Whether a group's replica is certain to have all committed entries. */
  readonly isComplete: (group: number) => boolean
  /** Whether the replica's log begins with the group's first entry, and has no step of a two-phase commit. */
  readonly hasNeverPrepared: (group: number) => boolean
}

/** Whether a shard is certain to have all its committed writes. */
export function isCurrent({ copy, group, destination = group }: RecoveredShard, isComplete: Evidence['isComplete']) {
  return copy === 'latest' && isComplete(group) && isComplete(destination)
}

export function mayHavePartialTransactions({ owners, isComplete, hasNeverPrepared }: Evidence): boolean {
  if (owners.every((owner) => isCurrent(owner, isComplete))) return false
  // A move can separate the shards that one log entry has written.
  if (owners.some(({ epoch }) => epoch > 0)) return true
  const groups = new Set(owners.map(({ group }) => group))
  const surviving = owners.filter(({ copy }) => copy !== 'lost')
  return groups.size > 1 && !surviving.every(({ group }) => hasNeverPrepared(group))
}
