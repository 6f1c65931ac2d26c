/**
 * ValueRecord: what the state holds under a key.
 *
 * A small value is kept as text of one unit a byte: that is one object that the garbage collector moves and forgets
 * cheaply, where a view of bytes is three, and holds the whole frame that it came in.
 */
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import type { Reader, Writer } from '../../../base/codec.js'
import type { Lifetime } from '../../kv/codec/expiry.js'
import type { StateRecord } from '../../storage/state/record-table.js'

/** Larger values stay bytes. */
export const maxTextBytes = 2048

/** A key's value with its version, its revision and how long it lasts. */
export class ValueRecord implements StateRecord {
  readonly version: number
  readonly revision: number
  /** How long it lasts; undefined: for ever. */
  readonly lifetime: Lifetime
  readonly #value: string | Uint8Array

  /** `value`: text of one unit a byte, if it is no longer than `maxTextBytes`. */
  constructor(version: number, revision: number, value: Uint8Array | string, lifetime?: Lifetime) {
    this.version = version
    this.revision = revision
    this.lifetime = lifetime
    this.#value = typeof value === 'string' ? value : value.length <= maxTextBytes ? toLatin1(value) : ownBytes(value)
  }

  /** The value, for whoever reads it now and then; `writeValue` costs less. */
  get value(): Uint8Array {
    return typeof this.#value === 'string' ? fromLatin1(this.#value) : this.#value
  }

  get valueBytes(): number {
    return this.#value.length
  }

  writeValue(writer: Writer): void {
    if (typeof this.#value === 'string') writer.latin1(this.#value)
    else writer.raw(this.#value)
  }

  get sizeBytes(): number {
    return this.#value.length + 64
  }

  static decode(reader: Reader): ValueRecord {
    const head = reader.varint()
    const revision = reader.varint()
    const lifetime = head % 2 === 0 ? undefined : readKept(reader)
    return new ValueRecord(Math.floor(head / 2), revision, reader.raw(reader.remaining), lifetime)
  }

  encode(writer: Writer): void {
    const { version, revision, lifetime } = this
    writer.varint(lifetime === undefined ? 2 * version : 2 * version + 1).varint(revision)
    if (typeof lifetime === 'number') writer.varint(0).varint(lifetime)
    else if (lifetime !== undefined) writer.varint(lifetime.length).latin1(lifetime)
    this.writeValue(writer)
  }
}

function readKept(reader: Reader): Lifetime {
  const lease = reader.bytes()
  return lease.length === 0 ? reader.varint() : toLatin1(lease)
}

/** Bytes that hold little memory beside their own. */
function ownBytes(value: Uint8Array): Uint8Array {
  return value.buffer.byteLength <= 2 * value.length ? value : Uint8Array.prototype.slice.call(value)
}
