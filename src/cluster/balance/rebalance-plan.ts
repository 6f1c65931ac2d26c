/**
 * GrowthPlan: how the groups of a cluster follow its nodes, as changes of the map: pure functions, so that whoever
 * looks at the same map comes to the same next one.
 *
 * Invariants:
 * 1. When the groups change, no more shards move than that takes: a new group gets its share from those that have the
 *    most, one that closes gives each to the one that has the fewest. So groups that had equally many, but for one,
 *    have so afterwards. What was moved by hand stays, as far as that goes.
 * 2. A group's number is never given again. A group takes shards from when a majority of its members has begun it until
 *    it closes.
 * 3. A group goes from the map when it has no shard, and none is on its way there.
 * 4. As long as no node joins or leaves, nothing of this changes the map.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { metaGroup } from '../../engine/kv/codec/command.js'
import { type ClusterGroup, type ClusterMap, placesIn, takesShards } from '../../shard/map/cluster-map.js'
import { countGroups, foundingOf, wantedGroups, withCountByHand } from '../../shard/map/group-count.js'
import { maxGroups } from '../../shard/map/map-checks.js'
import { absentLast, fillPlaces } from '../../shard/map/replica-placement.js'
import { withTargets } from '../../shard/map/shard-changes.js'

const noNodes: ReadonlySet<NodeId> = new Set()
/** The map remembers so many groups that were added by hand. */
const keptRequests = 32

/** How many groups more the cluster should have. */
export function missingGroups(map: ClusterMap): number {
  return Math.max(0, wantedGroups(map) - countGroups(map))
}

function lastGroupOf({ lastGroup, groups }: ClusterMap): number {
  return lastGroup ?? Math.max(...groups.map(({ id }) => id))
}

/**
 * The map with so many groups more, each to be begun by the node that has the fewest places; by one of `avoided` only
 * when there is no other.
 */
export function withGroups(map: ClusterMap, count: number, avoided = noNodes): ClusterMap {
  const lastGroup = lastGroupOf(map)
  const most = Math.min(map.shards, maxGroups)
  if (countGroups(map) + count > most)
    throw new InvalidArgumentError(
      `The cluster has ${map.shards} shards and ${countGroups(map)} groups: it cannot use more than ${most}`,
    )
  let next: ClusterMap = { ...map, founding: foundingOf(map) }
  for (let id = lastGroup + 1; id <= lastGroup + count; id++) {
    const places = countPlaces(next)
    const [first] = next.nodes
      .filter(({ isDrained }) => !isDrained)
      .sort(
        (one, other) =>
          absentLast(one, other) ||
          Number(avoided.has(one.id)) - Number(avoided.has(other.id)) ||
          places.get(one.id)! - places.get(other.id)!,
      )
    const beginsOn = { node: first!.id, incarnation: first!.incarnation }
    next = fillPlaces({ ...next, lastGroup: id, groups: [...next.groups, { id, members: [first!.id], beginsOn }] })
  }
  return { ...next, epoch: map.epoch + 1 }
}

/** By node: of how many groups it is to be a member. */
function countPlaces({ nodes, groups }: ClusterMap): Map<NodeId, number> {
  const places = new Map(nodes.map(({ id }) => [id, 0]))
  for (const { members } of groups) for (const member of members) places.set(member, places.get(member)! + 1)
  return places
}

/**
 * The same by hand: the cluster goes on having one more than its nodes ask for. Null when the request has its group
 * already, however often it comes.
 */
export function withExtraGroup(map: ClusterMap, request: string): ClusterMap | null {
  if (groupOfRequest(map, request) !== undefined) return null
  const next = withCountByHand(withGroups(map, 1), true)
  const requests = [...(map.requests ?? []), { id: request, group: next.lastGroup! }]
  return { ...next, requests: requests.slice(-keptRequests) }
}

/** The group that was added for a request; undefined when there was none, or it was long ago. */
export function groupOfRequest({ requests }: ClusterMap, request: string): number | undefined {
  return requests?.find(({ id }) => id === request)?.group
}

/** The map that knows of a group that it has begun. When all have, they get their shards. Null when it knows. */
export function withBegun(map: ClusterMap, id: number): ClusterMap | null {
  if (map.groups.find((group) => group.id === id)?.beginsOn === undefined) return null
  const groups = map.groups.map((group): ClusterGroup => {
    const { beginsOn, ...rest } = group
    return group.id === id ? rest : group
  })
  const next = { ...map, epoch: map.epoch + 1, groups }
  return groups.some(({ beginsOn }) => beginsOn !== undefined) ? next : balanced(next)
}

/** When a node that leaves takes along the last group that was yet to begin, those that have begun get shards. */
export function afterLeaving(map: ClusterMap, next: ClusterMap | null): ClusterMap | null {
  if (next === null || next.groups.length === map.groups.length) return next
  return next.groups.some(({ beginsOn }) => beginsOn !== undefined) ? next : balanced(next)
}

/** The map without groups that nobody has begun. */
export function withoutUnbegun(map: ClusterMap, ids: readonly number[]): ClusterMap | null {
  const groups = map.groups.filter(({ id, beginsOn }) => beginsOn === undefined || !ids.includes(id))
  return groups.length === map.groups.length ? null : balanced({ ...map, epoch: map.epoch + 1, groups })
}

/**
 * The map in which a group hands on its shards, to be no more, since somebody wants that. Null when it does already.
 * Throws InvalidArgumentError when there is no such group, or no other one.
 */
export function withClosing(map: ClusterMap, id: number): ClusterMap | null {
  const group = map.groups.find((each) => each.id === id)
  if (id === metaGroup || (group === undefined && !hasBeen(map, id)))
    throw new InvalidArgumentError(`There is no group ${id} that has shards`)
  if (group === undefined || group.isClosing) return null
  if (!map.groups.some((other) => other !== group && takesShards(other)))
    throw new InvalidArgumentError(`Group ${id} is the last one`)
  return withCountByHand(closing(map, id), false)
}

/** Whether there was ever a group of this number. */
function hasBeen(map: ClusterMap, id: number): boolean {
  return Number.isInteger(id) && id > 0 && id <= lastGroupOf(map)
}

function closing(map: ClusterMap, id: number): ClusterMap {
  const groups = map.groups
    // One that is yet to begin has nothing to hand on.
    .filter((each) => each.id !== id || each.beginsOn === undefined)
    .map((each) => (each.id === id ? { ...each, isClosing: true as const } : each))
  return balanced({ ...map, epoch: map.epoch + 1, founding: foundingOf(map), groups })
}

/**
 * The map in which the latest group closes, since the cluster has twice as many as it needs. One at a time; null when
 * that is not so. With less to gain, groups stay: nodes that leave are often replaced.
 */
export function withFewerGroups(map: ClusterMap): ClusterMap | null {
  const isChanging = map.groups.some(({ beginsOn, isClosing }) => beginsOn !== undefined || isClosing)
  const last = map.groups.filter(takesShards).at(-1)
  if (isChanging || last === undefined || countGroups(map) < 2 * wantedGroups(map)) return null
  return closing(map, last.id)
}

/** Whether a group that closes has no shard any more, and gets none, as far as the map knows. */
export function isEmptied(map: ClusterMap, id: number): boolean {
  if (!map.groups.some((group) => group.id === id && group.isClosing)) return false
  return placesIn(map).every(({ group, target }) => group !== id && target !== id)
}

/** The map without a group that has closed. */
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
 * The map in which shards go on that came to a group after it was to close: their move was half done then. Null when
 * there are none.
 */
export function withoutStrays(map: ClusterMap): ClusterMap | null {
  const closed = new Set(map.groups.filter(({ isClosing }) => isClosing).map(({ id }) => id))
  if (closed.size === 0 || !placesIn(map).some(({ group, target }) => target === 0 && closed.has(group))) return null
  return balanced({ ...map, epoch: map.epoch + 1 })
}

/**
 * The map that wants a share of the shards in each group that has none, and those of groups that close elsewhere. Its
 * epoch is as before.
 */
export function balanced(map: ClusterMap): ClusterMap {
  const groups = map.groups.filter(takesShards).map(({ id }) => id)
  const places = placesIn(map)
  /** By group: the shards that it has or is to have. */
  const wanted = new Map<number, number[]>(groups.map((id) => [id, []]))
  const homeless: number[] = []
  for (const { shard, group, target } of places) (wanted.get(target || group) ?? homeless).push(shard)
  const targets = new Map<number, number>()
  const give = (shard: number, group: number) => {
    wanted.get(group)!.push(shard)
    targets.set(shard, group)
  }
  const countOf = (id: number) => wanted.get(id)?.length ?? Number.POSITIVE_INFINITY
  const newGroups = groups.filter((id) => countOf(id) === 0)
  for (const shard of homeless) {
    const least = groups.reduce((one, other) => (countOf(other) < countOf(one) ? other : one))
    // One that has not left yet need not.
    const { group } = places[shard]!
    give(shard, countOf(group) <= countOf(least) ? group : least)
  }
  while (newGroups.length > 0) {
    const least = newGroups.reduce((one, other) => (countOf(other) < countOf(one) ? other : one))
    const most = groups.reduce((one, other) => (countOf(other) > countOf(one) ? other : one))
    if (countOf(most) - countOf(least) <= 1) break
    give(wanted.get(most)!.pop()!, least)
  }
  const next = withTargets(map, targets)
  return next === null ? map : { ...next, epoch: map.epoch }
}

/**
 * The map in which one group has another member: on the node that has joined and has the fewest places, in place of the
 * one that has the most. Null when that has no more than one more, and while groups begin or close. Among founders the
 * places stay as they were dealt, unless one was drained. `present`: the nodes that can take a place.
 */
export function withEvenPlaces(map: ClusterMap, present: ReadonlySet<NodeId>): ClusterMap | null {
  if (map.groups.some(({ beginsOn, isClosing }) => beginsOn !== undefined || isClosing)) return null
  const places = countPlaces(map)
  const byPlaces = map.nodes
    .filter(({ isDrained }) => !isDrained)
    .sort((one, other) => places.get(other.id)! - places.get(one.id)! || (one.id < other.id ? -1 : 1))
  const to = byPlaces.findLast(
    ({ id, incarnation, isDrained }) => (incarnation !== 0 || isDrained === false) && present.has(id),
  )?.id
  if (to === undefined) return null
  for (const { id: from } of byPlaces) {
    if (places.get(from)! - places.get(to)! <= 1) return null
    // The meta group last: every node asks it.
    const group = map.groups.findLast(({ members }) => members.includes(from) && !members.includes(to))
    if (group === undefined) continue
    const members = [...group.members.filter((member) => member !== from), to].sort()
    const groups = map.groups.map((each) => (each === group ? { ...group, members } : each))
    return { ...map, epoch: map.epoch + 1, groups }
  }
  return null
}

/** What a shard costs the nodes that have it. */
export interface ShardLoad {
  /** Operations a second. */
  readonly pace: number
  readonly bytes: number
}

/** With less than this in the whole cluster it does not matter where it is. */
const leastLoad: ShardLoad = { pace: 500, bytes: 1024 * 1024 * 1024 }
/** A node may have so much more than the mean. */
const tolerance = 1.3
/** What a move must take from the node that has the most, as a part of the mean. */
const leastGain = 0.01

/**
 * The map that wants one shard elsewhere, so that the node with the most work, or the most bytes, has less; null when
 * nothing is to be gained. Groups with the same members share their nodes' load however the shards lie, so in a cluster
 * with no more nodes than replicas nothing ever moves for this. A shard that is hot by itself stays, and the others
 * leave it.
 */
export function relieved(map: ClusterMap, loads: ReadonlyMap<number, ShardLoad>): ClusterMap | null {
  return relievedOf('pace', map, loads) ?? relievedOf('bytes', map, loads)
}

function relievedOf(kind: keyof ShardLoad, map: ClusterMap, loads: ReadonlyMap<number, ShardLoad>): ClusterMap | null {
  const groups = map.groups.filter(takesShards)
  const members = new Map(map.groups.map((group) => [group.id, group.members]))
  const burdens = new Map<NodeId, number>(map.nodes.filter(({ isDrained }) => !isDrained).map(({ id }) => [id, 0]))
  const shardsOf = new Map<number, { readonly shard: number; readonly load: number }[]>(
    map.groups.map(({ id }) => [id, []]),
  )
  let total = 0
  for (const { shard, group, target } of placesIn(map)) {
    const load = loads.get(shard)?.[kind] ?? 0
    const id = target || group
    for (const node of members.get(id)!) burdens.set(node, (burdens.get(node) ?? 0) + load)
    shardsOf.get(id)!.push({ shard, load })
    total += load
  }
  if (total < leastLoad[kind]) return null
  const mean = [...burdens.values()].reduce((sum, burden) => sum + burden, 0) / burdens.size
  const [hottest, heat] = [...burdens].reduce((one, other) => (other[1] > one[1] ? other : one))
  if (heat <= mean * tolerance) return null
  let best: { readonly shard: number; readonly to: number; readonly most: number } | null = null
  for (const to of groups) {
    if (to.members.includes(hottest)) continue
    for (const from of groups) {
      if (!from.members.includes(hottest)) continue
      const others = to.members.filter((node) => !from.members.includes(node))
      const other = Math.max(...others.map((node) => burdens.get(node)!))
      for (const { shard, load } of shardsOf.get(from.id)!) {
        const most = Math.max(heat - load, other + load)
        if (most < heat - mean * leastGain && most < (best?.most ?? Number.POSITIVE_INFINITY))
          best = { shard, to: to.id, most }
      }
    }
  }
  return best && withTargets(map, [[best.shard, best.to]])
}
