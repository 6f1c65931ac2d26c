/**
 * Checks that a node can leave its groups without stopping one of them. Like any change of a Raft configuration, that
 * needs a reachable majority of the current voters, which commit the change, and of the members that remain.
 *
 * Invariants:
 * 1. A node counts as reachable only if it has just responded, and if the group's leader, too, is in contact with it.
 * 2. A node that does not respond delays only a refusal, as long as the groups have leaders.
 * 3. A refusal is based on the latest set of nodes. A node that has left properly meanwhile is never held against it.
 */

import { RefusedError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { linkSignals } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import type { ClusterContext } from '../shard/router.js'
import { askNode, permittedResponse } from '../transport/rpc/node-context.js'
import type { MapKeeper } from './map-keeper.js'
import { type PeerStatus, statusQuery } from './peer-status.js'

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

const pollTimeoutMs = 1000
const pollPauseMs = 100
const maxListedGroups = 5

/**
 * Throws RefusedError `QUORUM_AT_RISK` unless all affected groups are found safe within `timeoutMs`. The nodes are
 * polled until then, because an election or a new connection makes a node look unreachable for a moment. Throws
 * UnavailableError if the set of nodes has changed, so that the caller starts over with the new map.
 */
export async function checkMajorities(
  options: MajorityCheckOptions,
  departure: Departure,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<void> {
  const { runtime, router, keeper } = options
  const isOutdated = ({ epoch, nodes }: ClusterMap) =>
    epoch > departure.before.epoch && idsOf(nodes) !== idsOf(departure.before.nodes)
  const responses = new Map<NodeId, PeerStatus>()
  const polling = linkSignals([signal], { runtime, timeoutMs, reason: () => null })
  const query = { ...statusQuery, timeoutMs: pollTimeoutMs, signal: polling.signal }
  const poll = async (id: NodeId, address: string) => {
    while (!polling.signal.aborted) {
      const target = { id, address: router.addressOf(id) ?? address }
      const outcome = await askNode(options, target, query).catch(() => null)
      if (outcome === null || polling.signal.aborted) return
      const health = permittedResponse(outcome)
      if (health === undefined) responses.delete(id)
      else responses.set(id, health)
      // Only a leader knows a group's voters for certain.
      const isCertain = affectedGroups(departure, responses).every(({ leader }) => leader !== undefined)
      if ((isCertain && groupsAtRisk(departure, responses).length === 0) || isOutdated(router.map)) polling.abort(null)
      else await pause(runtime, pollPauseMs, polling.signal).catch(() => {})
    }
  }
  try {
    await Promise.all(departure.before.nodes.map(({ id, address }) => poll(id, address)))
  } finally {
    polling.abort(null)
  }
  signal.throwIfAborted()
  const atRisk = groupsAtRisk(departure, responses)
  if (atRisk.length === 0) return
  if (isOutdated(await keeper.latest({ signal }))) throw new UnavailableError('The nodes of the cluster have changed')
  throw refusal(departure, atRisk)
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
export function groupsAtRisk(departure: Departure, responses: ReadonlyMap<NodeId, PeerStatus>): GroupAtRisk[] {
  const { before, after } = departure
  return affectedGroups(departure, responses).flatMap(({ group, voters, leader, isLed }) => {
    const isReachable = (id: NodeId): boolean => {
      if (leader?.silent.includes(id)) return false
      // A node that was removed a moment ago cannot be asked, but it stays until the group has replaced it.
      if (!before.nodes.some((node) => node.id === id)) return isLed
      const health = responses.get(id)
      if (health === undefined || health.isClosed) return false
      if (health.groups.some((each) => each.group === group && each.isStopped)) return false
      if (health.failure === null || health.failureScope === 'replica') return true
      // Nodes of 0.1.0 name no scope, and keep reporting the failure of a replica that has long been replaced.
      return health.failureScope === undefined && leader?.voters.includes(id) === true
    }
    const remaining = after.groups.find(({ id }) => id === group)?.members ?? []
    const short = [voters, remaining].find((nodes) => 2 * nodes.filter(isReachable).length <= nodes.length)
    return short === undefined ? [] : [{ group, unreachable: short.filter((id) => !isReachable(id)) }]
  })
}

function refusal({ action, nodeId }: Departure, atRisk: readonly GroupAtRisk[]): RefusedError {
  const ids = atRisk.slice(0, maxListedGroups).map(({ group }) => group)
  const more = atRisk.length > ids.length ? ` and ${atRisk.length - ids.length} more` : ''
  const groups = `${ids.length === 1 ? 'group' : 'groups'} ${ids.join(', ')}${more}`
  const unreachable = [...new Set(atRisk.flatMap((each) => each.unreachable))].sort()
  const nodes = unreachable.length === 1 ? `node ${unreachable[0]} is` : `nodes ${unreachable.join(', ')} are`
  return new RefusedError(
    'QUORUM_AT_RISK',
    `Cannot ${action} node ${nodeId}: ${groups} would have no majority, because ${nodes} unreachable. Restart or remove unreachable nodes first, or override this check with \`force: true\``,
  )
}
