/**
 * Changes to the shard assignments of a cluster map: requesting moves, and recording their outcome. Each change is a
 * pure function that returns the next map, or null if there is nothing to change.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { type ClusterMap, type MapShard, placesIn, takesShards } from './cluster-map.js'
import { foundingOf } from './group-count.js'
import { wholeNumber } from './map-checks.js'

/** The length of the move history. Every node receives the whole map after each change, and 500 moves take 8 KB. */
const keptMoves = 500

/**
 * Requests that shards move to other groups. Returns null if the map requests that already. Throws InvalidArgumentError
 * if a shard does not exist, or if a group cannot accept shards.
 */
export function withTargets(
  map: ClusterMap,
  targets: Iterable<readonly [shard: number, group: number]>,
): ClusterMap | null {
  const changed: MapShard[] = []
  const places = placesIn(map)
  const able = new Set(map.groups.filter(takesShards).map(({ id }) => id))
  for (const [shard, group] of targets) {
    wholeNumber('shard', shard, 0, map.shards - 1)
    if (!able.has(group)) throw new InvalidArgumentError(`Group ${group} cannot accept shards: it does not exist, has not started, is closing, or is the meta group`)
    const place = places[shard]!
    const target = place.group === group ? 0 : group
    if (place.target !== target) changed.push({ ...place, target })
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
  const places = placesIn(map)
  const moves = [...(map.moves ?? [])]
  for (const [shard, epoch] of owned) {
    const place = places[shard]!
    if (epoch <= place.epoch) continue
    changed.push({ shard, group, epoch, target: place.target === group ? 0 : place.target })
    // The epoch also increases when a move is abandoned and the shard stays in its group.
    if (place.group !== group) moves.push({ shard, from: place.group, to: group, epoch, endedAtMs: Math.floor(nowMs) })
  }
  const next = withShards(map, changed)
  return next && { ...next, ...(moves.length > 0 ? { moves: moves.slice(-keptMoves) } : {}) }
}

/** Overwrites the assignments of the given shards. Returns null if the list is empty. */
function withShards(map: ClusterMap, changed: readonly MapShard[]): ClusterMap | null {
  if (changed.length === 0) return null
  const moved = new Map((map.moved ?? []).map((each) => [each.shard, each]))
  for (const each of changed) {
    const isAsEver = each.epoch === 0 && each.target === 0
    if (isAsEver) moved.delete(each.shard)
    else moved.set(each.shard, each)
  }
  const sorted = [...moved.values()].sort((one, other) => one.shard - other.shard)
  return { ...map, epoch: map.epoch + 1, founding: foundingOf(map), moved: sorted }
}
