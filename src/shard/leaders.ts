/**
 * Leaders sends a request to the leader of a group, following redirects and retrying until a leader responds.
 *
 * Invariants:
 * 1. Every request is idempotent: a lost or late response only costs a retry.
 * 2. A leader's response counts even if it arrives after the retry was sent, because a slow leader is slow on every
 *    message.
 * 3. A node that has left a message unanswered is skipped for a while, unless another node names it as the leader.
 * 4. A request with `progress` is neither resent nor given up while it is arriving or the leader is executing it.
 */

import { inBackground } from '../base/background.js'
import { UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { isTransient } from '../base/retry.js'
import { linkSignals } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import { askNode } from '../transport/rpc/node-context.js'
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
  /** Makes `timeoutMs` count from the last sign of progress. */
  readonly progress?: ProgressCheck | undefined
}

/** A small request, to which a leader responds with `isDone: false` while it is executing the main one. */
export interface ProgressCheck {
  readonly method: LeaderMethod
  readonly entry: Uint8Array
  /** The limit for the whole request, because a leader may be unable to commit and yet remain the leader. */
  readonly maxTotalMs: number
}

export type LeaderResult = Extract<LeaderResponse, { isLeader: true }> & { readonly node: NodeId }

/** A message is repeated after this fraction of the timeout, or after `maxResendMs` if that is shorter. */
const resendShare = 1 / 4
const maxResendMs = 1000
/** How long a late response is still accepted. */
const maxResponseMs = 10_000
/** The delay before the next message, unless a node has named the leader. */
const pauseMs = 10
/** With a `ProgressCheck`, a larger message is sent only to a node that is believed to lead and to lack it. */
const largeBytes = 64 * 1024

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
      return await new LeaderCall(this.#context, this.#lastLeaders, { ...leaderRequest, signal: linked.signal }).run()
    } finally {
      // Aborting also releases the link.
      linked.abort(null)
    }
  }
}

/** One request, and the messages that are sent for it. */
class LeaderCall {
  readonly #context: ClusterContext
  readonly #lastLeaders: Map<number, NodeId>
  readonly #request: LeaderRequest
  readonly #payload: Uint8Array
  readonly #resendAfterMs: number
  readonly #startedMs: number
  readonly #skipUntilMs = new Map<NodeId, number>()
  #progressAtMs: number
  #result: LeaderResult | undefined
  /** Ends the wait for the current message. */
  #wake = () => {}

  constructor(context: ClusterContext, lastLeaders: Map<number, NodeId>, request: LeaderRequest) {
    this.#context = context
    this.#lastLeaders = lastLeaders
    this.#request = request
    this.#payload = encodeLeaderRequest(request.group, request.entry ?? new Uint8Array(0))
    this.#resendAfterMs = Math.min(request.timeoutMs * resendShare, maxResendMs)
    this.#startedMs = this.#progressAtMs = context.runtime.nowMs()
  }

  get #remainingMs(): number {
    const { timeoutMs, progress } = this.#request
    const deadlineMs = Math.min(this.#progressAtMs + timeoutMs, this.#startedMs + (progress?.maxTotalMs ?? timeoutMs))
    return deadlineMs - this.#context.runtime.nowMs()
  }

  async run(): Promise<LeaderResult> {
    const { runtime, router } = this.#context
    const { group, timeoutMs, signal } = this.#request
    let cause: unknown
    for (let sent = 0; this.#result === undefined; sent++) {
      signal.throwIfAborted()
      if (this.#remainingMs <= 0) {
        const message = `No leader of group ${group} was reached directly within ${timeoutMs} ms, or it could not complete the request, as on a full or stalled disk: see the cluster's status`
        throw new UnavailableError(message, 'TIMEOUT', { cause })
      }
      const isKnownLeader = sent === 0 && this.#lastLeaders.has(group)
      const node = this.#chooseNode(sent)
      const address = node === undefined ? undefined : router.addressOf(node)
      try {
        const leader = node === undefined || address === undefined ? '' : await this.#try(node, address, isKnownLeader)
        if (leader !== '' && leader !== node) {
          this.#lastLeaders.set(group, leader)
          continue
        }
      } catch (error) {
        if (!isTransient(error, { idempotent: false })) throw error
        cause = error
      }
      if (this.#result === undefined) await pause(runtime, pauseMs, signal)
    }
    this.#lastLeaders.set(group, this.#result.node)
    return this.#result
  }

  #chooseNode(sent: number): NodeId | undefined {
    const { runtime, router } = this.#context
    const { group } = this.#request
    const members = router.membersOf(group)
    if (members.length === 0 && group <= (router.map.lastGroup ?? 0))
      throw new UnavailableError(`Group ${group} no longer exists`)
    const responsive = members.filter((member) => (this.#skipUntilMs.get(member) ?? 0) <= runtime.nowMs())
    const node = this.#lastLeaders.get(group) ?? responsive[sent % responsive.length] ?? members[sent % members.length]
    this.#lastLeaders.delete(group)
    return node
  }

  /** Resolves to the leader that the node redirects to, or to an empty string if it is done, or has fallen silent. */
  async #try(node: NodeId, address: Address, isKnownLeader: boolean): Promise<string> {
    const { runtime } = this.#context
    const { progress } = this.#request
    const sentMs = runtime.nowMs()
    const stepMs = this.#resendAfterMs / (progress ? 4 : 1)
    let cancel = () => {}
    try {
      return await new Promise<string>((resolve, reject) => {
        this.#wake = () => resolve('')
        const onTimer = () => {
          const silentMs = runtime.nowMs() - Math.max(sentMs, this.#progressAtMs)
          if (progress && silentMs < this.#resendAfterMs && this.#remainingMs > 0) {
            inBackground(this.#askProgress(node, progress))
            cancel = runtime.schedule(stepMs, onTimer)
            return
          }
          this.#skipUntilMs.set(node, runtime.nowMs() + 2 * this.#resendAfterMs)
          resolve('')
        }
        cancel = runtime.schedule(stepMs, onTimer)
        this.#send(node, address, isKnownLeader).then(resolve, reject)
      })
    } finally {
      cancel()
    }
  }

  async #send(node: NodeId, address: Address, isKnownLeader: boolean): Promise<string> {
    const { messenger, runtime } = this.#context
    const { method, signal, progress } = this.#request
    if (progress && !isKnownLeader && this.#payload.length > largeBytes) {
      const askedMs = runtime.nowMs()
      const response = await this.#askProgress(node, progress)
      if (response?.isLeader === false) return response.leader
      const isUnderWay = response?.isDone === false || this.#progressAtMs > askedMs
      if (response === undefined || isUnderWay) return ''
    }
    const options = progress
      ? { signal, timeoutMs: progress.maxTotalMs, onProgress: () => this.#recordProgress() }
      : { signal, timeoutMs: Math.max(0, Math.min(this.#remainingMs, maxResponseMs)) }
    const response = decodeLeaderResponse(await messenger.request(address, method, this.#payload, options))
    if (!response.isLeader) return response.leader
    this.#result ??= { ...response, node }
    this.#wake()
    return ''
  }

  /** Resolves to undefined if the node does not respond. Never rejects. */
  async #askProgress(node: NodeId, { method, entry }: ProgressCheck): Promise<LeaderResponse | undefined> {
    const { group, timeoutMs } = this.#request
    const query = { method, payload: encodeLeaderRequest(group, entry), decode: decodeLeaderResponse, timeoutMs }
    const { response } = await askNode(this.#context, node, query)
    if (response?.isLeader && !response.isDone) this.#recordProgress()
    return response
  }

  #recordProgress(): void {
    this.#progressAtMs = this.#context.runtime.nowMs()
  }
}
