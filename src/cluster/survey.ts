/**
 * Surveys the nodes before a step that reduces redundancy: which of them respond, with what status, and can write. The
 * nodes are polled, because an election or a new connection makes a healthy one look bad for a moment.
 *
 * Invariants:
 * 1. A node counts as writable only if it has completed a write since the survey began. Its status alone would show a
 *    hung disk only after many seconds.
 * 2. A node that does not respond delays only a survey whose other responses are not enough.
 */
import type { NodeId } from '../base/node-id.js'
import { linkSignals } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import { isWritable, probeQuery } from '../engine/disk-watch.js'
import type { ClusterNode } from '../shard/map/cluster-map.js'
import { askNode, type NodeContext, permittedResponse } from '../transport/rpc/node-context.js'
import { type PeerStatus, statusQuery } from './peer-status.js'

export interface Survey {
  /** The latest status of each node that responds. */
  readonly responses: ReadonlyMap<NodeId, PeerStatus>
  /** The nodes that respond, but have not shown that they can write. */
  readonly unwritable: ReadonlySet<NodeId>
}

export interface SurveyOptions {
  /** Shortens the survey, which ends by itself within seconds. */
  readonly timeoutMs: number
  readonly signal: AbortSignal | undefined
  /** Called after each response. The survey ends if it returns true. */
  readonly isEnough: (survey: Survey) => boolean
}

/** How long the nodes have to respond. A slow disk has until the timeout of its probe. */
const responseTimeoutMs = 2000
const pollTimeoutMs = 1000
const pollPauseMs = 100

/** Rejects with the signal's reason, or with RefusedError `NOT_ALLOWED` if a node does not permit this client to ask. */
export async function surveyNodes(
  context: NodeContext,
  nodes: readonly ClusterNode[],
  { timeoutMs, signal, isEnough }: SurveyOptions,
): Promise<Survey> {
  const { runtime, router } = context
  const responses = new Map<NodeId, PeerStatus>()
  const unwritable = new Set<NodeId>()
  const survey = { responses, unwritable }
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
  const poll = async ({ id, address }: ClusterNode) => {
    const query = { ...statusQuery, timeoutMs: pollTimeoutMs, signal: polling.signal }
    for (let hasWritten = false; ; await pause(runtime, pollPauseMs, polling.signal)) {
      const target = { id, address: router.addressOf(id) ?? address }
      const status = permittedResponse(await askNode(context, target, query))
      hasWritten &&= status !== undefined
      record(id, status, hasWritten)
      if (status === undefined || hasWritten) continue
      const outcome = await askNode(context, target, { ...probeQuery, signal: polling.signal })
      permittedResponse(outcome)
      hasWritten = isWritable(outcome)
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
