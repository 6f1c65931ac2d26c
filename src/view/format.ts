/**
 * ViewFormat translates the keys, ranges and values of a view to those of the store, and back.
 *
 * Invariant: every key and range that it returns lies within the view's prefix.
 */

import { asBuffer, fromLatin1, isBytes, toBytes, toLatin1 } from '../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { bytes, codec, string } from '../base/options/option-kinds.js'
import { checkArgument } from '../base/options/options.js'
import { findLongIntegers, losesDigits } from '../base/values/json-numbers.js'
import { checkValue } from '../base/values/value-check.js'
import { bytesToValue, valueToBytes } from '../base/values/value-codec.js'
import { warnOnce } from '../base/warn-once.js'
import { copyBytes } from '../kv/calls/copies.js'
import type { KeyLike, KeyValue, ScanOptions, ValueLike } from '../kv/kv.js'
import { copyEntry } from '../kv/transactions/prediction.js'
import { type Bounds, decodeParts, encodeParts, rangeOfParts } from './key-parts.js'
import { type Encoded, SchemaCodec } from './schema-codec.js'
import type { UnreadableOptions, ValueCodec, ViewEntry } from './types.js'
import type { Origin } from './unknown-fields.js'
import { synchronous } from './user-functions.js'

export type StoreBounds = Pick<ScanOptions, keyof Bounds>

const json: ValueCodec<unknown> = {
  encode(value) {
    checkValue(value, 'json')
    const encoded = JSON.stringify(value) as string | undefined
    if (encoded === undefined) throw new TypeError(`JSON cannot represent a value of type ${typeof value}`)
    refuseRounding(encoded)
    return encoded
  },
  decode(bytes) {
    const text = asBuffer(bytes).toString()
    const value: unknown = JSON.parse(text)
    refuseRounding(text)
    return value
  },
}

/** A counter, or JSON from elsewhere, may have an integer that an update would otherwise write back rounded. */
function refuseRounding(text: string): void {
  if (findLongIntegers(text)?.some(losesDigits))
    throw new RangeError("it has an integer beyond 2^53, which a number would round, so use the codec 'text'")
}

const plainText: ValueCodec<string> = {
  encode(value) {
    if (typeof value !== 'string') throw new TypeError(`expected a string, got a value of type ${typeof value}`)
    return value
  },
  decode: (bytes) => asBuffer(bytes).toString(),
}

const msgpack: ValueCodec<unknown> = {
  encode(value) {
    if (value === undefined) throw new TypeError('MessagePack cannot represent undefined')
    checkValue(value, 'binary')
    return valueToBytes(value)
  },
  decode: bytesToValue,
}

const codecs = { json, text: plainText, msgpack }
export type CodecName = keyof typeof codecs

export class ViewFormat<Value, Key> {
  readonly prefix: string
  readonly values: ValueCodec<Value>
  /** Whether keys are arrays of parts. Otherwise they are strings. */
  readonly hasParts: boolean
  #encodedPrefix: string | undefined
  #foundTypes: Set<string> | undefined

  constructor(prefix: string, values: CodecName | ValueCodec<Value>, hasParts: boolean) {
    checkArgument('prefix', prefix, string)
    checkArgument('values', values, codec)
    this.prefix = prefix
    this.values = (typeof values === 'string' ? codecs[values] : values) as ValueCodec<Value>
    this.hasParts = hasParts
  }

  /** The bytes of the prefix as a Latin-1 string. */
  get encodedPrefix(): string {
    this.#encodedPrefix ??= toLatin1(copyBytes(this.prefix, 'a prefix'))
    return this.#encodedPrefix
  }

  /** The types of key parts that the checks of this view's bounds have found. */
  get foundTypes(): Set<string> {
    this.#foundTypes ??= new Set()
    return this.#foundTypes
  }

  /** Whether the view comes from `withInput`. */
  get convertsInput(): boolean {
    return this.values instanceof SchemaCodec && this.values.declaration.convertInput !== undefined
  }

  describeCodec(): { readonly codec: CodecName | 'custom'; readonly hasSchema: boolean } {
    const inner = this.values instanceof SchemaCodec ? this.values.codec : this.values
    const codec = (Object.keys(codecs) as CodecName[]).find((name) => codecs[name] === inner) ?? 'custom'
    return { codec, hasSchema: inner !== this.values }
  }

  keyOf(key: unknown): KeyLike {
    if (!this.hasParts) {
      checkArgument('key', key, string)
      return this.prefix + key
    }
    if (!Array.isArray(key) || key.length === 0)
      throw new InvalidArgumentError(`Expected \`key\` to be an array of at least one part, got ${describe(key)}`)
    return fromLatin1(this.encodedPrefix + encodeParts(key))
  }

  /** Anything but an array is passed on for the store to report. */
  keysOf(keys: readonly Key[]): readonly KeyLike[] {
    return Array.isArray(keys) ? keys.map((key) => this.keyOf(key)) : (keys as readonly KeyLike[])
  }

  /** Replaces the range in `options`, which must have been checked, with that of the store. */
  withPrefix<Options extends Bounds>(options: Options): Omit<Options, keyof Bounds> & StoreBounds {
    if (this.hasParts) {
      const range = rangeOfParts(options)
      const [gte, lt] = [range.gte, range.lt].map((bound) => fromLatin1(this.encodedPrefix + bound))
      const { prefix: _prefix, gt: _gt, lte: _lte, ...others } = options
      return { ...others, gte, lt } as Omit<Options, keyof Bounds> & StoreBounds
    }
    const bounds: Record<string, KeyLike> = { prefix: this.keyOf(options.prefix ?? '') }
    for (const name of ['gt', 'gte', 'lt', 'lte'] as const)
      if (options[name] !== undefined) bounds[name] = this.keyOf(options[name])
    return { ...options, ...bounds } as Omit<Options, keyof Bounds> & StoreBounds
  }

  relativeKey(key: Uint8Array): Key {
    if (!this.hasParts) return asBuffer(key).toString().slice(this.prefix.length) as Key
    const parts = decodeParts(toLatin1(key).slice(this.encodedPrefix.length))
    if (parts !== undefined) return parts as Key
    throw new InvalidArgumentError(
      `The key ${JSON.stringify(asBuffer(key).toString())} has the prefix of this view, but is not a key of several parts`,
      'UNREADABLE_VALUE',
    )
  }

  /** Formats a key of the store for an error message. */
  describeKey(key: Uint8Array): string {
    if (!this.hasParts) return JSON.stringify(asBuffer(key).toString())
    return `${describeParts(this.relativeKey(key))} in ${JSON.stringify(this.prefix)}`
  }

  /** Throws InvalidArgumentError if the keys of the view may include those of another view with a longer name. */
  checkWholeDeletion(call: string): void {
    if (!/(?:^|[\p{L}\p{M}\p{N}])$/u.test(this.prefix)) return
    const [own, other] = [this.prefix, `${this.prefix}0`].map((prefix) => JSON.stringify(prefix))
    throw new InvalidArgumentError(
      `${call} of the view ${own} would also delete the keys of a view such as ${other}: end the view's prefix with a separator such as "/", or call \`kv.clear({ prefix: ${own} })\` to delete every key that starts with it`,
    )
  }

  /** Throws InvalidArgumentError if the text that the call writes would bypass a schema, or be misread. */
  checkCounter(call: 'increment' | 'sum'): void {
    if (this.values !== json && this.values !== plainText)
      throw new InvalidArgumentError(
        `A view with a schema, or another codec than 'json' or 'text', cannot \`${call}\`: use \`update\``,
      )
  }

  encode(value: unknown): Uint8Array {
    return this.prepare(value).bytes
  }

  /** Encodes a value that may have been derived from the stored one. */
  prepare(value: unknown, origin?: Origin): Encoded {
    try {
      if (this.values instanceof SchemaCodec) return this.values.prepare(value, origin)
      const encoded = synchronous<ValueLike>(this.values.encode(value as Value), "the codec's `encode`")
      checkArgument('the result of encode', encoded, bytes)
      // An application's codec may reuse its buffer for the next value of a batch.
      return { bytes: this.values === msgpack ? toBytes(encoded) : copyBytes(encoded, 'a value') }
    } catch (cause) {
      if (cause instanceof InvalidArgumentError && cause.code === 'INVALID_VALUE') throw cause
      throw new InvalidArgumentError(`The value cannot be encoded: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
    }
  }

  /** `scope` is the update or attempt that may write the value back, together with its unknown fields. */
  decode(entry: KeyValue, scope?: object): ViewEntry<Value, Key> {
    return copyEntry(entry, this.relativeKey(entry.key), this.decodeValue(entry.key, entry.value, scope))
  }

  decodeFound(entry: KeyValue | undefined, scope?: object): ViewEntry<Value, Key> | undefined {
    return entry && this.decode(entry, scope)
  }

  /** Throws the error, unless the caller wants to skip the entry. A key that is not one of the view always throws. */
  reportUnreadable(error: unknown, entry: KeyValue, { onUnreadable }: UnreadableOptions<never>): unknown {
    if (onUnreadable === undefined) throw error
    return onUnreadable(
      error as InvalidArgumentError,
      copyEntry(entry, this.relativeKey(entry.key) as never, entry.value),
    )
  }

  /**
   * Whether a follower that skips unreadable values passes over a key that is not one of the view. It is not handed to
   * `onUnreadable`, which could not name it. Throwing would stop the follower for good, even after the key's deletion.
   */
  skipsKey(key: Uint8Array, { onUnreadable }: UnreadableOptions<never>): boolean {
    if (onUnreadable === undefined) return false
    try {
      this.relativeKey(key)
      return false
    } catch (error) {
      warnOnce('QUORATE_UNREADABLE_KEY', `${messageOf(error)}, so it is skipped`)
      return true
    }
  }

  decodeValue(key: Uint8Array, value: Uint8Array, scope?: object): Value {
    try {
      if (scope !== undefined && this.values instanceof SchemaCodec)
        return this.values.decodeForUpdate(value, { scope, key })
      return this.values.decode(value)
    } catch (cause) {
      const message = `The value of ${this.describeKey(key)} cannot be decoded by this view`
      throw new InvalidArgumentError(`${message}: ${messageOf(cause)}`, 'UNREADABLE_VALUE', { cause })
    }
  }
}

/** Formats a key part, or an array of them, for an error message. */
export function describeParts(parts: unknown): string {
  if (Array.isArray(parts)) return `[${parts.map(describeParts).join(', ')}]`
  if (isBytes(parts)) return `0x${asBuffer(parts).toString('hex')}`
  return typeof parts === 'object' || typeof parts === 'string' ? JSON.stringify(parts) : String(parts)
}
