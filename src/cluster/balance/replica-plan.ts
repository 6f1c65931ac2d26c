/**
 * The rebalancer's decisions about replicas, as pure changes of the cluster map: spreading them over zones, evening
 * them out, and taking them from dead members.
 *
 * Invariants:
 * 1. Spreading lowers the number of pairs of replicas that share a group and a zone. Evening out never raises that
 *    number, and lowers the sum of the squared replica counts. The two therefore come to an end, whatever the zones are.
 * 2. Only the replacement of a dead member can make a group's spread worse, and only if no better node works.
 * 3. A group with a silent member gives up no working member for the sake of even counts.
 * 4. A replaced member stays in the map, marked as absent, so that it can return.
 */
import type { NodeId } from '../../base/node-id.js'
import type { ClusterGroup, ClusterMap, MapNode } from '../../shard/map/cluster-map.js'
import { withSuccessors } from '../../shard/map/node-changes.js'
import { countReplicas, noNodes, Zones } from '../../shard/map/replica-placement.js'

/** Returns those of the given nodes that may take a replica. */
function availableNodes({ nodes }: ClusterMap, able: ReadonlySet<NodeId>): MapNode[] {
  return nodes.filter(({ id, isDrained, isAbsent }) => !isDrained && !isAbsent && able.has(id))
}

function areGroupsChanging({ groups }: ClusterMap): boolean {
  return groups.some(({ beginsOn, isClosing }) => beginsOn !== undefined || isClosing)
}

function withReplicasMoved(map: ClusterMap, moved: readonly ClusterGroup[], from: NodeId, to: NodeId): ClusterMap {
  const groups = map.groups.map((group) =>
    moved.includes(group) ? { ...group, members: group.members.map((id) => (id === from ? to : id)).sort() } : group,
  )
  return { ...map, epoch: map.epoch + 1, groups }
}

/**
 * Moves replicas to zones that their groups use less: at most one of each group, beginning with the meta group, and at
 * most one to each node. Returns null if none can move. `able` holds the nodes that are able to take a replica, and
 * `silent` those that do not respond.
 */
export function withZonesSpread(map: ClusterMap, able: ReadonlySet<NodeId>, silent = noNodes): ClusterMap | null {
  const zones = new Zones(map)
  const counts = countReplicas(map)
  const receiving = new Set<NodeId>()
  let next = map
  // A node that has yet to restart with its zone may turn out to be in the crowded one.
  const targets = availableNodes(map, able).filter(({ id }) => zones.has(id))
  for (const group of map.groups) {
    const { members, beginsOn } = group
    if (beginsOn !== undefined) continue
    const [best] = members
      .filter((from) => zones.neighbors(members, from) > 0)
      .flatMap((from) => targets.map(({ id: to }) => ({ from, to, gain: zones.gain(members, from, to) })))
      .filter(({ to, gain }) => gain > 0 && !members.includes(to))
      .sort(
        (one, other) =>
          other.gain - one.gain ||
          Number(silent.has(other.from)) - Number(silent.has(one.from)) ||
          counts.get(one.to)! - counts.get(other.to)! ||
          counts.get(other.from)! - counts.get(one.from)!,
      )
    if (best === undefined || receiving.has(best.to)) continue
    const { from, to } = best
    receiving.add(to)
    counts.set(from, counts.get(from)! - 1).set(to, counts.get(to)! + 1)
    next = withReplicasMoved(next, [group], from, to)
  }
  return next === map ? null : { ...next, epoch: map.epoch + 1 }
}

/**
 * Moves one replica to the node with the fewest, from a node that has at least two more: a silent one, or else the one
 * with the most. Returns null if the zones allow no such move, and while groups are starting or closing. Replicas move
 * to an initial member only if it has a zone, or was drained or absent earlier.
 */
export function withEvenReplicas(map: ClusterMap, able: ReadonlySet<NodeId>, silent = noNodes): ClusterMap | null {
  if (areGroupsChanging(map)) return null
  const zones = new Zones(map)
  const counts = countReplicas(map)
  const fullestFirst = (one: NodeId, other: NodeId) => counts.get(other)! - counts.get(one)! || (one < other ? -1 : 1)
  const sources = [...counts.keys()]
    .sort((one, other) => Number(silent.has(other)) - Number(silent.has(one)) || fullestFirst(one, other))
    .map((from) => {
      const canLeave = ({ members }: ClusterGroup) =>
        members.includes(from) && (silent.has(from) || !members.some((member) => silent.has(member)))
      return { from, groups: map.groups.filter(canLeave) }
    })
  const targets = availableNodes(map, able)
    .filter(({ id, directoryId, isDrained }) => directoryId !== 0 || isDrained === false || zones.has(id))
    .map(({ id }) => id)
  for (const to of targets.sort(fullestFirst).reverse())
    for (const { from, groups } of sources) {
      if (counts.get(from)! - counts.get(to)! <= 1) continue
      // The meta group moves last, because every node depends on it.
      const group = groups.findLast(({ members }) => !members.includes(to) && zones.gain(members, from, to) >= 0)
      if (group !== undefined) return withReplicasMoved(map, [group], from, to)
    }
  return null
}

/** A transfer of replicas from a member that is dead or silent. */
export interface Succession {
  readonly from: NodeId
  readonly to: NodeId
  readonly groups: readonly ClusterGroup[]
}

/** Returns the groups of a failed node that have the majority to replace it. */
function replaceableIn({ groups }: ClusterMap, failed: NodeId, silent: ReadonlySet<NodeId>): ClusterGroup[] {
  return groups.filter(({ members, beginsOn }) => {
    const working = members.filter((member) => member !== failed && !silent.has(member))
    return beginsOn === undefined && members.includes(failed) && 2 * working.length > members.length
  })
}

/**
 * Finds a node that has joined and is about to get its first replicas, and the silent member from which it can take
 * the most instead. That member may only be restarting, so no group's spread over the zones gets worse.
 */
export function findNewcomer(
  map: ClusterMap,
  able: ReadonlySet<NodeId>,
  silent: ReadonlySet<NodeId>,
): Succession | undefined {
  if (silent.size === 0) return undefined
  const zones = new Zones(map)
  const counts = countReplicas(map)
  // If a node that has returned counted too, each step of a rolling restart would move a whole node's data.
  const isNew = ({ id, directoryId, isDrained }: MapNode) =>
    counts.get(id) === 0 && directoryId !== 0 && isDrained === undefined
  return availableNodes(map, able)
    .filter((node) => isNew(node) && withEvenReplicas(map, new Set([node.id])) !== null)
    .flatMap(({ id: to }) =>
      Array.from(silent, (from) => {
        const groups = replaceableIn(map, from, silent).filter(({ members }) => zones.gain(members, from, to) >= 0)
        return { from, to, groups }
      }),
    )
    .sort((one, other) => other.groups.length - one.groups.length)
    .find(({ groups }) => groups.length > 0)
}

/** Makes the transfer, and marks its source as absent. A target that held nothing is not ready until it votes. */
export function withSuccession(map: ClusterMap, { from, to, groups }: Succession): ClusterMap {
  const nodes = map.nodes.map((node): MapNode => (node.id === from ? { ...node, isAbsent: true } : node))
  return withSuccessors(map, { ...withReplicasMoved(map, groups, from, to), nodes })
}

/**
 * Replaces a dead member of one group. If the member is `silent` and its replacement is empty, that node also takes
 * over its other groups, unless another node is in a better zone for them. Returns null if no node is available.
 */
export function withMemberReplaced(
  map: ClusterMap,
  groupId: number,
  from: NodeId,
  able: ReadonlySet<NodeId>,
  silent = noNodes,
): ClusterMap | null {
  // A group that has not started is dropped and planned again if its first member fails.
  const group = map.groups.find(({ id, beginsOn }) => id === groupId && beginsOn?.node !== from)
  if (!group?.members.includes(from)) return null
  const zones = new Zones(map)
  const counts = countReplicas(map)
  const inBestZone = ({ members }: ClusterGroup): NodeId[] => {
    const candidates = availableNodes(map, able).flatMap(({ id }) => (members.includes(id) ? [] : [id]))
    const bestGain = Math.max(...candidates.map((id) => zones.gain(members, from, id)))
    return candidates.filter((id) => zones.gain(members, from, id) === bestGain)
  }
  const [to] = inBestZone(group).sort((one, other) => counts.get(one)! - counts.get(other)!)
  if (to === undefined) return null
  const others = counts.get(to) === 0 && silent.has(from) ? replaceableIn(map, from, silent) : []
  return withSuccession(map, { from, to, groups: [group, ...others.filter((each) => inBestZone(each).includes(to))] })
}
