/**
 * WatchLists: which ranges the clients of a node watch. Each client has a list of its ranges that only grows; polls of
 * all groups name it, and bring only what the node does not have of it yet.
 *
 * Invariants:
 * 1. Of each list the node has the first so many ranges, without a gap: a number says which.
 * 2. Nothing depends on what is kept here: whoever polls is told how much of its list is known, and says it again.
 * 3. A list that no poll has named for a while is forgotten, and all of them together are bounded.
 */
import { type KeyRange, RangeIndex } from '../../kv/codec/range-index.js'

/** Longer than any poll waits. */
const keptUnusedMs = 90_000
/** What a range costs beside its bytes, roughly. */
const rangeOverheadBytes = 400

export class WatchList {
  readonly ranges = new RangeIndex<null>()
  /** Takes its ranges out of the index of all. */
  readonly removals: (() => void)[] = []
  bytes = 0
  usedAtMs = 0

  get length(): number {
    return this.removals.length
  }
}

export class WatchLists {
  /** Names this life of the node. */
  readonly node: number
  /** Whose list has a range that holds a key. */
  readonly all = new RangeIndex<WatchList>()
  readonly #maxBytes: number
  readonly #lists = new Map<number, WatchList>()
  #bytes = 0
  #lookedAtMs = 0

  constructor(node: number, maxBytes: number) {
    this.node = node
    this.#maxBytes = maxBytes
  }

  /** Adds ranges, the first of which has the number `from`, to a client's list. Null: there is no more room. */
  use(id: number, from: number, ranges: readonly KeyRange[], nowMs: number): WatchList | null {
    this.#forgetUnused(nowMs)
    let list = this.#lists.get(id)
    if (list === undefined) {
      list = new WatchList()
      this.#lists.set(id, list)
    }
    list.usedAtMs = nowMs
    // What comes twice is known, and what comes too early is asked for again.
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

  #forgetUnused(nowMs: number): void {
    if (nowMs - this.#lookedAtMs < keptUnusedMs / 2) return
    this.#lookedAtMs = nowMs
    for (const [id, list] of this.#lists) {
      if (nowMs - list.usedAtMs < keptUnusedMs) continue
      this.#lists.delete(id)
      this.#bytes -= list.bytes
      for (const remove of list.removals) remove()
    }
  }
}
