/**
 * RecentWrites lists the keys that a replica has written lately, so that it can tell a transaction whether a range, or
 * a key that was absent, has changed since it was read. A key that exists needs no list, because it has a revision.
 *
 * Invariants:
 * 1. The list is not part of the replicated state. A replica keeps it only for a while after it served such a read.
 * 2. It holds every write after the index `#since`. A question about an earlier index gets no answer, and the
 *    transaction runs again.
 */

const keepMs = 60_000
const maxBytes = 8 * 1024 * 1024
const overheadBytes = 48

export class RecentWrites {
  #since = Number.POSITIVE_INFINITY
  #untilMs = 0
  #names: string[] = []
  #indexes: number[] = []
  #bytes = 0

  get isTracking(): boolean {
    return this.#since !== Number.POSITIVE_INFINITY
  }

  /** Starts or prolongs the tracking, for a read of the state at `appliedIndex` and log time `timeMs`. */
  track(appliedIndex: number, timeMs: number): void {
    this.#since = this.isTracking ? this.#since : appliedIndex
    this.#untilMs = timeMs + keepMs
  }

  /** Notes a write by the entry at `index`. Call it only while `isTracking` is true. */
  add(name: string, index: number, timeMs: number): void {
    if (timeMs > this.#untilMs) return this.clear()
    this.#names.push(name)
    this.#indexes.push(index)
    this.#bytes += name.length + overheadBytes
    if (this.#bytes <= maxBytes) return
    const count = Math.ceil(this.#names.length / 4)
    for (const dropped of this.#names.splice(0, count)) this.#bytes -= dropped.length + overheadBytes
    this.#since = this.#indexes.splice(0, count).at(-1)!
  }

  /**
   * Returns a key that was written after `index` and that `matches` accepts, null if there is none, or an empty string
   * if the list does not reach back that far.
   */
  find(index: number, matches: (name: string, index: number) => boolean): string | null {
    if (index < this.#since) return ''
    for (let at = this.#names.length - 1; at >= 0 && this.#indexes[at]! > index; at--)
      if (matches(this.#names[at]!, this.#indexes[at]!)) return this.#names[at]!
    return null
  }

  /** Stops the tracking. Call it whenever keys change in any other way than through `add`. */
  clear(): void {
    this.#since = Number.POSITIVE_INFINITY
    this.#names = []
    this.#indexes = []
    this.#bytes = 0
  }
}
