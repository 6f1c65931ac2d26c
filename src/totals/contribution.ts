/**
 * A contribution is what one value adds to the totals. It is stored, so that it can be subtracted without the old
 * value. This file calls the application's function, and encodes the result.
 *
 * Invariant: whatever the function or the view's codec does, the result is a contribution. A failure is one too, so the
 * maintainer goes on, and the totals recover when the value is corrected.
 */
import { createHash } from 'node:crypto'
import { crc32 } from 'node:zlib'
import { toLatin1 } from '../base/bytes.js'
import { Reader, Writer } from '../base/codec.js'
import { messageOf } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { printableKey } from '../base/printable.js'
import type { KeyValue } from '../kv/kv.js'
import type { ViewFormat } from '../view/format.js'
import { encodeParts } from '../view/key-parts.js'
import { synchronous, takesKey } from '../view/user-functions.js'

export type Amount = readonly [name: string, amount: number | bigint]

export interface Counted {
  readonly kind: 'counted'
  /** The encoded parts. */
  readonly group: string
  /** Whether the function has returned an array of parts, and not one part. */
  readonly isList: boolean
  readonly amounts: readonly Amount[]
}

/** `checksum` is that of the value. It tells a check of another function whether both have seen the same value. */
export type Contribution = { readonly checksum: number } & (
  | Counted
  | { readonly kind: 'omitted' }
  | { readonly kind: 'failed'; readonly reason: string }
)

export interface Mapping {
  readonly format: ViewFormat<unknown, unknown>
  readonly totalsOf: (value: unknown, key?: unknown) => unknown
}

/** These keep the sums of a group far below the size of a value. */
export const maxAmounts = 256
const maxNameLength = 128
const bigintLimit = 1n << 256n
export const maxGroupBytes = 1024
const maxReasonLength = 1000
const maxPlainKeyBytes = 128

export function contributionOf({ format, totalsOf }: Mapping, entry: Pick<KeyValue, 'key' | 'value'>): Contribution {
  const checksum = crc32(entry.value)
  try {
    const key = format.hasParts || takesKey(totalsOf) ? format.relativeKey(entry.key) : undefined
    const value = synchronous(format.decodeValue(entry.key, entry.value), "the codec's `decode`")
    const result = synchronous(takesKey(totalsOf) ? totalsOf(value, key) : totalsOf(value), 'the function')
    if (result == null) return { checksum, kind: 'omitted' }
    if (!Array.isArray(result) || result.length !== 2) {
      const got = Array.isArray(result) ? `an array of length ${result.length}` : describe(result)
      throw new TypeError(`Expected the function to return [group, amounts] or null, got ${got}`)
    }
    const [group, amounts] = result as [unknown, unknown]
    const isList = Array.isArray(group)
    return { checksum, kind: 'counted', group: encodeGroup(group), isList, amounts: amountsOf(amounts) }
  } catch (error) {
    return { checksum, kind: 'failed', reason: messageOf(error).slice(0, maxReasonLength) }
  }
}

function encodeGroup(group: unknown): string {
  const encoded = encodeParts(group)
  if (encoded === '' || encoded.length > maxGroupBytes)
    throw new RangeError(`Expected a group of at least one part and at most ${maxGroupBytes} bytes`)
  return encoded
}

function amountsOf(amounts: unknown): Amount[] {
  if (Object.prototype.toString.call(amounts) !== '[object Object]')
    throw new TypeError(`Expected the amounts to be an object such as { count: 1 }, got ${describe(amounts)}`)
  const entries = Object.entries(amounts as object)
  for (const [name, amount] of entries) {
    if (name.length > maxNameLength)
      throw new RangeError(`Expected the name of an amount to have at most ${maxNameLength} characters`)
    const isValid =
      typeof amount === 'bigint' ? -bigintLimit < amount && amount < bigintLimit : Number.isSafeInteger(amount)
    if (!isValid)
      throw new TypeError(
        `Expected the amount ${JSON.stringify(name)} to be a safe integer or a bigint of at most 256 bits, got ${describe(amount)}`,
      )
  }
  return entries
}

/** Returns what follows the base in the keys that belong to a key of the view. A long key would not fit. */
export function slotOf(relativeName: string): string {
  if (relativeName.length < maxPlainKeyBytes) return relativeName
  return relativeName.slice(0, maxPlainKeyBytes) + createHash('sha256').update(relativeName).digest('base64url')
}

export const relativeNameOf = ({ format }: Mapping, key: Uint8Array): string =>
  toLatin1(key).slice(format.encodedPrefix.length)

/** Unlike `format.describeKey`, it also describes a key that the view cannot decode. */
export function describeSource({ format }: Mapping, key: Uint8Array): string {
  try {
    return format.describeKey(key)
  } catch {
    return printableKey(key)
  }
}

const kinds = ['omitted', 'failed', 'counted'] as const
const writer = new Writer()

/** JSON has no bigints, so they are stored as strings. */
const textOf = (amounts: readonly Amount[]): string =>
  JSON.stringify(amounts.map((each) => (typeof each[1] === 'bigint' ? [each[0], `${each[1]}`] : each)))

export function encodeContribution(contribution: Contribution): Uint8Array {
  writer.reset()
  writer.u32(contribution.checksum).u8(kinds.indexOf(contribution.kind))
  if (contribution.kind === 'failed') writer.text(contribution.reason)
  if (contribution.kind === 'counted') {
    const { group, isList, amounts } = contribution
    writer.u8(Number(isList)).varint(group.length).latin1(group).text(textOf(amounts))
  }
  return Buffer.from(writer.view())
}

export function decodeContribution(bytes: Uint8Array): Contribution {
  const reader = new Reader(bytes)
  const checksum = reader.u32()
  const kind = kinds[reader.u8()]
  if (kind === 'omitted') return { checksum, kind }
  if (kind === 'failed') return { checksum, kind, reason: reader.text() }
  const isList = reader.u8() === 1
  const group = reader.latin1()
  const stored = JSON.parse(reader.text()) as [string, number | string][]
  const amounts = stored.map(([name, amount]): Amount => [name, typeof amount === 'string' ? BigInt(amount) : amount])
  return { checksum, kind: 'counted', group, isList, amounts }
}

/** Whether two functions have had the same effect on the totals, in whichever order they list their amounts. */
export function hasSameEffect(one: Contribution, other: Contribution): boolean {
  if (one.kind !== 'counted' || other.kind !== 'counted') return one.kind === other.kind
  const amounts = new Map(other.amounts)
  return (
    one.group === other.group &&
    one.isList === other.isList &&
    one.amounts.length === amounts.size &&
    one.amounts.every(([name, amount]) => amounts.get(name) === amount)
  )
}
