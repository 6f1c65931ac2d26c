/**
 * Checks where a cluster with default groups has its shards, by what the groups' logs say that they serve.
 *
 * - S8: If the groups have the same members, one of them serves all shards. Otherwise they have equal shares.
 */
import { withPlacement } from '../../../src/cluster/balance/rebalance-plan.js'
import { withEvenReplicas } from '../../../src/cluster/balance/replica-plan.js'
import { metaGroup } from '../../../src/protocol/entries/command.js'
import type { ClusterMap } from '../../../src/shard/map/cluster-map.js'
import type { NodePlan } from '../plan.js'
import type { NodeInvariants } from './checker.js'

interface PlacementEnvironment {
  readonly plan: NodePlan
  readonly checker: NodeInvariants
  map(): ClusterMap
}

/** Returns null if the shards are where they will stay. */
export function describeMisplacement({ plan, checker, map }: PlacementEnvironment): string | null {
  if (!plan.hasDefaultGroups) return null
  const latest = map()
  if (withEvenReplicas(latest, new Set(latest.nodes.map(({ id }) => id))) !== null) return 'The replicas are uneven'
  // What an operator has moved stays where it is.
  if (plan.moves?.length || plan.groupChanges?.length)
    return withPlacement(latest) && `The shards are still ${latest.placement}`
  const groups = latest.groups.filter(({ id }) => id !== metaGroup)
  const shards = Array.from({ length: plan.shards }, (_, shard) => shard)
  const counts = groups.map(({ id }) => shards.filter((shard) => checker.group(id).reference.serves(shard)).length)
  const haveSameMembers = groups.every(({ members }) => members.join() === groups[0]!.members.join())
  const isRight = haveSameMembers ? counts.includes(plan.shards) : Math.max(...counts) - Math.min(...counts) <= 1
  return isRight ? null : `Groups with ${haveSameMembers ? 'the same' : 'different'} members serve ${counts} shards`
}
