/**
 * Router knows which group owns a shard and at which address a node is reached. It combines the latest known cluster
 * map with what responses have revealed since.
 *
 * Invariants:
 * 1. It only advances to later maps of its own cluster.
 * 2. Of two owners that are reported for a shard, the one with the higher epoch wins.
 * 3. A node is not reached at an address that another node has advertised since.
 */

import type { NodeId } from '../base/node-id.js'
import { defaultTimers } from '../base/timers.js'
import { metaGroup, metaShard } from '../protocol/entries/command.js'
import type { ShardOwner, ShardOwners } from '../protocol/messages/kv-protocol.js'
import type { Ownership } from '../protocol/messages/ownership.js'
import type { NodeContext } from '../transport/rpc/node-context.js'
import type { Address } from '../transport/transport.js'
import {
  type ClusterMap,
  type ClusterNode,
  initialGroupOf,
  type MapNode,
  protocolVersionOf,
} from './map/cluster-map.js'

/** The context of the components that know the cluster map. */
export interface ClusterContext extends NodeContext {
  readonly router: Router
}

/** What a router has learned about addresses beyond its map, as plain data. The fields of `Router` explain each part. */
export interface AddressBook {
  readonly advertisedAt: readonly [NodeId, Address][]
  readonly occupants: readonly [Address, NodeId][]
  readonly respondedAt: readonly [NodeId, Address][]
  readonly detours: readonly NodeId[]
  readonly formerAddresses: readonly [NodeId, Address][]
}

export class Router implements Ownership {
  #map!: ClusterMap
  #dataGroups: number[] = []
  /** Indexed by shard. */
  #owners: ShardOwner[] = []
  /** The shards by group, computed on demand. */
  #shardsOf: Map<number, number[]> | null = null
  /** The shards that each group was assigned at bootstrap. */
  readonly #initialShardsOf = new Map<number, number[]>()
  readonly #moveListeners: (() => void)[] = []
  #nodes = new Map<NodeId, MapNode>()
  #members = new Map<number, readonly NodeId[]>()
  /**
   * The addresses that nodes have advertised, where they differ from the map: the nodes have moved, and the map is
   * behind.
   */
  #advertisedAt = new Map<NodeId, Address>()
  /**
   * The node that last advertised each address. The map may list another node there, one that has moved or is down.
   */
  #occupants = new Map<Address, NodeId>()
  /** The addresses at which nodes have responded, where they differ from their own: a mapped port, or a host name. */
  #respondedAt = new Map<NodeId, Address>()
  /** The nodes that are unreachable at their own address, and are tried at the address at which they responded. */
  #detours = new Set<NodeId>()
  /**
   * The last addresses of nodes that have left the map. A group must still reach such a node to complete its removal.
   */
  #formerAddresses = new Map<NodeId, Address>()
  readonly #listeners: (() => void)[] = []
  #onAddresses: (() => void) | undefined

  constructor(map: ClusterMap) {
    this.#adopt(map)
  }

  get map(): ClusterMap {
    return this.#map
  }

  get restore(): ClusterMap['restore'] {
    return this.#map.restore
  }

  /** Adopts a map if it is a later epoch of the same cluster, and returns whether it did. */
  update(map: ClusterMap): boolean {
    if (map.clusterId !== this.#map.clusterId || map.epoch <= this.#map.epoch) return false
    const before = this.#nodes
    const owners = this.#owners
    this.#adopt(map)
    if (this.#owners !== owners) this.#notifyMoveListeners()
    for (const id of [...this.#advertisedAt.keys()])
      if (before.get(id)?.address !== this.#nodes.get(id)?.address) this.#advertisedAt.delete(id)
    for (const { id, address } of map.nodes)
      if (before.get(id)?.address !== address && this.#occupants.get(address) !== id) this.#occupants.delete(address)
    for (const listener of this.#listeners) listener()
    return true
  }

  /** Adopts the map of another cluster. This happens only while the node has no cluster of its own yet. */
  replace(map: ClusterMap): void {
    for (const learned of [this.#advertisedAt, this.#occupants, this.#respondedAt, this.#detours]) learned.clear()
    this.#owners = []
    this.#adopt(map)
    this.#formerAddresses.clear()
    for (const listener of this.#listeners) listener()
  }

  /** Registers a listener that is called after each new map. */
  onUpdate(listener: () => void): void {
    this.#listeners.push(listener)
  }

  #adopt(map: ClusterMap): void {
    this.#map = map
    this.#dataGroups = map.groups
      .filter(({ id, beginsOn }) => id !== metaGroup && beginsOn === undefined)
      .map(({ id }) => id)
    const before = this.#nodes
    this.#nodes = new Map(map.nodes.map((node) => [node.id, node]))
    for (const { id, address } of before.values())
      if (!this.#nodes.has(id)) this.#formerAddresses.set(id, this.#advertisedAt.get(id) ?? address)
    this.#members = new Map(map.groups.map(({ id, members }) => [id, members]))
    this.#adoptOwners(map)
  }

  #adoptOwners(map: ClusterMap): void {
    if (this.#owners.length !== map.shards) {
      this.#owners = Array.from({ length: map.shards }, (_, shard) => ({ group: initialGroupOf(map, shard), epoch: 0 }))
      this.#initialShardsOf.clear()
      for (const [shard, { group }] of this.#owners.entries()) this.#initialShardsOf.getOrInsert(group, []).push(shard)
      this.#shardsOf = null
    }
    this.#setOwners((map.moved ?? []).map(({ shard, group, epoch }) => [shard, { group, epoch }]))
  }

  /** Adopts the owners that have a higher epoch than the known ones, and returns whether there were any. */
  #setOwners(owners: Iterable<readonly [number, ShardOwner]>): boolean {
    const newer = [...owners].filter(
      ([shard, { epoch }]) => epoch > (this.#owners[shard]?.epoch ?? Number.POSITIVE_INFINITY),
    )
    if (newer.length === 0) return false
    this.#owners = [...this.#owners]
    for (const [shard, owner] of newer) this.#owners[shard] = owner
    this.#shardsOf = null
    return true
  }

  #notifyMoveListeners(): void {
    for (const listener of this.#moveListeners) listener()
  }

  /** Adopts the owners that a group has named for shards that it does not own. */
  learn(owners: ShardOwners): void {
    if (this.#setOwners(owners)) this.#notifyMoveListeners()
  }

  /** Registers a listener that is called when the known owner of a shard changes. */
  onMove(listener: () => void): void {
    this.#moveListeners.push(listener)
  }

  /** The view that the groups need: the assignment of shards at bootstrap, and the last known owner of each shard. */
  get ownership(): Ownership {
    const router = this
    return {
      get protocolVersion() {
        return router.protocolVersion
      },
      get shards() {
        return router.shards
      },
      get restore() {
        return router.restore
      },
      groupOf: (shard) => (shard === metaShard ? metaGroup : initialGroupOf(this.#map, shard)),
      shardsOf: (group) => this.#initialShardsOf.get(group) ?? [],
      ownerOf: (shard) => this.ownerOf(shard),
    }
  }

  /** Records the address that a node of the map has advertised. */
  recordAdvertised(id: NodeId, address: Address): void {
    const node = this.#nodes.get(id)
    if (node === undefined) return
    for (const [at, occupant] of this.#occupants) if (occupant === id) this.#occupants.delete(at)
    this.#occupants.set(address, id)
    if (node.address === address) this.#advertisedAt.delete(id)
    else this.#advertisedAt.set(id, address)
    this.#onAddresses?.()
  }

  /** Sets the listener that is called when `addressBook` may have changed without a new map. */
  onAddresses(listener: () => void): void {
    this.#onAddresses = listener
  }

  get addressBook(): AddressBook {
    return {
      advertisedAt: [...this.#advertisedAt],
      occupants: [...this.#occupants],
      respondedAt: [...this.#respondedAt],
      detours: [...this.#detours],
      formerAddresses: [...this.#formerAddresses],
    }
  }

  /** Makes this router reach the nodes where another router does. */
  set addressBook(book: AddressBook) {
    this.#advertisedAt = new Map(book.advertisedAt)
    this.#occupants = new Map(book.occupants)
    this.#respondedAt = new Map(book.respondedAt)
    this.#detours = new Set(book.detours)
    this.#formerAddresses = new Map(book.formerAddresses)
  }

  get shards(): number {
    return this.#map.shards
  }

  /** The protocol version whose formats may be written and sent. */
  get protocolVersion(): number {
    return protocolVersionOf(this.#map)
  }

  /** The cluster's heartbeat interval, which also paces the probes of a node that does not reply. */
  get heartbeatIntervalMs(): number {
    return (this.#map.timers ?? defaultTimers).heartbeatIntervalMs
  }

  /** The groups that may own shards. */
  get dataGroups(): readonly number[] {
    return this.#dataGroups
  }

  /** Returns the last known owner of a shard. */
  groupOf(shard: number): number {
    return shard === metaShard ? metaGroup : this.#owners[shard]!.group
  }

  ownerOf(shard: number): ShardOwner {
    return this.#owners[shard] ?? { group: metaGroup, epoch: 0 }
  }

  /** Returns the shards of the key space that a group owns. The meta group owns none of them. */
  shardsOf(group: number): readonly number[] {
    return this.#shardsByGroup.get(group) ?? []
  }

  get #shardsByGroup(): Map<number, number[]> {
    if (this.#shardsOf === null) {
      this.#shardsOf = new Map()
      for (let shard = 0; shard < this.#owners.length; shard++)
        this.#shardsOf.getOrInsert(this.groupOf(shard), []).push(shard)
    }
    return this.#shardsOf
  }

  /** Groups shards by their owner. Default: all shards. */
  groupShards(shards?: readonly number[]): ReadonlyMap<number, readonly number[]> {
    if (shards === undefined) return this.#shardsByGroup
    const byGroup = new Map<number, number[]>()
    for (const shard of shards) byGroup.getOrInsert(this.groupOf(shard), []).push(shard)
    return byGroup
  }

  /** Returns the nodes that should hold a group. */
  membersOf(group: number): readonly NodeId[] {
    return this.#members.get(group) ?? []
  }

  /** Whether a group has left the map. A group that is newer than the map has not. */
  isRemoved(group: number): boolean {
    return !this.#members.has(group) && group <= (this.#map.lastGroup ?? 0)
  }

  node(id: NodeId): MapNode | undefined {
    return this.#nodes.get(id)
  }

  /** Returns the address at which a node has responded, if that differs from its own. */
  respondedAt(id: NodeId): Address | undefined {
    return this.#respondedAt.get(id)
  }

  /** Records that a node responded at this address, whatever address it advertises. */
  recordResponse(id: NodeId, address: Address): void {
    for (const [other, at] of this.#respondedAt) if (at === address) this.#respondedAt.delete(other)
    if (this.#nodes.has(id) && this.#ownAddressOf(id) !== address) this.#respondedAt.set(id, address)
    this.#onAddresses?.()
  }

  /**
   * Records that a node was lost or unreachable at this address. If it has two addresses, the other one is tried next.
   */
  recordLoss(id: NodeId, address: Address): void {
    if (address === this.#respondedAt.get(id)) this.#detours.delete(id)
    else if (this.#respondedAt.has(id)) this.#detours.add(id)
    this.#onAddresses?.()
  }

  /** Returns the address at which a node is reached. It is undefined if none is known, or another node has taken it. */
  addressOf(id: NodeId): Address | undefined {
    const detour = this.#detours.size > 0 && this.#detours.has(id) ? this.#respondedAt.get(id) : undefined
    const address = detour ?? this.#ownAddressOf(id)
    if (address === undefined || (this.#occupants.get(address) ?? id) === id) return address
    // A detour may lead to another node although the node's own address does not, and the other way round.
    return [this.#ownAddressOf(id), this.#respondedAt.get(id)].find(
      (other) => other !== undefined && (this.#occupants.get(other) ?? id) === id,
    )
  }

  /** Returns the nodes of the map, each with the address at which it is currently reached. */
  currentNodes(): ClusterNode[] {
    return this.#map.nodes.map(({ id, address }) => ({ id, address: this.addressOf(id) ?? address }))
  }

  #ownAddressOf(id: NodeId): Address | undefined {
    return this.#advertisedAt.get(id) ?? this.#nodes.get(id)?.address ?? this.#formerAddresses.get(id)
  }

  /** Returns the node at an address. It checks the addresses in use first, and then all other known addresses. */
  nodeAt(address: Address): NodeId | undefined {
    const { nodes } = this.#map
    const found = nodes.find(({ id }) => this.addressOf(id) === address)
    return (
      found ??
      nodes.find((node) =>
        [node.address, this.#ownAddressOf(node.id), this.#respondedAt.get(node.id)].includes(address),
      )
    )?.id
  }
}
