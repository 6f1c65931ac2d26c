/**
 * RangeIndex finds the ranges that contain a key, without visiting every range.
 *
 * Invariant: a range is stored under the common prefix of all its keys. A lookup therefore checks only prefixes of the
 * key, and only those with a length that occurs in the index. Ranges with the same prefix are checked one by one.
 */
import { toLatin1 } from '../../base/bytes.js'
import { commonPrefix } from './sharding.js'

export interface KeyRange {
  readonly gte: Uint8Array
  /** The exclusive upper bound; null if there is none. */
  readonly lt: Uint8Array | null
}

interface Entry<Item> {
  readonly gte: string
  readonly lt: string | null
  readonly item: Item
}

export class RangeIndex<Item> {
  readonly #byPrefix = new Map<string, Set<Entry<Item>>>()
  /** The number of prefixes of each length. */
  readonly #lengths = new Map<number, number>()

  /** Adds a range, and returns a function that removes it. */
  add({ gte, lt }: KeyRange, item: Item): () => void {
    const prefix = toLatin1(commonPrefix(gte, lt))
    const entry = { gte: toLatin1(gte), lt: lt && toLatin1(lt), item }
    let entries = this.#byPrefix.get(prefix)
    if (entries === undefined) {
      entries = new Set()
      this.#byPrefix.set(prefix, entries)
      this.#lengths.set(prefix.length, (this.#lengths.get(prefix.length) ?? 0) + 1)
    }
    entries.add(entry)
    return () => this.#delete(prefix, entry)
  }

  #delete(prefix: string, entry: Entry<Item>): void {
    const entries = this.#byPrefix.get(prefix)
    if (!entries?.delete(entry) || entries.size > 0) return
    this.#byPrefix.delete(prefix)
    const left = this.#lengths.get(prefix.length)! - 1
    if (left > 0) this.#lengths.set(prefix.length, left)
    else this.#lengths.delete(prefix.length)
  }

  /** Returns one item for each range that contains the key, which is a Latin-1 string. */
  find(key: string): Item[] {
    const found: Item[] = []
    for (const length of this.#lengths.keys()) {
      if (length > key.length) continue
      for (const { gte, lt, item } of this.#byPrefix.get(key.slice(0, length)) ?? [])
        if (key >= gte && (lt === null || key < lt)) found.push(item)
    }
    return found
  }
}
