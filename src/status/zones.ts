/**
 * Describes how well a cluster would survive the loss of a zone.
 *
 * Invariant: a group is judged by its actual voters, because the cluster map is ahead of them while replicas move.
 */
import type { NodeId } from '../base/node-id.js'
import { nameGroups, type PeerReplica } from '../cluster/peer-status.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'

/** One zone in a `ClusterStatus`. */
export interface ZoneEntry {
  /** The name of the zone. */
  readonly zone: string
  /** The members in the zone. */
  readonly nodes: readonly NodeId[]
  /** The groups that the loss of the zone would stop, because it holds at least half of their voters. */
  readonly criticalFor: readonly number[]
}

const maxListedNodes = 5

/** Returns the voters of each started group, as its most current replica reports them, or else its desired members. */
export function votersByGroup(map: ClusterMap, replicas: readonly PeerReplica[]): Map<number, readonly NodeId[]> {
  const views = replicas
    .filter(({ voters, isStopped }) => voters.length > 0 && !isStopped)
    .sort(
      (one, other) =>
        other.term - one.term ||
        Number(other.role === 'leader') - Number(one.role === 'leader') ||
        other.lastIndex - one.lastIndex,
    )
  const started = map.groups.filter(({ beginsOn }) => beginsOn === undefined)
  return new Map(
    started.map(({ id, members }) => {
      const view = views.find(({ group }) => group === id)
      // Until a change is committed, the leader lists the voters that it adds as learners too.
      const isJoining = (voter: NodeId) => view?.learners.includes(voter) && !view.silent.includes(voter)
      return [id, view?.voters.filter((voter) => !isJoining(voter)) ?? members]
    }),
  )
}

export function zonesOf(map: ClusterMap, voters: ReadonlyMap<number, readonly NodeId[]>): ZoneEntry[] {
  return [...new Set(map.nodes.flatMap(({ zone }) => zone ?? []))].sort().map((zone) => {
    const nodes = map.nodes.filter((node) => node.zone === zone).map(({ id }) => id)
    const isCritical = (ids: readonly NodeId[]) => 2 * ids.filter((id) => nodes.includes(id)).length >= ids.length
    return { zone, nodes, criticalFor: [...voters].flatMap(([group, ids]) => (isCritical(ids) ? [group] : [])) }
  })
}

export function zoneWarnings(map: ClusterMap, zones: readonly ZoneEntry[]): string[] {
  if (zones.length === 0) return []
  const warnings = zones
    .filter(({ criticalFor }) => criticalFor.length > 0)
    .map(
      ({ zone, criticalFor }) =>
        `the loss of zone ${zone} would leave ${nameGroups(criticalFor)} without a majority: ${remedyOf(map)}`,
    )
  const unzoned = eligibleNodes(map).flatMap(({ id, zone }) => (zone === undefined ? [id] : []))
  if (unzoned.length === 0) return warnings
  const more = unzoned.length > maxListedNodes ? ` and ${unzoned.length - maxListedNodes} more` : ''
  const names = `${unzoned.slice(0, maxListedNodes).join(', ')}${more}`
  return [
    ...warnings,
    `no zone is set on ${names}, so a zone may hold a majority unnoticed: give every member its zone`,
  ]
}

function eligibleNodes({ nodes }: ClusterMap): ClusterMap['nodes'] {
  return nodes.filter(({ isDrained, isAbsent }) => !isDrained && !isAbsent)
}

function remedyOf(map: ClusterMap): string {
  const perZone = Math.floor((map.replicas - 1) / 2)
  if (perZone === 0) return 'surviving it takes at least three replicas'
  const slots = new Map<string, number>()
  for (const { zone } of eligibleNodes(map))
    if (zone !== undefined) slots.set(zone, Math.min(perZone, (slots.get(zone) ?? 0) + 1))
  return [...slots.values()].reduce((sum, count) => sum + count, 0) < map.replicas
    ? 'the cluster needs more working members in other zones'
    : 'replicas are moving to the members of other zones that respond and have disk space'
}
