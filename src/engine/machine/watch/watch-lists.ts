/**
 * WatchLists stores the key ranges that a node's clients watch. Each client has an append-only list of ranges. Its
 * polls to all groups refer to that list, and carry only the ranges that the node does not have yet.
 *
 * Invariants:
 * 1. The node holds a gapless prefix of each list, so one number describes what it has.
 * 2. This is only a cache. A poll's response reports how much of the list is known, and the client resends the rest.
 * 3. A list that no poll has used for a while is dropped, and the total size of all lists is limited.
 */
import { type KeyRange, RangeIndex } from '../../../protocol/keys/range-index.js'

/** Longer than the maximum wait of a poll. */
const idleTimeoutMs = 90_000
/** The approximate memory cost of a range beyond its keys. */
const rangeOverheadBytes = 400

export class WatchList {
  readonly ranges = new RangeIndex<null>()
  /** For each range, the function that removes it from `WatchLists.all`. */
  readonly removals: (() => void)[] = []
  bytes = 0
  usedAtMs = 0

  get length(): number {
    return this.removals.length
  }
}

export class WatchLists {
  /** Identifies this run of the node. */
  readonly node: number
  /** Maps a key to the lists that have a range containing it. */
  readonly all = new RangeIndex<WatchList>()
  readonly #maxBytes: number
  readonly #lists = new Map<number, WatchList>()
  #bytes = 0
  #lastSweepMs = 0

  constructor(node: number, maxBytes: number) {
    this.node = node
    this.#maxBytes = maxBytes
  }

  /**
   * Returns a client's list after adding `ranges`, which start at list position `from`. Returns null if the size limit
   * is reached.
   */
  use(id: number, from: number, ranges: readonly KeyRange[], nowMs: number): WatchList | null {
    this.#dropIdle(nowMs)
    let list = this.#lists.get(id)
    if (list === undefined) {
      list = new WatchList()
      this.#lists.set(id, list)
    }
    list.usedAtMs = nowMs
    // Duplicate ranges are skipped. Ranges after a gap are ignored, and the client sends them again.
    if (from > list.length) return list
    for (const range of ranges.slice(list.length - from)) {
      const bytes = range.gte.length + (range.lt?.length ?? 0) + rangeOverheadBytes
      if (this.#bytes + bytes > this.#maxBytes) return null
      list.ranges.add(range, null)
      list.removals.push(this.all.add(range, list))
      list.bytes += bytes
      this.#bytes += bytes
    }
    return list
  }

  #dropIdle(nowMs: number): void {
    if (nowMs - this.#lastSweepMs < idleTimeoutMs / 2) return
    this.#lastSweepMs = nowMs
    for (const [id, list] of this.#lists) {
      if (nowMs - list.usedAtMs < idleTimeoutMs) continue
      this.#lists.delete(id)
      this.#bytes -= list.bytes
      for (const remove of list.removals) remove()
    }
  }
}
