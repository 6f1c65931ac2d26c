/**
 * Computes how many data groups a cluster should have: as many per node as at bootstrap, never fewer in total than at
 * bootstrap, plus or minus the groups that an operator has added or removed.
 *
 * Invariant: absent members count only against a change. They add no groups, because their successors add no capacity.
 * They may return, so their absence neither closes a group nor offsets an operator's removal of one.
 */

import { metaGroup } from '../../protocol/entries/command.js'
import type { ClusterMap } from './cluster-map.js'
import { maxGroups } from './map-checks.js'

/** The number of data groups for every `replicas` nodes, unless `bootstrap.groups` is set. */
export const defaultGroups = 2

/**
 * Returns the size of the cluster at bootstrap. The first change that would obscure it stores it in the map
 * permanently. Until then, initial members are recognized by their directory id 0.
 */
export function initialSizeOf({
  initialSize,
  groups,
  nodes,
  replicas,
}: ClusterMap): NonNullable<ClusterMap['initialSize']> {
  const initialMembers = nodes.filter(({ directoryId }) => directoryId === 0).length
  return initialSize ?? { groups: groups.length - 1, nodes: Math.max(initialMembers, replicas) }
}

/** Counts the data groups that are not closing. */
export function countGroups({ groups }: ClusterMap): number {
  return groups.filter(({ id, isClosing }) => id !== metaGroup && !isClosing).length
}

/** Whether a count decides on more groups, or on fewer. */
interface Direction {
  readonly isIncrease: boolean
}

function groupsByNodes(map: ClusterMap, { isIncrease }: Direction): number {
  const { groups: filled, nodes } = initialSizeOf(map)
  // A cluster that began with its shards gathered also had an empty group.
  const groups = map.placement ? Math.max(filled, defaultGroups) : filled
  const eligible = map.nodes.filter(({ isDrained, isAbsent }) => !isDrained && !(isAbsent && isIncrease)).length
  return Math.max(groups, Math.floor((groups * eligible) / nodes))
}

export function wantedGroups(map: ClusterMap, direction: Direction = { isIncrease: true }): number {
  return Math.max(1, Math.min(groupsByNodes(map, direction) + (map.extraGroups ?? 0), map.shards, maxGroups))
}

function withExtra({ extraGroups: _before, ...map }: ClusterMap, extraGroups: number): ClusterMap {
  return extraGroups === 0 ? map : { ...map, extraGroups }
}

/**
 * Records that an operator has chosen the current number of groups. `isIncrease`: a group was added rather than
 * removed.
 */
export function withManualGroupCount(map: ClusterMap, isIncrease: boolean): ClusterMap {
  const extra = countGroups(map) - groupsByNodes(map, { isIncrease })
  const { extraGroups = 0 } = map
  return withExtra(map, isIncrease ? Math.max(extraGroups, extra) : Math.min(extraGroups, extra))
}

/**
 * Adjusts the map after a node has joined or left: an operator's adjustment is dropped to the extent that the new node
 * count calls for it anyway.
 */
export function withGroupCountForNodes(map: ClusterMap): ClusterMap {
  const { extraGroups = 0 } = map
  if (extraGroups === 0) return map
  const extra = countGroups(map) - groupsByNodes(map, { isIncrease: extraGroups > 0 })
  return withExtra(map, extraGroups > 0 ? clamp(extra, 0, extraGroups) : clamp(extra, extraGroups, 0))
}

const clamp = (value: number, min: number, max: number): number => Math.min(Math.max(value, min), max)
