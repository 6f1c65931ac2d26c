/**
 * Maps keys to shards. This is the only module that knows the `{tag}` syntax.
 *
 * A key's tag is the text between its first `{` and the next `}`, unless that text is empty. A key with a tag is hashed
 * by the tag alone, so keys with the same tag are in the same shard. A key without a tag is hashed as a whole.
 */
import { asBuffer, fnv1a, fnv1aOfLatin1, fromLatin1 } from '../../base/bytes.js'
import type { TextRange } from './footprint.js'

const openingBrace = 0x7b
const closingBrace = 0x7d

/** Returns the tag of a key, without its braces. If a prefix has a tag, every key with that prefix has the same tag. */
export function tagOf(prefix: Uint8Array): Buffer | undefined {
  const bytes = asBuffer(prefix)
  const open = bytes.indexOf(openingBrace)
  if (open < 0) return undefined
  const close = bytes.indexOf(closingBrace, open + 1)
  return close > open + 1 ? bytes.subarray(open + 1, close) : undefined
}

/** Like `tagOf`, for a key or prefix that is a string. */
export function tagOfString(prefix: string): string | undefined {
  const open = prefix.indexOf('{')
  if (open < 0) return undefined
  const close = prefix.indexOf('}', open + 1)
  return close > open + 1 ? prefix.slice(open + 1, close) : undefined
}

export function hasTag(prefix: string): boolean {
  return tagOfString(prefix) !== undefined
}

/** Whether the first braces of a prefix are `{}`. No key with such a prefix has a tag, whatever follows. */
export function hasEmptyTag(prefix: string): boolean {
  const open = prefix.indexOf('{')
  return open >= 0 && prefix[open + 1] === '}'
}

/** Whether a prefix contains an opening brace, so that its keys cannot choose their own tags. */
export function opensTag(prefix: Uint8Array): boolean {
  return prefix.includes(openingBrace)
}

/** Returns a tag as it is written in a key. */
export function formatTag(tag: string): string {
  return `{${tag}}`
}

/** Returns the shard of a key. */
export function shardOf(key: Uint8Array, shards: number): number {
  return fnv1a(tagOf(key) ?? key) % shards
}

/** Like `shardOf`, for the key that starts at position `start` of a latin1 string. */
export function shardOfLatin1(text: string, start: number, shards: number): number {
  const open = text.indexOf('{', start)
  const close = open < 0 ? -1 : text.indexOf('}', open + 1)
  const isTagged = close > open + 1
  return fnv1aOfLatin1(text, isTagged ? open + 1 : start, isTagged ? close : text.length) % shards
}

/** Returns the shard of all keys with this prefix, or undefined if the prefix has no tag. */
export function shardOfTag(prefix: Uint8Array, shards: number): number | undefined {
  const tag = tagOf(prefix)
  return tag && fnv1a(tag) % shards
}

/** Returns the prefix that all keys in [gte, lt) share. A null `lt` means that the range has no upper bound. */
export function commonPrefix(gte: Uint8Array, lt: Uint8Array | null): Uint8Array {
  if (lt === null) return gte.subarray(0, 0)
  let length = 0
  while (length < gte.length && length < lt.length && gte[length] === lt[length]) length++
  // The exclusive end of a prefix range is the prefix with its last byte incremented, so that byte is shared too.
  const isEndOfPrefix = lt.length === length + 1 && length < gte.length && lt[length] === gte[length]! + 1
  return gte.subarray(0, isEndOfPrefix ? length + 1 : length)
}

/** Returns the only shard that can hold keys in [gte, lt), or undefined if they can be in any shard. */
export function shardOfRange(gte: Uint8Array, lt: Uint8Array | null, shards: number): number | undefined {
  const isOneKey =
    lt?.length === gte.length + 1 && lt[gte.length] === 0 && Buffer.compare(lt.subarray(0, gte.length), gte) === 0
  if (isOneKey) return shardOf(gte, shards)
  return shardOfTag(commonPrefix(gte, lt), shards)
}

/** Returns the shards that may hold keys of a range. */
export function shardsOfRange({ gte, lt }: TextRange, shards: number): number[] {
  const only = shardOfRange(fromLatin1(gte), lt === null ? null : fromLatin1(lt), shards)
  return only === undefined ? Array.from({ length: shards }, (_, shard) => shard) : [only]
}
