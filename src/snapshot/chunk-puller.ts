/**
 * ChunkPuller fetches a group's state from another node's `RaftSnapshotSender`, for a replica or for a backup.
 *
 * Invariants:
 * 1. Chunks are returned in order. Each is verified by its checksum, and against the totals of the chunks before it.
 * 2. A lost connection, or a lost or corrupt response, costs one chunk.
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
  /** A request rejects when it has had no valid response for this long. */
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
    const { runtime, messenger } = this.#context
    const { resendMs, retryMs, giveUpMs, isFinal } = this.#policy
    return new Promise((resolve, reject) => {
      signal.throwIfAborted()
      const endMs = runtime.nowMs() + giveUpMs
      const requests = new AbortController()
      let cancelTimer = () => {}
      let resends = 0
      let cause: unknown
      let hasFailed = false
      const stop = () => {
        cancelTimer()
        unsubscribe()
        requests.abort()
      }
      const fail = (error: unknown) => {
        hasFailed = true
        stop()
        reject(error)
      }
      const resendAfter = (delayMs: number) => {
        cancelTimer()
        cancelTimer = runtime.schedule(delayMs, () => {
          if (runtime.nowMs() < endMs) return inBackground(send())
          const message = `Node ${this.#node} has stopped sending the snapshot: no valid response for ${giveUpMs} ms`
          fail(new UnavailableError(message, 'UNAVAILABLE', { cause }))
        })
      }
      const send = async () => {
        resendAfter(resendMs(resends++))
        let reply: Uint8Array | undefined
        try {
          // An unknown address is a transient error, because it may become known.
          const address = requireAddress(this.#context, this.#node)
          const options = { timeoutMs: giveUpMs, signal: onLate === undefined ? requests.signal : undefined }
          reply = await messenger.request(address, method, payload, options)
          if (hasFailed) onLate?.(decode(reply))
          if (!requests.signal.aborted) resolve(decode(reply))
          stop()
        } catch (error) {
          if (requests.signal.aborted) return
          cause = error
          if (!isRetryable(error) || (reply === undefined && isFinal?.(error))) fail(error)
          else if (retryMs !== undefined) resendAfter(retryMs)
        }
      }
      const unsubscribe = whenAborted(signal, () => fail(signal.reason))
      inBackground(send())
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

function isRetryable(error: unknown): boolean {
  if (error instanceof CorruptionError) return true
  return isTransient(error, { idempotent: false }) && !permanentCodes.has((error as QuorateError).code)
}
