/**
 * The cluster map lists the nodes, the nodes that should hold each group, and the group that owns each shard. This file
 * defines its types and the queries on it. The map is immutable: node-changes.ts and shard-changes.ts derive new ones.
 *
 * The map is a single value in the meta group (group 0) and is changed by compare-and-set. Every member and client
 * holds a copy, which may be stale. The actual members of a group are those of its Raft configuration, which the
 * group's leader moves towards the map (src/cluster/balance/reconciler.ts).
 *
 * Invariants:
 * 1. Every shard has exactly one owner.
 * 2. The same initial members and options produce the same first map on every node. Until the nodes have agreed on a
 *    cluster id (src/cluster/bootstrap/bootstrap.ts), the map carries the id of their bootstrap list instead.
 * 3. The epoch increases with each change, and a copy is only ever replaced by one with a higher epoch.
 * 4. A node id passes to another data directory only together with a new directory id.
 * 5. The protocol version never exceeds what every node supports, and never decreases (base/protocol.ts).
 * 6. Fields that a later release has added survive when this release changes the map.
 * 7. Once the map has timers, they never change.
 * 8. The groups' logs decide who owns a shard (src/engine/machine/moves.ts), and the map follows them. The map decides
 *    where a shard goes next.
 */

import type { RestoreSource } from '../../base/archive-types.js'
import type { NodeId } from '../../base/node-id.js'
import { firstProtocolVersion, protocol } from '../../base/protocol.js'
import type { Timers } from '../../base/timers.js'
import { metaGroup } from '../../protocol/entries/command.js'
import type { InitialRestore } from '../../protocol/messages/ownership.js'
import type { Address } from '../../transport/transport.js'

/** A member of a cluster. */
export interface ClusterNode {
  /** The id of the node. */
  readonly id: NodeId
  /** The address at which the other nodes reach it, such as `127.0.0.1:7001`. */
  readonly address: Address
}

/** A node's entry in the cluster map. */
export interface MapNode extends ClusterNode {
  /**
   * Identifies the node's data directory: 0 for the directory with which an initial member bootstrapped the cluster,
   * and otherwise a random number that was generated when the directory was initialized.
   */
  readonly directoryId: number
  /** The highest protocol version that the node supports. If absent, it is the first version. */
  readonly maxProtocolVersion?: number
  /** True if the node must hold no replicas. False if it was drained or absent earlier and may get its share again. */
  readonly isDrained?: boolean
  /**
   * Set when the node was replaced in a group for being unreachable, until it reports back. Other nodes are preferred
   * for new replicas.
   */
  readonly isAbsent?: true
  /** The node's `zone` option at its latest start. */
  readonly zone?: string
  /** Fields that a later release has added. */
  readonly unknownFields?: readonly unknown[]
}

export interface ClusterGroup {
  /** Group 0 is the meta group; the others own shards. */
  readonly id: number
  /** The nodes that should hold the group. The group's leader changes its configuration to match. */
  readonly members: readonly NodeId[]
  /**
   * Set until a new group has started: the node that creates its first replica, and the directory id that this node
   * must have to do so.
   */
  readonly beginsOn?: { readonly node: NodeId; readonly directoryId: number }
  /** Set while the group gives away its shards. It is removed when it has none left. */
  readonly isClosing?: true
  /** What a later version says of it. */
  readonly unknownFields?: readonly unknown[]
}

/**
 * The assignment of a shard to a group. The map stores only shards that have moved or are to move; all others are where
 * the bootstrap put them.
 */
export interface MapShard {
  readonly shard: number
  readonly group: number
  /** The ownership epoch since which the group owns the shard. */
  readonly epoch: number
  /** The group to which the shard is to move, or 0 if it stays. */
  readonly target: number
}

/** A completed move of a shard from one group to another. */
export interface CompletedMove {
  readonly shard: number
  readonly from: number
  readonly to: number
  /** The ownership epoch since which the new group owns the shard. */
  readonly epoch: number
  /**
   * When the move was recorded, by the wall clock of the reporting node. Moves are ordered by their position in the
   * list, not by this time.
   */
  readonly endedAtMs: number
}

/** An `addGroup` request and the group that it added, kept to make the call idempotent. */
export interface GroupRequest {
  readonly id: string
  readonly group: number
}

/** A node that is not ready unless it votes in these groups, for as long as it should hold them. */
export interface Successor {
  readonly node: NodeId
  readonly groups: readonly number[]
}

export interface ClusterMap {
  /** Eight bytes in hexadecimal. */
  readonly clusterId: string
  /** Increases with each change. */
  readonly epoch: number
  readonly shards: number
  /** The replication factor: how many nodes should hold each group, if the cluster has that many. */
  readonly replicas: number
  readonly nodes: readonly MapNode[]
  readonly groups: readonly ClusterGroup[]
  /** The protocol version that a node must support. If absent, it is the first version. Use `protocolVersionOf`. */
  readonly protocolVersion?: number
  /** Whether the indexes from before protocol version 5 have been guarded, or the cluster has had none. */
  readonly hasGuardedIndexes?: true
  /**
   * The timers that all nodes use. A cluster of 0.1.0-preview has none until the first node of a later release
   * stores its own.
   */
  readonly timers?: Timers
  /**
   * Nodes that may still use other timers: those of a cluster that had no timers, until they restart with the map's.
   */
  readonly untimed?: readonly NodeId[]
  /**
   * The number of groups over which the shards were spread at bootstrap, and the number of nodes for which that was
   * enough. If absent, the current numbers apply.
   */
  readonly initialSize?: { readonly groups: number; readonly nodes: number }
  /** The highest group id ever assigned; ids are never reused. If absent, it is the highest existing id. */
  readonly lastGroup?: number
  /** The shards that have moved or are to move, sorted by shard. */
  readonly moved?: readonly MapShard[]
  /**
   * How many groups an operator has added (positive) or removed (negative), relative to the number that the node count
   * calls for. If absent, it is 0.
   */
  readonly extraGroups?: number
  /** The most recent shard moves, oldest first. */
  readonly moves?: readonly CompletedMove[]
  /** The most recent `addGroup` requests. */
  readonly requests?: readonly GroupRequest[]
  /** Set if the cluster was bootstrapped from a backup. */
  readonly restore?: InitialRestore
  /**
   * Whether the cluster last gathered its shards in one group or spread them over all. If absent, it never gathers
   * them: it was bootstrapped with `groups`, or by a release up to 0.2.0.
   */
  readonly placement?: 'gathered' | 'spread'
  /** The nodes that were removed most recently, oldest first. Releases up to 0.3.0 do not record their removals. */
  readonly removed?: readonly NodeId[]
  /** The nodes that have taken the place of a removed, drained or dead one. */
  readonly successors?: readonly Successor[]
  /** Fields that a later release has added. */
  readonly unknownFields?: readonly unknown[]
}

/** Options for creating a cluster. Every initial member must receive the same options, except for `restoreFrom`. */
export interface BootstrapOptions {
  /**
   * The initial members. If omitted, this node creates the cluster alone, and other nodes join through `seeds`.
   * Otherwise every listed node needs the same list, and the cluster starts when all of them have reached each other.
   */
  readonly nodes?: readonly ClusterNode[] | undefined
  /**
   * The number of Raft groups that share the shards, from 1 to 1024 and at most `shards`. Default: two for every
   * `replicas` members and at least two, of which the first holds all shards while the groups have the same members.
   */
  readonly groups?: number | undefined
  /** The number of shards into which the key space is divided, at most 4096. Default: 64. */
  readonly shards?: number | undefined
  /**
   * The replication factor: how many nodes hold each group, from 1 to 7. While the cluster has fewer nodes, all of them
   * hold every group, and replicas are added as nodes join. Default: 3.
   */
  readonly replicas?: number | undefined
  /** Distinguishes clusters that consist of the same nodes. Default: `quorate`. */
  readonly name?: string | undefined
  /**
   * The backup or archive with which the cluster starts. No node serves a request or is ready until all keys are
   * restored. One initial member with this option is enough; the others learn of the restore from it. A restart
   * continues an interrupted restore, and does not read the file after a finished one. A changed setting that selects
   * other data is refused with `NOT_EMPTY`. Default: the cluster starts empty.
   *
   * @example
   * const transport = tcp({ listen: '127.0.0.1:7001' })
   * await using store = await openNode({ location: './data', transport, bootstrap: { restoreFrom: './backup' } })
   * await store.ready()
   */
  readonly restoreFrom?: string | RestoreSource | undefined
}

/** Returns the protocol version at which the cluster runs. */
export function protocolVersionOf({ protocolVersion = firstProtocolVersion }: ClusterMap): number {
  return Math.max(protocolVersion, protocol.oldest)
}

/** Whether the map still admits members that this release refuses. */
export function isOutdated({ protocolVersion = firstProtocolVersion }: ClusterMap): boolean {
  return protocolVersion < protocol.oldest
}

/** Records the version at which the cluster runs, or `version` if that is higher. */
export function withVersionAtLeast(map: ClusterMap, version = protocol.oldest): ClusterMap {
  return { ...map, protocolVersion: Math.max(version, protocolVersionOf(map)) }
}

/** Returns the first map of a cluster that begins at a protocol version. */
export function beginningAt(map: ClusterMap, version: number): ClusterMap {
  return { ...withVersionAtLeast(map, version), hasGuardedIndexes: true }
}

/** Whether shards may move to a group: it is a data group that has started and is not closing. */
export function acceptsShards({ id, beginsOn, isClosing }: ClusterGroup): boolean {
  return id !== metaGroup && beginsOn === undefined && !isClosing
}

/** Returns the group to which a shard was assigned at bootstrap. */
export function initialGroupOf(map: ClusterMap, shard: number): number {
  return 1 + (shard % (map.initialSize?.groups ?? map.groups.length - 1))
}

/** Returns the assignment of one shard. */
export function assignmentOf(map: ClusterMap, shard: number): MapShard {
  return map.moved?.find((each) => each.shard === shard) ?? initialAssignment(map, shard)
}

/** Returns the assignments of all shards, indexed by shard. */
export function assignmentsOf(map: ClusterMap): MapShard[] {
  const assignments = Array.from({ length: map.shards }, (_, shard) => initialAssignment(map, shard))
  for (const each of map.moved ?? []) assignments[each.shard] = each
  return assignments
}

function initialAssignment(map: ClusterMap, shard: number): MapShard {
  return { shard, group: initialGroupOf(map, shard), epoch: 0, target: 0 }
}
