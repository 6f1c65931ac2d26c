/**
 * Changes to the shard assignments of a cluster map: requesting moves, and recording their outcome. Each change is a
 * pure function that returns the next map, or null if there is nothing to change.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { acceptsShards, assignmentsOf, type ClusterMap, type MapShard } from './cluster-map.js'
import { initialSizeOf } from './group-count.js'
import { checkInteger } from './map-checks.js'

/** The length of the move history. Every node receives the whole map after each change, and 500 moves take 8 KB. */
const maxMoveHistory = 500

/**
 * Requests that shards move to other groups. Returns null if the map requests that already. Throws InvalidArgumentError
 * if a shard does not exist, or if a group cannot accept shards.
 */
export function withTargets(
  map: ClusterMap,
  targets: Iterable<readonly [shard: number, group: number]>,
): ClusterMap | null {
  const changed: MapShard[] = []
  const assignments = assignmentsOf(map)
  const eligible = new Set(map.groups.filter(acceptsShards).map(({ id }) => id))
  for (const [shard, group] of targets) {
    checkInteger('shard', shard, 0, map.shards - 1)
    if (!eligible.has(group))
      throw new InvalidArgumentError(
        `Group ${group} cannot accept shards: it does not exist, has not started, is closing, or is the meta group`,
      )
    const assignment = assignments[shard]!
    const target = assignment.group === group ? 0 : group
    if (assignment.target !== target) changed.push({ ...assignment, target })
  }
  return withShards(map, changed)
}

/**
 * Records which shards a group reports to own, and since which epoch, and adds the moves to the history. `nowMs` is
 * wall-clock time. Returns null if the report has nothing new, or if the group no longer exists, in which case other
 * groups own the shards.
 */
export function withOwners(
  map: ClusterMap,
  group: number,
  owned: Iterable<readonly [shard: number, epoch: number]>,
  nowMs: number,
): ClusterMap | null {
  if (!map.groups.some(({ id }) => id === group)) return null
  const changed: MapShard[] = []
  const assignments = assignmentsOf(map)
  const moves = [...(map.moves ?? [])]
  for (const [shard, epoch] of owned) {
    const assignment = assignments[shard]!
    if (epoch <= assignment.epoch) continue
    changed.push({ shard, group, epoch, target: assignment.target === group ? 0 : assignment.target })
    // The epoch also increases when a move is abandoned and the shard stays in its group.
    if (assignment.group !== group)
      moves.push({ shard, from: assignment.group, to: group, epoch, endedAtMs: Math.floor(nowMs) })
  }
  const next = withShards(map, changed)
  return next && { ...next, ...(moves.length > 0 ? { moves: moves.slice(-maxMoveHistory) } : {}) }
}

/** Overwrites the assignments of the given shards. Returns null if the list is empty. */
function withShards(map: ClusterMap, changed: readonly MapShard[]): ClusterMap | null {
  if (changed.length === 0) return null
  const moved = new Map((map.moved ?? []).map((each) => [each.shard, each]))
  for (const each of changed) {
    const isInitial = each.epoch === 0 && each.target === 0
    if (isInitial) moved.delete(each.shard)
    else moved.set(each.shard, each)
  }
  const sorted = [...moved.values()].sort((one, other) => one.shard - other.shard)
  return { ...map, epoch: map.epoch + 1, initialSize: initialSizeOf(map), moved: sorted }
}
