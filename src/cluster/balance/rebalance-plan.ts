/**
 * The rebalancer's decisions about groups and shards, as changes of the cluster map. They are pure functions, so every
 * node derives the same next map from the same map.
 *
 * Invariants:
 * 1. A change of groups moves no more shards than necessary. A new group gets its share from the groups with the most
 *    shards, and a closing group gives each shard to the group with the fewest. Shard counts that differed by at most
 *    one still do afterwards. Shards that an operator has moved stay where they are, as far as possible.
 * 2. A group id is never reused. A group accepts shards from when its members have started it until it closes.
 * 3. A group leaves the map when it has no shard and no shard is moving to it.
 * 4. While no node joins or leaves, none of this changes the map.
 * 5. A map with a `placement` is the exception to 1: its shards are gathered in one group when the groups come to have
 *    the same members, which saves two-phase commits, and are spread evenly when that ends.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { acceptsShards, assignmentsOf, type ClusterGroup, type ClusterMap } from '../../shard/map/cluster-map.js'
import { countGroups, initialSizeOf, wantedGroups, withManualGroupCount } from '../../shard/map/group-count.js'
import { maxGroups } from '../../shard/map/map-checks.js'
import { countReplicas, fillReplicas, noNodes, unfitLast } from '../../shard/map/replica-placement.js'
import { withTargets } from '../../shard/map/shard-changes.js'

/** How many `addGroup` requests the map remembers. */
const maxRequests = 32

/** Returns how many more groups the cluster should have. */
export function missingGroups(map: ClusterMap): number {
  return Math.max(0, wantedGroups(map) - countGroups(map))
}

function lastGroupOf({ lastGroup, groups }: ClusterMap): number {
  return lastGroup ?? Math.max(...groups.map(({ id }) => id))
}

/**
 * Adds `count` groups. Each is to be started by the node with the fewest replicas; a node in `avoided` is chosen only
 * if there is no other.
 */
export function withGroups(map: ClusterMap, count: number, avoided = noNodes): ClusterMap {
  const lastGroup = lastGroupOf(map)
  const limit = Math.min(map.shards, maxGroups)
  if (countGroups(map) + count > limit)
    throw new InvalidArgumentError(
      `Cannot add a group: the cluster has ${map.shards} shards and ${countGroups(map)} groups, and cannot use more than ${limit} groups`,
    )
  const byFitness = unfitLast(avoided)
  let next: ClusterMap = { ...map, initialSize: initialSizeOf(map) }
  for (let id = lastGroup + 1; id <= lastGroup + count; id++) {
    const replicaCounts = countReplicas(next)
    const [first] = next.nodes
      .filter(({ isDrained }) => !isDrained)
      .sort((one, other) => byFitness(one, other) || replicaCounts.get(one.id)! - replicaCounts.get(other.id)!)
    const beginsOn: ClusterGroup['beginsOn'] = { node: first!.id, directoryId: first!.directoryId }
    const groups = [...next.groups, { id, members: [first!.id], beginsOn }]
    next = fillReplicas({ ...next, lastGroup: id, groups }, avoided)
  }
  return { ...next, epoch: map.epoch + 1 }
}

/** Counts the nodes that could hold replicas and have none. */
export function countEmptyNodes(map: ClusterMap): number {
  const replicaCounts = countReplicas(map)
  return map.nodes.filter(({ id, isDrained, isAbsent }) => !isDrained && !isAbsent && replicaCounts.get(id) === 0)
    .length
}

/**
 * Adds a group at an operator's request; the cluster then keeps one more group than its node count calls for. Returns
 * null if this request has added its group already.
 */
export function withExtraGroup(map: ClusterMap, request: string): ClusterMap | null {
  if (groupOfRequest(map, request) !== undefined) return null
  const next = withManualGroupCount(withGroups(map, 1), true)
  const requests = [...(map.requests ?? []), { id: request, group: next.lastGroup! }]
  return { ...next, requests: requests.slice(-maxRequests) }
}

/** Returns the group that a request added; undefined if the request is unknown or too old. */
export function groupOfRequest({ requests }: ClusterMap, request: string): number | undefined {
  return requests?.find(({ id }) => id === request)?.group
}

/**
 * Records that a group has started. Once all new groups have, they are assigned shards. Returns null if it is recorded
 * already.
 */
export function withGroupStarted(map: ClusterMap, id: number): ClusterMap | null {
  if (map.groups.find((group) => group.id === id)?.beginsOn === undefined) return null
  const groups = map.groups.map((group): ClusterGroup => {
    const { beginsOn, ...rest } = group
    return group.id === id ? rest : group
  })
  const next = { ...map, epoch: map.epoch + 1, groups }
  return groups.some(({ beginsOn }) => beginsOn !== undefined) ? next : withShardsBalanced(next)
}

/**
 * Assigns shards to the new groups that have started, if a node's departure has dropped the last group that had not.
 */
export function afterNodeLeft(map: ClusterMap, next: ClusterMap | null): ClusterMap | null {
  if (next === null || next.groups.length === map.groups.length) return next
  return next.groups.some(({ beginsOn }) => beginsOn !== undefined) ? next : withShardsBalanced(next)
}

/** Drops those of the given groups that have not started. */
export function withoutUnstarted(map: ClusterMap, ids: readonly number[]): ClusterMap | null {
  const groups = map.groups.filter(({ id, beginsOn }) => beginsOn === undefined || !ids.includes(id))
  return groups.length === map.groups.length ? null : withShardsBalanced({ ...map, epoch: map.epoch + 1, groups })
}

/**
 * Closes a group at an operator's request: it gives its shards away and is then removed. Returns null if it is closing
 * or gone already. Throws InvalidArgumentError if the group never existed, or is the last one.
 */
export function withClosing(map: ClusterMap, id: number): ClusterMap | null {
  const group = map.groups.find((each) => each.id === id)
  if (id === metaGroup || (group === undefined && !hasExisted(map, id)))
    throw new InvalidArgumentError(`The cluster has no data group ${id}`)
  if (group === undefined || group.isClosing) return null
  if (!map.groups.some((other) => other !== group && acceptsShards(other)))
    throw new InvalidArgumentError(`Cannot remove group ${id}: no other group can take its shards`)
  return withManualGroupCount(markClosing(map, id), false)
}

/** Whether this group id was ever assigned. */
function hasExisted(map: ClusterMap, id: number): boolean {
  return Number.isInteger(id) && id > 0 && id <= lastGroupOf(map)
}

function markClosing(map: ClusterMap, id: number): ClusterMap {
  const groups = map.groups
    // A group that has not started has nothing to give away, and is dropped at once.
    .filter((each) => each.id !== id || each.beginsOn === undefined)
    .map((each) => (each.id === id ? { ...each, isClosing: true as const } : each))
  return withShardsBalanced({ ...map, epoch: map.epoch + 1, initialSize: initialSizeOf(map), groups })
}

/**
 * Closes the newest group if the cluster has at least twice as many groups as it needs, one group at a time; otherwise
 * returns null. A smaller surplus stays, because nodes that leave are often replaced.
 */
export function withFewerGroups(map: ClusterMap): ClusterMap | null {
  const isChanging = map.groups.some(({ beginsOn, isClosing }) => beginsOn !== undefined || isClosing)
  const last = map.groups.filter(acceptsShards).at(-1)
  if (isChanging || last === undefined || countGroups(map) < 2 * wantedGroups(map, { isIncrease: false })) return null
  return markClosing(map, last.id)
}

/** Whether, according to the map, a closing group has no shards left and none is moving to it. */
export function isEmptied(map: ClusterMap, id: number): boolean {
  if (!map.groups.some((group) => group.id === id && group.isClosing)) return false
  return assignmentsOf(map).every(({ group, target }) => group !== id && target !== id)
}

/** Removes a group that has closed. */
export function withoutGroup(map: ClusterMap, id: number): ClusterMap | null {
  if (!isEmptied(map, id)) return null
  return {
    ...map,
    epoch: map.epoch + 1,
    lastGroup: lastGroupOf(map),
    groups: map.groups.filter((group) => group.id !== id),
  }
}

/**
 * Reassigns shards that reached a closing group because their move was already in flight when it began to close.
 * Returns null if there are none.
 */
export function withStrayShardsReassigned(map: ClusterMap): ClusterMap | null {
  const closed = new Set(map.groups.filter(({ isClosing }) => isClosing).map(({ id }) => id))
  if (closed.size === 0 || !assignmentsOf(map).some(({ group, target }) => target === 0 && closed.has(group)))
    return null
  return withShardsBalanced({ ...map, epoch: map.epoch + 1 })
}

/** Whether several groups add no capacity, because they have the same members, and no operator has asked for them. */
function shouldGather({ groups, extraGroups = 0 }: ClusterMap): boolean {
  return extraGroups <= 0 && new Set(groups.filter(acceptsShards).map(({ members }) => members.join())).size === 1
}

/**
 * Gathers or spreads the shards if the map's placement no longer suits its groups. Otherwise returns null, so a shard
 * that an operator has moved stays where it is.
 */
export function withPlacement(map: ClusterMap): ClusterMap | null {
  if (map.placement !== (shouldGather(map) ? 'spread' : 'gathered')) return null
  return withShardsBalanced({ ...map, epoch: map.epoch + 1, placement: 'gathered' })
}

/**
 * Assigns a share of the shards to each empty group, and reassigns the shards of closing groups. If the placement is
 * `gathered`, the first group gets all shards, unless it is time to spread them. The epoch is unchanged.
 */
export function withShardsBalanced(map: ClusterMap): ClusterMap {
  const groups = map.groups.filter(acceptsShards).map(({ id }) => id)
  if (map.placement !== 'gathered') return withShardsAssigned(map, groups, false)
  if (shouldGather(map)) return withShardsAssigned(map, groups.slice(0, 1), false)
  return withShardsAssigned({ ...map, placement: 'spread' }, groups, true)
}

/** Assigns all shards to `groups`. Each empty group gets an equal share, and with `fillsAll` every group does. */
function withShardsAssigned(map: ClusterMap, groups: readonly number[], fillsAll: boolean): ClusterMap {
  const assignments = assignmentsOf(map)
  /** By group: the shards that it will own once all moves are done. */
  const wanted = new Map<number, number[]>(groups.map((id) => [id, []]))
  const unassigned: number[] = []
  for (const { shard, group, target } of assignments) (wanted.get(target || group) ?? unassigned).push(shard)
  const targets = new Map<number, number>()
  const assign = (shard: number, group: number) => {
    wanted.get(group)!.push(shard)
    targets.set(shard, group)
  }
  const countOf = (id: number) => wanted.get(id)?.length ?? Number.POSITIVE_INFINITY
  const newGroups = groups.filter((id) => fillsAll || countOf(id) === 0)
  for (const shard of unassigned) {
    const emptiest = groups.reduce((one, other) => (countOf(other) < countOf(one) ? other : one))
    // A shard that has not left its current group yet can stay there.
    const { group } = assignments[shard]!
    assign(shard, countOf(group) <= countOf(emptiest) ? group : emptiest)
  }
  while (newGroups.length > 0) {
    const emptiest = newGroups.reduce((one, other) => (countOf(other) < countOf(one) ? other : one))
    const fullest = groups.reduce((one, other) => (countOf(other) > countOf(one) ? other : one))
    if (countOf(fullest) - countOf(emptiest) <= 1) break
    assign(wanted.get(fullest)!.pop()!, emptiest)
  }
  const next = withTargets(map, targets)
  return next === null ? map : { ...next, epoch: map.epoch }
}

/** The load that a shard puts on each node that holds it. */
export interface ShardLoad {
  readonly operationsPerSecond: number
  readonly bytes: number
}

/** Below this cluster-wide total, the distribution of load does not matter. */
const minLoad: ShardLoad = { operationsPerSecond: 500, bytes: 1024 * 1024 * 1024 }
/** A node's load may be this multiple of the mean. */
const tolerance = 1.3
/** A move must relieve the busiest node by at least this fraction of the mean. */
const minGain = 0.01

/**
 * Requests one shard move that relieves the node with the most operations or the most bytes. Returns null if no move
 * helps. Groups with the same members load the same nodes wherever their shards are, so nothing moves in a cluster with
 * no more nodes than replicas. A shard that is hot by itself stays, and the other shards move away from it.
 */
export function withLoadBalanced(map: ClusterMap, loads: ReadonlyMap<number, ShardLoad>): ClusterMap | null {
  return withLoadBalancedBy('operationsPerSecond', map, loads) ?? withLoadBalancedBy('bytes', map, loads)
}

function withLoadBalancedBy(
  kind: keyof ShardLoad,
  map: ClusterMap,
  loads: ReadonlyMap<number, ShardLoad>,
): ClusterMap | null {
  const groups = map.groups.filter(acceptsShards)
  const members = new Map(map.groups.map((group) => [group.id, group.members]))
  const eligible = map.nodes.filter(({ isDrained, isAbsent }) => !isDrained && !isAbsent)
  const nodeLoads = new Map<NodeId, number>(eligible.map(({ id }) => [id, 0]))
  const shardsOf = new Map<number, { readonly shard: number; readonly load: number }[]>(
    map.groups.map(({ id }) => [id, []]),
  )
  let total = 0
  for (const { shard, group, target } of assignmentsOf(map)) {
    const load = loads.get(shard)?.[kind] ?? 0
    const id = target || group
    for (const node of members.get(id)!) nodeLoads.set(node, (nodeLoads.get(node) ?? 0) + load)
    shardsOf.get(id)!.push({ shard, load })
    total += load
  }
  if (total < minLoad[kind]) return null
  const mean = [...nodeLoads.values()].reduce((sum, nodeLoad) => sum + nodeLoad, 0) / nodeLoads.size
  const [hottest, peakLoad] = [...nodeLoads].reduce((one, other) => (other[1] > one[1] ? other : one))
  if (peakLoad <= mean * tolerance) return null
  let best: { readonly shard: number; readonly to: number; readonly newPeak: number } | null = null
  for (const to of groups) {
    if (to.members.includes(hottest)) continue
    for (const from of groups) {
      if (!from.members.includes(hottest)) continue
      const others = to.members.filter((node) => !from.members.includes(node))
      const other = Math.max(...others.map((node) => nodeLoads.get(node)!))
      for (const { shard, load } of shardsOf.get(from.id)!) {
        const newPeak = Math.max(peakLoad - load, other + load)
        if (newPeak < peakLoad - mean * minGain && newPeak < (best?.newPeak ?? Number.POSITIVE_INFINITY))
          best = { shard, to: to.id, newPeak }
      }
    }
  }
  return best && withTargets(map, [[best.shard, best.to]])
}
