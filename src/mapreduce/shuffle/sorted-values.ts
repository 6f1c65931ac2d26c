/**
 * The secondary sort, which delivers the values of a key to `reduce` in the order of the job's `sortValues`. The result
 * of `sortValues` (the sort value) is appended to the pair's key, so sorting and merging the keys also sorts the
 * values. Adjacent keys that differ only in their sort values are presented to `reduce` as one key.
 *
 *     sorted key := terminated key, sort value
 *     sort value := 01, eight bytes of a number | 02, terminated string
 *     terminated := the bytes with each 00 escaped as 00 FF, then 00 00
 *
 * Invariants:
 * 1. Sorted keys are ordered by key first, and by sort value second.
 * 2. Values with the same sort value stay in input order.
 * 3. The values of a key are never all in memory at once.
 */
import { toBytes } from '../../base/bytes.js'
import { CorruptionError, InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { ByteBuilder } from '../../base/values/byte-builder.js'
import { quote } from '../../base/values/raw-text.js'
import { checkWellFormed } from '../../base/values/value-check.js'
import type { JobKey } from '../api/job.js'
import { keyTooLarge, maxKeyBytes } from './buffered-pairs.js'
import { GroupValues, type MergedGroups } from './merge.js'

const nul = 0
const builder = new ByteBuilder()
const number = Buffer.alloc(8)

/** Validates the result of `sortValues`. */
export function requireSortValue(sortValue: unknown, key: JobKey): number | string {
  if (typeof sortValue === 'string') return checkWellFormed(sortValue, 'the result of sortValues', key)
  if (typeof sortValue === 'number' && !Number.isNaN(sortValue)) return sortValue
  throw new InvalidArgumentError(
    `sortValues must return a number or a string, got ${describe(sortValue)} for key ${quote(key)}`,
    'INVALID_KEY',
  )
}

/** Encodes a sorted key. The returned bytes are valid until the next call. */
export function toSortedKey(key: JobKey, sortValue: number | string | undefined): Uint8Array {
  builder.reset()
  addTerminated(key)
  if (typeof sortValue === 'string') {
    builder.byte(2)
    addTerminated(sortValue)
  } else if (sortValue !== undefined) {
    builder.byte(1)
    addNumber(sortValue)
  }
  return builder.view()
}

function addTerminated(text: JobKey): void {
  // A UTF-16 code unit takes at most three bytes, so short keys need not be measured.
  if (text.length * 3 > maxKeyBytes && Buffer.byteLength(text) > maxKeyBytes) throw keyTooLarge()
  if (typeof text === 'string' && !text.includes('\0')) builder.utf8(text)
  else {
    for (const byte of toBytes(text)) {
      builder.byte(byte)
      if (byte === nul) builder.byte(0xff)
    }
  }
  builder.byte(nul)
  builder.byte(nul)
}

function addNumber(sortValue: number): void {
  // Adding 0 turns -0 into 0, which it would otherwise sort before.
  number.writeDoubleBE(sortValue + 0)
  // Negative numbers must sort first, and in reverse order of their bits.
  const isNegative = number[0]! >= 0x80
  for (let at = 0; at < 8; at++) builder.byte(number[at]! ^ (isNegative ? 0xff : at === 0 ? 0x80 : 0))
}

/** Returns where the key ends within a sorted key, or -1 if the key contains an escaped 00 and must be decoded. */
export function plainKeyEnd(bytes: Uint8Array, start: number, end: number): number {
  let at = start
  while (at < end && bytes[at] !== nul) at++
  return at + 1 < end && bytes[at + 1] === nul ? at : -1
}

/** Decodes the key from a sorted key. */
export function decodeSortedKey(sorted: Uint8Array): Buffer {
  const key = Buffer.allocUnsafe(sorted.length)
  for (let at = 0, length = 0; at < sorted.length; at++) {
    const byte = sorted[at]!
    if (byte === nul && sorted[++at] === nul) return key.subarray(0, length)
    key[length++] = byte
  }
  throw new CorruptionError('A sorted key has no terminator', 'MALFORMED')
}

/** Presents all groups of sorted keys that share a key as one group. */
export class SortedGroups {
  readonly #merged: MergedGroups
  /** The current key, and the prefix that all of its sorted keys share. */
  #key: Buffer | undefined
  #keyPrefix: Uint8Array | undefined
  /** Whether the merge is still at the current key. It is set before any value is read, which may overwrite the key. */
  #isSameKey = false

  constructor(merged: MergedGroups) {
    this.#merged = merged
    merged.next()
  }

  #step(): void {
    this.#isSameKey = this.#merged.next() && this.#merged.readers[0]!.keyStartsWith(this.#keyPrefix!)
  }

  /** Moves to the next key, skipping any unread values. Returns false at the end. */
  next(): boolean {
    while (this.#isSameKey) this.#step()
    if (this.#merged.readers.length === 0) return false
    this.#key = decodeSortedKey(this.#merged.keyAsBytes())
    this.#keyPrefix = Buffer.from(toSortedKey(this.#key, undefined))
    this.#isSameKey = true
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
      return this.#isSameKey ? this.#merged.readers : undefined
    })
  }
}
