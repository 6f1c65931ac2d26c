/** What the cluster map tells a group's service: which shards the group owns, and whether it may serve them yet. */
import type { ShardOwner } from './kv-protocol.js'

/** The restore with which a cluster starts, as its map records it. */
export interface InitialRestore {
  /** The id of the backup, in hexadecimal. */
  readonly backupId: string
  /** Whether the restore has ended in all groups. */
  readonly isDone: boolean
}

/** What the service needs from the cluster map. */
export interface Ownership {
  /** The protocol version that may be written and sent (base/protocol.ts). */
  readonly protocolVersion: number
  readonly shards: number
  /** Set if the cluster was bootstrapped from a backup. */
  readonly restore?: InitialRestore | undefined
  /** Returns the group to which a shard was assigned at bootstrap. That group owns it until its log says otherwise. */
  groupOf(shard: number): number
  /** Returns the shards that were assigned to a group at bootstrap. */
  shardsOf(group: number): readonly number[]
  /**
   * Returns a shard's current owner, as far as the map knows. If this method is absent, the initial assignment is used.
   */
  ownerOf?(shard: number): ShardOwner
}
