/**
 * IdMap is a hash table for in-flight items, keyed by an incrementing id. Use it instead of a Map or Set wherever every
 * operation adds and removes an entry.
 *
 * Under such churn, V8 gives a Map or Set a new backing table every few operations, and the old table points to the new
 * one for the benefit of live iterators. Once one table reaches the old generation, which any full collection causes,
 * each table keeps its successor and all of that table's entries alive. Every minor collection then copies nearly
 * everything and takes ten times as long.
 *
 * Invariants:
 * 1. The map holds no reference to a deleted value, and no table refers to another.
 * 2. `#slotOf` finds every stored id: there is no empty slot between an id's home slot and the slot that holds it.
 */

/** Must be a power of two. */
const initialCapacity = 16
/**
 * A table does not shrink below this size. Concurrent calls that share a request begin and end together, so a smaller
 * table would grow and shrink again for every request.
 */
const keptCapacity = 1024
/**
 * The multiplier that scatters consecutive ids (Knuth, vol. 3, 6.4). If they occupied adjacent slots, each deletion
 * would have to scan the whole run after it.
 */
const goldenRatio = 0x9e3779b1
/** Marks an empty slot. Ids are never negative. */
const emptySlot = -1

const homeSlot = (id: number): number => Math.imul(id, goldenRatio) >>> 8

export class IdMap<Value extends {}> {
  #ids: number[] = new Array(initialCapacity).fill(emptySlot)
  #values: (Value | undefined)[] = new Array(initialCapacity).fill(undefined)
  #size = 0

  get size(): number {
    return this.#size
  }

  /** The slot that holds an id, or the empty slot where it would be inserted. */
  #slotOf(id: number): number {
    const ids = this.#ids
    const mask = ids.length - 1
    let slot = homeSlot(id) & mask
    while (ids[slot] !== id && ids[slot] !== emptySlot) slot = (slot + 1) & mask
    return slot
  }

  has(id: number): boolean {
    return this.#ids[this.#slotOf(id)] === id
  }

  get(id: number): Value | undefined {
    return this.#values[this.#slotOf(id)]
  }

  /** Stores a value under an id, which must be a non-negative integer. */
  set(id: number, value: Value): void {
    const slot = this.#slotOf(id)
    this.#values[slot] = value
    if (this.#ids[slot] === id) return
    this.#ids[slot] = id
    if (++this.#size * 2 > this.#ids.length) this.#resize(this.#ids.length * 2)
  }

  #resize(capacity: number): void {
    const ids = this.#ids
    const values = this.#values
    this.#ids = new Array(capacity).fill(emptySlot)
    this.#values = new Array(capacity).fill(undefined)
    for (let oldSlot = 0; oldSlot < ids.length; oldSlot++) {
      if (ids[oldSlot] === emptySlot) continue
      const slot = this.#slotOf(ids[oldSlot]!)
      this.#ids[slot] = ids[oldSlot]!
      this.#values[slot] = values[oldSlot]
    }
  }

  /** Removes and returns the value of an id, or returns undefined if there is none. */
  take(id: number): Value | undefined {
    const ids = this.#ids
    const values = this.#values
    const mask = ids.length - 1
    let hole = this.#slotOf(id)
    const value = values[hole]
    if (ids[hole] === emptySlot) return undefined
    this.#size--
    // A later entry moves into the hole if the hole is between its home slot and its current slot (Knuth, vol. 3, 6.4,
    // algorithm R).
    for (let slot = (hole + 1) & mask; ids[slot] !== emptySlot; slot = (slot + 1) & mask) {
      if (((slot - homeSlot(ids[slot]!)) & mask) < ((slot - hole) & mask)) continue
      ids[hole] = ids[slot]!
      values[hole] = values[slot]
      hole = slot
    }
    ids[hole] = emptySlot
    values[hole] = undefined
    // Shrink after a burst, so that iterating over the values does not stay expensive.
    if (this.#size * 8 < ids.length && ids.length > keptCapacity) this.#resize(ids.length / 2)
    return value
  }

  /** A copy of the current values, in no particular order. */
  values(): Value[] {
    return this.#values.filter((value) => value !== undefined)
  }

  /** A copy of the current values, sorted by id. */
  inOrder(): Value[] {
    const ids = this.#ids.filter((id) => id !== emptySlot)
    return ids.sort((left, right) => left - right).map((id) => this.get(id)!)
  }

  clear(): void {
    this.#ids = new Array(initialCapacity).fill(emptySlot)
    this.#values = new Array(initialCapacity).fill(undefined)
    this.#size = 0
  }
}
