/** Chooses the nodes that hold the replicas of each group. A drained node is never chosen, and an absent node last. */

import type { ClusterMap, MapNode } from './cluster-map.js'

/** A comparator that sorts absent nodes after all others. */
export function absentLast(one: MapNode, other: MapNode): number {
  return Number(one.isAbsent === true) - Number(other.isAbsent === true)
}

/** Adds members to every under-replicated group, preferring the nodes with the fewest replicas. */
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
