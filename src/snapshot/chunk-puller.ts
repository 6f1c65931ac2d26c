/**
 * ChunkPuller fetches a group's state from another node's `RaftSnapshotSender`, for a replica or for a backup.
 *
 * Invariants:
 * 1. Chunks are returned in order. Each is verified by its checksum, and against the totals of the chunks before it.
 * 2. A lost connection, or a lost or corrupt response, costs one chunk.
 * 3. A request is neither resent nor given up while its response is arriving, however slowly.
 */

import { inBackground } from '../base/background.js'
import { CorruptionError, type QuorateError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { isTransient } from '../base/retry.js'
import { whenAborted } from '../base/signals.js'
import { type NodeContext, notifyNode, requireAddress } from '../transport/rpc/node-context.js'
import {
  decodeChunk,
  decodeManifest,
  encodeChunkRequest,
  encodeOpen,
  initialTotals,
  type RaftSnapshotChunk,
  RaftSnapshotErrorCode,
  type RaftSnapshotManifest,
  type RaftSnapshotMethod,
  type RaftSnapshotTotals,
} from './messages.js'

export interface PullPolicy {
  readonly methods: Readonly<Record<keyof typeof RaftSnapshotMethod, string>>
  /**
   * Returns how long to wait for a response before a request is resent, given the number of earlier resends. A late
   * response is still accepted.
   */
  readonly resendMs: (resends: number) => number
  /** If set, a request that has failed is resent after this time instead. */
  readonly retryMs?: number
  /** A request rejects when it has had no valid response, and no part of a response, for this long. */
  readonly giveUpMs: number
  /** Whether an error of the sender is final, although it would otherwise be retried. */
  readonly isFinal?: (error: unknown) => boolean
  /** Whether to close a session that opens after `open` has rejected, because the sender would keep it for long. */
  readonly closesLateSession?: boolean
}

const closeTimeoutMs = 1000
/** Error codes for which resending the request cannot help. */
const permanentCodes: ReadonlySet<string> = new Set(Object.values(RaftSnapshotErrorCode))

export class ChunkPuller {
  /** The totals of the chunks that have been consumed. */
  totals: RaftSnapshotTotals = { records: 0, bytes: 0, checksum: 0 }
  /** The encoded size of the latest chunk. */
  chunkBytes = 0
  readonly #context: NodeContext
  readonly #node: NodeId
  readonly #policy: PullPolicy
  #session: number | null = null
  #sequence = 0

  constructor(context: NodeContext, node: NodeId, policy: PullPolicy) {
    this.#context = context
    this.#node = node
    this.#policy = policy
  }

  get isOpen(): boolean {
    return this.#session !== null
  }

  async open(group: number, minIndex: number, signal: AbortSignal): Promise<RaftSnapshotManifest> {
    const { methods, closesLateSession } = this.#policy
    const onLate = closesLateSession ? ({ session }: RaftSnapshotManifest) => this.#closeSession(session) : undefined
    const manifest = await this.request(methods.open, encodeOpen(group, minIndex), signal, decodeManifest, onLate)
    this.#session = manifest.session
    this.totals = initialTotals(manifest)
    return manifest
  }

  /** Fetches the first chunk that has not been consumed. */
  fetch(signal: AbortSignal): Promise<RaftSnapshotChunk> {
    const session = this.#session!
    return this.request(this.#policy.methods.chunk, encodeChunkRequest(session, this.#sequence), signal, (bytes) => {
      this.chunkBytes = bytes.length
      return decodeChunk(bytes, session, this.#sequence, this.totals)
    })
  }

  consume({ sequence, totals }: RaftSnapshotChunk): void {
    this.#sequence = sequence + 1
    this.totals = totals
  }

  /**
   * Resends a request until a valid response arrives, the sender refuses permanently, or `giveUpMs` has passed. `onLate`
   * gets a response that arrives after the call has rejected.
   */
  request<T>(
    method: string,
    payload: Uint8Array,
    signal: AbortSignal,
    decode: (bytes: Uint8Array) => T,
    onLate?: (response: T) => void,
  ): Promise<T> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted()
      const call = { node: this.#node, method, payload, decode, onLate, resolve, reject }
      new RepeatedRequest<T>(this.#context, this.#policy, call).start(signal)
    })
  }

  /** Lets the sender release the state. This is best effort, because it expires idle sessions anyway. */
  close(): void {
    if (this.#session !== null) this.#closeSession(this.#session)
    this.#session = null
  }

  #closeSession(session: number): void {
    const request = encodeChunkRequest(session, 0)
    inBackground(notifyNode(this.#context, this.#node, this.#policy.methods.close, request, closeTimeoutMs))
  }
}

interface Call<Response> {
  readonly node: NodeId
  readonly method: string
  readonly payload: Uint8Array
  readonly decode: (bytes: Uint8Array) => Response
  readonly onLate: ((response: Response) => void) | undefined
  readonly resolve: (response: Response) => void
  readonly reject: (error: unknown) => void
}

/** One call of `ChunkPuller.request`. Several copies of the request may be in flight, and the first response wins. */
class RepeatedRequest<Response> {
  readonly #context: NodeContext
  readonly #policy: PullPolicy
  readonly #call: Call<Response>
  #deadlineMs: number
  /** Cancels each copy that is in flight. */
  readonly #copies = new Set<AbortController>()
  #isSettled = false
  #cancelTimer = () => {}
  #unsubscribe = () => {}
  #resends = 0
  /** When the next copy is due, unless a response is arriving. */
  #resendAtMs = 0
  #lastError: unknown
  #hasFailed = false

  constructor(context: NodeContext, policy: PullPolicy, call: Call<Response>) {
    this.#context = context
    this.#policy = policy
    this.#call = call
    this.#deadlineMs = context.runtime.nowMs() + policy.giveUpMs
  }

  start(signal: AbortSignal): void {
    this.#unsubscribe = whenAborted(signal, () => this.#fail(signal.reason))
    inBackground(this.#send())
  }

  async #send(): Promise<void> {
    const { node, method, payload, onLate } = this.#call
    const { resendMs, giveUpMs } = this.#policy
    const delayMs = resendMs(this.#resends++)
    this.#resendAtMs = this.#context.runtime.nowMs() + delayMs
    this.#resendAfter(delayMs)
    let reply: Uint8Array | undefined
    const copy = new AbortController()
    if (onLate === undefined) this.#copies.add(copy)
    try {
      // An unknown address is a transient error, because it may become known.
      const address = requireAddress(this.#context, node)
      const options = { timeoutMs: giveUpMs, signal: copy.signal, onProgress: () => this.#onProgress(copy) }
      reply = await this.#context.messenger.request(address, method, payload, options)
      this.#onReply(reply)
    } catch (error) {
      if (!copy.signal.aborted) this.#onError(error, reply !== undefined)
    } finally {
      this.#copies.delete(copy)
    }
  }

  /** Cancels the other copies, whose responses would compete with this one for the link. */
  #onProgress(copy: AbortController): void {
    // A sender that keeps sending invalid responses must still be given up.
    if (this.#isSettled || this.#lastError instanceof CorruptionError) return
    const { giveUpMs } = this.#policy
    for (const other of this.#copies) if (other !== copy) other.abort()
    this.#deadlineMs = this.#context.runtime.nowMs() + giveUpMs
    // The bulk lane resends lost parts by itself.
    this.#resendAfter(giveUpMs / 2)
  }

  /** Throws CorruptionError if the reply is not valid. */
  #onReply(reply: Uint8Array): void {
    const { decode, onLate, resolve } = this.#call
    if (this.#hasFailed) onLate?.(decode(reply))
    if (this.#isSettled) return
    resolve(decode(reply))
    this.#stop()
  }

  #onError(error: unknown, isFromDecoding: boolean): void {
    if (this.#isSettled) return
    const { isFinal, retryMs } = this.#policy
    this.#lastError = error
    if (!isRetryable(error) || (!isFromDecoding && isFinal?.(error))) this.#fail(error)
    else this.#resendAfter(retryMs ?? Math.max(0, this.#resendAtMs - this.#context.runtime.nowMs()))
  }

  #resendAfter(delayMs: number): void {
    const { runtime } = this.#context
    this.#cancelTimer()
    this.#cancelTimer = runtime.schedule(delayMs, () => {
      if (runtime.nowMs() < this.#deadlineMs) return inBackground(this.#send())
      const message = `Node ${this.#call.node} has stopped sending the group's state: no valid response for ${this.#policy.giveUpMs} ms`
      this.#fail(new UnavailableError(message, 'UNAVAILABLE', { cause: this.#lastError }))
    })
  }

  #fail(error: unknown): void {
    this.#hasFailed = true
    this.#stop()
    this.#call.reject(error)
  }

  #stop(): void {
    this.#cancelTimer()
    this.#unsubscribe()
    this.#isSettled = true
    for (const copy of this.#copies) copy.abort()
  }
}

function isRetryable(error: unknown): boolean {
  if (error instanceof CorruptionError) return true
  return isTransient(error, { idempotent: false }) && !permanentCodes.has((error as QuorateError).code)
}
