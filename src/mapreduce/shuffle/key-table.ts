/**
 * KeyTable: numbers keys in the order in which they first come, for the groups of a map buffer. From its emit on a key
 * is bytes, behind those of the key before: they are sorted and written as they lie.
 *
 * Why not a Map: the strings that come are fresh ones, which V8 hashes and compares in its runtime, and those that stay
 * are copied by each garbage collection. Here most of the time goes to waiting for memory, so the table is small: open
 * addressing with linear probing, at most three quarters full.
 *
 * Invariants:
 * 1. Keys are the same when their bytes are: texts with lone surrogates are what they are written as.
 * 2. The hash starts at random for each table, so that nobody can choose inputs that collide.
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
  /** Of each place the hash and the number + 1 of the key that is there; 0 where it is free. */
  #places = new Int32Array(4096)
  readonly #maxKeyBytes: number

  constructor(mostKeyBytes = maxKeyBytes) {
    this.#maxKeyBytes = mostKeyBytes
  }

  get size(): number {
    return this.#size
  }

  /** Of all keys together. */
  get keyBytes(): number {
    return this.#bytes.length
  }

  get bytes(): Uint8Array {
    return this.#bytes.view()
  }

  /** Where in `bytes` the keys lie. */
  get spans(): KeySpans {
    return this.#spans
  }

  /** The number of a key; what `size` was before, when it is new. */
  numberOf(key: JobKey): number {
    // Before it takes memory: no character has less than a byte.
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
    const places = this.#places
    const spans = this.#spans
    const mask = places.length - 1
    for (let at = (hash * 2) & mask; ; at = (at + 2) & mask) {
      const number = (places[at + 1] as number) - 1
      if (number < 0) {
        places[at] = hash
        places[at + 1] = this.#size + 1
        return this.#add(start)
      }
      if (places[at] !== hash) continue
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
    if (this.#size * 8 > this.#places.length * 3) this.#grow()
    return number
  }

  #grow(): void {
    const old = this.#places
    const places = new Int32Array(2 * old.length)
    const mask = places.length - 1
    for (let from = 0; from < old.length; from += 2) {
      if (old[from + 1] === 0) continue
      const hash = old[from] as number
      let at = (hash * 2) & mask
      while (places[at + 1] !== 0) at = (at + 2) & mask
      places[at] = hash
      places[at + 1] = old[from + 1] as number
    }
    this.#places = places
  }

  /** The numbers of all keys, in byte order of these. */
  order(): Uint32Array {
    return orderOfKeys(this.bytes, this.#spans, this.#size)
  }

  clear(): void {
    this.#bytes.reset()
    this.#places.fill(0)
    this.#size = 0
  }
}
