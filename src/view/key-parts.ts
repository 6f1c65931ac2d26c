/**
 * Encodes keys of several parts with FoundationDB's tuple encoding. The encoded keys are Latin-1 strings.
 *
 * Invariants:
 * 1. Encoded keys sort like their parts, and different keys have different encodings. This is a stored format.
 * 2. An encoded key contains no `{`, so its parts never form a tag.
 * 3. An encoded part is never followed by the byte 0xff, or by a zero byte of another part.
 */
import { types } from 'node:util'
import { pack, type TupleItem, unpack } from 'fdb-tuple'
import { asBuffer, fromLatin1, isBytes, toLatin1 } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { KeyPart } from './types.js'

/** The prefix and the bounds of a range, before they are validated. */
export type Bounds = { readonly [Name in 'prefix' | 'gt' | 'gte' | 'lt' | 'lte']?: unknown }

/** The encoded keys from `gte` up to, but not including, `lt`. */
export interface EncodedRange {
  readonly gte: string
  readonly lt: string
}

/** The tuple encoding holds integers of up to 255 bytes. */
const bigintLimit = 1n << 2040n

/** Matches a character that an encoded string may not contain as it is. */
const needsEncoding = /[^ -z]/

/** Encodes one part, or an array of parts. Throws InvalidArgumentError. */
export function encodeParts(parts: unknown): string {
  if (!Array.isArray(parts)) return encodePart(parts)
  let encoded = ''
  for (const part of parts) encoded += encodePart(part)
  return encoded
}

/** Every lookup and write of an index encodes parts, and the library is slow for the most common kind. */
function encodePart(part: unknown): string {
  if (typeof part === 'string' && !needsEncoding.test(part)) return `\x02${part}\0`
  return escapeBraces(toLatin1(pack([itemOf(part)])))
}

/** Returns the parts of an encoded key, or undefined if `encodeParts` did not produce it. */
export function decodeParts(encoded: string): KeyPart[] | undefined {
  try {
    const unescaped = encoded.replaceAll('|0', '{').replaceAll('|1', '|')
    const parts = unpack(fromLatin1(unescaped), true).map(partOf)
    return parts.length > 0 && encodeParts(parts) === encoded ? parts : undefined
  } catch {
    return undefined
  }
}

/** Removes every `{` and keeps the order, which is possible because `|` is the next byte. */
export function escapeBraces(text: string): string {
  if (!text.includes('{') && !text.includes('|')) return text
  return text.replace(/[{|]/g, (found) => (found === '{' ? '|0' : '|1'))
}

/** Converts bounds on leading parts to a range of encoded keys. Throws InvalidArgumentError. */
export function rangeOfParts({ prefix = [], gt, gte, lt, lte }: Bounds): EncodedRange {
  const after = (parts: unknown) => `${encodeParts(parts)}\xff`
  const starts = [encodeParts(prefix)]
  const ends = [after(prefix)]
  if (gte !== undefined) starts.push(encodeParts(gte))
  if (gt !== undefined) starts.push(after(gt))
  if (lt !== undefined) ends.push(encodeParts(lt))
  if (lte !== undefined) ends.push(after(lte))
  return { gte: starts.sort().at(-1)!, lt: ends.sort()[0]! }
}

/** The first byte of an encoded part lies in the range of its type. */
const partTypes = [
  { name: 'Uint8Array', gte: '\x01', lt: '\x02' },
  { name: 'string', gte: '\x02', lt: '\x03' },
  { name: 'Date', gte: '\x05', lt: '\x06' },
  { name: 'bigint', gte: '\x0b', lt: '\x1e' },
  { name: 'number', gte: '\x21', lt: '\x22' },
  { name: 'boolean', gte: '\x26', lt: '\x28' },
]

/** Returns the type of a valid part. */
export function typeOfPart(part: unknown): EncodedRange & { readonly name: string } {
  const name = typeof part !== 'object' ? typeof part : isBytes(part) ? 'Uint8Array' : 'Date'
  return partTypes.find((type) => type.name === name)!
}

function itemOf(part: unknown): TupleItem {
  if (typeof part === 'boolean' || (typeof part === 'string' && part.isWellFormed())) return part
  if (typeof part === 'bigint' && -bigintLimit < part && part < bigintLimit) return part
  // By default, the library would sort all integers before all fractions. Adding 0 turns -0 into 0.
  if (typeof part === 'number' && !Number.isNaN(part)) return { type: 'double', value: part + 0 }
  if (types.isDate(part) && !Number.isNaN(part.getTime())) return [part.getTime()]
  if (isBytes(part)) return asBuffer(part)
  throw new InvalidArgumentError(
    `Expected a key part to be a well-formed string, a number other than NaN, a bigint of at most 255 bytes, a boolean, a valid Date or a Uint8Array, got ${describe(part)}`,
  )
}

function partOf(item: TupleItem): KeyPart {
  if (typeof item === 'number') return BigInt(item)
  if (Array.isArray(item)) return new Date(item[0] as number)
  return (typeof item === 'object' && item !== null && 'value' in item ? item.value : item) as KeyPart
}
