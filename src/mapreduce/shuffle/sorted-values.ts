/**
 * Sorted values: how the values of a key come to `reduce` in the order that the job's `sortValues` gives. What it gives
 * for a value becomes the end of the value's key, so that the sort and the merge of all keys put values in order, too;
 * and neighbours that differ in their ends alone are one key for `reduce`.
 *
 *     sorted key := ended key, place
 *     place := 01, eight bytes of a number | 02, ended text
 *     ended := the bytes with 00 FF for each 00, 00 00
 *
 * Invariants:
 * 1. Sorted keys are in the order of their keys, and those of one key in the order of their places.
 * 2. Values with the same place come in the order of the input.
 * 3. The values of a key are never in memory as a whole.
 */
import { toBytes } from '../../base/bytes.js'
import { CorruptionError, InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import type { JobKey } from '../api/job.js'
import { ByteBuilder } from '../util/byte-builder.js'
import { keyTooLarge, maxKeyBytes } from './buffered-pairs.js'
import { GroupValues, type MergedGroups } from './merge.js'

const nul = 0
const built = new ByteBuilder()
const number = Buffer.alloc(8)

/** What `sortValues` gave, checked. */
export function requirePlace(place: unknown): number | string {
  if (typeof place === 'string' || (typeof place === 'number' && !Number.isNaN(place))) return place
  throw new InvalidArgumentError(`sortValues must give a number or text, not ${describe(place)}`, 'INVALID_KEY')
}

/** The bytes are good until the next call. */
export function toSortedKey(key: JobKey, place: number | string | undefined): Uint8Array {
  built.reset()
  addEnded(key)
  if (typeof place === 'string') {
    built.byte(2)
    addEnded(place)
  } else if (place !== undefined) {
    built.byte(1)
    addNumber(place)
  }
  return built.view()
}

function addEnded(text: JobKey): void {
  // No character has more than three bytes for each of its units.
  if (text.length * 3 > maxKeyBytes && Buffer.byteLength(text) > maxKeyBytes) throw keyTooLarge()
  if (typeof text === 'string' && !text.includes('\0')) built.utf8(text)
  else {
    for (const byte of toBytes(text)) {
      built.byte(byte)
      if (byte === nul) built.byte(0xff)
    }
  }
  built.byte(nul)
  built.byte(nul)
}

function addNumber(place: number): void {
  // Not -0, which would come before 0.
  number.writeDoubleBE(place + 0)
  // Negative numbers come first, and the greater their bits, the smaller they are.
  const isNegative = number[0]! >= 0x80
  for (let at = 0; at < 8; at++) built.byte(number[at]! ^ (isNegative ? 0xff : at === 0 ? 0x80 : 0))
}

/** Where the key ends in a sorted key, if it has no 00 and so stands there as it is; else -1. */
export function plainKeyEnd(bytes: Uint8Array, start: number, end: number): number {
  let at = start
  while (at < end && bytes[at] !== nul) at++
  return at + 1 < end && bytes[at + 1] === nul ? at : -1
}

/** The key in a sorted key. */
export function keyIn(sorted: Uint8Array): Buffer {
  const key = Buffer.allocUnsafe(sorted.length)
  for (let at = 0, length = 0; at < sorted.length; at++) {
    const byte = sorted[at]!
    if (byte === nul && sorted[++at] === nul) return key.subarray(0, length)
    key[length++] = byte
  }
  throw new CorruptionError('a sorted key does not say where its key ends', 'MALFORMED')
}

/** The groups of sorted keys, joined to those of their keys. */
export class SortedGroups {
  readonly #merged: MergedGroups
  /** The key that `reduce` is at, and how its sorted keys begin. */
  #key: Buffer | undefined
  #beginning: Uint8Array | undefined
  /** Whether the merge is still at that key. Looked at before any value is read, which may overwrite the key. */
  #isSame = false

  constructor(merged: MergedGroups) {
    this.#merged = merged
    merged.next()
  }

  #step(): void {
    this.#isSame = this.#merged.next() && this.#merged.readers[0]!.keyBeginsWith(this.#beginning!)
  }

  /** Moves to the next key; false at the end. Values of the last key that were not read are passed over. */
  next(): boolean {
    while (this.#isSame) this.#step()
    if (this.#merged.readers.length === 0) return false
    this.#key = keyIn(this.#merged.keyAsBytes())
    this.#beginning = Buffer.from(toSortedKey(this.#key, undefined))
    this.#isSame = true
    return true
  }

  keyAsText(): string {
    return `${this.#key}`
  }

  keyAsBytes(): Uint8Array {
    return new Uint8Array(this.#key!)
  }

  values(): GroupValues<unknown> {
    return new GroupValues(this.#merged.readers, () => {
      this.#step()
      return this.#isSame ? this.#merged.readers : undefined
    })
  }
}
