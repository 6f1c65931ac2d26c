/**
 * LogTable is an in-memory index of one group's log records, with the first index, size and checksum of each. With it,
 * compaction and truncation need not read the database. It takes 24 bytes per record, and a record holds a whole write
 * of the group.
 *
 * Invariant: first indexes increase strictly, and `bytes` is the sum over all listed records.
 */
export class LogTable {
  #firstIndexes: number[] = []
  #sizes: number[] = []
  #checksums: number[] = []
  /** Records before this array position have been dropped. */
  #head = 0
  #bytes = 0

  /** The number of records. */
  get count(): number {
    return this.#firstIndexes.length - this.#head
  }

  /** The total size of the records' values. */
  get bytes(): number {
    return this.#bytes
  }

  /** The first index of the newest record, or 0 if there is none. */
  get lastFirstIndex(): number {
    return this.count === 0 ? 0 : this.#firstIndexes[this.#firstIndexes.length - 1]!
  }

  /** The checksum of the newest record, or 0 if there is none. */
  get lastChecksum(): number {
    return this.count === 0 ? 0 : this.#checksums[this.#checksums.length - 1]!
  }

  add(firstIndex: number, bytes: number, checksum: number): void {
    this.#firstIndexes.push(firstIndex)
    this.#sizes.push(bytes)
    this.#checksums.push(checksum)
    this.#bytes += bytes
  }

  /** Removes the records that start at or after `index`, and calls `onRemoved` with the first index of each. */
  truncate(index: number, onRemoved: (firstIndex: number) => void): void {
    while (this.lastFirstIndex >= index && this.count > 0) {
      onRemoved(this.#firstIndexes.pop()!)
      this.#bytes -= this.#sizes.pop()!
      this.#checksums.pop()
    }
  }

  /**
   * Removes the records that end before `index`, that is, all before the last one that starts at or before it. Calls
   * `onRemoved` with the first index of each. Returns the checksum of the last removed record, or `fallback` if none
   * was removed.
   */
  dropBefore(index: number, fallback: number, onRemoved: (firstIndex: number) => void): number {
    const kept = this.#position(index)
    if (kept <= this.#head) return fallback
    for (let at = this.#head; at < kept; at++) {
      onRemoved(this.#firstIndexes[at]!)
      this.#bytes -= this.#sizes[at]!
    }
    const checksum = this.#checksums[kept - 1]!
    this.#head = kept
    if (this.#head > 1000 && this.#head > this.#firstIndexes.length / 2) {
      this.#firstIndexes = this.#firstIndexes.slice(this.#head)
      this.#sizes = this.#sizes.slice(this.#head)
      this.#checksums = this.#checksums.slice(this.#head)
      this.#head = 0
    }
    return checksum
  }

  /** Returns the first index of the oldest record, or `fallback` if there is none. */
  oldestFirstIndex(fallback: number): number {
    return this.count === 0 ? fallback : this.#firstIndexes[this.#head]!
  }

  /**
   * Returns the lowest index such that the records that start after it total at most `maxBytes`. If all records fit, it
   * is the index before the oldest one.
   */
  indexBeforeLast(maxBytes: number): number {
    let bytes = 0
    let at = this.#firstIndexes.length
    while (at > this.#head && bytes + this.#sizes[at - 1]! <= maxBytes) bytes += this.#sizes[--at]!
    return at === this.#firstIndexes.length ? this.lastFirstIndex : this.#firstIndexes[at]! - 1
  }

  /**
   * Returns the bytes that a compaction to `index - 1` would free: the size of the records that start at or before
   * `index`, except the last of them.
   */
  bytesBefore(index: number): number {
    const kept = this.#position(index)
    let bytes = 0
    for (let at = this.#head; at < kept; at++) bytes += this.#sizes[at]!
    return bytes
  }

  /** Returns the array position of the last record that starts at or before `index`, or `#head` if there is none. */
  #position(index: number): number {
    let low = this.#head
    let high = this.#firstIndexes.length
    while (low < high) {
      const middle = (low + high) >>> 1
      if (this.#firstIndexes[middle]! <= index) low = middle + 1
      else high = middle
    }
    return Math.max(low - 1, this.#head)
  }
}
