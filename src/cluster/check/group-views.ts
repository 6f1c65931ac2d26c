/** Asks nodes what their replicas know of a group. A replica answers from memory, so an idle group stays quiesced. */
import { QuorateError } from '../../base/errors.js'
import { type MemberId, type NodeId, nodeOf } from '../../base/node-id.js'
import type { LeadersOptions } from '../../shard/leaders.js'
import { CheckMethod, decodeView, encodeGroup, type ReplicaView } from './messages.js'

/** By responding node: the view of its replica, or null if it runs none. */
export type Views = ReadonlyMap<NodeId, ReplicaView | null>

export const checkRequestTimeoutMs = 2000

export function isSameMembers(one: readonly MemberId[], other: readonly MemberId[]): boolean {
  return one.length === other.length && one.every((member) => other.includes(member))
}

/** Sends one request to a node. Resolves to undefined if the node does not respond, or cannot serve it. */
export async function askNode(
  { messenger, router }: LeadersOptions,
  node: NodeId,
  method: string,
  payload: Uint8Array,
  signal: AbortSignal | undefined,
  timeoutMs = checkRequestTimeoutMs,
): Promise<Uint8Array | undefined> {
  const address = router.addressOf(node)
  if (address === undefined) return undefined
  try {
    return await messenger.request(address, method, payload, { timeoutMs, signal })
  } catch (error) {
    signal?.throwIfAborted()
    if (!(error instanceof QuorateError) || error.code === 'NOT_ALLOWED') throw error
    return undefined
  }
}

export async function requestViews(
  options: LeadersOptions,
  group: number,
  nodes: readonly NodeId[],
  signal: AbortSignal | undefined,
): Promise<Views> {
  const replies = await Promise.all(
    nodes.map((node) => askNode(options, node, CheckMethod.view, encodeGroup(group), signal)),
  )
  const views = new Map<NodeId, ReplicaView | null>()
  for (const [at, reply] of replies.entries()) {
    const view = reply && decodeView(reply)
    // Another node may have taken over the address.
    if (view === null || (view !== undefined && nodeOf(view.member) === nodes[at])) views.set(nodes[at]!, view)
  }
  return views
}

/** Asks the nodes that should hold a group, and then the other voters that they name. */
export async function surveyGroup(options: LeadersOptions, group: number, signal: AbortSignal): Promise<Views> {
  const members = options.router.membersOf(group)
  const views = await requestViews(options, group, members, signal)
  const others = (latestOf(views)?.voters ?? []).map(nodeOf).filter((node) => !members.includes(node))
  return new Map([...views, ...(await requestViews(options, group, others, signal))])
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
