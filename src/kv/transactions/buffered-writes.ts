/**
 * What the buffered writes of an attempt amount to: for its own reads, and when it adds to a counter.
 *
 * Invariant: the amounts of several sums are added without a limit, so only the value that they lead to must fit.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { addInteger, formatInteger } from '../../protocol/entries/integer.js'
import { keepExpiry } from '../../protocol/keys/footprint.js'
import { notANumberError, outOfRangeError } from '../calls/write-errors.js'
import type { KeyValue } from '../kv.js'
import type { BufferedWrite } from './backend.js'

const noValue = Buffer.alloc(0)

export const unchangedExpiry = { expiry: keepExpiry, lease: undefined } as const

/** Returns a buffered write as the attempt's own reads see it, or undefined for a delete. */
export function bufferedEntry({ name, value }: BufferedWrite, keysOnly = false): KeyValue | undefined {
  if (value === null) return undefined
  return { key: fromLatin1(name), value: keysOnly ? noValue : Buffer.from(value), version: 0, revision: 0 }
}

/** Returns the amount of a sum, or the value of its result. */
export const integerOf = ({ value }: BufferedWrite): bigint => BigInt(toLatin1(value!))

/** Returns the write that has the effect of an attempt's earlier write of a key, if any, and then of a sum. */
export function followedBy(earlier: BufferedWrite | undefined, sum: BufferedWrite): BufferedWrite {
  if (earlier === undefined) return sum
  if (earlier.isSum) return { ...earlier, value: formatInteger(integerOf(earlier) + integerOf(sum)) }
  return withResult(sum, bufferedEntry(earlier), earlier)
}

/**
 * Turns a sum into a put of its result, and returns any other write as it is. `kept` is the expiry of `before`. Throws
 * ConditionFailedError `NOT_A_NUMBER` or `NUMBER_OUT_OF_RANGE`.
 */
export function withResult(
  write: BufferedWrite,
  before: KeyValue | undefined,
  kept: Pick<BufferedWrite, 'expiry' | 'lease'> = unchangedExpiry,
): BufferedWrite {
  if (!write.isSum) return write
  const { name } = write
  const result = addInteger(before?.value, integerOf(write))
  if (result === 'notANumber') throw notANumberError(fromLatin1(name), before!)
  if (result === 'outOfRange') throw outOfRangeError(fromLatin1(name), before ?? { version: 0, revision: 0 })
  const { expiry, lease } = before === undefined ? write : kept
  return { name, value: formatInteger(result), expiry, lease }
}
