/**
 * Surveys the nodes before a step that reduces redundancy: which of them respond, with what status, and can write. The
 * nodes are polled, because an election or a new connection makes a healthy one look bad for a moment.
 *
 * Invariants:
 * 1. A node counts as writable only if it has completed a write since the survey began. Its status alone would show a
 *    hung disk only after many seconds.
 * 2. A node that does not respond delays only a survey whose other responses are not enough.
 * 3. A link counts only if it has carried a request and its response since the survey began. Followers do not talk to
 *    each other, so no status shows whether they could elect a leader.
 */
import { inBackground } from '../base/background.js'
import { Reader, Writer } from '../base/codec.js'
import type { NodeId } from '../base/node-id.js'
import { linkSignals } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import { probeQuery } from '../engine/disk-watch.js'
import type { ClusterNode } from '../shard/map/cluster-map.js'
import { askNode, checkAddressee, type NodeContext, permittedResponse } from '../transport/rpc/node-context.js'
import { type PeerStatus, statusQuery } from './peer-status.js'

export interface Survey {
  /** The latest status of each node that responds. */
  readonly responses: ReadonlyMap<NodeId, PeerStatus>
  /** The nodes that respond, but have not shown that they can write. */
  readonly unwritable: ReadonlySet<NodeId>
  /** Whether two nodes with a common group have shown that they reach each other. It needs `probesLinks`. */
  areLinked(one: NodeId, other: NodeId): boolean
}

export interface SurveyOptions {
  /** Shortens the survey, which ends by itself within seconds. */
  readonly timeoutMs: number
  readonly signal: AbortSignal | undefined
  readonly probesLinks?: boolean
  /** Called after each response. The survey ends if it returns true. */
  readonly isEnough: (survey: Survey) => boolean
}

/** How long the nodes have to respond. A slow disk has until the timeout of its probe. */
const responseTimeoutMs = 2000
const pollTimeoutMs = 1000
const pollPauseMs = 100

/** Asks a member whether it reaches the node that the request names. That node answers the same request itself. */
export const linkMethod = 'probe-link'

/** Rejects with the signal's reason, or with RefusedError `NOT_ALLOWED` if a node does not permit this client to ask. */
export async function surveyNodes(
  context: NodeContext,
  nodes: readonly ClusterNode[],
  { timeoutMs, signal, probesLinks, isEnough }: SurveyOptions,
): Promise<Survey> {
  const { runtime, router } = context
  const responses = new Map<NodeId, PeerStatus>()
  const unwritable = new Set<NodeId>()
  const links = new Map<string, 'probing' | 'works'>()
  const survey: Survey = {
    responses,
    unwritable,
    areLinked: (one, other) => links.get(linkKey(one, other)) === 'works',
  }
  const limitMs = Math.min(timeoutMs, probeQuery.timeoutMs)
  const polling = linkSignals([signal], { runtime, timeoutMs: limitMs, reason: () => null })
  const cancel = runtime.schedule(responseTimeoutMs, () => {
    if ([...unwritable].every((id) => responses.get(id)?.diskFault !== undefined)) polling.abort(null)
  })
  const record = (id: NodeId, status: PeerStatus | undefined, hasWritten: boolean) => {
    polling.signal.throwIfAborted()
    if (status === undefined) responses.delete(id)
    else responses.set(id, status)
    if (status === undefined || (hasWritten && status.diskFault === undefined)) unwritable.delete(id)
    else unwritable.add(id)
    if (isEnough(survey)) polling.abort(null)
  }
  const probe = async (from: NodeId, to: NodeId) => {
    const key = linkKey(from, to)
    if (from === to || links.has(key) || !responses.has(to)) return
    links.set(key, 'probing')
    const works = await probeLink(context, from, to)
    if (polling.signal.aborted) return
    if (works) links.set(key, 'works')
    else links.delete(key)
    if (isEnough(survey)) polling.abort(null)
  }
  const poll = async ({ id, address }: ClusterNode) => {
    const query = { ...statusQuery, timeoutMs: pollTimeoutMs, signal: polling.signal }
    for (let hasWritten = false; ; await pause(runtime, pollPauseMs, polling.signal)) {
      const target = { id, address: router.addressOf(id) ?? address }
      const status = permittedResponse(await askNode(context, target, query))
      hasWritten &&= status !== undefined
      record(id, status, hasWritten)
      if (status === undefined) continue
      if (probesLinks) for (const peer of peersOf(status)) inBackground(probe(id, peer))
      if (hasWritten) continue
      hasWritten = permittedResponse(await askNode(context, target, { ...probeQuery, signal: polling.signal })) === true
      record(id, status, hasWritten)
    }
  }
  try {
    await Promise.all(nodes.map(poll))
  } catch (error) {
    if (!polling.signal.aborted) throw error
  } finally {
    cancel()
    polling.abort(null)
  }
  signal?.throwIfAborted()
  return survey
}

function peersOf({ groups }: PeerStatus): Set<NodeId> {
  return new Set(groups.flatMap(({ voters, learners }) => [...voters, ...learners]))
}

function linkKey(one: NodeId, other: NodeId): string {
  return JSON.stringify([one, other].sort())
}

async function probeLink(context: NodeContext, from: NodeId, to: NodeId): Promise<boolean> {
  const { response } = await askNode(context, from, {
    method: linkMethod,
    payload: new Writer(80).text(from).text(to).finish(),
    timeoutMs: pollTimeoutMs,
    decode: (reply) => new Reader(reply).u8() === 1,
  })
  return response === true
}

export function serveLinkProbes(context: NodeContext): void {
  context.messenger.handle(linkMethod, async (_peer, payload) => {
    const reader = new Reader(payload)
    checkAddressee(context, reader.text())
    const to = reader.text()
    return Uint8Array.of(Number(to === context.nodeId || (await probeLink(context, to, to))))
  })
}
