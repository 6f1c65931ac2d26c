/** The status that a node reports about itself, and the descriptions of the problems that follow from it. */
import { messageOf } from '../base/errors.js'
import type { Timers } from '../base/timers.js'
import type { AwaitedFounder } from '../cluster/bootstrap/bootstrap.js'
import type { MembershipState } from '../cluster/membership.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { JobStatus } from '../mapreduce/index.js'
import type { Notice } from './notices.js'

/** The status that a node reports about itself. */
export interface NodeStatus {
  readonly id: string
  readonly role: 'member' | 'client'
  /** The node's membership state: for example, whether it is still joining or has been removed. */
  readonly state: MembershipState | 'client'
  /** Empty while the cluster is bootstrapping. */
  readonly clusterId: string
  /**
   * A description of each problem that this node knows of, such as "group 2 has 2 of 3 replicas: c does not respond".
   * Only the leader of a group reports its missing replicas. Empty while the node is healthy.
   */
  readonly problems: readonly string[]
  /** The initial members that the cluster needs to finish bootstrapping, with the reason for each. Empty afterwards. */
  readonly waitingFor?: readonly AwaitedFounder[]
  /**
   * The replicas on this node, with the replication of their groups: `live` of the `voters` are responding, and
   * `wanted` is the target number of replicas.
   */
  readonly groups: readonly (GroupStatus & { readonly wanted: number })[]
  /** The running jobs that were started on this node. */
  readonly jobs: readonly JobStatus[]
  /** The last 20 warnings and errors of this node, oldest first. */
  readonly troubles: readonly Notice[]
  /** The error that made this node, or one of its groups, stop serving. Null if there is none. */
  readonly failure: unknown
  /** Present once `close` has been called. */
  readonly isClosed?: true
  /** Present while the node has no replicas of its own, as a client, and cannot reach any other node. */
  readonly isCutOff?: true
  /** The timers in effect. They are the cluster's, whatever this node's options say. Absent for a client. */
  readonly timers?: Timers
  /** The number of log writes (fsyncs) since the node was opened. */
  readonly logWrites: number
}

/** Returns the reasons why a node cannot serve. The node is ready if there are none. */
export function notReadyReasons({
  state,
  waitingFor = [],
  failure,
  groups,
  isClosed,
  isCutOff,
}: Omit<NodeStatus, 'problems'>): readonly string[] {
  const reasons: string[] = []
  if (isClosed) reasons.push('the node is closed')
  if (isCutOff) reasons.push('the node cannot reach any node of the cluster')
  if (failure !== null) reasons.push(`the node has stopped serving: ${messageOf(failure)}`)
  for (const { id, address, reason } of waitingFor)
    reasons.push(`the cluster is waiting for its initial member ${id} at ${address}: ${reason}`)
  if (state === 'founding' && waitingFor.length === 0) reasons.push('the cluster is bootstrapping')
  if (state === 'joining') reasons.push('the node has not joined the cluster yet')
  if (state === 'removed') reasons.push('the node was removed from the cluster')
  if (state === 'member')
    for (const { group, leader } of groups) if (leader === null) reasons.push(`group ${group} has no leader`)
  return reasons
}

/**
 * Returns the reasons why the node is not ready, and its under-replicated groups. `nodes` is the size of the cluster.
 */
export function problemsOf(status: Omit<NodeStatus, 'problems'>, nodes: number): readonly string[] {
  const problems = [...notReadyReasons(status)]
  for (const { group, live, wanted, silent, learners } of status.groups) {
    const possible = Math.min(wanted, nodes)
    if (live === null || (live >= possible && silent.length === 0)) continue
    const reason =
      silent.length > 0
        ? `${silent.join(' and ')} ${silent.length === 1 ? 'does' : 'do'} not respond`
        : learners.length > 0
          ? `${learners.join(' and ')} ${learners.length === 1 ? 'is' : 'are'} catching up`
          : 'a replica is about to be added'
    problems.push(`group ${group} has ${live} of ${Math.max(possible, live + silent.length)} replicas: ${reason}`)
  }
  return problems
}
