/**
 * Router: answers where a shard is and how a node is reached, from the latest map that was seen and from what was heard
 * since.
 *
 * Invariants:
 * 1. It only moves to later maps of its own cluster.
 * 2. Of two who are said to have a shard the one of the later epoch is believed.
 */

import type { NodeId } from '../base/node-id.js'
import { metaGroup, metaShard } from '../engine/kv/codec/command.js'
import type { ShardOwner, ShardOwners } from '../engine/kv/codec/kv-protocol.js'
import type { Ownership } from '../engine/service/kv-service.js'
import type { Address } from '../transport/transport.js'
import { type ClusterMap, type ClusterNode, firstGroupOf, levelOf, type MapNode } from './map/cluster-map.js'

/** Answers where a shard is and how a node is reached, from the latest map that was seen. */
export class Router {
  #map!: ClusterMap
  #dataGroups: number[] = []
  /** By shard. */
  #owners: ShardOwner[] = []
  /** By group; null until somebody asks. */
  #shardsOf: Map<number, number[]> | null = null
  /** The shards that each group was given at first. */
  readonly #firstShardsOf = new Map<number, number[]>()
  readonly #moveListeners: (() => void)[] = []
  #nodes = new Map<NodeId, MapNode>()
  #members = new Map<number, readonly NodeId[]>()
  /** Where nodes were heard that the map has elsewhere: they have moved, and the map does not say so yet. */
  readonly #heardAt = new Map<NodeId, Address>()
  /** Where nodes have answered this one, by another address than their own: a mapped port, a name. */
  readonly #answeredAt = new Map<NodeId, Address>()
  /** Nodes that cannot be reached at their own address, and are tried where they answered. */
  readonly #detours = new Set<NodeId>()
  /** Where nodes were that the map has no more: a group can let go of them only while it reaches them. */
  readonly #former = new Map<NodeId, Address>()
  readonly #listeners: (() => void)[] = []

  constructor(map: ClusterMap) {
    this.#take(map)
  }

  get map(): ClusterMap {
    return this.#map
  }

  /** Takes a map of a later epoch of the same cluster; returns whether it was one. */
  update(map: ClusterMap): boolean {
    if (map.clusterId !== this.#map.clusterId || map.epoch <= this.#map.epoch) return false
    const before = this.#nodes
    const owners = this.#owners
    this.#take(map)
    if (this.#owners !== owners) this.#tellMoves()
    for (const id of [...this.#heardAt.keys()])
      if (before.get(id)?.address !== this.#nodes.get(id)?.address) this.#heardAt.delete(id)
    for (const listener of this.#listeners) listener()
    return true
  }

  /** Takes the map of another cluster: this node has none of its own yet. */
  replace(map: ClusterMap): void {
    for (const learned of [this.#heardAt, this.#answeredAt, this.#detours]) learned.clear()
    this.#owners = []
    this.#take(map)
    this.#former.clear()
    for (const listener of this.#listeners) listener()
  }

  /** Called after each update. */
  onUpdate(listener: () => void): void {
    this.#listeners.push(listener)
  }

  #take(map: ClusterMap): void {
    this.#map = map
    this.#dataGroups = map.groups
      .filter(({ id, beginsOn }) => id !== metaGroup && beginsOn === undefined)
      .map(({ id }) => id)
    const before = this.#nodes
    this.#nodes = new Map(map.nodes.map((node) => [node.id, node]))
    for (const { id, address } of before.values())
      if (!this.#nodes.has(id)) this.#former.set(id, this.#heardAt.get(id) ?? address)
    this.#members = new Map(map.groups.map(({ id, members }) => [id, members]))
    this.#takeOwners(map)
  }

  #takeOwners(map: ClusterMap): void {
    if (this.#owners.length !== map.shards) {
      this.#owners = Array.from({ length: map.shards }, (_, shard) => ({ group: firstGroupOf(map, shard), epoch: 0 }))
      this.#firstShardsOf.clear()
      for (const [shard, { group }] of this.#owners.entries()) addTo(this.#firstShardsOf, group, shard)
      this.#shardsOf = null
    }
    this.#setOwners((map.moved ?? []).map(({ shard, group, epoch }) => [shard, { group, epoch }]))
  }

  /** Takes over what is news; returns whether anything was. */
  #setOwners(owners: Iterable<readonly [number, ShardOwner]>): boolean {
    const news = [...owners].filter(
      ([shard, { epoch }]) => epoch > (this.#owners[shard]?.epoch ?? Number.POSITIVE_INFINITY),
    )
    if (news.length === 0) return false
    this.#owners = [...this.#owners]
    for (const [shard, owner] of news) this.#owners[shard] = owner
    this.#shardsOf = null
    return true
  }

  #tellMoves(): void {
    for (const listener of this.#moveListeners) listener()
  }

  /** A group has said who has shards that it does not have. */
  learn(owners: ShardOwners): void {
    if (this.#setOwners(owners)) this.#tellMoves()
  }

  /** Called when a shard is said to be elsewhere than before. */
  onMove(listener: () => void): void {
    this.#moveListeners.push(listener)
  }

  /** What was when the cluster was founded, and who has a shard now as far as is known: what groups need to know. */
  get ownership(): Ownership {
    const router = this
    return {
      get level() {
        return router.level
      },
      get shards() {
        return router.shards
      },
      groupOf: (shard) => (shard === metaShard ? metaGroup : firstGroupOf(this.#map, shard)),
      shardsOf: (group) => this.#firstShardsOf.get(group) ?? [],
      ownerOf: (shard) => this.ownerOf(shard),
    }
  }

  /** A node of the map was heard at this address. */
  heard(id: NodeId, address: Address): void {
    const node = this.#nodes.get(id)
    if (node === undefined) return
    if (node.address === address) this.#heardAt.delete(id)
    else this.#heardAt.set(id, address)
  }

  get shards(): number {
    return this.#map.shards
  }

  /** The protocol level that may be written and sent. */
  get level(): number {
    return levelOf(this.#map)
  }

  /** The groups that may have shards. */
  get dataGroups(): readonly number[] {
    return this.#dataGroups
  }

  /** The group that has a shard, as far as is known. */
  groupOf(shard: number): number {
    return shard === metaShard ? metaGroup : this.#owners[shard]!.group
  }

  ownerOf(shard: number): ShardOwner {
    return this.#owners[shard] ?? { group: metaGroup, epoch: 0 }
  }

  /** The shards of the key space that a group has; the meta group has none of them. */
  shardsOf(group: number): readonly number[] {
    return this.#shardsByGroup.get(group) ?? []
  }

  get #shardsByGroup(): Map<number, number[]> {
    if (this.#shardsOf === null) {
      this.#shardsOf = new Map()
      for (let shard = 0; shard < this.#owners.length; shard++) addTo(this.#shardsOf, this.groupOf(shard), shard)
    }
    return this.#shardsOf
  }

  /** Shards by the groups that have them. Default: all shards. */
  placesOf(shards?: readonly number[]): ReadonlyMap<number, readonly number[]> {
    if (shards === undefined) return this.#shardsByGroup
    const places = new Map<number, number[]>()
    for (const shard of shards) addTo(places, this.groupOf(shard), shard)
    return places
  }

  /** The nodes that should hold a group. */
  membersOf(group: number): readonly NodeId[] {
    return this.#members.get(group) ?? []
  }

  node(id: NodeId): MapNode | undefined {
    return this.#nodes.get(id)
  }

  /** A node answered at this address, whatever it calls its own. */
  answered(id: NodeId, address: Address): void {
    for (const [other, at] of this.#answeredAt) if (at === address) this.#answeredAt.delete(other)
    if (this.#nodes.has(id) && this.#ownAddressOf(id) !== address) this.#answeredAt.set(id, address)
  }

  /** A node was lost, or could not be reached, at this address: the next try is at the other one, if it has two. */
  lost(id: NodeId, address: Address): void {
    if (address === this.#answeredAt.get(id)) this.#detours.delete(id)
    else if (this.#answeredAt.has(id)) this.#detours.add(id)
  }

  addressOf(id: NodeId): Address | undefined {
    const detour = this.#detours.size > 0 && this.#detours.has(id) ? this.#answeredAt.get(id) : undefined
    return detour ?? this.#ownAddressOf(id)
  }

  /** Returns the nodes of the map, each with the address at which it is currently reached. */
  currentNodes(): ClusterNode[] {
    return this.#map.nodes.map(({ id, address }) => ({ id, address: this.addressOf(id) ?? address }))
  }

  #ownAddressOf(id: NodeId): Address | undefined {
    return this.#heardAt.get(id) ?? this.#nodes.get(id)?.address ?? this.#former.get(id)
  }

  /** Who is at an address: by where nodes are asked now, else by any other address that they are known by. */
  nodeAt(address: Address): NodeId | undefined {
    const { nodes } = this.#map
    const found = nodes.find(({ id }) => this.addressOf(id) === address)
    return (
      found ??
      nodes.find((node) => [node.address, this.#ownAddressOf(node.id), this.#answeredAt.get(node.id)].includes(address))
    )?.id
  }
}

function addTo(shards: Map<number, number[]>, group: number, shard: number): void {
  const list = shards.get(group)
  if (list === undefined) shards.set(group, [shard])
  else list.push(shard)
}
