/** NodeStatus: what a node says of itself, and what of it is not as it should be, in words. */
import { messageOf } from '../base/errors.js'
import type { Timers } from '../base/timers.js'
import type { AwaitedFounder } from '../cluster/bootstrap/bootstrap.js'
import type { MembershipState } from '../cluster/membership.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { JobStatus } from '../mapreduce/index.js'
import type { Notice } from './notices.js'

/** What a node says of itself. */
export interface NodeStatus {
  readonly id: string
  readonly role: 'member' | 'client'
  /** What it is to the cluster: whether it has come in yet, or was removed. */
  readonly state: MembershipState | 'client'
  /** Empty while the cluster is being founded. */
  readonly clusterId: string
  /**
   * What is not as it should be, as far as this node knows, in words: «group 2 has 2 of 3 replicas: c does not answer».
   * Of a group its leader alone knows that. Empty while all is well.
   */
  readonly problems: readonly string[]
  /** The founders without which the cluster cannot begin, and why; empty once it has begun. */
  readonly waitingFor?: readonly AwaitedFounder[]
  /**
   * The replicas on this node, and how well their groups are replicated: `live` of `voters`, where `wanted` should be.
   */
  readonly groups: readonly (GroupStatus & { readonly wanted: number })[]
  /** The jobs that were started here and run now. */
  readonly jobs: readonly JobStatus[]
  /** The latest warnings and errors of this node, the oldest first; 20 at most. */
  readonly troubles: readonly Notice[]
  /** Why this node, or a group of it, stopped serving; null while all is well. */
  readonly failure: unknown
  /** There from the call of `close` on. */
  readonly isClosed?: true
  /** There while it has no replica of its own, as a client, and reaches no node. */
  readonly isCutOff?: true
  /** Those that the node lives by, whatever its options say: the cluster's. Absent for a client. */
  readonly timers?: Timers
  /** Log writes (fsyncs) since the node was opened. */
  readonly logWrites: number
}

/** What keeps a node from serving; it is ready when there is nothing. */
export function obstaclesOf({
  state,
  waitingFor = [],
  failure,
  groups,
  isClosed,
  isCutOff,
}: Omit<NodeStatus, 'problems'>): readonly string[] {
  const obstacles: string[] = []
  if (isClosed) obstacles.push('it is closed')
  if (isCutOff) obstacles.push('it reaches no node of the cluster')
  if (failure !== null) obstacles.push(`it has stopped serving: ${messageOf(failure)}`)
  for (const { id, address, reason } of waitingFor)
    obstacles.push(`the cluster waits for its founder ${id} at ${address}: ${reason}`)
  if (state === 'founding' && waitingFor.length === 0) obstacles.push('the cluster is being founded')
  if (state === 'joining') obstacles.push('it has no place in the cluster yet')
  if (state === 'removed') obstacles.push('it was removed from the cluster')
  if (state === 'member')
    for (const { group, leader } of groups) if (leader === null) obstacles.push(`group ${group} has no leader`)
  return obstacles
}

/** `nodes`: how many the cluster has. */
export function problemsOf(status: Omit<NodeStatus, 'problems'>, nodes: number): readonly string[] {
  const problems = [...obstaclesOf(status)]
  for (const { group, live, wanted, silent, learners } of status.groups) {
    const possible = Math.min(wanted, nodes)
    if (live === null || (live >= possible && silent.length === 0)) continue
    const why =
      silent.length > 0
        ? `${silent.join(' and ')} ${silent.length === 1 ? 'does' : 'do'} not answer`
        : learners.length > 0
          ? `${learners.join(' and ')} ${learners.length === 1 ? 'is' : 'are'} catching up`
          : 'a node is about to get one'
    problems.push(`group ${group} has ${live} of ${Math.max(possible, live + silent.length)} replicas: ${why}`)
  }
  return problems
}
