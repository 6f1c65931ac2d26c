/**
 * MirrorEntries holds the decoded entries of a mirror, within a size limit.
 *
 * Invariant: no caller can change what another one reads. Plain data is frozen. Anything else, such as a Date or bytes,
 * is decoded again for each read. So is an unreadable value, which therefore fails only the reads that need it.
 */
import { isUtf8 } from 'node:buffer'
import { crc32 } from 'node:zlib'
import { notify } from '../../base/background.js'
import { asBuffer, fromLatin1, toBytes, toLatin1 } from '../../base/bytes.js'
import { RefusedError } from '../../base/errors.js'
import type { KeyValue } from '../../kv/kv.js'
import type { ViewFormat } from '../format.js'
import type { UnreadableOptions } from '../types.js'

const entryOverheadBytes = 100
/** A codec may return a value with a cycle. */
const maxDepth = 100
/** Begins the name of a key that is not text, whose decoded form other keys may share. No decoded text begins with it. */
const binaryMark = '\udc00'
const notPlain = Symbol('not plain data')

export interface MirrorEntry<Value> {
  readonly value: Value | undefined
  /** The stored bytes as Latin-1, in place of `value`. A small buffer would keep its whole pool in memory. */
  readonly encoded: string | undefined
  readonly revision: number
  /** The CRC-32 of the stored value. A store that was reverted gives the same revision to another write. */
  readonly checksum: number
  readonly bytes: number
}

export interface EntriesOptions<Value, Key> extends UnreadableOptions<Key> {
  readonly format: ViewFormat<Value, Key>
  readonly maxBytes: number
}

export class MirrorEntries<Value, Key> {
  /** A name is the key itself or, for a key of several parts, its bytes in the store as Latin-1. */
  readonly byName = new Map<string, MirrorEntry<Value>>()
  bytes = 0
  readonly #options: EntriesOptions<Value, Key>

  constructor(options: EntriesOptions<Value, Key>) {
    this.#options = options
  }

  /** Throws InvalidArgumentError for a key of the wrong type. */
  find(key: Key): MirrorEntry<Value> | undefined {
    const { format } = this.#options
    return this.byName.get(typeof key === 'string' && !format.hasParts ? key : toLatin1(toBytes(format.keyOf(key))))
  }

  nameOf(storeKey: Uint8Array): string {
    const { hasParts, encodedPrefix } = this.#options.format
    if (hasParts) return toLatin1(storeKey)
    const text = asBuffer(storeKey).toString('utf8', encodedPrefix.length)
    return text.includes('\ufffd') && !isUtf8(storeKey) ? binaryMark + toLatin1(storeKey) : text
  }

  /** Throws InvalidArgumentError `UNREADABLE_VALUE` if the name is no key of the view. */
  keyOf(name: string): Key {
    const { format } = this.#options
    if (name.startsWith(binaryMark)) return format.relativeKey(fromLatin1(name.slice(1)))
    return format.hasParts ? format.relativeKey(fromLatin1(name)) : (name as Key)
  }

  read(key: Key, { value, encoded }: MirrorEntry<Value>): Value {
    const { format } = this.#options
    return encoded === undefined ? value! : format.decodeValue(toBytes(format.keyOf(key)), fromLatin1(encoded))
  }

  /** Like `decode`, but returns the present entry if it is of the same write. */
  reuseOrDecode(name: string, stored: KeyValue): MirrorEntry<Value> | undefined {
    const known = this.byName.get(name)
    return known?.revision === stored.revision && known.checksum === checksumOf(stored) ? known : this.decode(stored)
  }

  /** Returns undefined for an entry that the application wants to skip. */
  decode(stored: KeyValue): MirrorEntry<Value> | undefined {
    const { format, onUnreadable } = this.#options
    const { key, revision } = stored
    const bytes = key.length + stored.value.length + entryOverheadBytes
    const checksum = checksumOf(stored)
    try {
      const decoded = format.decode(stored).value
      // Each read of an asynchronous codec gets a promise of its own, so nothing awaits this one.
      if (decoded instanceof Promise) decoded.catch(() => {})
      const value = frozenCopy(decoded, 0)
      if (value !== notPlain) return { value: value as Value, encoded: undefined, revision, checksum, bytes }
    } catch (error) {
      if (format.skipsKey(key, this.#options)) return undefined
      if (onUnreadable !== undefined) {
        // The application's code must not run between the changes of a transaction.
        notify(() => Promise.resolve().then(() => format.reportUnreadable(error, stored, { onUnreadable })))
        return undefined
      }
    }
    return { value: undefined, encoded: toLatin1(stored.value), revision, checksum, bytes }
  }

  /** Stores or deletes an entry, and returns the previous one. */
  set(name: string, entry: MirrorEntry<Value> | undefined): MirrorEntry<Value> | undefined {
    const previous = this.byName.get(name)
    this.bytes += (entry?.bytes ?? 0) - (previous?.bytes ?? 0)
    if (entry === undefined) this.byName.delete(name)
    else this.byName.set(name, entry)
    return previous
  }

  clear(): void {
    this.byName.clear()
    this.bytes = 0
  }

  checkSize(): void {
    const { format, maxBytes } = this.#options
    if (this.bytes <= maxBytes) return
    throw new RefusedError(
      'MIRROR_TOO_LARGE',
      `The mirror of ${JSON.stringify(format.prefix)} exceeds its limit of ${maxBytes} bytes with ${this.byName.size} entries: mirror a smaller range, delete keys, or raise \`maxBytes\``,
    )
  }
}

/** It makes a copy, because a codec or a schema's default may return an object that the application still uses. */
function frozenCopy(value: unknown, depth: number): unknown {
  if (typeof value === 'function') return notPlain
  if (typeof value !== 'object' || value === null) return value
  const prototype: unknown = Object.getPrototypeOf(value)
  if (depth > maxDepth || (prototype !== Object.prototype && prototype !== Array.prototype)) return notPlain
  const copy = (Array.isArray(value) ? [...value] : { ...value }) as Record<string | number, unknown>
  for (const name of Array.isArray(value) ? value.keys() : Object.keys(copy)) {
    const member = frozenCopy(copy[name], depth + 1)
    if (member === notPlain) return notPlain
    copy[name] = member
  }
  return Object.freeze(copy)
}

/** V8 stores a signed 32-bit integer in the entry itself, and a larger one in an object of its own. */
const checksumOf = ({ value }: KeyValue): number => crc32(value) | 0
