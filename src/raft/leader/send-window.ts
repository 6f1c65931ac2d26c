/**
 * Limits the bytes of entries in flight to one follower to about what it acknowledges in a quarter of an election
 * timeout.
 *
 * Everything else sent to that node, including the heartbeats of all groups, queues behind these bytes, and the core
 * cannot see how much the operating system and the network have buffered. On a slow link or with a busy follower, a
 * fixed window would delay heartbeats long enough to depose leaders. Sending faster than a follower can accept also
 * gains nothing.
 */

/** The smallest window, which is small enough for any link that a cluster can run on. */
const minBytes = 64 * 1024

/**
 * An append whose round trip is being timed. One sample at a time is enough, since later appends would show the same.
 */
interface Sample {
  readonly lastIndex: number
  /** The bytes in flight when the append was sent, including its own. */
  readonly bytes: number
  sentMs: number
}

export class SendWindow {
  readonly #maxBytes: number
  readonly #targetRoundTripMs: number
  #bytes: number
  #sample: Sample | null = null

  constructor(maxBytes: number, electionTimeoutMs: number) {
    this.#maxBytes = this.#bytes = maxBytes
    this.#targetRoundTripMs = electionTimeoutMs / 4
  }

  get bytes(): number {
    return this.#bytes
  }

  sent(lastIndex: number, inflightBytes: number, nowMs: number): void {
    this.#sample ??= { lastIndex, bytes: inflightBytes, sentMs: nowMs }
  }

  acknowledged(matchIndex: number, nowMs: number): void {
    const sample = this.#sample
    if (sample === null || matchIndex < sample.lastIndex) return
    this.#sample = null
    const roundTripMs = nowMs - sample.sentMs
    const bytes =
      roundTripMs > this.#targetRoundTripMs ? (sample.bytes * this.#targetRoundTripMs) / roundTripMs : 2 * this.#bytes
    this.#bytes = Math.min(this.#maxBytes, Math.max(minBytes, bytes))
  }

  /** Discounts a pause of the host, during which the reply may have been waiting unread. */
  discountPause(lateMs: number): void {
    if (this.#sample !== null) this.#sample.sentMs += lateMs
  }

  /** Discards the sample, because the appends in flight were abandoned. */
  clear(): void {
    this.#sample = null
  }
}
