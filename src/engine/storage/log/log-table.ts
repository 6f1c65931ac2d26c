/**
 * LogTable is the in-memory index of one group's entries records, with the first index, location, size and checksum of
 * each. It takes 40 bytes per record, and a record holds a whole write of the group.
 *
 * Invariants:
 * 1. First indexes increase strictly. A record's entries are valid up to the first index of the next record.
 * 2. `bytes` is the sum over all listed records, and each of them is counted in the `liveBytes` of its segment.
 */
import { invariant } from '../../../raft/invariant.js'
import type { RecordExtent } from './frames.js'
import type { Segment } from './segment-pool.js'

/** About the space that a record takes in its frame's directory. */
const directoryBytes = 8

export interface StoredRecord extends RecordExtent {
  readonly firstIndex: number
  /** Null if the record was found corrupt, and its segment was given up. */
  readonly segment: Segment | null
}

export class LogTable {
  readonly #firstIndexes: number[] = []
  readonly #segments: (Segment | null)[] = []
  readonly #offsets: number[] = []
  readonly #sizes: number[] = []
  readonly #checksums: number[] = []
  /** Records before this array position have been dropped. */
  #head = 0
  #bytes = 0

  /** The number of records. */
  get count(): number {
    return this.#firstIndexes.length - this.#head
  }

  /** The total size of the records. */
  get bytes(): number {
    return this.#bytes
  }

  /** The first index of the newest record, or 0 if there is none. */
  get lastFirstIndex(): number {
    return this.count === 0 ? 0 : this.#firstIndexes[this.#firstIndexes.length - 1]!
  }

  add(firstIndex: number, segment: Segment | null, { offset, bytes, checksum }: RecordExtent): void {
    this.#firstIndexes.push(firstIndex)
    this.#segments.push(null)
    this.#offsets.push(offset)
    this.#sizes.push(bytes)
    this.#checksums.push(checksum)
    this.#bytes += bytes
    this.#assign(this.#segments.length - 1, segment)
  }

  #assign(at: number, segment: Segment | null): void {
    const bytes = this.#sizes[at]! + directoryBytes
    const before = this.#segments[at]
    if (before) {
      before.liveBytes -= bytes
      invariant(before.liveBytes >= 0, 'A segment must not release more than its live records')
    }
    if (segment) segment.liveBytes += bytes
    this.#segments[at] = segment
  }

  #release(at: number): void {
    this.#bytes -= this.#sizes[at]!
    this.#assign(at, null)
  }

  get #columns(): unknown[][] {
    return [this.#firstIndexes, this.#segments, this.#offsets, this.#sizes, this.#checksums]
  }

  /** Removes the records that start at or after `index`. */
  truncate(index: number): void {
    let end = this.#firstIndexes.length
    while (end > this.#head && this.#firstIndexes[end - 1]! >= index) this.#release(--end)
    for (const column of this.#columns) column.length = end
  }

  /** Removes the records that end before `index`, that is, all before the last one that starts at or before it. */
  dropBefore(index: number): void {
    const kept = this.#position(index)
    while (this.#head < kept) this.#release(this.#head++)
    if (this.#head <= this.#firstIndexes.length / 2) return
    for (const column of this.#columns) column.splice(0, this.#head)
    this.#head = 0
  }

  /** Points a record at its copy, or with null at nothing. Does nothing if the record was removed in the meantime. */
  move(record: StoredRecord, segment: Segment | null, offset: number): void {
    const at = this.#position(record.firstIndex)
    if (this.#segments[at] !== record.segment || this.#offsets[at] !== record.offset) return
    this.#assign(at, segment)
    this.#offsets[at] = offset
  }

  /** Yields the record that contains `index` and all later ones. The table must not change in the meantime. */
  *recordsFrom(index: number): Generator<StoredRecord> {
    for (let at = this.#position(index); at < this.#firstIndexes.length; at++) yield this.#record(at)
  }

  hasRecordIn(segment: Segment): boolean {
    return this.#segments.includes(segment)
  }

  recordsIn(segment: Segment): StoredRecord[] {
    const records: StoredRecord[] = []
    for (let at = this.#segments.indexOf(segment); at >= 0; at = this.#segments.indexOf(segment, at + 1))
      records.push(this.#record(at))
    return records
  }

  #record(at: number): StoredRecord {
    return {
      firstIndex: this.#firstIndexes[at]!,
      segment: this.#segments[at] ?? null,
      offset: this.#offsets[at]!,
      bytes: this.#sizes[at]!,
      checksum: this.#checksums[at]!,
    }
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
