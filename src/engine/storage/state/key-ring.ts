/**
 * KeyRing is a hash table of items with string keys, which also visits them in a circle, in the order of their arrival.
 *
 * It stands in for a Map because V8 enters each string that a Map looks up into its table of interned strings. For keys
 * that are decoded from a request and used once, that costs more than the lookup, and lengthens every full collection.
 *
 * Invariants:
 * 1. An item is in at most one ring, and is added only if the ring lacks its key.
 * 2. The order of the visits does not depend on the hashes, so a simulation repeats whatever the seed is.
 */
import { systemRuntime } from '../../../base/runtime.js'

/** Users choose the keys, and must not be able to predict which of them collide. */
const seed = Math.floor(systemRuntime.random() * 2 ** 30)
const initialBuckets = 64

/** The fields other than `key` belong to the ring. */
export class RingItem {
  readonly key: string
  hash = 0
  chained: this | null = null
  before: this = this
  after: this = this

  constructor(key: string) {
    this.key = key
  }
}

export class KeyRing<Item extends RingItem> {
  #buckets = new Array<Item | null>(initialBuckets).fill(null)
  #size = 0
  /** The item that is visited next. A new one is placed right before it, and so is visited last. */
  #hand: Item | null = null

  get(key: string): Item | undefined {
    const hash = hashOf(key)
    let item = this.#buckets[hash & (this.#buckets.length - 1)] as Item | null
    while (item !== null && (item.hash !== hash || item.key !== key)) item = item.chained
    return item ?? undefined
  }

  add(item: Item): void {
    item.hash = hashOf(item.key)
    this.#chain(item)
    this.#hand ??= item
    const hand = this.#hand
    item.before = hand.before
    item.after = hand
    hand.before.after = item
    hand.before = item
    if (++this.#size > this.#buckets.length) this.#grow()
  }

  #chain(item: Item): void {
    const bucket = item.hash & (this.#buckets.length - 1)
    item.chained = this.#buckets[bucket] as Item | null
    this.#buckets[bucket] = item
  }

  #grow(): void {
    this.#buckets = new Array<Item | null>(4 * this.#buckets.length).fill(null)
    for (let count = 0, item = this.#hand!; count < this.#size; count++, item = item.after) this.#chain(item)
  }

  /** Removes an item that is in the ring. It then refers to no other, so keeping it keeps nothing else in memory. */
  delete(item: Item): void {
    const bucket = item.hash & (this.#buckets.length - 1)
    let previous = this.#buckets[bucket]!
    if (previous === item) this.#buckets[bucket] = item.chained
    else {
      while (previous.chained !== item) previous = previous.chained!
      previous.chained = item.chained
    }
    if (--this.#size === 0) this.#hand = null
    else if (this.#hand === item) this.#hand = item.after
    item.before.after = item.after
    item.after.before = item.before
    item.before = item.after = item
    item.chained = null
  }

  /** Returns the next item of the circle, or null if the ring is empty. */
  visit(): Item | null {
    const item = this.#hand
    if (item !== null) this.#hand = item.after
    return item
  }
}

/** The result has 30 bits, so that V8 stores it without an allocation on every platform. */
function hashOf(key: string): number {
  let hash = seed
  for (let at = 0; at < key.length; at++) {
    hash = Math.imul(hash ^ key.charCodeAt(at), 0x9e3779b1)
    hash ^= hash >>> 15
  }
  return Math.imul(hash, 0x9e3779b1) >>> 2
}
