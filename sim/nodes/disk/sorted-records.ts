/**
 * Keys and values in byte order, with copy-on-write snapshots.
 *
 * Invariants:
 * 1. Keys are latin1 strings with one code unit per byte, so string order equals byte order.
 * 2. The contents of a snapshot never change.
 */

/** The contents of a database at one point in time. */
export interface RecordView {
  readonly keys: readonly string[]
  readonly values: readonly Uint8Array[]
}

/** Returns the first position whose key is greater than or equal to `key`. */
export function lowerBoundOf(keys: readonly string[], key: string): number {
  let low = 0
  let high = keys.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if (keys[middle]! < key) low = middle + 1
    else high = middle
  }
  return low
}

export function valueIn({ keys, values }: RecordView, key: string): Uint8Array | undefined {
  const position = lowerBoundOf(keys, key)
  return keys[position] === key ? values[position] : undefined
}

export class SortedRecords {
  #keys: string[] = []
  #values: Uint8Array[] = []
  /** True while a snapshot shares the arrays, which must then be copied before a write. */
  #shared = false

  get size(): number {
    return this.#keys.length
  }

  get(key: string): Uint8Array | undefined {
    return valueIn({ keys: this.#keys, values: this.#values }, key)
  }

  view(): RecordView {
    this.#shared = true
    return { keys: this.#keys, values: this.#values }
  }

  #own(): void {
    if (!this.#shared) return
    this.#keys = this.#keys.slice()
    this.#values = this.#values.slice()
    this.#shared = false
  }

  put(key: string, value: Uint8Array): void {
    this.#own()
    const keys = this.#keys
    if (keys.length === 0 || keys[keys.length - 1]! < key) {
      keys.push(key)
      this.#values.push(value)
      return
    }
    const position = lowerBoundOf(keys, key)
    if (keys[position] === key) this.#values[position] = value
    else {
      keys.splice(position, 0, key)
      this.#values.splice(position, 0, value)
    }
  }

  delete(key: string): void {
    const position = lowerBoundOf(this.#keys, key)
    if (this.#keys[position] !== key) return
    this.#own()
    this.#keys.splice(position, 1)
    this.#values.splice(position, 1)
  }

  /** Returns an independent copy. */
  clone(): SortedRecords {
    const copy = new SortedRecords()
    copy.#keys = this.#keys.slice()
    copy.#values = this.#values.slice()
    return copy
  }
}

export interface BatchOperation {
  readonly key: string
  /** The new value, or null for a delete. */
  readonly value: Uint8Array | null
}
