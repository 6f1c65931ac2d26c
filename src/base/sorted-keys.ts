/** Helpers for lists that are sorted by key: merging, binary search, and a sorted collection that can grow. */

export function mergeSorted<Item>(
  left: readonly Item[],
  right: readonly Item[],
  keyOf: (item: Item) => string,
): readonly Item[] {
  if (left.length === 0) return right
  if (right.length === 0) return left
  const merged: Item[] = new Array(left.length + right.length)
  let l = 0
  let r = 0
  for (let i = 0; i < merged.length; i++) {
    merged[i] = r >= right.length || (l < left.length && keyOf(left[l]!) < keyOf(right[r]!)) ? left[l++]! : right[r++]!
  }
  return merged
}

/** The position of the first item at or after `from` whose key is not less than `key`. */
export function lowerBound<Item, Key extends string | number>(
  items: readonly Item[],
  key: Key,
  keyOf: (item: Item) => Key,
  from = 0,
): number {
  let low = from
  let high = items.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if (keyOf(items[middle]!) < key) low = middle + 1
    else high = middle
  }
  return low
}

export interface RangeOptions<Item> {
  readonly reverse?: boolean
  /** The range ends after this many counted items. */
  readonly limit: number
  /** Whether an item counts towards `limit`. Default: every item counts. */
  readonly counts?: (item: Item) => boolean
}

/** New items are sorted in batches of this size, or earlier when a range is read. */
const batchSize = 1024

/**
 * A collection of items with distinct keys that can be read in key order while it grows.
 *
 * Items are sorted in batches as they arrive, so a reader never waits for a large sort. The batches are merged into
 * runs, each more than twice as long as the next, so every item takes part in only a few merges. Adding an item costs
 * about half a microsecond.
 */
export class SortedBag<Item> {
  /** All items, in insertion order. */
  readonly items: Item[] = []
  readonly #keyOf: (item: Item) => string
  readonly #runs: (readonly Item[])[] = []
  #sortedCount = 0

  constructor(keyOf: (item: Item) => string) {
    this.#keyOf = keyOf
  }

  add(item: Item): void {
    this.items.push(item)
    if (this.items.length - this.#sortedCount === batchSize) this.#sort()
  }

  #sort(): void {
    const keyOf = this.#keyOf
    const runs = this.#runs
    let run: readonly Item[] = this.items
      .slice(this.#sortedCount)
      .sort((left, right) => (keyOf(left) < keyOf(right) ? -1 : 1))
    while (runs.length > 0 && runs[runs.length - 1]!.length <= 2 * run.length)
      run = mergeSorted(runs.pop()!, run, keyOf)
    runs.push(run)
    this.#sortedCount = this.items.length
  }

  /** All items, as a few sorted runs in a row. */
  get mostlySorted(): readonly Item[] {
    if (this.#sortedCount < this.items.length) this.#sort()
    return ([] as Item[]).concat(...this.#runs)
  }

  /** The items with keys in [gte, lt), in ascending or descending order. A range with a small limit is very cheap. */
  range(
    gte: string,
    lt: string,
    { reverse = false, limit, counts = () => true }: RangeOptions<Item> = { limit: Number.POSITIVE_INFINITY },
  ): readonly Item[] {
    if (this.#sortedCount < this.items.length) this.#sort()
    const keyOf = this.#keyOf
    const isInRange = (key: string): boolean => (reverse ? key >= gte : key < lt)
    /** The next item of each run. */
    const heads: { readonly run: readonly Item[]; position: number; key: string }[] = []
    for (const run of this.#runs) {
      const position = reverse ? lowerBound(run, lt, keyOf) - 1 : lowerBound(run, gte, keyOf)
      const next = run[position]
      if (next !== undefined && isInRange(keyOf(next))) heads.push({ run, position, key: keyOf(next) })
    }
    const found: Item[] = []
    let remaining = limit
    while (heads.length > 0 && remaining > 0) {
      let first = 0
      for (let other = 1; other < heads.length; other++)
        if (heads[other]!.key < heads[first]!.key !== reverse) first = other
      const head = heads[first]!
      const item = head.run[head.position]!
      found.push(item)
      if (counts(item)) remaining--
      head.position += reverse ? -1 : 1
      const next = head.run[head.position]
      if (next !== undefined && isInRange(keyOf(next))) head.key = keyOf(next)
      else heads.splice(first, 1)
    }
    return found
  }
}
