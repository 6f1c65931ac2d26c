/** Injected bugs in how a cluster with default groups gathers its shards in one group, and spreads them. */
import { MapKeeper } from '../../../src/cluster/map-keeper.js'
import { metaShard } from '../../../src/protocol/entries/command.js'
import type { ClusterMap } from '../../../src/shard/map/cluster-map.js'
import { Router } from '../../../src/shard/router.js'
import type { Seams } from '../seams.js'
import type { NodeMutation } from './mutation.js'

/** Modifies the change of the map that gathers or spreads the shards. */
function changedPlacement(seams: Seams, modify: (next: ClusterMap, map: ClusterMap) => ClusterMap): void {
  modifyMapChanges(seams, (next, map) => (next.placement === map.placement ? next : modify(next, map)))
}

/** Modifies every change of the map, or drops it if `modify` returns null. */
export function modifyMapChanges(seams: Seams, modify: (next: ClusterMap, map: ClusterMap) => ClusterMap | null): void {
  seams.replace(MapKeeper, 'change', (original) => {
    return function (change, options) {
      const modified = async (map: ClusterMap) => {
        const next = await change(map)
        return next && modify(next, map)
      }
      return original.call(this, modified, options)
    }
  })
}

export const placementMutations: readonly NodeMutation[] = [
  {
    name: 'empty-group-owns-shards',
    violates: ['R18'],
    plan: 'spreading',
    description: 'A cluster that starts gathered routes half of its shards to the empty group',
    inject: (seams) =>
      seams.replaceGetter(Router, 'ownership', (_, ownership) => {
        const groupOf = (shard: number) => (shard === metaShard ? ownership.groupOf(shard) : 1 + (shard % 2))
        return Object.create(ownership, { groupOf: { value: groupOf } })
      }),
  },
  {
    name: 'spreading-moves-nothing',
    violates: ['S8'],
    plan: 'spreading',
    description: 'The map says that the shards are spread, but the second group stays empty',
    inject: (seams) => changedPlacement(seams, (next, { moved = [] }) => ({ ...next, moved })),
  },
  {
    name: 'spreading-changes-first-owners',
    violates: ['S1'],
    plan: 'spreading',
    description: 'Spreading forgets that all shards began in one group, so a restarted node sees other owners',
    inject: (seams) => changedPlacement(seams, (next) => ({ ...next, initialSize: { groups: 2, nodes: 3 } })),
  },
  {
    name: 'gathering-leaves-a-shard',
    violates: ['S8'],
    plan: 'gathering',
    description: 'One shard stays in the second group, so some transactions still commit in two phases',
    inject: (seams) => changedPlacement(seams, (next) => ({ ...next, moved: next.moved!.slice(1) })),
  },
]
