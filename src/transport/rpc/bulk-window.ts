/**
 * BulkWindow limits the unacknowledged bytes of the bulk lane to one peer. Heartbeats queue behind these bytes, so on a
 * thin link a fixed window would depose the leader whose entry is being sent, and the transfer would start again.
 *
 * Invariant: the window follows the time that chunks spend in queues, and not the latency of the link.
 */

/** No cluster keeps its leaders on a slower link, so time limits that depend on a size assume this speed. */
export const slowestBytesPerMs = 32

const minBytes = 128 * 1024
const maxBytes = 1024 * 1024
/** A quarter of the default election timeout, as for append requests (raft/leader/send-window.ts). */
const targetQueueMs = 250
/** After this long without an acknowledgement, the link is measured again. */
const staleAfterMs = 600_000

export class BulkWindow {
  #bytes = minBytes
  #shortestTripMs = Infinity
  #acknowledgedAtMs = 0

  bytesAt(nowMs: number): number {
    if (nowMs - this.#acknowledgedAtMs < staleAfterMs) return this.#bytes
    this.#shortestTripMs = Infinity
    this.#bytes = minBytes
    return minBytes
  }

  /** Doubles the window in a round trip without queueing, and halves it in one with too much. */
  acknowledged(bytes: number, roundTripMs: number, nowMs: number): void {
    this.#acknowledgedAtMs = nowMs
    this.#shortestTripMs = Math.min(this.#shortestTripMs, roundTripMs)
    const queueMs = roundTripMs - this.#shortestTripMs
    if (queueMs > targetQueueMs) this.#bytes = Math.max(minBytes, this.#bytes - bytes / 2)
    else if (queueMs < targetQueueMs / 2) this.#bytes = Math.min(maxBytes, this.#bytes + bytes)
  }
}
