/**
 * Seeded randomness for tests. Each purpose gets its own stream, derived from a seed and a name, so that removing one
 * fault does not shift all other random values.
 *
 * The generator is sfc32 (Chris Doty-Humphrey, PractRand). It uses only 32-bit arithmetic, is fast in JavaScript, and
 * passes BigCrush.
 */

import { checkedMethods } from '../base/public-calls.js'

/** Hashes a string to 32 bits, using FNV-1a with a final avalanche step. */
function hash32(input: string, start: number): number {
  let hash = (0x811c9dc5 ^ start) >>> 0
  for (let position = 0; position < input.length; position++) {
    hash = Math.imul(hash ^ input.charCodeAt(position), 0x01000193)
  }
  hash ^= hash >>> 16
  hash = Math.imul(hash, 0x85ebca6b)
  hash ^= hash >>> 13
  hash = Math.imul(hash, 0xc2b2ae35)
  return (hash ^ (hash >>> 16)) >>> 0
}

/** A deterministic random number generator. The same seed and name always produce the same sequence. */
export class SeededRandom {
  #a: number
  #b: number
  #c: number
  #counter = 1

  /** @internal */
  constructor(seed: number, name = '') {
    const label = `${seed}/${name}`
    this.#a = hash32(label, 1)
    this.#b = hash32(label, 2)
    this.#c = hash32(label, 3)
    for (let warmUp = 0; warmUp < 12; warmUp++) this.uint32()
  }

  uint32(): number {
    const result = (this.#a + this.#b + this.#counter) | 0
    this.#counter = (this.#counter + 1) | 0
    this.#a = this.#b ^ (this.#b >>> 9)
    this.#b = (this.#c + (this.#c << 3)) | 0
    this.#c = ((this.#c << 21) | (this.#c >>> 11)) + result
    this.#c |= 0
    return result >>> 0
  }

  /** Returns a uniformly distributed number in [0, 1). */
  next = (): number => this.uint32() / 0x100000000

  /** Returns an integer from `low` to `high`, inclusive. */
  integer(low: number, high: number): number {
    return low + Math.floor(this.next() * (high - low + 1))
  }

  /** Returns a uniformly distributed number in [low, high). */
  between(low: number, high: number): number {
    return low + this.next() * (high - low)
  }

  /**
   * Returns true with the given probability. It always consumes exactly one random value, so changing a probability
   * does not shift later values.
   */
  chance(probability: number): boolean {
    return this.next() < probability
  }

  /** Returns a random element. Throws RangeError if the array is empty. */
  pick<T>(choices: readonly T[]): T {
    if (choices.length === 0) throw new RangeError('Cannot pick from an empty array')
    return choices[Math.floor(this.next() * choices.length)] as T
  }

  /** Returns a value from the exponential distribution with this mean, rounded down to an integer. */
  exponential(mean: number): number {
    return Math.floor(-Math.log(1 - this.next()) * mean)
  }

  /** Returns a new array with the items in random order. */
  shuffle<T>(items: readonly T[]): T[] {
    const result = [...items]
    for (let last = result.length - 1; last > 0; last--) {
      const other = this.integer(0, last)
      const kept = result[last] as T
      result[last] = result[other] as T
      result[other] = kept
    }
    return result
  }

  bytes(length: number): Uint8Array {
    const bytes = new Uint8Array(length)
    for (let position = 0; position < length; position++) bytes[position] = this.uint32() & 0xff
    return bytes
  }
}

checkedMethods(SeededRandom.prototype, ['uint32', 'next'])
