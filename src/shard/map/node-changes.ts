/**
 * Changes to the nodes of a cluster map: adding, removing, draining and replacing them. Each change is a pure function
 * that returns the next map, or null if there is nothing to change, so it can be repeated safely.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkMemberLevel, firstLevel } from '../../base/protocol.js'
import { onlyTimers, type Timers } from '../../base/timers.js'
import { type ClusterGroup, type ClusterMap, levelOf, type MapNode } from './cluster-map.js'
import { foundingOf, withCountByNodes } from './group-count.js'
import { maxNodes } from './map-checks.js'
import { fillPlaces } from './replica-placement.js'

/**
 * Adds or updates a node. A new node gets a replica of every under-replicated group. A node that lost its data
 * directory keeps its replica slots under its new directory id, and a node that moved gets its new address. `timers`
 * are the node's own, and are stored if the cluster has none yet. Returns null if nothing changes.
 *
 * Throws InvalidArgumentError if the cluster is full, and RefusedError `WRONG_PROTOCOL` if this release does not
 * support the cluster's protocol version.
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
    throw new InvalidArgumentError(`The cluster already has the maximum of ${maxNodes} nodes: remove one before adding another`)
  const { latest: _before, ...kept } = known ?? node
  const nodes = [...map.nodes.filter(({ id }) => id !== node.id), { ...kept, ...node }].sort((a, b) =>
    a.id < b.id ? -1 : 1,
  )
  const founding = known?.incarnation === node.incarnation ? {} : { founding: foundingOf(map) }
  const next = withLevel(withCountByNodes(fillPlaces({ ...map, ...founding, epoch: map.epoch + 1, nodes })))
  return isTimed ? next : { ...next, timers: onlyTimers(timers), untimed: nodes.map(({ id }) => id) }
}

/**
 * Records that a node uses the cluster's timers, and always will, because its data directory holds them. Returns null
 * if that is recorded already.
 */
export function withTimedNode(map: ClusterMap, id: NodeId): ClusterMap | null {
  const { untimed = [], ...rest } = map
  if (!untimed.includes(id)) return null
  const left = untimed.filter((other) => other !== id)
  return { ...rest, epoch: map.epoch + 1, ...(left.length > 0 ? { untimed: left } : {}) }
}

/**
 * Removes a node. Its replicas go to `replacement`, or else to the nodes with the fewest replicas. Returns null if the
 * node is not in the map. Throws InvalidArgumentError if it is the last node that can hold replicas, or if the
 * replacement cannot hold any.
 */
export function withoutNode(map: ClusterMap, id: NodeId, replacement: NodeId | null): ClusterMap | null {
  if (replacement !== null && (replacement === id || !map.nodes.some((node) => node.id === replacement))) {
    throw new InvalidArgumentError(
      `Node ${replacement} cannot replace ${id}: the replacement must be another node that has joined the cluster`,
    )
  }
  if (!map.nodes.some((node) => node.id === id)) return null
  if (map.nodes.length === 1) throw new InvalidArgumentError(`Cannot remove node ${id}: it is the last node of the cluster`)
  checkOthersAble(map, id)
  if (map.nodes.some((node) => node.id === replacement && node.isDrained))
    throw new InvalidArgumentError(`Node ${replacement} cannot replace ${id}: it is drained. Undrain it first`)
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
    throw new InvalidArgumentError(`Node ${id} is the last node that can hold replicas: add or undrain another node first`)
}

/**
 * Drains a node: its replicas go to other nodes. Returns null if it is drained already. Throws InvalidArgumentError if
 * the node does not exist, or if no other node can hold replicas.
 */
export function withDrained(map: ClusterMap, id: NodeId): ClusterMap | null {
  const node = map.nodes.find((each) => each.id === id)
  if (node === undefined) throw new InvalidArgumentError(`The cluster has no node ${id}`)
  if (node.isDrained) return null
  checkOthersAble(map, id)
  const nodes = map.nodes.map((each) => (each === node ? { ...node, isDrained: true } : each))
  const next = { ...map, founding: foundingOf(map), epoch: map.epoch + 1, nodes }
  return withCountByNodes(fillPlaces(withoutPlaces(next, id)))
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
  return withCountByNodes(fillPlaces({ ...map, epoch: map.epoch + 1, nodes }))
}

/** Drops the groups that this node was supposed to start. They have never held anything. */
function withoutUnborn({ groups }: ClusterMap, id: NodeId): readonly ClusterGroup[] {
  return groups.filter(({ beginsOn }) => beginsOn?.node !== id)
}

/** Removes a node from the members of one group, or of all groups. */
function withoutPlaces(map: ClusterMap, id: NodeId, ofGroup?: number): ClusterMap {
  const isMeant = (group: ClusterGroup) => ofGroup === undefined || group.id === ofGroup
  const groups = withoutUnborn(map, id).map((group) =>
    isMeant(group) ? { ...group, members: group.members.filter((member) => member !== id) } : group,
  )
  return { ...map, groups }
}

/**
 * Replaces a long-unreachable node in one group, and marks the node absent. Returns null if no other node is available.
 */
export function withMemberElsewhere(map: ClusterMap, group: number, id: NodeId): ClusterMap | null {
  const { members = [] } = map.groups.find((each) => each.id === group) ?? {}
  const isFree = (node: MapNode) => !node.isDrained && !node.isAbsent && !members.includes(node.id)
  if (!members.includes(id) || !map.nodes.some(isFree)) return null
  const others = map.nodes.filter((node) => node.id !== id)
  const filled = fillPlaces({ ...withoutPlaces(map, id, group), nodes: others })
  const nodes = map.nodes.map((node): MapNode => (node.id === id ? { ...node, isAbsent: true } : node))
  return { ...filled, nodes, epoch: map.epoch + 1 }
}

/** Lets an absent node get its share of replicas again. Returns null if it is not absent. */
export function withReturned(map: ClusterMap, id: NodeId): ClusterMap | null {
  const node = map.nodes.find((each) => each.id === id)
  if (!node?.isAbsent) return null
  const { isAbsent, isDrained = false, ...rest } = node
  const nodes = map.nodes.map((each) => (each === node ? { ...rest, isDrained } : each))
  return { ...map, epoch: map.epoch + 1, nodes }
}

/** Raises the cluster's protocol version to the highest one that all nodes support. */
function withLevel(map: ClusterMap): ClusterMap {
  const level = Math.min(...map.nodes.map(({ latest = firstLevel }) => latest))
  return level > levelOf(map) ? { ...map, level } : map
}
