/**
 * Owns how many bytes of entries may be under way to one follower: about as many as it answers within a quarter of an
 * election timeout.
 *
 * Why: whatever goes to that node waits behind them, heartbeats of all groups too, and nobody here sees how much the
 * system and the network hold. On a thin link, or to a busy follower, a window of fixed size would be silence that ends
 * leaderships; and sending faster than a follower takes it gains nothing.
 */

/** Small enough for any link that a cluster can live on. */
const leastBytes = 64 * 1024

/** Entries whose answer is timed. One after the other: what follows them says the same. */
interface Sample {
  readonly lastIndex: number
  /** Under way when they were sent, themselves included. */
  readonly bytes: number
  sentMs: number
}

export class SendWindow {
  readonly #mostBytes: number
  readonly #patienceMs: number
  #bytes: number
  #sample: Sample | null = null

  constructor(mostBytes: number, electionTimeoutMs: number) {
    this.#mostBytes = this.#bytes = mostBytes
    this.#patienceMs = electionTimeoutMs / 4
  }

  get bytes(): number {
    return this.#bytes
  }

  sent(lastIndex: number, bytesUnderWay: number, nowMs: number): void {
    this.#sample ??= { lastIndex, bytes: bytesUnderWay, sentMs: nowMs }
  }

  answered(matchIndex: number, nowMs: number): void {
    const sample = this.#sample
    if (sample === null || matchIndex < sample.lastIndex) return
    this.#sample = null
    const tookMs = nowMs - sample.sentMs
    const bytes = tookMs > this.#patienceMs ? (sample.bytes * this.#patienceMs) / tookMs : 2 * this.#bytes
    this.#bytes = Math.min(this.#mostBytes, Math.max(leastBytes, bytes))
  }

  /** This host stood still: the answer may have lain unread. */
  heldUp(lateMs: number): void {
    if (this.#sample !== null) this.#sample.sentMs += lateMs
  }

  /** What was under way is given up. */
  clear(): void {
    this.#sample = null
  }
}
