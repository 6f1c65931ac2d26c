/**
 * KeyTable is the hash table that assigns a number to each key of a map buffer, in order of first appearance. A key is
 * encoded when it is emitted and appended to one buffer, from which it is later sorted and written without being moved.
 *
 * A Map would be slower. The emitted strings are new, so V8 hashes and compares them in its runtime, and every garbage
 * collection copies those that are retained. Here most of the time is spent waiting for memory, so the table is kept
 * small: it uses open addressing with linear probing and is at most three quarters full.
 *
 * Invariants:
 * 1. Keys are equal when their bytes are equal.
 * 2. Each table has a random hash seed, so an attacker cannot choose inputs that collide.
 */

import type { JobKey } from '../api/job.js'
import { ByteBuilder } from '../util/byte-builder.js'
import { type KeySpans, orderOfKeys } from '../util/byte-order.js'
import { keyTooLarge, maxKeyBytes } from './buffered-pairs.js'

export class KeyTable {
  readonly #seed = (Math.random() * 0x100000000) | 0
  readonly #bytes = new ByteBuilder(64 * 1024)
  #spans: KeySpans = new Uint32Array(2048)
  #size = 0
  /** Two elements for each slot: the key's hash, and its number plus 1. The second is 0 in a free slot. */
  #slots = new Int32Array(4096)
  readonly #maxKeyBytes: number

  constructor(keyLimit = maxKeyBytes) {
    this.#maxKeyBytes = keyLimit
  }

  get size(): number {
    return this.#size
  }

  /** The total size of all keys. */
  get keyBytes(): number {
    return this.#bytes.length
  }

  get bytes(): Uint8Array {
    return this.#bytes.view()
  }

  /** The offsets of the keys in `bytes`. */
  get spans(): KeySpans {
    return this.#spans
  }

  /** Returns the bytes of a key, as a view that the next key may invalidate. */
  keyOf(number: number): Uint8Array {
    return this.bytes.subarray(this.#spans[2 * number], this.#spans[2 * number + 1])
  }

  /** Returns the number of a key. A new key is added and gets the previous `size` as its number. */
  numberOf(key: JobKey): number {
    // Checked before memory is allocated: every character takes at least one byte.
    if (key.length > this.#maxKeyBytes) throw keyTooLarge()
    const bytes = this.#bytes
    const start = bytes.length
    if (typeof key === 'string') bytes.utf8(key)
    else bytes.raw(key)
    const length = bytes.length - start
    if (length > this.#maxKeyBytes) {
      bytes.truncate(start)
      throw keyTooLarge()
    }
    const hash = bytes.hashFrom(start, this.#seed)
    const slots = this.#slots
    const spans = this.#spans
    const mask = slots.length - 1
    for (let at = (hash * 2) & mask; ; at = (at + 2) & mask) {
      const number = (slots[at + 1] as number) - 1
      if (number < 0) {
        slots[at] = hash
        slots[at + 1] = this.#size + 1
        return this.#add(start)
      }
      if (slots[at] !== hash) continue
      const known = spans[2 * number] as number
      if ((spans[2 * number + 1] as number) - known === length && bytes.isRepeated(known, start)) {
        bytes.truncate(start)
        return number
      }
    }
  }

  #add(start: number): number {
    const number = this.#size++
    if (2 * number === this.#spans.length) {
      const spans = new Uint32Array(2 * this.#spans.length)
      spans.set(this.#spans)
      this.#spans = spans
    }
    this.#spans[2 * number] = start
    this.#spans[2 * number + 1] = this.#bytes.length
    if (this.#size * 8 > this.#slots.length * 3) this.#grow()
    return number
  }

  #grow(): void {
    const old = this.#slots
    const slots = new Int32Array(2 * old.length)
    const mask = slots.length - 1
    for (let from = 0; from < old.length; from += 2) {
      if (old[from + 1] === 0) continue
      const hash = old[from] as number
      let at = (hash * 2) & mask
      while (slots[at + 1] !== 0) at = (at + 2) & mask
      slots[at] = hash
      slots[at + 1] = old[from + 1] as number
    }
    this.#slots = slots
  }

  /** Returns the numbers of all keys, in byte order of the keys. */
  order(): Uint32Array {
    return orderOfKeys(this.bytes, this.#spans, this.#size)
  }

  clear(): void {
    this.#bytes.reset()
    this.#slots.fill(0)
    this.#size = 0
  }
}
