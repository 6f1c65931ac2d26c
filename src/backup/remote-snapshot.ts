/**
 * RemoteSnapshot fetches a group's state at its barrier, chunk by chunk, from the node that holds it.
 *
 * Invariants:
 * 1. Only one chunk at a time is in memory or in flight.
 * 2. A lost reply or connection costs one chunk. The backup fails if the node is permanently gone.
 */
import { CorruptionError, QuorateError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { pause } from '../base/pacer.js'
import { isTransient } from '../base/retry.js'
import type { ClusterContext } from '../shard/router.js'
import {
  decodeChunk,
  decodeManifest,
  encodeChunkRequest,
  encodeOpen,
  initialTotals,
  type SnapshotChunk,
  SnapshotErrorCode,
  type SnapshotRecord,
  type SnapshotTotals,
} from '../snapshot/messages.js'
import {
  BackupMethod,
  decodeUnfinished,
  encodeSettleRequest,
  settleMethod,
  type UnfinishedTransactions,
} from './messages.js'

export interface RemoteSnapshotOptions extends ClusterContext {
  readonly group: number
  readonly node: NodeId
  readonly index: number
}

const attemptTimeoutMs = 5000
const retryTimeoutMs = 15_000
const retryDelayMs = 50
/** The error codes for which a retry cannot succeed. */
const permanentCodes: ReadonlySet<string> = new Set(Object.values(SnapshotErrorCode))

export class RemoteSnapshot {
  readonly group: number
  /** The log index of the group's barrier. */
  readonly index: number
  readonly #options: RemoteSnapshotOptions
  #session: number | null = null
  #sequence = 0
  #totals: SnapshotTotals = { records: 0, bytes: 0, checksum: 0 }

  constructor(options: RemoteSnapshotOptions) {
    this.group = options.group
    this.index = options.index
    this.#options = options
  }

  /** Settles the prepared transactions before `open`. With null, it only asks which transactions are unfinished. */
  settle(committed: readonly string[] | null, signal: AbortSignal): Promise<UnfinishedTransactions> {
    const { group, index } = this
    return this.#request(settleMethod, encodeSettleRequest({ group, index, committed }), signal, decodeUnfinished)
  }

  async open(signal: AbortSignal): Promise<void> {
    const { group, index } = this
    const manifest = await this.#request(BackupMethod.open, encodeOpen(group, index), signal, decodeManifest)
    this.#session = manifest.session
    this.#totals = initialTotals(manifest)
  }

  /**
   * Resolves when the node has verified its state, which it shows by sending a chunk that is not empty. That chunk is
   * requested again later, so that the chunks of all groups are not in memory at once.
   */
  async verified(signal: AbortSignal): Promise<void> {
    for (;;) {
      const { records, isLast, totals } = await this.#chunk(this.#session!, signal)
      if (isLast || records.length > 0) return
      this.#sequence++
      this.#totals = totals
    }
  }

  /** Resolves to the next records, or to null after the last one. */
  async next(signal: AbortSignal): Promise<readonly SnapshotRecord[] | null> {
    const session = this.#session
    if (session === null) return null
    const chunk = await this.#chunk(session, signal)
    this.#sequence++
    this.#totals = chunk.totals
    if (chunk.isLast) this.close()
    return chunk.records
  }

  #chunk(session: number, signal: AbortSignal): Promise<SnapshotChunk> {
    const sequence = this.#sequence
    return this.#request(BackupMethod.chunk, encodeChunkRequest(session, sequence), signal, (bytes) =>
      decodeChunk(bytes, session, sequence, this.#totals),
    )
  }

  async #request<T>(
    method: string,
    request: Uint8Array,
    signal: AbortSignal,
    decode: (bytes: Uint8Array) => T,
  ): Promise<T> {
    const { messenger, runtime, router, group, node } = this.#options
    const endMs = runtime.nowMs() + retryTimeoutMs
    for (;;) {
      let response: Uint8Array | undefined
      try {
        const address = router.addressOf(node)
        if (address === undefined) throw new UnavailableError(`Node ${node} is no longer in the cluster`)
        response = await messenger.request(address, method, request, { timeoutMs: attemptTimeoutMs, signal })
        return decode(response)
      } catch (error) {
        signal.throwIfAborted()
        // The node reports corruption itself only if it has the last copy.
        if (response === undefined && error instanceof CorruptionError && error.code === 'CORRUPTION') throw error
        const isPermanent = error instanceof QuorateError && permanentCodes.has(error.code)
        const isRetryable = error instanceof CorruptionError || isTransient(error, { idempotent: false })
        if (isPermanent || !isRetryable || runtime.nowMs() >= endMs)
          throw new UnavailableError(
            `Node ${node} did not send the data of group ${group}; take the backup again`,
            'UNAVAILABLE',
            {
              cause: error,
            },
          )
        await pause(runtime, retryDelayMs, signal)
      }
    }
  }

  /** Lets the node release the snapshot. */
  close(): void {
    const { messenger, router, node } = this.#options
    const session = this.#session
    const address = router.addressOf(node)
    this.#session = null
    if (session === null || address === undefined) return
    messenger
      .request(address, BackupMethod.close, encodeChunkRequest(session, 0), { timeoutMs: attemptTimeoutMs })
      .catch(() => {})
  }
}
