/**
 * ClusterMap: which nodes there are, which nodes each group wants as its members, and which group owns each shard.
 *
 * The map is one value in the meta group (group 0), changed by compare-and-set; every node and client holds a copy,
 * which may be old. What a group's members really are stands in its own Raft configuration, and its leader moves that
 * towards the map (reconciler.ts).
 *
 * Invariants:
 * 1. Every shard has exactly one owner.
 * 2. The same founders and options give the same first map on every node, and in place of the cluster's id, which they
 *    have yet to agree on (bootstrap.ts), that of their list.
 * 3. The epoch rises with each change, and a copy is only ever replaced by one of a later epoch.
 * 4. A node's id is never given to another folder without another incarnation.
 * 5. The level is at most what every node speaks, and never falls (base/protocol.ts).
 * 6. What a later version has added is kept when this one changes the map.
 * 7. Timers that are there never change.
 * 8. The owners in it follow the groups' logs (src/engine/machine/moves.ts), which decide; where a shard is to go next
 *    is the map's to say.
 */

import type { NodeId } from '../../base/node-id.js'
import { firstLevel } from '../../base/protocol.js'
import type { Timers } from '../../base/timers.js'
import { metaGroup } from '../../engine/kv/codec/command.js'
import type { Address } from '../../transport/transport.js'

export { makeClusterMap } from './initial-map.js' // TEMP
export { decodeClusterMap, encodeClusterMap } from './map-codec.js' // TEMP
export { withTargets } from './shard-changes.js' // TEMP

export interface ClusterNode {
  readonly id: NodeId
  readonly address: Address
}

/** A node as the map knows it. */
export interface MapNode extends ClusterNode {
  /**
   * Which folder is this node: 0 for the one that a founder began with, else a random number drawn when the folder was
   * made.
   */
  readonly incarnation: number
  /** The latest protocol level that it speaks. Absent: the first. */
  readonly latest?: number
  /** It is to hold no groups. False: it was drained or absent, and has its part of them again. */
  readonly isDrained?: boolean
  /** It was replaced in a group for its silence, and has not said since that it is back: others get places first. */
  readonly isAbsent?: true
  /** What a later version says of it. */
  readonly more?: readonly unknown[]
}

export interface ClusterGroup {
  /** 0 is the meta group; the others own shards. */
  readonly id: number
  /** The nodes that should hold the group; its leader brings its members there. */
  readonly members: readonly NodeId[]
  /** A group that is to begin: the node that begins it, alone, and the folder that this node must have for that. */
  readonly beginsOn?: { readonly node: NodeId; readonly incarnation: number }
  /** It hands on all its shards, and is no more when it has none. */
  readonly isClosing?: true
  /** What a later version says of it. */
  readonly more?: readonly unknown[]
}

/** A shard that was moved, or is to be. All others are where they were when the cluster was founded. */
export interface MapShard {
  readonly shard: number
  readonly group: number
  /** From which the group has it. */
  readonly epoch: number
  /** The group to which it is to go; 0: it stays. */
  readonly target: number
}

/** A shard has come from one group to another. */
export interface PastMove {
  readonly shard: number
  readonly from: number
  readonly to: number
  /** From which the new group has it. */
  readonly epoch: number
  /** When the map heard of it, by the wall clock of the node that told it: their order is that of the list. */
  readonly endedAtMs: number
}

/** Somebody wanted one more group, and got this one. */
export interface GroupRequest {
  readonly id: string
  readonly group: number
}

export interface ClusterMap {
  /** Eight bytes in hex. */
  readonly clusterId: string
  /** Rises with each change. */
  readonly epoch: number
  readonly shards: number
  /** How many nodes are to hold each group, as far as there are so many. */
  readonly replicas: number
  readonly nodes: readonly MapNode[]
  readonly groups: readonly ClusterGroup[]
  /** The protocol level that all nodes speak. Absent: the first. */
  readonly level?: number
  /**
   * Those that its nodes live by. Absent in a cluster of the first version, until the first node of a later one has put
   * in its own.
   */
  readonly timers?: Timers
  /** Nodes that may live by other timers: those of a cluster that had none, until they have started with these. */
  readonly untimed?: readonly NodeId[]
  /**
   * To how many groups the shards were dealt when the cluster was founded, and for how many nodes that was enough.
   * Absent: as many as there are.
   */
  readonly founding?: { readonly groups: number; readonly nodes: number }
  /** The last group that was ever made: its number is never given again. Absent: the last one that there is. */
  readonly lastGroup?: number
  /** In their order. */
  readonly moved?: readonly MapShard[]
  /** So many groups more than its nodes ask for the cluster was given by hand; below 0: fewer. Absent: none. */
  readonly extraGroups?: number
  /** The latest moves of shards, the last one last. */
  readonly moves?: readonly PastMove[]
  /** The latest groups that were added by hand, each with the request that did. */
  readonly requests?: readonly GroupRequest[]
  /** What a later version says of the cluster. */
  readonly more?: readonly unknown[]
}

/** What creates a cluster. Every founder is given the same. */
export interface BootstrapOptions {
  /**
   * The founders. Without this list the node that is given these options founds the cluster alone, and others join it
   * by their `seeds`. With it every founder gets the same list, and the cluster begins when all of them have met.
   */
  readonly nodes?: readonly ClusterNode[]
  /** How many Raft groups share the shards. Default: 2. */
  readonly groups?: number
  /** How many shards the key space is cut into. Default: 64. */
  readonly shards?: number
  /** How many nodes hold each group; with fewer nodes all of them do, and more are added as they join. Default: 3. */
  readonly replicas?: number
  /** Tells apart clusters of the same nodes. Default: `quorate`. */
  readonly name?: string
}

/** The protocol level that a cluster has reached. */
export function levelOf({ level = firstLevel }: ClusterMap): number {
  return level
}

/** Whether shards may go to a group: it has begun, and is not to be no more. */
export function takesShards({ id, beginsOn, isClosing }: ClusterGroup): boolean {
  return id !== metaGroup && beginsOn === undefined && !isClosing
}

/** The group that a shard was given to when the cluster was founded. */
export function firstGroupOf(map: ClusterMap, shard: number): number {
  return 1 + (shard % (map.founding?.groups ?? map.groups.length - 1))
}

/** What the map says of a shard. */
export function placeIn(map: ClusterMap, shard: number): MapShard {
  return map.moved?.find((each) => each.shard === shard) ?? unmoved(map, shard)
}

/** What the map says of all shards, in their order. */
export function placesIn(map: ClusterMap): MapShard[] {
  const places = Array.from({ length: map.shards }, (_, shard) => unmoved(map, shard))
  for (const each of map.moved ?? []) places[each.shard] = each
  return places
}

function unmoved(map: ClusterMap, shard: number): MapShard {
  return { shard, group: firstGroupOf(map, shard), epoch: 0, target: 0 }
}
