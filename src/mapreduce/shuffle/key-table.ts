/**
 * KeyTable is the hash table that assigns a number to each key of a map buffer, in order of first appearance. A key is
 * encoded when it is emitted and appended to one buffer, from which it is later sorted and written without being moved.
 *
 * A Map would be slower. The emitted strings are new, so V8 hashes and compares them in its runtime, and every garbage
 * collection copies those that are retained. Here most of the time is spent waiting for memory, so a short ASCII key is
 * also packed into its slot, where one memory access finds it. The table uses open addressing with linear probing and
 * is at most three quarters full.
 *
 * Invariants:
 * 1. Keys are equal when their bytes are equal. A table receives given bytes either always as a string, or never.
 * 2. Each table has a random hash seed, so an attacker cannot choose inputs that collide.
 */

import { ByteBuilder } from '../../base/values/byte-builder.js'
import type { JobKey } from '../api/job.js'
import { type KeySpans, orderOfKeys } from '../util/byte-order.js'
import { keyTooLarge, maxKeyBytes } from './buffered-pairs.js'

/** The number of characters that fit into the three words of a slot. */
const maxPackedLength = 12

export class KeyTable {
  readonly #seed = (Math.random() * 0x100000000) | 0
  readonly #bytes: ByteBuilder
  #spans: KeySpans = new Uint32Array(2048)
  #size = 0
  /**
   * Four elements for each slot: three words, and the key's number plus 1, which is 0 in a free slot. The words of a
   * packed key are its characters, each with the top bit set. Those of any other key are its hash, its length, and 1.
   */
  #slots = new Int32Array(8192)
  readonly #maxKeyBytes: number

  constructor(keyLimit = maxKeyBytes, bytes = new ByteBuilder()) {
    this.#bytes = bytes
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
    if (typeof key !== 'string' || key.length > maxPackedLength) return this.#numberOfUnpacked(key)
    let first = 0
    let second = 0
    let third = 0
    for (let index = 0; index < key.length; index++) {
      const code = key.charCodeAt(index)
      if (code > 0x7f) return this.#numberOfUnpacked(key)
      third = (third << 8) | (second >>> 24)
      second = (second << 8) | (first >>> 24)
      first = (first << 8) | code | 0x80
    }
    const slots = this.#slots
    const mask = slots.length - 1
    let at = this.#slotOf(first, second, third) & mask
    for (; slots[at + 3] !== 0; at = (at + 4) & mask)
      if (slots[at] === first && slots[at + 1] === second && slots[at + 2] === third) return slots[at + 3]! - 1
    const start = this.#bytes.length
    this.#bytes.utf8(key)
    return this.#add(start, at, first, second, third)
  }

  #numberOfUnpacked(key: JobKey): number {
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
    const mask = slots.length - 1
    let at = this.#slotOf(hash, length, 1) & mask
    for (; slots[at + 3] !== 0; at = (at + 4) & mask) {
      if (slots[at] !== hash || slots[at + 1] !== length || slots[at + 2] !== 1) continue
      const number = slots[at + 3]! - 1
      if (!bytes.isRepeated(this.#spans[2 * number]!, start)) continue
      bytes.truncate(start)
      return number
    }
    return this.#add(start, at, hash, length, 1)
  }

  /** Hashes the words of a slot to a multiple of four. */
  #slotOf(first: number, second: number, third: number): number {
    let hash = Math.imul(this.#seed ^ first, 0x9e3779b1)
    hash = Math.imul(hash ^ (hash >>> 15) ^ second, 0x85ebca6b)
    hash = Math.imul(hash ^ (hash >>> 15) ^ third, 0xc2b2ae35)
    return (hash ^ (hash >>> 15)) << 2
  }

  /** Adds the key that was appended at `start`, in the free slot `at`. */
  #add(start: number, at: number, first: number, second: number, third: number): number {
    const number = this.#size++
    if (2 * number === this.#spans.length) {
      const spans = new Uint32Array(2 * this.#spans.length)
      spans.set(this.#spans)
      this.#spans = spans
    }
    this.#spans[2 * number] = start
    this.#spans[2 * number + 1] = this.#bytes.length
    const slots = this.#slots
    slots[at] = first
    slots[at + 1] = second
    slots[at + 2] = third
    slots[at + 3] = number + 1
    if (this.#size * 16 > slots.length * 3) this.#grow()
    return number
  }

  #grow(): void {
    const old = this.#slots
    const slots = new Int32Array(2 * old.length)
    const mask = slots.length - 1
    for (let from = 0; from < old.length; from += 4) {
      if (old[from + 3] === 0) continue
      let at = this.#slotOf(old[from]!, old[from + 1]!, old[from + 2]!) & mask
      while (slots[at + 3] !== 0) at = (at + 4) & mask
      for (let word = 0; word < 4; word++) slots[at + word] = old[from + word]!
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
