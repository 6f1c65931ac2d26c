/**
 * HeldGroups keeps a running total for each key of a TaskMapper.
 *
 * Invariant: its memory is bounded, because it emits all totals when it is full. The job's `combine` merges the rest.
 */
import { KeyTable } from '../shuffle/key-table.js'
import { requireKey } from '../shuffle/map-buffer.js'

const maxGroups = 8192
const maxKeyBytes = 1024 * 1024

export class HeldGroups<Total> {
  readonly #table = new KeyTable()
  readonly #create: () => Total
  readonly #emit: (key: string, total: Total) => void
  readonly #keys: string[] = []
  readonly #totals: Total[] = []

  constructor(create: () => Total, emit: (key: string, total: Total) => void) {
    this.#create = create
    this.#emit = emit
  }

  /** Returns the total of a key, which the caller must update before the next call. */
  totalOf(key: string): Total {
    if (this.#keys.length === maxGroups || this.#table.keyBytes > maxKeyBytes) this.flush()
    requireKey(key, false)
    const number = this.#table.numberOf(key)
    if (number === this.#keys.length) {
      this.#keys.push(key)
      this.#totals.push(this.#create())
    }
    return this.#totals[number]!
  }

  flush(): void {
    for (let at = 0; at < this.#keys.length; at++) this.#emit(this.#keys[at]!, this.#totals[at]!)
    this.#table.clear()
    this.#keys.length = this.#totals.length = 0
  }
}
