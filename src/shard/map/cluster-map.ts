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

import { createHash } from 'node:crypto'
import { decode, encode } from '@msgpack/msgpack'
import { CorruptionError, InvalidArgumentError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkMemberLevel, firstLevel } from '../../base/protocol.js'
import { checkTimers, onlyTimers, type Timers } from '../../base/timers.js'
import { metaGroup } from '../../engine/kv/codec/command.js'
import type { Address } from '../../transport/transport.js'
import { foundingOf, maxGroups, withCountByNodes } from './group-count.js'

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

/** Bootstrap options with a list of founders. */
export type FoundersOptions = BootstrapOptions & { readonly nodes: readonly ClusterNode[] }

const maxShards = 4096
const maxNodes = 256
const maxReplicas = 7
/** The level has one byte in each frame. */
const maxLevel = 255
/** Each node gets the whole map whenever it changes: 500 moves take 8 KB. */
const keptMoves = 500

/**
 * Makes the first map of a new cluster. Its `clusterId` is that of the list and the options, timers included. Throws
 * InvalidArgumentError.
 */
export function makeClusterMap(options: FoundersOptions, timers?: Timers): ClusterMap {
  const { nodes, groups: groupCount = 2, shards = 64, replicas = 3, name = 'quorate' } = options
  checkFounders(nodes)
  wholeNumber('groups', groupCount, 1, maxGroups)
  wholeNumber('shards', shards, groupCount, maxShards)
  wholeNumber('replicas', replicas, 1, maxReplicas)
  if (nodes.length < 1 || nodes.length > maxNodes)
    throw new InvalidArgumentError(`Expected 1 to ${maxNodes} bootstrap nodes, got ${nodes.length}`)
  const sorted = [...nodes]
    .sort((a, b) => (a.id < b.id ? -1 : 1))
    .map(({ id, address }) => ({ id, address, incarnation: 0 }))
  if (new Set(sorted.map(({ id }) => id)).size < nodes.length)
    throw new InvalidArgumentError('Two bootstrap nodes have the same id')
  if (new Set(sorted.map(({ address }) => address)).size < nodes.length)
    throw new InvalidArgumentError('Two bootstrap nodes have the same address')
  const count = Math.min(replicas, sorted.length)
  const membersFrom = (first: number) =>
    Array.from({ length: count }, (_, member) => sorted[(first + member) % sorted.length]!.id).sort()
  const groups = [
    { id: metaGroup, members: membersFrom(0) },
    ...Array.from({ length: groupCount }, (_, at) => ({ id: at + 1, members: membersFrom(at) })),
  ]
  const identity = JSON.stringify([
    name,
    shards,
    replicas,
    groups,
    ...(timers === undefined ? [] : [encodeTimers(timers)]),
  ])
  const clusterId = createHash('sha256').update(identity).digest('hex').slice(0, 16)
  return {
    clusterId,
    epoch: 1,
    shards,
    replicas,
    nodes: sorted,
    groups,
    ...(timers === undefined ? {} : { timers: onlyTimers(timers) }),
  }
}

/** Throws InvalidArgumentError unless these are nodes with an id and an address each. */
export function checkFounders(nodes: readonly ClusterNode[]): void {
  if (!Array.isArray(nodes))
    throw new InvalidArgumentError(`Expected the bootstrap nodes to be a list, got ${typeof nodes}`)
  for (const node of nodes as readonly (ClusterNode | null | undefined)[]) {
    checkNodeId(node?.id as string)
    checkAddress(node?.address as string)
  }
}

/** Whether nobody has joined, left or been replaced since the cluster was founded, as far as the map tells. */
export function isAsFounded({ nodes, groups, shards, replicas }: ClusterMap): boolean {
  if (nodes.some(({ incarnation }) => incarnation !== 0)) return false
  // Two nodes may have the same address for a while, when they have moved.
  const founders = nodes.map(({ id }) => ({ id, address: id }))
  return (
    JSON.stringify(makeClusterMap({ nodes: founders, groups: groups.length - 1, shards, replicas }).groups) ===
    JSON.stringify(groups)
  )
}

/** A node id: 1 to 64 characters of letters, digits, `.`, `_` and `-`. Returns it or throws InvalidArgumentError. */
export function checkNodeId(id: string): string {
  if (typeof id !== 'string' || !/^[\w.-]{1,64}$/.test(id)) {
    throw new InvalidArgumentError(
      `Expected a node id of 1 to 64 letters, digits, '.', '_' or '-', got ${JSON.stringify(id)}`,
    )
  }
  return id
}

function checkAddress(address: Address): Address {
  if (typeof address !== 'string' || address === '')
    throw new InvalidArgumentError(`Expected an address, got ${JSON.stringify(address)}`)
  return address
}

function wholeNumber(name: string, value: number, least: number, most: number): void {
  if (!Number.isInteger(value) || value < least || value > most) {
    throw new InvalidArgumentError(`Expected \`${name}\` to be a whole number from ${least} to ${most}, got ${value}`)
  }
}

/**
 * The map with this node in it: a new one gets a place in every group that has fewer members than wanted; one whose
 * folder was lost keeps its places under its new incarnation; one that moved gets its new address. Null when nothing is
 * to be changed. `timers`: those that the node lives by, for a cluster that has none yet. Throws InvalidArgumentError
 * when there are too many nodes, RefusedError `WRONG_PROTOCOL` when it does not speak the cluster's level.
 */
export function withNode(map: ClusterMap, node: MapNode, timers?: Timers): ClusterMap | null {
  const known = map.nodes.find(({ id }) => id === node.id)
  const { latest = firstLevel } = node
  checkMemberLevel(`cluster ${map.clusterId}`, levelOf(map))
  const isTimed = map.timers !== undefined || timers === undefined
  const isAsKnown =
    known?.address === node.address && known.incarnation === node.incarnation && (known.latest ?? firstLevel) === latest
  if (isAsKnown && isTimed) return null
  if (known === undefined && map.nodes.length >= maxNodes)
    throw new InvalidArgumentError(`The cluster has ${maxNodes} nodes already`)
  const { latest: _before, ...kept } = known ?? node
  const nodes = [...map.nodes.filter(({ id }) => id !== node.id), { ...kept, ...node }].sort((a, b) =>
    a.id < b.id ? -1 : 1,
  )
  const founding = known?.incarnation === node.incarnation ? {} : { founding: foundingOf(map) }
  const next = withLevel(withCountByNodes(fillPlaces({ ...map, ...founding, epoch: map.epoch + 1, nodes })))
  return isTimed ? next : { ...next, timers: onlyTimers(timers), untimed: nodes.map(({ id }) => id) }
}

/**
 * The map that says of a node that it lives by the cluster's timers, and always will: the folder has them. Null when it
 * says so already.
 */
export function withTimedNode(map: ClusterMap, id: NodeId): ClusterMap | null {
  const { untimed = [], ...rest } = map
  if (!untimed.includes(id)) return null
  const left = untimed.filter((other) => other !== id)
  return { ...rest, epoch: map.epoch + 1, ...(left.length > 0 ? { untimed: left } : {}) }
}

/**
 * The map without a node; its places go to `replacement`, or to the nodes with the fewest places. Null when it is not
 * in the map. Throws InvalidArgumentError when it is the last that can hold groups, or the replacement cannot.
 */
export function withoutNode(map: ClusterMap, id: NodeId, replacement: NodeId | null): ClusterMap | null {
  if (replacement !== null && (replacement === id || !map.nodes.some((node) => node.id === replacement))) {
    throw new InvalidArgumentError(
      `Node ${replacement} cannot take the places of ${id}: it is not another node of the cluster`,
    )
  }
  if (!map.nodes.some((node) => node.id === id)) return null
  if (map.nodes.length === 1) throw new InvalidArgumentError(`Node ${id} is the last one of the cluster`)
  checkOthersAble(map, id)
  if (map.nodes.some((node) => node.id === replacement && node.isDrained))
    throw new InvalidArgumentError(`Node ${replacement} cannot take the places of ${id}: it is drained`)
  const groups = withoutUnborn(map, id).map((group) => {
    if (!group.members.includes(id)) return group
    const left = group.members.filter((member) => member !== id)
    return {
      ...group,
      members: replacement === null || left.includes(replacement) ? left : [...left, replacement].sort(),
    }
  })
  const nodes = map.nodes.filter((node) => node.id !== id)
  const next = { ...map, founding: foundingOf(map), epoch: map.epoch + 1, nodes, groups }
  return withLevel(withCountByNodes(fillPlaces(next)))
}

function checkOthersAble({ nodes }: ClusterMap, id: NodeId): void {
  if (nodes.every((each) => each.id === id || each.isDrained))
    throw new InvalidArgumentError(`Node ${id} is the last one that can hold the cluster's groups`)
}

/** Whether shards may go to a group: it has begun, and is not to be no more. */
export function takesShards({ id, beginsOn, isClosing }: ClusterGroup): boolean {
  return id !== metaGroup && beginsOn === undefined && !isClosing
}

/**
 * The map in which a node holds no groups; its places go to others. Null when that is so already. Throws
 * InvalidArgumentError when there is no such node, or no other one.
 */
export function withDrained(map: ClusterMap, id: NodeId): ClusterMap | null {
  const node = map.nodes.find((each) => each.id === id)
  if (node === undefined) throw new InvalidArgumentError(`There is no node ${id}`)
  if (node.isDrained) return null
  checkOthersAble(map, id)
  const nodes = map.nodes.map((each) => (each === node ? { ...node, isDrained: true } : each))
  const next = { ...map, founding: foundingOf(map), epoch: map.epoch + 1, nodes }
  return withCountByNodes(fillPlaces(withoutPlaces(next, id)))
}

/**
 * The map in which a drained node may hold groups again. It gets its part as one that has joined. Null when it may.
 * Throws InvalidArgumentError when there is no such node.
 */
export function withUndrained(map: ClusterMap, id: NodeId): ClusterMap | null {
  const node = map.nodes.find((each) => each.id === id)
  if (node === undefined) throw new InvalidArgumentError(`There is no node ${id}`)
  if (!node.isDrained) return null
  const nodes = map.nodes.map((each) => (each === node ? { ...node, isDrained: false } : each))
  return withCountByNodes(fillPlaces({ ...map, epoch: map.epoch + 1, nodes }))
}

/** Without the groups that a node was to begin: they have never been. */
function withoutUnborn({ groups }: ClusterMap, id: NodeId): readonly ClusterGroup[] {
  return groups.filter(({ beginsOn }) => beginsOn?.node !== id)
}

/** Takes a node's places from it, in all groups or in one. */
function withoutPlaces(map: ClusterMap, id: NodeId, ofGroup?: number): ClusterMap {
  const isMeant = (group: ClusterGroup) => ofGroup === undefined || group.id === ofGroup
  const groups = withoutUnborn(map, id).map((group) =>
    isMeant(group) ? { ...group, members: group.members.filter((member) => member !== id) } : group,
  )
  return { ...map, groups }
}

/** The map in which a group's member on a node that is gone for long is elsewhere; null when there is no other node. */
export function withMemberElsewhere(map: ClusterMap, group: number, id: NodeId): ClusterMap | null {
  const { members = [] } = map.groups.find((each) => each.id === group) ?? {}
  const isFree = (node: MapNode) => !node.isDrained && !node.isAbsent && !members.includes(node.id)
  if (!members.includes(id) || !map.nodes.some(isFree)) return null
  const others = map.nodes.filter((node) => node.id !== id)
  const filled = fillPlaces({ ...withoutPlaces(map, id, group), nodes: others })
  const nodes = map.nodes.map((node): MapNode => (node.id === id ? { ...node, isAbsent: true } : node))
  return { ...filled, nodes, epoch: map.epoch + 1 }
}

/** The map in which a node that was absent gets its part of the groups again; null when it is not absent. */
export function withReturned(map: ClusterMap, id: NodeId): ClusterMap | null {
  const node = map.nodes.find((each) => each.id === id)
  if (!node?.isAbsent) return null
  const { isAbsent, isDrained = false, ...rest } = node
  const nodes = map.nodes.map((each) => (each === node ? { ...rest, isDrained } : each))
  return { ...map, epoch: map.epoch + 1, nodes }
}

/** Sorts nodes that are absent after all others. */
export function absentLast(one: MapNode, other: MapNode): number {
  return Number(one.isAbsent === true) - Number(other.isAbsent === true)
}

/** The protocol level that a cluster has reached. */
export function levelOf({ level = firstLevel }: ClusterMap): number {
  return level
}

/** Raises the level to what all nodes speak. */
function withLevel(map: ClusterMap): ClusterMap {
  const level = Math.min(...map.nodes.map(({ latest = firstLevel }) => latest))
  return level > levelOf(map) ? { ...map, level } : map
}

/** Gives groups with fewer members than wanted more of them: first the nodes that have the fewest places. */
export function fillPlaces(map: ClusterMap): ClusterMap {
  const able = map.nodes.filter(({ isDrained }) => !isDrained)
  const places = new Map(map.nodes.map(({ id }) => [id, 0]))
  for (const { members } of map.groups) for (const member of members) places.set(member, (places.get(member) ?? 0) + 1)
  const groups = map.groups.map((group) => {
    const filled = [...group.members]
    while (filled.length < Math.min(map.replicas, able.length)) {
      const [next] = able
        .filter((node) => !filled.includes(node.id))
        .sort((a, b) => absentLast(a, b) || places.get(a.id)! - places.get(b.id)!)
      filled.push(next!.id)
      places.set(next!.id, places.get(next!.id)! + 1)
    }
    return { ...group, members: filled.sort() }
  })
  return { ...map, groups }
}

function encodeTimers({ electionTimeoutMs, heartbeatIntervalMs }: Timers): number[] {
  return [electionTimeoutMs, heartbeatIntervalMs]
}

function timersField(field: readonly [number, number] | null | undefined): { readonly timers?: Timers } {
  if (field === undefined || field === null) return {}
  const [electionTimeoutMs, heartbeatIntervalMs] = field
  const timers = { electionTimeoutMs, heartbeatIntervalMs }
  checkTimers(timers)
  return { timers }
}

function untimedField(field: readonly string[] | null | undefined): { readonly untimed?: readonly NodeId[] } {
  return field === undefined || field === null ? {} : { untimed: field.map(checkNodeId) }
}

function shardFields(
  founding: readonly [number, number] | null | undefined,
  moved: readonly (readonly [number, number, number, number])[] | null | undefined,
  lastGroup: number | null | undefined,
  extraGroups: number | null | undefined,
  moves: readonly (readonly [number, number, number, number, number])[] | null | undefined,
  requests: readonly (readonly [string, number])[] | null | undefined,
): Pick<ClusterMap, 'founding' | 'moved' | 'lastGroup' | 'extraGroups' | 'moves' | 'requests'> {
  if (founding) wholeNumber('founding groups', founding[0], 1, maxGroups)
  return {
    ...(founding ? { founding: { groups: founding[0], nodes: founding[1] } } : {}),
    ...(moved ? { moved: moved.map(([shard, group, epoch, target]) => ({ shard, group, epoch, target })) } : {}),
    ...(lastGroup ? { lastGroup } : {}),
    ...(extraGroups ? { extraGroups } : {}),
    ...(moves
      ? { moves: moves.map(([shard, from, to, epoch, endedAtMs]) => ({ shard, from, to, epoch, endedAtMs })) }
      : {}),
    ...(requests ? { requests: requests.map(([id, group]) => ({ id, group })) } : {}),
  }
}

export function encodeClusterMap(map: ClusterMap): Uint8Array {
  const nodes = map.nodes.map(({ id, address, incarnation, latest, isDrained, isAbsent, more = [] }) =>
    withMore(
      [id, address, incarnation],
      [latest, isDrained === undefined ? null : Number(isDrained), isAbsent && 1],
      more,
    ),
  )
  const groups = map.groups.map(({ id, members, beginsOn, isClosing, more = [] }) =>
    withMore([id, members], [beginsOn && [beginsOn.node, beginsOn.incarnation], isClosing && 1], more),
  )
  const moved = map.moved?.map(({ shard, group, epoch, target }) => [shard, group, epoch, target])
  const founding = map.founding && [map.founding.groups, map.founding.nodes]
  const moves = map.moves?.map(({ shard, from, to, epoch, endedAtMs }) => [shard, from, to, epoch, endedAtMs])
  const requests = map.requests?.map(({ id, group }) => [id, group])
  const { level, timers, untimed, lastGroup, extraGroups, more = [] } = map
  const later = [
    ...[level, timers && encodeTimers(timers), untimed, founding, moved, lastGroup, extraGroups || undefined],
    ...[moves, requests],
  ]
  return encode(withMore([map.clusterId, map.epoch, map.shards, map.replicas, nodes, groups], later, more))
}

/**
 * Fields that every map has, then those that came later, up to the last one that is there: a map of the first version
 * is written as ever.
 */
function withMore(fields: readonly unknown[], later: readonly unknown[], more: readonly unknown[]): unknown[] {
  const all = [...later.map((field) => field ?? null), ...more]
  return [...fields, ...all.slice(0, all.findLastIndex((field) => field !== null) + 1)]
}

function levelField<Name extends string>(
  name: Name,
  value: number | null | undefined,
): { readonly [name in Name]?: number } {
  if (value === undefined || value === null) return {}
  wholeNumber(name, value, firstLevel, maxLevel)
  return { [name]: value } as { readonly [name in Name]: number }
}

function moreField(more: readonly unknown[]): { readonly more?: readonly unknown[] } {
  return more.length === 0 ? {} : { more }
}

/** Decodes and verifies a map. Throws CorruptionError `MALFORMED`. */
export function decodeClusterMap(bytes: Uint8Array): ClusterMap {
  try {
    const fields = decode(bytes, {
      maxArrayLength: maxShards,
      maxStrLength: 4096,
      maxMapLength: 0,
    }) as [
      string,
      number,
      number,
      number,
      [string, string, number, number?, (0 | 1)?, 1?, ...unknown[]][],
      [number, string[], [string, number]?, 1?, ...unknown[]][],
      number?,
      [number, number]?,
      string[]?,
      [number, number]?,
      [number, number, number, number][]?,
      number?,
      number?,
      [number, number, number, number, number][]?,
      [string, number][]?,
      ...unknown[],
    ]
    const [clusterId, epoch, shards, replicas, nodes, groups, level, timers, untimed, ...later] = fields
    const [founding, moved, lastGroup, extraGroups, moves, requests, ...more] = later
    if (!/^[0-9a-f]{16}$/.test(clusterId)) throw new InvalidArgumentError('wrong cluster id')
    wholeNumber('epoch', epoch, 1, Number.MAX_SAFE_INTEGER)
    wholeNumber('groups', groups.length, 2, maxGroups + 1)
    wholeNumber('shards', shards, 1, maxShards)
    wholeNumber('replicas', replicas, 1, maxReplicas)
    wholeNumber('nodes', nodes.length, 1, maxNodes)
    const map = {
      clusterId,
      epoch,
      shards,
      replicas,
      nodes: nodes.map(([id, address, incarnation, latest, drained, absent, ...others]) => {
        wholeNumber('incarnation', incarnation, 0, 0xffffffff)
        return {
          id: checkNodeId(id),
          address: checkAddress(address),
          incarnation,
          ...levelField('latest', latest),
          ...(drained === undefined || drained === null ? {} : { isDrained: drained === 1 }),
          ...(absent ? { isAbsent: true as const } : {}),
          ...moreField(others),
        }
      }),
      groups: groups.map(([id, members, beginsOn, closing, ...others]) => ({
        id,
        members: members.map(checkNodeId),
        ...(beginsOn ? { beginsOn: { node: checkNodeId(beginsOn[0]), incarnation: beginsOn[1] } } : {}),
        ...(closing ? { isClosing: true as const } : {}),
        ...moreField(others),
      })),
      ...levelField('level', level),
      ...timersField(timers),
      ...untimedField(untimed),
      ...shardFields(founding, moved, lastGroup, extraGroups, moves, requests),
      ...moreField(more),
    }
    const known = new Set(map.nodes.map(({ id }) => id))
    if (known.size < map.nodes.length) throw new InvalidArgumentError('two nodes with the same id')
    if (new Set(map.groups.map(({ id }) => id)).size < map.groups.length)
      throw new InvalidArgumentError('two groups with the same id')
    if (map.groups[0]!.id !== metaGroup) throw new InvalidArgumentError('no meta group')
    for (const { id, members } of map.groups) {
      wholeNumber('group', id, 0, 0xfffe)
      const different = new Set(members)
      if (members.length === 0 || different.size < members.length || members.some((member) => !known.has(member))) {
        throw new InvalidArgumentError(`the members of group ${id} make no sense`)
      }
    }
    const ids = new Set(map.groups.map(({ id }) => id))
    for (const { shard, group, target } of map.moved ?? []) {
      if (shard >= shards || !ids.has(group) || !ids.has(target || group))
        throw new InvalidArgumentError(`shard ${shard} is nowhere`)
    }
    return map
  } catch (cause) {
    throw new CorruptionError('malformed cluster map', 'MALFORMED', { cause })
  }
}

/** The group that a shard was given to when the cluster was founded. */
export function firstGroupOf(map: ClusterMap, shard: number): number {
  return 1 + (shard % (map.founding?.groups ?? map.groups.length - 1))
}

/** The map with these shards in place of what it says of them, as far as that is news; null when nothing is. */
function withShards(map: ClusterMap, changed: readonly MapShard[]): ClusterMap | null {
  if (changed.length === 0) return null
  const moved = new Map((map.moved ?? []).map((each) => [each.shard, each]))
  for (const each of changed) {
    const isAsEver = each.epoch === 0 && each.target === 0
    if (isAsEver) moved.delete(each.shard)
    else moved.set(each.shard, each)
  }
  const sorted = [...moved.values()].sort((one, other) => one.shard - other.shard)
  return { ...map, epoch: map.epoch + 1, founding: foundingOf(map), moved: sorted }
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

/**
 * The map that wants shards in other groups; null when it does already. Throws InvalidArgumentError for a shard or
 * group that there is not.
 */
export function withTargets(
  map: ClusterMap,
  targets: Iterable<readonly [shard: number, group: number]>,
): ClusterMap | null {
  const changed: MapShard[] = []
  const places = placesIn(map)
  const able = new Set(map.groups.filter(takesShards).map(({ id }) => id))
  for (const [shard, group] of targets) {
    wholeNumber('shard', shard, 0, map.shards - 1)
    if (!able.has(group)) throw new InvalidArgumentError(`There is no group ${group} that takes shards`)
    const place = places[shard]!
    const target = place.group === group ? 0 : group
    if (place.target !== target) changed.push({ ...place, target })
  }
  return withShards(map, changed)
}

/**
 * The map that has heard from a group which shards it has, from which epoch on, and remembers from where they came.
 * Null when that is no news, or comes so late that the group is no more: then others have them. `nowMs`: by the wall
 * clock.
 */
export function withOwners(
  map: ClusterMap,
  group: number,
  owned: Iterable<readonly [shard: number, epoch: number]>,
  nowMs: number,
): ClusterMap | null {
  if (!map.groups.some(({ id }) => id === group)) return null
  const changed: MapShard[] = []
  const places = placesIn(map)
  const moves = [...(map.moves ?? [])]
  for (const [shard, epoch] of owned) {
    const place = places[shard]!
    if (epoch <= place.epoch) continue
    changed.push({ shard, group, epoch, target: place.target === group ? 0 : place.target })
    // It may have stayed: then a move came to nothing.
    if (place.group !== group) moves.push({ shard, from: place.group, to: group, epoch, endedAtMs: Math.floor(nowMs) })
  }
  const next = withShards(map, changed)
  return next && { ...next, ...(moves.length > 0 ? { moves: moves.slice(-keptMoves) } : {}) }
}
