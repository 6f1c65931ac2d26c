/** TODO */

import { InvalidArgumentError } from '../../base/errors.js'
import { type ClusterMap, type MapShard, placesIn, takesShards } from './cluster-map.js'
import { foundingOf } from './group-count.js'
import { wholeNumber } from './map-checks.js'

/** Each node gets the whole map whenever it changes: 500 moves take 8 KB. */
const keptMoves = 500

/**
 * The map that wants shards in other groups; null when it does already. Throws InvalidArgumentError for a shard or
 * group that there is not.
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
    if (!able.has(group)) throw new InvalidArgumentError(`There is no group ${group} that takes shards`)
    const place = places[shard]!
    const target = place.group === group ? 0 : group
    if (place.target !== target) changed.push({ ...place, target })
  }
  return withShards(map, changed)
}

/**
 * The map that has heard from a group which shards it has, from which epoch on, and remembers from where they came.
 * Null when that is no news, or comes so late that the group is no more: then others have them. `nowMs`: by the wall
 * clock.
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
    // It may have stayed: then a move came to nothing.
    if (place.group !== group) moves.push({ shard, from: place.group, to: group, epoch, endedAtMs: Math.floor(nowMs) })
  }
  const next = withShards(map, changed)
  return next && { ...next, ...(moves.length > 0 ? { moves: moves.slice(-keptMoves) } : {}) }
}

/** The map with these shards in place of what it says of them, as far as that is news; null when nothing is. */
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
