/**
 * Chooses the nodes that hold the replicas of each group.
 *
 * Invariants:
 * 1. A drained node is never chosen, and an absent or avoided node last. A working replica in a crowded zone is worth
 *    more than one that cannot catch up.
 * 2. Among the others, the zone that the group uses least comes first, and then the node with the fewest replicas.
 * 3. A node without a zone shares it with no other node.
 */

import type { NodeId } from '../../base/node-id.js'
import type { ClusterMap, MapNode } from './cluster-map.js'

export const noNodes: ReadonlySet<NodeId> = new Set()

/** The zones by which replicas are placed. */
export class Zones {
  readonly #byNode = new Map<NodeId, string>()

  constructor(map: ClusterMap) {
    for (const { id, zone } of map.nodes) if (zone !== undefined) this.#byNode.set(id, zone)
  }

  has(node: NodeId): boolean {
    return this.#byNode.has(node)
  }

  /** Counts the members, other than `node` itself, that are in its zone. */
  neighbors(members: readonly NodeId[], node: NodeId): number {
    const zone = this.#byNode.get(node)
    return zone === undefined ? 0 : members.filter((other) => other !== node && this.#byNode.get(other) === zone).length
  }

  /** Returns how many fewer pairs of members share a zone once `to` has replaced `from`. It may be negative. */
  gain(members: readonly NodeId[], from: NodeId, to: NodeId): number {
    const others = members.filter((member) => member !== from)
    return this.neighbors(others, from) - this.neighbors(others, to)
  }
}

/** Returns a comparator that sorts the avoided nodes after the others, and the absent ones last. */
export function unfitLast(avoided: ReadonlySet<NodeId>): (one: MapNode, other: MapNode) => number {
  const rank = ({ id, isAbsent }: MapNode) => (isAbsent ? 2 : Number(avoided.has(id)))
  return (one, other) => rank(one) - rank(other)
}

/** Counts, for each node, the groups that it should hold. */
export function countReplicas({ nodes, groups }: ClusterMap): Map<NodeId, number> {
  const replicaCounts = new Map(nodes.map(({ id }) => [id, 0]))
  for (const { members } of groups)
    for (const member of members) replicaCounts.set(member, replicaCounts.get(member)! + 1)
  return replicaCounts
}

/**
 * Adds members to every under-replicated group. `preferred` is an operator's choice, which yields only to a node in a
 * better zone.
 */
export function fillReplicas(map: ClusterMap, avoided = noNodes, preferred: NodeId | null = null): ClusterMap {
  const eligible = map.nodes.filter(({ isDrained }) => !isDrained)
  const replicaCounts = countReplicas(map)
  const zones = new Zones(map)
  const byFitness = unfitLast(avoided)
  const choose = (members: readonly NodeId[]): NodeId => {
    const byZone = (a: MapNode, b: MapNode) => zones.neighbors(members, a.id) - zones.neighbors(members, b.id)
    const candidates = eligible
      .filter(({ id }) => !members.includes(id))
      .sort((a, b) => byFitness(a, b) || byZone(a, b) || replicaCounts.get(a.id)! - replicaCounts.get(b.id)!)
    const best = candidates[0]!
    return (candidates.find((node) => node.id === preferred && byZone(node, best) <= 0) ?? best).id
  }
  const groups = map.groups.map((group) => {
    const filled = [...group.members]
    while (filled.length < Math.min(map.replicas, eligible.length)) {
      const next = choose(filled)
      filled.push(next)
      replicaCounts.set(next, replicaCounts.get(next)! + 1)
    }
    return { ...group, members: filled.sort() }
  })
  return { ...map, groups }
}
