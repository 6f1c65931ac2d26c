/** TODO */

import { InvalidArgumentError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkMemberLevel, firstLevel } from '../../base/protocol.js'
import { onlyTimers, type Timers } from '../../base/timers.js'
import { type ClusterGroup, type ClusterMap, levelOf, type MapNode } from './cluster-map.js'
import { foundingOf, withCountByNodes } from './group-count.js'
import { maxNodes } from './map-checks.js'
import { fillPlaces } from './replica-placement.js'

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

/** Raises the level to what all nodes speak. */
function withLevel(map: ClusterMap): ClusterMap {
  const level = Math.min(...map.nodes.map(({ latest = firstLevel }) => latest))
  return level > levelOf(map) ? { ...map, level } : map
}
