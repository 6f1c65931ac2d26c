/**
 * Leaders sends a request to the leader of a group, following redirects and retrying until a leader responds.
 *
 * Invariants:
 * 1. Every request is idempotent: a lost or late response only costs a retry.
 * 2. A leader's response counts even if it arrives after the retry was sent, because a slow leader is slow on every
 *    message.
 * 3. A node that has left a message unanswered is skipped for a while, unless another node names it as the leader.
 */

import { UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { isTransient } from '../base/retry.js'
import { linkSignals } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import type { Address } from '../transport/transport.js'
import { decodeLeaderResponse, encodeLeaderRequest, type LeaderMethod, type LeaderResponse } from './leader-messages.js'
import type { ClusterContext } from './router.js'

export interface LeaderRequest {
  readonly group: number
  readonly method: LeaderMethod
  readonly entry?: Uint8Array
  /** The timeout of the whole request, including retries. */
  readonly timeoutMs: number
  readonly signal: AbortSignal
}

export type LeaderResult = Extract<LeaderResponse, { isLeader: true }> & { readonly node: NodeId }

/** A message is repeated after this fraction of the timeout, or after `maxResendMs` if that is shorter. */
const resendShare = 1 / 4
const maxResendMs = 1000
/** How long a late response is still accepted. */
const maxResponseMs = 10_000
/** The delay before the next message, unless a node has named the leader. */
const pauseMs = 10

export class Leaders {
  readonly #context: ClusterContext
  /** By group: its last known leader. */
  readonly #lastLeaders = new Map<number, NodeId>()

  constructor(context: ClusterContext) {
    this.#context = context
  }

  /** Resolves to the leader's response. Rejects with UnavailableError `TIMEOUT`, or with the leader's error. */
  async request(leaderRequest: LeaderRequest): Promise<LeaderResult> {
    const { signal } = leaderRequest
    signal.throwIfAborted()
    // The caller shares one signal among requests to all groups. This one ends the messages when their request ends.
    const linked = linkSignals([signal])
    try {
      return await this.#send({ ...leaderRequest, signal: linked.signal })
    } finally {
      // Aborting also releases the link.
      linked.abort(null)
    }
  }

  async #send({ group, method, entry = new Uint8Array(0), timeoutMs, signal }: LeaderRequest): Promise<LeaderResult> {
    const { messenger, runtime, router } = this.#context
    const payload = encodeLeaderRequest(group, entry)
    const deadlineMs = runtime.nowMs() + timeoutMs
    const resendAfterMs = Math.min(timeoutMs * resendShare, maxResendMs)
    const skipUntilMs = new Map<NodeId, number>()
    let cause: unknown
    let done: LeaderResult | undefined
    /** Ends the wait for the current message. */
    let wake = () => {}
    /** Resolves to the leader that the node redirects to, or to an empty string. */
    const sendTo = async (node: NodeId, address: Address, limitMs: number) => {
      const response = decodeLeaderResponse(
        await messenger.request(address, method, payload, { timeoutMs: limitMs, signal }),
      )
      if (!response.isLeader) return response.leader
      done ??= { ...response, node }
      wake()
      return ''
    }
    for (let sent = 0; done === undefined; sent++) {
      signal.throwIfAborted()
      const remainingMs = deadlineMs - runtime.nowMs()
      if (remainingMs <= 0)
        throw new UnavailableError(
          `No leader of group ${group} was reached directly within ${timeoutMs} ms`,
          'TIMEOUT',
          {
            cause,
          },
        )
      const members = router.membersOf(group)
      if (members.length === 0 && group <= (router.map.lastGroup ?? 0))
        throw new UnavailableError(`Group ${group} no longer exists`)
      const responsive = members.filter((member) => (skipUntilMs.get(member) ?? 0) <= runtime.nowMs())
      const node =
        this.#lastLeaders.get(group) ?? responsive[sent % responsive.length] ?? members[sent % members.length]
      const address = node === undefined ? undefined : router.addressOf(node)
      this.#lastLeaders.delete(group)
      let cancel = () => {}
      try {
        if (node !== undefined && address !== undefined) {
          const leader = await new Promise<string>((resolve, reject) => {
            wake = () => resolve('')
            cancel = runtime.schedule(resendAfterMs, () => {
              skipUntilMs.set(node, runtime.nowMs() + 2 * resendAfterMs)
              wake()
            })
            sendTo(node, address, Math.min(remainingMs, maxResponseMs)).then(resolve, reject)
          })
          if (leader !== '' && leader !== node) {
            this.#lastLeaders.set(group, leader)
            continue
          }
        }
      } catch (error) {
        if (!isTransient(error, { idempotent: false })) throw error
        cause = error
      } finally {
        cancel()
      }
      if (done === undefined) await pause(runtime, pauseMs, signal)
    }
    this.#lastLeaders.set(group, done.node)
    return done
  }
}
