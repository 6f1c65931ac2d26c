/** ValueRecord stores a user's value, in a form that does not retain the frame in which it arrived. */
import { fromKept, type KeptBytes, toKept, toLatin1 } from '../../../base/bytes.js'
import { Reader, type Writer } from '../../../base/codec.js'
import type { StoredExpiry } from '../../../protocol/entries/expiry.js'
import type { StateRecord } from '../../storage/state/record-table.js'

/** A key's value, with its version, revision and expiry. */
export class ValueRecord implements StateRecord {
  readonly version: number
  readonly revision: number
  /** The time at which the key expires, or the id of its lease. Undefined if the key never expires. */
  readonly expiry: StoredExpiry
  readonly #value: KeptBytes

  /** `value` may be a latin1 string if it is no longer than `maxTextBytes`. */
  constructor(version: number, revision: number, value: Uint8Array | string, expiry?: StoredExpiry) {
    this.version = version
    this.revision = revision
    this.expiry = expiry
    this.#value = typeof value === 'string' ? value : toKept(value)
  }

  /** The value as bytes, for occasional reads. `writeValue` is cheaper. */
  get value(): Uint8Array {
    return fromKept(this.#value)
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

  static decode(bytes: Uint8Array): ValueRecord {
    const { version, revision, value, expiry } = readValueFields(bytes)
    return new ValueRecord(version, revision, value, expiry)
  }

  encode(writer: Writer): void {
    const { version, revision, expiry } = this
    writer.varint(expiry === undefined ? 2 * version : 2 * version + 1).varint(revision)
    if (typeof expiry === 'number') writer.varint(0).varint(expiry)
    else if (expiry !== undefined) writer.varint(expiry.length).latin1(expiry)
    this.writeValue(writer)
  }
}

export type ValueFields = Pick<ValueRecord, 'version' | 'revision' | 'expiry' | 'value'>

/** Decodes a value record without copying its value, for a caller that does not keep it. */
export function readValueFields(bytes: Uint8Array): ValueFields {
  const reader = new Reader(bytes)
  const head = reader.varint()
  const revision = reader.varint()
  const expiry = head % 2 === 0 ? undefined : readStoredExpiry(reader)
  return { version: Math.floor(head / 2), revision, expiry, value: reader.raw(reader.remaining) }
}

function readStoredExpiry(reader: Reader): StoredExpiry {
  const lease = reader.bytes()
  return lease.length === 0 ? reader.varint() : toLatin1(lease)
}
