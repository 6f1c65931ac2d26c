/**
 * Checks that a node can leave its groups without stopping one of them. Like any change of a Raft configuration, that
 * needs a reachable majority of the current voters, which commit the change, and of the members that remain.
 *
 * Invariants:
 * 1. A node counts as reachable only if it has just responded and written to its disk (survey.ts), and if the
 *    group's leader, too, is in contact with it.
 * 2. A node that does not respond delays only a refusal, as long as the groups have leaders.
 * 3. A refusal is based on the latest set of nodes. A node that has left properly meanwhile is never held against it.
 */

import { RefusedError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import type { ClusterContext } from '../shard/router.js'
import type { MapKeeper } from './map-keeper.js'
import { nameGroups, type PeerStatus } from './peer-status.js'
import { surveyNodes } from './survey.js'

export interface MajorityCheckOptions extends ClusterContext {
  readonly keeper: Pick<MapKeeper, 'latest'>
}

/** A change of the cluster map that takes a node out of its groups. */
export interface Departure {
  readonly action: 'remove' | 'replace' | 'drain'
  readonly nodeId: NodeId
  readonly before: ClusterMap
  readonly after: ClusterMap
}

/** A group that would have no majority, and its nodes that are unreachable. */
export interface GroupAtRisk {
  readonly group: number
  readonly unreachable: readonly NodeId[]
}

/**
 * Throws RefusedError `QUORUM_AT_RISK` unless all affected groups are found safe within `timeoutMs`. Throws
 * UnavailableError if the set of nodes has changed, so that the caller starts over with the new map.
 */
export async function checkMajorities(
  options: MajorityCheckOptions,
  departure: Departure,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<void> {
  const { router, keeper } = options
  const isOutdated = ({ epoch, nodes }: ClusterMap) =>
    epoch > departure.before.epoch && idsOf(nodes) !== idsOf(departure.before.nodes)
  const { responses, unwritable } = await surveyNodes(options, departure.before.nodes, {
    timeoutMs,
    signal,
    isEnough: (found) => {
      // Only a leader knows a group's voters for certain.
      const isCertain = affectedGroups(departure, found.responses).every(({ leader }) => leader !== undefined)
      return (
        (isCertain && groupsAtRisk(departure, found.responses, found.unwritable).length === 0) || isOutdated(router.map)
      )
    },
  })
  const atRisk = groupsAtRisk(departure, responses, unwritable)
  if (atRisk.length === 0) return
  if (isOutdated(await keeper.latest({ signal }))) throw new UnavailableError('The nodes of the cluster have changed')
  throw refusal(departure, atRisk, unwritable)
}

function idsOf(nodes: ClusterMap['nodes']): string {
  return nodes.map(({ id }) => id).join()
}

/** Returns the started groups that the departing node belongs to, each with what the responses say about it. */
function affectedGroups({ nodeId, before }: Departure, responses: ReadonlyMap<NodeId, PeerStatus>) {
  const replicas = [...responses.values()].flatMap(({ groups }) => groups).sort((one, other) => other.term - one.term)
  return before.groups.flatMap(({ id: group, members, beginsOn }) => {
    const views = replicas.filter((each) => each.group === group && each.voters.length > 0)
    const leader = views.find(({ role, term }) => role === 'leader' && term === views[0]!.term)
    const voters = (leader ?? views[0])?.voters ?? members
    const isAffected = beginsOn === undefined && (members.includes(nodeId) || voters.includes(nodeId))
    return isAffected ? [{ group, voters, leader, isLed: views.some((view) => view.leader !== null) }] : []
  })
}

/** Returns the groups that lack a reachable majority, either for the departure or after it. */
export function groupsAtRisk(
  departure: Departure,
  responses: ReadonlyMap<NodeId, PeerStatus>,
  unwritable: ReadonlySet<NodeId> = new Set(),
): GroupAtRisk[] {
  const { before, after } = departure
  return affectedGroups(departure, responses).flatMap(({ group, voters, leader, isLed }) => {
    const isReachable = (id: NodeId): boolean => {
      if (leader?.silent.includes(id) || unwritable.has(id)) return false
      // A node that was removed a moment ago cannot be asked, but it stays until the group has replaced it.
      if (!before.nodes.some((node) => node.id === id)) return isLed
      const health = responses.get(id)
      if (health === undefined || health.isClosed) return false
      if (health.groups.some((each) => each.group === group && each.isStopped)) return false
      return health.failure === null || health.failureScope === 'replica'
    }
    const remaining = after.groups.find(({ id }) => id === group)?.members ?? []
    const short = [voters, remaining].find((nodes) => 2 * nodes.filter(isReachable).length <= nodes.length)
    return short === undefined ? [] : [{ group, unreachable: short.filter((id) => !isReachable(id)) }]
  })
}

function refusal(
  { action, nodeId }: Departure,
  atRisk: readonly GroupAtRisk[],
  unwritable: ReadonlySet<NodeId>,
): RefusedError {
  const groups = nameGroups(atRisk.map(({ group }) => group))
  const failing = [...new Set(atRisk.flatMap((each) => each.unreachable))].sort()
  const describe = (nodes: readonly NodeId[], state: string) =>
    nodes.length === 0
      ? []
      : [nodes.length === 1 ? `node ${nodes[0]} is ${state}` : `nodes ${nodes.join(', ')} are ${state}`]
  const unreachable = failing.filter((id) => !unwritable.has(id))
  const stalled = failing.filter((id) => unwritable.has(id))
  const causes = [...describe(unreachable, 'unreachable'), ...describe(stalled, 'unable to write to disk')]
  return new RefusedError(
    'QUORUM_AT_RISK',
    `Cannot ${action} node ${nodeId}: ${groups} would have no majority, because ${causes.join(' and ')}. Restart, repair or remove such nodes first, or override this check with \`force: true\``,
  )
}
