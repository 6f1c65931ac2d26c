/**
 * ShardGate decides whether a group may serve the shards of a request: it must own them, and lack no keys of a backup.
 *
 * Invariants:
 * 1. A group reads and writes only the shards that it owns according to its own log. A request for another shard is
 *    redirected to the owner, and a request for a shard that is moving in waits for it.
 * 2. In a cluster that was bootstrapped from a backup, a data group serves nothing before its restore has ended. The
 *    first cluster map says so already, so there is no moment at which the empty group serves.
 */
import { Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { metaGroup } from '../../protocol/entries/command.js'
import type { Limits } from '../../protocol/limits.js'
import {
  Consistency,
  ReplyStatus,
  type RequestHead,
  type ShardOwner,
  type ShardOwners,
  writeOwners,
} from '../../protocol/messages/kv-protocol.js'
import type { InitialRestore, Ownership } from '../../protocol/messages/ownership.js'
import { emptyBody, type ReplyTo } from '../../protocol/messages/replies.js'
import { currentOwner, OwnershipPhase } from '../machine/records/shard-ownership.js'
import { refuse, type ServedReplica } from '../served-replica.js'
import type { Contention } from './contention.js'

/** What the parts of KvService share. */
export interface ServiceContext {
  readonly runtime: Runtime
  readonly limits: Limits
  readonly ownership: Ownership
  readonly gate: ShardGate
  readonly contention: Contention
}

export class ShardGate {
  readonly #ownership: Ownership

  constructor(ownership: Ownership) {
    this.#ownership = ownership
  }

  /** Validates the shards, and returns them as requests for `ownsAll`. */
  checkShards(shards: readonly number[]): { readonly shard: number }[] {
    this.validateShards(shards)
    return shards.map((shard) => ({ shard }))
  }

  /** Throws CorruptionError `MALFORMED` if a request names a shard that the store does not have. */
  validateShards(shards: readonly number[]): void {
    const count = this.#ownership.shards
    if (shards.length > count || shards.some((shard) => shard >= count))
      throw new CorruptionError(
        `The request names a shard that does not exist; the store has ${count} shards`,
        'MALFORMED',
      )
  }

  /**
   * Whether this group owns all shards of a request. If not, the request is redirected, or `retry` is called when a
   * move has settled.
   */
  ownsAll(
    replica: ServedReplica,
    requests: readonly { readonly shard: number }[],
    head: RequestHead,
    reply: ReplyTo,
    retry: () => void,
  ): boolean {
    if (this.waitsForMove(replica, requests, head, retry)) return false
    const owners = this.ownersOf(replica, requests)
    if (owners !== null) this.redirect(replica, owners, head, reply)
    return owners === null
  }

  /**
   * Parks a request if one of its shards is moving into this group, and returns whether it did. `retry` is called when
   * the move has settled.
   */
  waitsForMove(
    replica: ServedReplica,
    requests: readonly { readonly shard: number }[],
    { consistency }: RequestHead,
    retry: () => void,
  ): boolean {
    const { machine } = replica
    if (machine.ownerships.size === 0 || !replica.isLeader || replica.stopped || consistency === Consistency.stale)
      return false
    const arriving = requests.find(({ shard }) => machine.ownershipOf(shard)?.phase === OwnershipPhase.arriving)
    if (arriving === undefined) return false
    machine.moves.whenSettled(arriving.shard, retry)
    return true
  }

  /**
   * Returns the owners of the requested shards that belong to other groups, as far as this group knows; null if there
   * are none.
   */
  ownersOf(replica: ServedReplica, requests: readonly { readonly shard: number }[]): Map<number, ShardOwner> | null {
    let owners: Map<number, ShardOwner> | null = null
    for (const { shard } of requests) {
      const owner = this.#otherOwner(replica, shard)
      if (owner !== null) owners = (owners ?? new Map<number, ShardOwner>()).set(shard, owner)
    }
    return owners
  }

  /** Returns the owner of a shard, or null if the replica's own group owns it. */
  #otherOwner({ machine, group }: ServedReplica, shard: number): ShardOwner | null {
    const ownership = this.#ownership
    const record = machine.ownershipOf(shard)
    if (record === null ? ownership.groupOf(shard) === group : record.phase === OwnershipPhase.serving) return null
    const known = ownership.ownerOf?.(shard) ?? { group: ownership.groupOf(shard), epoch: 0 }
    const recorded = record === null ? known : currentOwner(record)
    return known.epoch > recorded.epoch ? known : recorded
  }

  /** Replies with the owners of the shards that this group does not own. */
  redirect(
    replica: ServedReplica,
    owners: ShardOwners,
    head: RequestHead,
    reply: ReplyTo,
    remainder: Uint8Array = emptyBody,
  ): void {
    if (replica.stopped) return refuse(replica, 'stopped', reply)
    if (!replica.isLeader && head.consistency !== Consistency.stale) return refuse(replica, 'not-leader', reply)
    // Entries that the leader has not applied yet may make this group the owner.
    if (!replica.isCurrent && head.consistency !== Consistency.stale) return reply(ReplyStatus.overloaded, emptyBody)
    reply(
      ReplyStatus.moved,
      writeOwners(new Writer(owners.size * 8 + remainder.length + 8), owners)
        .raw(remainder)
        .view(),
    )
  }
}

/** @internal Whether the replica waits for the cluster's initial restore, or is in the middle of any restore. */
export function isRestoring(
  { group, machine: { restoration } }: Pick<ServedReplica, 'group' | 'machine'>,
  restore: InitialRestore | undefined,
): boolean {
  return restoration.isOpen || (restore?.isDone === false && group !== metaGroup && !restoration.isDone)
}

/**
 * @internal Whether a replica has not applied the cluster's initial restore yet. It may have been down, or be replaying
 * its log after a crash, and would answer a stale read from its empty state. Groups that were added later have no
 * initial shards and no restore. A current leader has applied everything, so a group that was recovered without data
 * still serves.
 */
export function lagsBehindRestore(
  { group, machine, isCurrent }: ServedReplica,
  cluster: { readonly restore?: InitialRestore | undefined; shardsOf(group: number): readonly number[] },
): boolean {
  return (
    cluster.restore !== undefined && !isCurrent && !machine.restoration.isDone && cluster.shardsOf(group).length > 0
  )
}
