/**
 * RangeIndex: finds the ranges that hold a key, however many there are.
 *
 * Invariant: a range lies under what all its keys begin with (commonBeginning), so that only the beginnings of a key
 * need to be looked up, and of those only the lengths that occur. Ranges that begin alike are looked at one by one.
 */
import { toLatin1 } from '../../../base/bytes.js'
import { commonBeginning } from '../sharding.js'

export interface KeyRange {
  readonly gte: Uint8Array
  /** Null: to the end. */
  readonly lt: Uint8Array | null
}

interface Entry<Item> {
  readonly gte: string
  readonly lt: string | null
  readonly item: Item
}

export class RangeIndex<Item> {
  readonly #byBeginning = new Map<string, Set<Entry<Item>>>()
  /** By length: how many beginnings have it. */
  readonly #lengths = new Map<number, number>()

  /** Returns how to take it out again. */
  add({ gte, lt }: KeyRange, item: Item): () => void {
    const beginning = toLatin1(commonBeginning(gte, lt))
    const entry = { gte: toLatin1(gte), lt: lt && toLatin1(lt), item }
    let entries = this.#byBeginning.get(beginning)
    if (entries === undefined) {
      entries = new Set()
      this.#byBeginning.set(beginning, entries)
      this.#lengths.set(beginning.length, (this.#lengths.get(beginning.length) ?? 0) + 1)
    }
    entries.add(entry)
    return () => this.#delete(beginning, entry)
  }

  #delete(beginning: string, entry: Entry<Item>): void {
    const entries = this.#byBeginning.get(beginning)
    if (!entries?.delete(entry) || entries.size > 0) return
    this.#byBeginning.delete(beginning)
    const left = this.#lengths.get(beginning.length)! - 1
    if (left > 0) this.#lengths.set(beginning.length, left)
    else this.#lengths.delete(beginning.length)
  }

  /** The items whose ranges hold the key (in latin1): one for each range. */
  find(key: string): Item[] {
    const found: Item[] = []
    for (const length of this.#lengths.keys()) {
      if (length > key.length) continue
      for (const { gte, lt, item } of this.#byBeginning.get(key.slice(0, length)) ?? [])
        if (key >= gte && (lt === null || key < lt)) found.push(item)
    }
    return found
  }
}
