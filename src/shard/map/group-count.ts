/**
 * GroupCount: how many groups with shards a cluster should have: as many a node as when it was founded, no fewer than
 * then, and so many more or fewer as somebody has wanted by hand.
 */

import { metaGroup } from '../../engine/kv/codec/command.js'
import type { ClusterMap } from './cluster-map.js'
import { maxGroups } from './map-checks.js'

/**
 * What the cluster was founded as; in the map for good from the first change on that it matters for. Founders are known
 * by their first folders.
 */
export function foundingOf({ founding, groups, nodes, replicas }: ClusterMap): NonNullable<ClusterMap['founding']> {
  const founders = nodes.filter(({ incarnation }) => incarnation === 0).length
  return founding ?? { groups: groups.length - 1, nodes: Math.max(founders, replicas) }
}

/** How many there are, without those that are to be no more. */
export function countGroups({ groups }: ClusterMap): number {
  return groups.filter(({ id, isClosing }) => id !== metaGroup && !isClosing).length
}

function groupsByNodes(map: ClusterMap): number {
  const { groups, nodes } = foundingOf(map)
  const able = map.nodes.filter(({ isDrained }) => !isDrained).length
  return Math.max(groups, Math.floor((groups * able) / nodes))
}

export function wantedGroups(map: ClusterMap): number {
  return Math.max(1, Math.min(groupsByNodes(map) + (map.extraGroups ?? 0), map.shards, maxGroups))
}

function withExtra({ extraGroups: _before, ...map }: ClusterMap, extraGroups: number): ClusterMap {
  return extraGroups === 0 ? map : { ...map, extraGroups }
}

/** The map in which the number of groups is what somebody wants. `isMore`: more than there were. */
export function withCountByHand(map: ClusterMap, isMore: boolean): ClusterMap {
  const extra = countGroups(map) - groupsByNodes(map)
  const { extraGroups = 0 } = map
  return withExtra(map, isMore ? Math.max(extraGroups, extra) : Math.min(extraGroups, extra))
}

/**
 * The map after a node has come or gone: what was done by hand is forgotten as far as the nodes now ask for it by
 * themselves.
 */
export function withCountByNodes(map: ClusterMap): ClusterMap {
  const { extraGroups = 0 } = map
  if (extraGroups === 0) return map
  const extra = countGroups(map) - groupsByNodes(map)
  return withExtra(map, extraGroups > 0 ? clamp(extra, 0, extraGroups) : clamp(extra, extraGroups, 0))
}

const clamp = (value: number, least: number, most: number): number => Math.min(Math.max(value, least), most)
