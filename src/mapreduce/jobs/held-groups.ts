/**
 * HeldGroups keeps a running total for each key of a TaskMapper.
 *
 * Invariant: its memory is bounded, because it emits all totals when it is full. The job's `combine` merges the rest.
 */
import { KeyTable } from '../shuffle/key-table.js'
import { requireKey } from '../shuffle/map-buffer.js'

/** V8 copies a slice of up to this length. */
const maxCopiedLength = 12
const maxGroups = 8192
const maxKeyBytes = 1024 * 1024

export class HeldGroups<Total> {
  readonly #table = new KeyTable()
  readonly #create: () => Total
  readonly #emit: (key: string, total: Total) => void
  readonly #keys: string[] = []
  readonly #totals: Total[] = []
  #isFull = false

  constructor(create: () => Total, emit: (key: string, total: Total) => void) {
    this.#create = create
    this.#emit = emit
  }

  /** Returns the total of a key, which the caller must update before the next call. */
  totalOf(key: string): Total {
    if (this.#isFull) this.flush()
    requireKey(key, false)
    const number = this.#table.numberOf(key)
    return number < this.#totals.length ? this.#totals[number]! : this.#add(key)
  }

  #add(key: string): Total {
    const total = this.#create()
    // A key may be a slice that keeps much of the input on the heap.
    this.#keys.push(typeof key === 'string' && key.length > maxCopiedLength ? Buffer.from(key).toString() : key)
    this.#totals.push(total)
    this.#isFull = this.#keys.length === maxGroups || this.#table.keyBytes > maxKeyBytes
    return total
  }

  flush(): void {
    for (let at = 0; at < this.#keys.length; at++) this.#emit(this.#keys[at]!, this.#totals[at]!)
    this.#table.clear()
    this.#isFull = false
    this.#keys.length = this.#totals.length = 0
  }
}
