/**
 * Owns the core's view of the log: the terms of all entries, run-length encoded, and the newest entries themselves.
 *
 * 1. The term is known for every index from the snapshot's to the last, and never decreases from one index to the next.
 *    `termAt` never needs to read from disk.
 * 2. The in-memory tail is contiguous, from `tailFirstIndex` to `lastIndex`. It is empty after a restart.
 * 3. Truncation shortens the terms and the tail together (hazard D2.16).
 * 4. `evict` limits the tail's size in bytes. It drops entries from the front, and only up to the index that its caller
 *    allows.
 * 5. The tail keeps alive little more than it counts, because its entries share memory only with their neighbors.
 */
import { ownBytes } from '../base/bytes.js'
import { CorruptionError } from '../base/errors.js'
import { invariant } from './invariant.js'
import { type Entry, EntryKind, type TermRun } from './types.js'

/** The bytes that each entry counts for in addition to its data, so that limits also apply to empty entries. */
export const entryOverheadBytes = 32

/** The size of an entry for the limits on what is sent, stored and uncommitted. */
export function entryBytes(entry: Entry): number {
  return entry.data.length + entryOverheadBytes
}

/** The memory of an entry in the tail. Its objects outweigh the data of a small write. */
export function tailBytesOf(entry: Entry): number {
  return entry.data.length + 176
}

/** The size of the blocks into which the data of small entries is copied. */
const blockBytes = 32 * 1024
/** Larger data gets memory of its own, so that at most an eighth of a block stays unused. */
const maxSharedBytes = blockBytes / 8

/** The placeholder for an evicted entry until the array is compacted. */
const evicted: Entry = { term: 0, index: 0, kind: EntryKind.noop, data: new Uint8Array(0) }
/** Compacting the array copies the remaining entries, which is not worthwhile for fewer free slots than this. */
const minReclaimedSlots = 256

export interface RaftLogOptions {
  readonly terms: readonly TermRun[]
  readonly lastIndex: number
  readonly snapshotIndex: number
  readonly snapshotTerm: number
}

export class RaftLog {
  // These are parallel arrays rather than an array of objects, because `termAt` is called for every entry of an
  // overlapping append.
  readonly #runTerms: number[] = []
  readonly #runFirstIndexes: number[] = []
  #snapshotIndex: number
  #snapshotTerm: number
  #lastIndex: number
  #tail: Entry[] = []
  /** The slots of `#tail` before this one have been evicted. */
  #tailHead = 0
  #tailFirstIndex: number
  #tailBytes = 0
  #block = Buffer.alloc(0)
  #blockUsed = 0

  constructor(options: RaftLogOptions) {
    this.#snapshotIndex = options.snapshotIndex
    this.#snapshotTerm = options.snapshotTerm
    this.#lastIndex = options.lastIndex
    this.#tailFirstIndex = options.lastIndex + 1
    this.#loadTerms(options.terms)
  }

  /** Loads the term runs after the snapshot. Throws CorruptionError if no valid log could have these terms. */
  #loadTerms(terms: readonly TermRun[]): void {
    const first = this.#snapshotIndex + 1
    if (this.#lastIndex < this.#snapshotIndex)
      throw new CorruptionError(
        `The log ends at ${this.#lastIndex}, before its Raft snapshot at ${this.#snapshotIndex}`,
      )
    let previousFirstIndex = 0
    let previousTerm = 0
    for (const { term, firstIndex } of terms) {
      if (firstIndex <= previousFirstIndex || term < Math.max(1, previousTerm) || firstIndex > this.#lastIndex) {
        throw new CorruptionError(`The run of term ${term} from index ${firstIndex} does not fit in the log`)
      }
      previousFirstIndex = firstIndex
      if (term === previousTerm && this.#runTerms.length > 0) continue
      previousTerm = term
      if (firstIndex <= first) {
        this.#runTerms.length = 0
        this.#runFirstIndexes.length = 0
      }
      this.#runTerms.push(term)
      this.#runFirstIndexes.push(Math.max(firstIndex, first))
    }
    if (this.#lastIndex < first) {
      this.#runTerms.length = 0
      this.#runFirstIndexes.length = 0
      return
    }
    if (this.#runFirstIndexes[0] !== first) throw new CorruptionError(`The log has no term for index ${first}`)
    if (this.#runTerms[0]! < this.#snapshotTerm)
      throw new CorruptionError(
        `The log's first term ${this.#runTerms[0]} is below the Raft snapshot's term ${this.#snapshotTerm}`,
      )
  }

  get lastIndex(): number {
    return this.#lastIndex
  }

  get lastTerm(): number {
    return this.#runTerms.length === 0 ? this.#snapshotTerm : this.#runTerms[this.#runTerms.length - 1]!
  }

  get snapshotIndex(): number {
    return this.#snapshotIndex
  }

  /** The first index held in memory, or the last index + 1 if the tail is empty. */
  get tailFirstIndex(): number {
    return this.#tailFirstIndex
  }

  /** The memory of the entries in the tail. */
  get tailBytes(): number {
    return this.#tailBytes
  }

  /** The position of the run that contains an index, which must be after the snapshot and within the log. */
  #runOf(index: number): number {
    const firstIndexes = this.#runFirstIndexes
    let high = firstIndexes.length - 1
    if (index >= firstIndexes[high]!) return high
    let low = 0
    while (low < high) {
      const middle = (low + high + 1) >>> 1
      if (firstIndexes[middle]! <= index) low = middle
      else high = middle - 1
    }
    return low
  }

  /** The term at an index, including the snapshot's index. Undefined before the snapshot and beyond the last entry. */
  termAt(index: number): number | undefined {
    if (index > this.#lastIndex || index < this.#snapshotIndex) return undefined
    if (index === this.#snapshotIndex) return this.#snapshotTerm
    return this.#runTerms[this.#runOf(index)]!
  }

  /**
   * The first index of the run that contains `index`. If the run began before the snapshot, it is the index after the
   * snapshot.
   */
  firstIndexOfRun(index: number): number {
    if (index <= this.#snapshotIndex) return index
    return this.#runFirstIndexes[this.#runOf(index)]!
  }

  /**
   * The largest index up to `limit` whose term is at most `term`. If there is none from the snapshot on, the result is
   * an index before the snapshot.
   */
  lastIndexWithTermAtMost(term: number, limit: number): number {
    const last = Math.min(limit, this.#lastIndex)
    if (last > this.#snapshotIndex) {
      for (let run = this.#runOf(last); run >= 0; run--) {
        if (this.#runTerms[run]! > term) continue
        const end = run + 1 < this.#runFirstIndexes.length ? this.#runFirstIndexes[run + 1]! - 1 : this.#lastIndex
        return Math.min(last, end)
      }
    }
    const atSnapshot = Math.min(last, this.#snapshotIndex)
    return this.#snapshotTerm <= term ? atSnapshot : Math.min(atSnapshot, this.#snapshotIndex - 1)
  }

  append(entry: Entry): void {
    invariant(entry.index === this.#lastIndex + 1, 'An entry must be appended immediately after the last entry')
    if (entry.term !== this.lastTerm || this.#runTerms.length === 0) {
      invariant(entry.term >= this.lastTerm, 'Terms in the log must not decrease')
      this.#runTerms.push(entry.term)
      this.#runFirstIndexes.push(entry.index)
    }
    const { term, index, kind, data } = entry
    this.#tail.push({ term, index, kind, data: this.#keep(data) })
    this.#tailBytes += tailBytesOf(entry)
    this.#lastIndex = index
  }

  /** Entries are evicted in order, so they can share blocks. That saves each write an allocation in each replica. */
  #keep(data: Uint8Array): Uint8Array {
    if (data.length === 0) return evicted.data
    if (data.length > maxSharedBytes) return ownBytes(data)
    if (this.#blockUsed + data.length > this.#block.length) {
      this.#block = Buffer.allocUnsafeSlow(blockBytes)
      this.#blockUsed = 0
    }
    const start = this.#blockUsed
    this.#block.set(data, start)
    this.#blockUsed += data.length
    return this.#block.subarray(start, this.#blockUsed)
  }

  /** Discards all entries from an index on. */
  truncate(fromIndex: number): void {
    invariant(
      fromIndex > this.#snapshotIndex && fromIndex <= this.#lastIndex,
      'Only entries after the Raft snapshot may be truncated',
    )
    while (this.#runFirstIndexes.length > 0 && this.#runFirstIndexes[this.#runFirstIndexes.length - 1]! >= fromIndex) {
      this.#runFirstIndexes.pop()
      this.#runTerms.pop()
    }
    this.#lastIndex = fromIndex - 1
    if (fromIndex <= this.#tailFirstIndex) {
      this.#tail = []
      this.#tailHead = 0
      this.#tailBytes = 0
      this.#tailFirstIndex = fromIndex
      return
    }
    const keptSlots = this.#tailHead + (fromIndex - this.#tailFirstIndex)
    for (let slot = keptSlots; slot < this.#tail.length; slot++) this.#tailBytes -= tailBytesOf(this.#tail[slot]!)
    this.#tail.length = keptSlots
  }

  /**
   * The entries from `firstIndex` to `lastIndex`, up to `maxBytes` but at least one. Empty if the first is not in
   * memory.
   */
  entries(firstIndex: number, lastIndex: number, maxBytes: number): Entry[] {
    const last = Math.min(lastIndex, this.#lastIndex)
    if (firstIndex < this.#tailFirstIndex || firstIndex > last) return []
    const start = this.#tailHead + (firstIndex - this.#tailFirstIndex)
    const limit = this.#tailHead + (last - this.#tailFirstIndex) + 1
    let end = start
    let bytes = 0
    while (end < limit) {
      bytes += entryBytes(this.#tail[end]!)
      if (bytes > maxBytes && end > start) break
      end++
    }
    return this.#tail.slice(start, end)
  }

  /** The total bytes of the in-memory entries from `firstIndex` to `lastIndex`. */
  bytesBetween(firstIndex: number, lastIndex: number): number {
    const last = Math.min(lastIndex, this.#lastIndex)
    let bytes = 0
    for (let index = Math.max(firstIndex, this.#tailFirstIndex); index <= last; index++) {
      bytes += entryBytes(this.#tail[this.#tailHead + (index - this.#tailFirstIndex)]!)
    }
    return bytes
  }

  /**
   * Discards the entries up to `index`, so that the log starts after it. An index before the current start is ignored.
   */
  compact(index: number): void {
    invariant(index <= this.#lastIndex, 'Only entries that are in the log may be compacted')
    if (index <= this.#snapshotIndex) return
    this.#snapshotTerm = this.termAt(index)!
    const dropped = index === this.#lastIndex ? this.#runTerms.length : this.#runOf(index + 1)
    this.#runTerms.splice(0, dropped)
    this.#runFirstIndexes.splice(0, dropped)
    if (this.#runFirstIndexes.length > 0) this.#runFirstIndexes[0] = index + 1
    this.#snapshotIndex = index
    while (this.#tailFirstIndex <= index) this.#evictFirst()
    this.#reclaim()
  }

  /**
   * Replaces the log up to `index` with a snapshot. Later entries are kept only if this log has an entry with the same
   * index and term (hazard D6.47). Returns whether they were kept.
   */
  restore(index: number, term: number): boolean {
    if (this.termAt(index) === term) {
      this.compact(index)
      return true
    }
    this.#runTerms.length = 0
    this.#runFirstIndexes.length = 0
    this.#snapshotIndex = index
    this.#snapshotTerm = term
    this.#lastIndex = index
    this.#tail = []
    this.#tailHead = 0
    this.#tailBytes = 0
    this.#tailFirstIndex = index + 1
    return false
  }

  /** Drops entries from the front, up to and including `limitIndex`, until the tail is within `maxBytes`. */
  evict(limitIndex: number, maxBytes: number): void {
    if (this.#tailBytes <= maxBytes) return
    const limit = Math.min(limitIndex, this.#lastIndex)
    while (this.#tailBytes > maxBytes && this.#tailFirstIndex <= limit) {
      this.#evictFirst()
    }
    this.#reclaim()
  }

  #evictFirst(): void {
    // After a restart the tail is empty and starts after the last index.
    if (this.#tailHead < this.#tail.length) {
      this.#tailBytes -= tailBytesOf(this.#tail[this.#tailHead]!)
      this.#tail[this.#tailHead] = evicted
      this.#tailHead++
    }
    this.#tailFirstIndex++
  }

  #reclaim(): void {
    if (this.#tailHead >= minReclaimedSlots && this.#tailHead * 2 >= this.#tail.length) {
      this.#tail = this.#tail.slice(this.#tailHead)
      this.#tailHead = 0
    }
  }
}
