/**
 * Decides whether a replica must refuse requests because it lacks keys of a backup.
 *
 * Invariant: in a cluster that was bootstrapped from a backup, a data group serves nothing before its restore has
 * ended. The first cluster map says so already, so there is no moment at which the empty group serves.
 */

import { metaGroup } from '../../protocol/entries/command.js'
import type { InitialRestore } from '../../protocol/messages/ownership.js'
import type { ServedReplica } from '../served-replica.js'

/** @internal Whether the replica waits for the cluster's initial restore, or is in the middle of any restore. */
export function isRestoring(
  { group, machine: { restoration } }: Pick<ServedReplica, 'group' | 'machine'>,
  restore: InitialRestore | undefined,
): boolean {
  return restoration.isOpen || (restore?.isDone === false && group !== metaGroup && !restoration.isDone)
}

/**
 * @internal Whether a replica has not applied the cluster's initial restore yet. It may have been down, or be replaying its log
 * after a crash, and would answer a stale read from its empty state. Groups that were added later have no initial shards
 * and no restore. A current leader has applied everything, so a group that was recovered without data still serves.
 */
export function lagsBehindRestore(
  { group, machine, isCurrent }: ServedReplica,
  cluster: { readonly restore?: InitialRestore | undefined; shardsOf(group: number): readonly number[] },
): boolean {
  return (
    cluster.restore !== undefined && !isCurrent && !machine.restoration.isDone && cluster.shardsOf(group).length > 0
  )
}
