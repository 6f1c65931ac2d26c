/** Chooses the nodes that hold the replicas of each group. A drained node is never chosen, and an absent node last. */

import type { ClusterMap, MapNode } from './cluster-map.js'

/** A comparator that sorts absent nodes after all others. */
export function absentLast(one: MapNode, other: MapNode): number {
  return Number(one.isAbsent === true) - Number(other.isAbsent === true)
}

/** Adds members to every under-replicated group, preferring the nodes with the fewest replicas. */
export function fillReplicas(map: ClusterMap): ClusterMap {
  const eligible = map.nodes.filter(({ isDrained }) => !isDrained)
  const replicaCounts = new Map(map.nodes.map(({ id }) => [id, 0]))
  for (const { members } of map.groups)
    for (const member of members) replicaCounts.set(member, (replicaCounts.get(member) ?? 0) + 1)
  const groups = map.groups.map((group) => {
    const filled = [...group.members]
    while (filled.length < Math.min(map.replicas, eligible.length)) {
      const [next] = eligible
        .filter((node) => !filled.includes(node.id))
        .sort((a, b) => absentLast(a, b) || replicaCounts.get(a.id)! - replicaCounts.get(b.id)!)
      filled.push(next!.id)
      replicaCounts.set(next!.id, replicaCounts.get(next!.id)! + 1)
    }
    return { ...group, members: filled.sort() }
  })
  return { ...map, groups }
}
