/**
 * Changes to the nodes of a cluster map: adding, removing, draining and replacing them. Each change is a pure function
 * that returns the next map, or null if there is nothing to change, so it can be repeated safely.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkMemberVersion, firstProtocolVersion } from '../../base/protocol.js'
import { onlyTimers, type Timers } from '../../base/timers.js'
import {
  type ClusterGroup,
  type ClusterMap,
  isOutdated,
  type MapNode,
  protocolVersionOf,
  withVersionAtLeast,
} from './cluster-map.js'
import { initialSizeOf, withGroupCountForNodes } from './group-count.js'
import { maxNodes } from './map-checks.js'
import { fillReplicas, noNodes } from './replica-placement.js'

/** How many removed nodes the map remembers. */
const maxRemoved = 32

/**
 * Adds or updates a node. A new node gets a replica of every under-replicated group. A node that lost its data
 * directory keeps its replica slots under its new directory id, and a node that moved gets its new address and zone.
 * `timers` are the node's own, and are stored if the cluster has none yet. Returns null if nothing changes.
 *
 * Throws InvalidArgumentError if the cluster is full, and RefusedError `WRONG_PROTOCOL` if this release does not
 * support the cluster's protocol version.
 */
export function withNode(map: ClusterMap, node: MapNode, timers?: Timers): ClusterMap | null {
  const known = map.nodes.find(({ id }) => id === node.id)
  const { maxProtocolVersion = firstProtocolVersion } = node
  checkMemberVersion(`cluster ${map.clusterId}`, protocolVersionOf(map))
  const isTimed = map.timers !== undefined || timers === undefined
  const isUnchanged =
    known?.address === node.address &&
    known.directoryId === node.directoryId &&
    known.zone === node.zone &&
    (known.maxProtocolVersion ?? firstProtocolVersion) === maxProtocolVersion
  if (isUnchanged && isTimed && !isOutdated(map)) return null
  if (known === undefined && map.nodes.length >= maxNodes)
    throw new InvalidArgumentError(
      `The cluster already has the maximum of ${maxNodes} nodes: remove one before adding another`,
    )
  const { maxProtocolVersion: _before, zone: _zone, ...kept } = known ?? node
  const nodes = [...map.nodes.filter(({ id }) => id !== node.id), { ...kept, ...node }].sort((a, b) =>
    a.id < b.id ? -1 : 1,
  )
  const initialSize = known?.directoryId === node.directoryId ? {} : { initialSize: initialSizeOf(map) }
  const filled = fillReplicas({ ...map, ...initialSize, epoch: map.epoch + 1, nodes })
  // In a cluster that has only ever grown, a free slot was nobody's.
  const hasLostNodes = map.removed !== undefined || map.nodes.some(({ isDrained }) => isDrained)
  const next = withProtocolVersion(withGroupCountForNodes(hasLostNodes ? withSuccessors(map, filled) : filled))
  return isTimed ? next : { ...next, timers: onlyTimers(timers), untimed: nodes.map(({ id }) => id) }
}

/**
 * Records that a node uses the cluster's timers, and always will, because its data directory holds them. Returns null
 * if that is recorded already.
 */
export function withTimedNode(map: ClusterMap, id: NodeId): ClusterMap | null {
  const { untimed = [], ...rest } = map
  if (!untimed.includes(id)) return null
  const remaining = untimed.filter((other) => other !== id)
  return { ...rest, epoch: map.epoch + 1, ...(remaining.length > 0 ? { untimed: remaining } : {}) }
}

/**
 * Removes a node. Its replicas go to `replacement` as far as the zones allow, and otherwise to other nodes, of which
 * the `avoided` ones are the last choice. Returns null if the node is not in the map. Throws InvalidArgumentError if it
 * is the last node that can hold replicas, or if the replacement cannot hold any.
 */
export function withoutNode(
  map: ClusterMap,
  id: NodeId,
  replacement: NodeId | null,
  avoided = noNodes,
): ClusterMap | null {
  if (replacement !== null && (replacement === id || !map.nodes.some((node) => node.id === replacement))) {
    throw new InvalidArgumentError(
      `Node ${replacement} cannot replace ${id}: the replacement must be another node that has joined the cluster`,
    )
  }
  if (!map.nodes.some((node) => node.id === id)) return null
  if (map.nodes.length === 1)
    throw new InvalidArgumentError(`Cannot remove node ${id}: it is the last node of the cluster`)
  checkOthersEligible(map, id)
  if (map.nodes.some((node) => node.id === replacement && node.isDrained))
    throw new InvalidArgumentError(`Node ${replacement} cannot replace ${id}: it is drained. Undrain it first`)
  const { groups } = withoutReplicas(map, id)
  const nodes = map.nodes.filter((node) => node.id !== id)
  const removed = [...(map.removed ?? []).filter((other) => other !== id), id].slice(-maxRemoved)
  const next = { ...map, initialSize: initialSizeOf(map), epoch: map.epoch + 1, nodes, groups, removed }
  const filled = fillReplicas(withProtocolVersion(next), avoided, replacement)
  return withGroupCountForNodes(withSuccessors(map, filled, replacement))
}

/**
 * Records the successors among the nodes that gain replicas in `after`: the replacement that an operator has named, and
 * those that had no replicas. The others only share a departed node's load, and must not all become unready for that.
 */
export function withSuccessors(before: ClusterMap, after: ClusterMap, replacement: NodeId | null = null): ClusterMap {
  const groupsOn = ({ groups }: ClusterMap, node: NodeId) =>
    groups.filter(({ members }) => members.includes(node)).map(({ id }) => id)
  const { successors: earlier, ...rest } = after
  const successors = after.nodes.flatMap(({ id: node }) => {
    const held = groupsOn(before, node)
    const inherited = earlier?.find((each) => each.node === node)?.groups ?? []
    const groups = groupsOn(after, node).filter((group) =>
      held.includes(group) ? inherited.includes(group) : node === replacement || held.length === 0,
    )
    return groups.length === 0 ? [] : [{ node, groups }]
  })
  return successors.length === 0 ? rest : { ...rest, successors }
}

function checkOthersEligible({ nodes }: ClusterMap, id: NodeId): void {
  if (nodes.every((each) => each.id === id || each.isDrained))
    throw new InvalidArgumentError(
      `Node ${id} is the last node that can hold replicas: add or undrain another node first`,
    )
}

/**
 * Drains a node: its replicas go to other nodes. Returns null if it is drained already. Throws InvalidArgumentError if
 * the node does not exist, or if no other node can hold replicas.
 */
export function withDrained(map: ClusterMap, id: NodeId, avoided = noNodes): ClusterMap | null {
  const node = map.nodes.find((each) => each.id === id)
  if (node === undefined) throw new InvalidArgumentError(`The cluster has no node ${id}`)
  if (node.isDrained) return null
  checkOthersEligible(map, id)
  const nodes = map.nodes.map((each) => (each === node ? { ...node, isDrained: true } : each))
  const next = { ...map, initialSize: initialSizeOf(map), epoch: map.epoch + 1, nodes }
  return withGroupCountForNodes(withSuccessors(map, fillReplicas(withoutReplicas(next, id), avoided)))
}

/**
 * Lets a drained node hold replicas again; it gets its share like a node that has just joined. Returns null if it is
 * not drained. Throws InvalidArgumentError if the node does not exist.
 */
export function withUndrained(map: ClusterMap, id: NodeId): ClusterMap | null {
  const node = map.nodes.find((each) => each.id === id)
  if (node === undefined) throw new InvalidArgumentError(`There is no node ${id}`)
  if (!node.isDrained) return null
  const nodes = map.nodes.map((each) => (each === node ? { ...node, isDrained: false } : each))
  return withGroupCountForNodes(withSuccessors(map, fillReplicas({ ...map, epoch: map.epoch + 1, nodes })))
}

/** Drops the groups that this node was supposed to start. They have never held anything. */
function withoutUnstartedGroups({ groups }: ClusterMap, id: NodeId): readonly ClusterGroup[] {
  return groups.filter(({ beginsOn }) => beginsOn?.node !== id)
}

/** Removes a node from the members of all groups. */
function withoutReplicas(map: ClusterMap, id: NodeId): ClusterMap {
  const groups = withoutUnstartedGroups(map, id).map((group) => ({
    ...group,
    members: group.members.filter((member) => member !== id),
  }))
  return { ...map, groups }
}

/** Lets an absent node get its share of replicas again. Returns null if it is not absent. */
export function withReturned(map: ClusterMap, id: NodeId): ClusterMap | null {
  const node = map.nodes.find((each) => each.id === id)
  if (!node?.isAbsent) return null
  const { isAbsent, isDrained = false, ...rest } = node
  const nodes = map.nodes.map((each) => (each === node ? { ...rest, isDrained } : each))
  return { ...map, epoch: map.epoch + 1, nodes }
}

/** Raises the cluster's protocol version to the highest one that all nodes support. Outdated nodes are shut out. */
function withProtocolVersion(map: ClusterMap): ClusterMap {
  const protocolVersion = Math.min(
    ...map.nodes.map(({ maxProtocolVersion = firstProtocolVersion }) => maxProtocolVersion),
  )
  return withVersionAtLeast(map, protocolVersion)
}
