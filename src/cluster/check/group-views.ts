/** Asks nodes what their replicas know of a group. A replica answers from memory, so an idle group stays quiesced. */
import { type MemberId, type NodeId, nodeOf } from '../../base/node-id.js'
import type { ClusterContext } from '../../shard/router.js'
import { askNodes, permittedResponse } from '../../transport/rpc/node-context.js'
import { CheckMethod, decodeView, encodeGroup, type ReplicaView } from './messages.js'

/** By responding node: the view of its replica, or null if it runs none. */
export type Views = ReadonlyMap<NodeId, ReplicaView | null>

export const checkRequestTimeoutMs = 2000

export function isSameMembers(one: readonly MemberId[], other: readonly MemberId[]): boolean {
  return one.length === other.length && one.every((member) => other.includes(member))
}

export async function requestViews(
  context: ClusterContext,
  group: number,
  nodes: readonly NodeId[],
  signal: AbortSignal | undefined,
): Promise<Views> {
  const outcomes = await askNodes(context, nodes, {
    method: CheckMethod.view,
    payload: encodeGroup(group),
    decode: decodeView,
    responderOf: (view) => (view === null ? undefined : nodeOf(view.member)),
    timeoutMs: checkRequestTimeoutMs,
    signal,
  })
  const views = new Map<NodeId, ReplicaView | null>()
  for (const outcome of outcomes) {
    const view = permittedResponse(outcome)
    if (view !== undefined) views.set(outcome.node, view)
  }
  return views
}

/** Asks the nodes that should hold a group, and then the other voters that they name. */
export async function surveyGroup(context: ClusterContext, group: number, signal: AbortSignal): Promise<Views> {
  const members = context.router.membersOf(group)
  const views = await requestViews(context, group, members, signal)
  const others = (latestOf(views)?.voters ?? []).map(nodeOf).filter((node) => !members.includes(node))
  return new Map([...views, ...(await requestViews(context, group, others, signal))])
}

/** Returns the most recent view: that of the leader, if it has responded. */
export function latestOf(views: Views): ReplicaView | undefined {
  return [...views.values()]
    .filter((view): view is ReplicaView => view !== null && view.voters.length > 0)
    .sort(
      (one, other) =>
        other.term - one.term || Number(other.isLeader) - Number(one.isLeader) || other.commitIndex - one.commitIndex,
    )[0]
}
