/**
 * RemoteMoment: fetches what a group held at its cut from the node that has it, portion by portion.
 *
 * Invariants:
 * 1. One portion at a time is here, or on its way.
 * 2. A reply or a connection that is lost costs one portion; a node that is gone for good ends the backup.
 */
import { CorruptionError, QuorateError, UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { pause } from '../base/pacer.js'
import { isTransient } from '../base/retry.js'
import type { LeadersOptions } from '../shard/leaders.js'
import {
  decodeChunk,
  decodeManifest,
  encodeChunkRequest,
  encodeOpen,
  firstTotals,
  SnapshotErrorCode,
  type SnapshotRecord,
  type SnapshotTotals,
} from '../snapshot/messages.js'
import { MomentMethod } from './messages.js'

export interface RemoteMomentOptions extends LeadersOptions {
  readonly group: number
  readonly node: NodeId
  readonly index: number
}

const attemptTimeoutMs = 5000
const giveUpMs = 15_000
const pauseMs = 50
/** Refusals that asking again would not change. */
const definiteCodes: ReadonlySet<string> = new Set(Object.values(SnapshotErrorCode))

export class RemoteMoment {
  readonly group: number
  /** Of the group's cut. */
  readonly index: number
  readonly #options: RemoteMomentOptions
  #session: number | null = null
  #sequence = 0
  #totals: SnapshotTotals = { records: 0, bytes: 0, checksum: 0 }

  constructor(options: RemoteMomentOptions) {
    this.group = options.group
    this.index = options.index
    this.#options = options
  }

  async open(signal: AbortSignal): Promise<void> {
    const { group, index } = this
    const manifest = await this.#ask(MomentMethod.open, encodeOpen(group, index), signal, decodeManifest)
    this.#session = manifest.session
    this.#totals = firstTotals(manifest)
  }

  /** The next records; null after the last. */
  async next(signal: AbortSignal): Promise<readonly SnapshotRecord[] | null> {
    const session = this.#session
    if (session === null) return null
    const sequence = this.#sequence
    const chunk = await this.#ask(MomentMethod.chunk, encodeChunkRequest(session, sequence), signal, (bytes) =>
      decodeChunk(bytes, session, sequence, this.#totals),
    )
    this.#sequence++
    this.#totals = chunk.totals
    if (chunk.isLast) this.close()
    return chunk.records
  }

  async #ask<T>(
    method: string,
    request: Uint8Array,
    signal: AbortSignal,
    decode: (bytes: Uint8Array) => T,
  ): Promise<T> {
    const { messenger, runtime, router, group, node } = this.#options
    const endMs = runtime.nowMs() + giveUpMs
    for (;;) {
      try {
        const address = router.addressOf(node)
        if (address === undefined) throw new UnavailableError(`node ${node} is not in the cluster any more`)
        return decode(await messenger.request(address, method, request, { timeoutMs: attemptTimeoutMs, signal }))
      } catch (error) {
        signal.throwIfAborted()
        const isGone = error instanceof QuorateError && definiteCodes.has(error.code)
        const isLost = error instanceof CorruptionError || isTransient(error, { idempotent: false })
        if (isGone || !isLost || runtime.nowMs() >= endMs)
          throw new UnavailableError(`node ${node} does not send its part of group ${group}`, 'UNAVAILABLE', {
            cause: error,
          })
        await pause(runtime, pauseMs, signal)
      }
    }
  }

  /** Lets the node go on without it. */
  close(): void {
    const { messenger, router, node } = this.#options
    const session = this.#session
    const address = router.addressOf(node)
    this.#session = null
    if (session === null || address === undefined) return
    messenger
      .request(address, MomentMethod.close, encodeChunkRequest(session, 0), { timeoutMs: attemptTimeoutMs })
      .catch(() => {})
  }
}
