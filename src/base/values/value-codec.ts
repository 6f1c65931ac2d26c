/**
 * Encodes the values of emitted pairs as length-prefixed MessagePack. The library's encoder is not used because it
 * changes -0 and unpaired surrogates, and has no hook for either.
 *
 * Invariants:
 * 1. A value that value-check.ts accepts is decoded unchanged, with the exceptions that are listed there.
 * 2. Whatever the library encodes without loss has the same bytes here.
 * 3. The types that MessagePack lacks are always written as `ext 32`, however short they are.
 */

import { Buffer } from 'node:buffer'
import { types } from 'node:util'
import { decodeTimestampExtension, ExtData, encodeDateToTimeSpec, encodeTimeSpecToTimestamp } from '@msgpack/msgpack'
import { asBuffer, isBytes, toBytes } from '../bytes.js'
import { CorruptionError, InvalidArgumentError } from '../errors.js'
import { ByteBuilder, copyBytes } from './byte-builder.js'
import { losesDigits } from './json-numbers.js'
import { jsonText } from './json-text.js'
import { RawText } from './raw-text.js'
import { checkWellFormed, isByteArray } from './value-check.js'

/** The extension types: the digits of a bigint, the UTF-16 of a string that UTF-8 cannot hold, and RawText. */
const extensions = { bigint: 1, utf16: 2, rawText: 3 } as const

/** Appends the value's length and its bytes. A value from user code must have passed `checkValue`. */
export function writeValue(builder: ByteBuilder, value: unknown): void {
  const start = builder.length
  builder.byte(0)
  write(builder, value)
  builder.prefixLength(start)
}

function write(builder: ByteBuilder, value: unknown): void {
  if (typeof value === 'number') writeNumber(builder, value)
  else if (typeof value === 'string') writeText(builder, value)
  else if (value === null || value === undefined) builder.byte(0xc0)
  else if (typeof value === 'boolean') builder.byte(value ? 0xc3 : 0xc2)
  else if (typeof value === 'bigint') writeExtension(builder, extensions.bigint, Buffer.from(`${value}`))
  else if (typeof value === 'object') writeObject(builder, value)
  else throw new InvalidArgumentError(`A ${typeof value} cannot be encoded as MessagePack`, 'INVALID_VALUE')
}

function writeNumber(builder: ByteBuilder, value: number): void {
  if (!Number.isSafeInteger(value) || Object.is(value, -0)) {
    builder.byte(0xcb)
    builder.double(value)
  } else if (value >= -0x20 && value <= 0x7f) builder.byte(value & 0xff)
  else if (value > 0xffffffff || value < -0x80000000) {
    builder.byte(value > 0 ? 0xcf : 0xd3)
    builder.uint(Math.floor(value / 2 ** 32) >>> 0, 4)
    builder.uint(value >>> 0, 4)
  } else if (value > 0) writeSized(builder, 0xcc, value)
  else {
    const width = value >= -0x80 ? 1 : value >= -0x8000 ? 2 : 4
    builder.byte(0xd0 + (width >> 1))
    builder.uint(value + 2 ** (8 * width), width)
  }
}

/** Appends a number in 1, 2 or 4 bytes, after the format byte `head`, `head + 1` or `head + 2`. */
function writeSized(builder: ByteBuilder, head: number, value: number): void {
  const width = value <= 0xff ? 1 : value <= 0xffff ? 2 : 4
  builder.byte(head + (width >> 1))
  builder.uint(value, width)
}

function writeTextHeader(builder: ByteBuilder, length: number): void {
  if (length < 32) builder.byte(0xa0 | length)
  else writeSized(builder, 0xd9, length)
}

/** The header is first written for ASCII, and corrected if the string turns out to need more bytes. */
function writeText(builder: ByteBuilder, text: string): void {
  const start = builder.length
  writeTextHeader(builder, text.length)
  const textStart = builder.length
  const length = builder.utf8(text)
  if (length === text.length) return
  builder.truncate(start)
  if (!text.isWellFormed()) return writeExtension(builder, extensions.utf16, Buffer.from(text, 'utf16le'))
  writeTextHeader(builder, length)
  if (builder.length === textStart) builder.skip(length)
  else builder.utf8(text)
}

function writeExtension(builder: ByteBuilder, type: number, data: Uint8Array): void {
  builder.byte(0xc9)
  builder.uint(data.length, 4)
  builder.byte(type)
  builder.raw(data)
}

/** Appends the header of an array or a map. `short` is the format for up to 15 items, and `long` for 65,535. */
function writeCount(builder: ByteBuilder, short: number, long: number, count: number): void {
  if (count < 16) return builder.byte(short | count)
  builder.byte(count <= 0xffff ? long : long + 1)
  builder.uint(count, count <= 0xffff ? 2 : 4)
}

function writeObject(builder: ByteBuilder, value: object): void {
  if (Array.isArray(value)) {
    writeCount(builder, 0x90, 0xdc, value.length)
    for (const item of value) write(builder, item)
  } else if (value instanceof RawText) writeExtension(builder, extensions.rawText, value)
  else if (isBytes(value)) {
    writeSized(builder, 0xc4, value.length)
    builder.raw(value)
  } else if (value.constructor !== Object && types.isDate(value)) {
    const data = encodeTimeSpecToTimestamp(encodeDateToTimeSpec(value))
    for (const byte of data.length === 12 ? [0xc7, 12, 0xff] : [data.length === 4 ? 0xd6 : 0xd7, 0xff])
      builder.byte(byte)
    builder.raw(data)
  } else {
    const fields = value as Record<string, unknown>
    const names = Object.keys(fields).filter((name) => fields[name] !== undefined)
    writeCount(builder, 0x80, 0xde, names.length)
    for (const name of names) {
      writeText(builder, name)
      write(builder, fields[name])
    }
  }
}

/** Decodes the value that is stored from `start` to `end`. */
export function readValue(bytes: Buffer, start: number, end: number): unknown {
  const head = bytes[start] as number
  const length = end - start
  if (length === 1 && head <= 0x7f) return head
  if (length === 2 && head === 0xcc) return bytes[start + 1]
  if (length === 3 && head === 0xcd) return bytes.readUInt16BE(start + 1)
  if (length === 5 && head === 0xce) return bytes.readUInt32BE(start + 1)
  if (length === 9 && head === 0xcb) return bytes.readDoubleBE(start + 1)
  if (head >= 0xa0 && head <= 0xbf && length === head - 0xa0 + 1) return bytes.toString('utf8', start + 1, end)
  if (head === 0xd9 && length === (bytes[start + 1] as number) + 2) return bytes.toString('utf8', start + 2, end)
  try {
    const reader = new ValueReader(bytes, start, end)
    const value = reader.read()
    if (reader.at !== end) throw new RangeError(`${end - reader.at} bytes follow the value`)
    return value
  } catch (cause) {
    if (cause instanceof RoundingError) throw cause
    throw new CorruptionError('A stored value is not valid MessagePack', 'CORRUPTION', { cause })
  }
}

/** The value is valid, but only another program can have written it: this encoder writes such a number as a double. */
class RoundingError extends RangeError {}

/** Throws unless a number would be written back, and printed, as the same integer. */
function exactNumber(integer: bigint): number {
  const number = Number(integer)
  if (Number.isSafeInteger(number) || (BigInt(number) === integer && !losesDigits(`${integer}`))) return number
  throw new RoundingError(
    'it has an integer beyond 2^53, which a number would round, so use a codec that reads 64-bit integers as bigints',
  )
}

/**
 * Decodes everything that the encoder writes. The library's decoder is not used because it strips a leading U+FEFF from
 * strings of more than 200 bytes.
 */
class ValueReader {
  at: number
  readonly #bytes: Buffer
  readonly #end: number

  constructor(bytes: Buffer, start: number, end: number) {
    this.#bytes = bytes
    this.at = start
    this.#end = end
  }

  read(): unknown {
    const head = this.#uint(1)
    if (head <= 0x7f) return head
    if (head <= 0x8f) return this.#object(head & 0x0f)
    if (head <= 0x9f) return this.#array(head & 0x0f)
    if (head <= 0xbf) return this.#text(head & 0x1f)
    if (head >= 0xe0) return head - 0x100
    switch (head) {
      case 0xc0:
        return null
      case 0xc2:
        return false
      case 0xc3:
        return true
      case 0xc4:
      case 0xc5:
      case 0xc6:
        return copyBytes(this.#take(this.#uint(2 ** (head - 0xc4))))
      case 0xc7:
        return this.#extension(this.#uint(1))
      case 0xc9:
        return this.#ownExtension(this.#uint(4))
      case 0xca:
        return this.#take(4).readFloatBE()
      case 0xcb:
        return this.#take(8).readDoubleBE()
      case 0xcc:
      case 0xcd:
      case 0xce:
        return this.#uint(2 ** (head - 0xcc))
      case 0xcf:
        return exactNumber(this.#take(8).readBigUInt64BE())
      case 0xd0:
      case 0xd1:
      case 0xd2: {
        const length = 2 ** (head - 0xd0)
        return this.#take(length).readIntBE(0, length)
      }
      case 0xd3:
        return exactNumber(this.#take(8).readBigInt64BE())
      case 0xd4:
      case 0xd5:
      case 0xd6:
      case 0xd7:
      case 0xd8:
        return this.#extension(2 ** (head - 0xd4))
      case 0xd9:
      case 0xda:
      case 0xdb:
        return this.#text(this.#uint(2 ** (head - 0xd9)))
      case 0xdc:
      case 0xdd:
        return this.#array(this.#uint(2 ** (head - 0xdb)))
      case 0xde:
      case 0xdf:
        return this.#object(this.#uint(2 ** (head - 0xdd)))
      default:
        throw new RangeError(`No MessagePack value starts with the byte ${head}`)
    }
  }

  #take(length: number): Buffer {
    const start = this.at
    this.at += length
    if (this.at > this.#end) throw new RangeError('The value is truncated')
    return this.#bytes.subarray(start, this.at)
  }

  #uint(length: number): number {
    const start = this.at
    this.at += length
    if (this.at > this.#end) throw new RangeError('The value is truncated')
    return length === 1 ? (this.#bytes[start] as number) : this.#bytes.readUIntBE(start, length)
  }

  #text(length: number): string {
    const start = this.at
    this.at += length
    if (this.at > this.#end) throw new RangeError('The value is truncated')
    return this.#bytes.toString('utf8', start, this.at)
  }

  #array(length: number): unknown[] {
    const items: unknown[] = []
    while (items.length < length) items.push(this.read())
    return items
  }

  #object(size: number): Record<string, unknown> {
    const object: Record<string, unknown> = {}
    for (let remaining = size; remaining > 0; remaining--) {
      const name = this.read()
      if (typeof name !== 'string' || name === '__proto__') throw new TypeError(`an object cannot have the key ${name}`)
      object[name] = this.read()
    }
    return object
  }

  #ownExtension(length: number): unknown {
    const type = this.#uint(1)
    const data = this.#take(length)
    if (type === extensions.bigint) return BigInt(data.toString('latin1'))
    if (type === extensions.utf16) return data.toString('utf16le')
    if (type === extensions.rawText) return new RawText(data)
    throw new RangeError(`The extension type ${type} is unknown`)
  }

  /** Decodes a Date, or a value that a job of 0.1.0 wrapped in the library's ExtData. */
  #extension(length: number): unknown {
    const type = this.#take(1).readInt8()
    const data = copyBytes(this.#take(length))
    return type === -1 ? decodeTimestampExtension(data) : new ExtData(type, data)
  }
}

/** Encodes a value without a length prefix. A value from user code must have passed `checkValue`. */
export function valueToBytes(value: unknown): Uint8Array {
  const builder = new ByteBuilder(256)
  write(builder, value)
  return copyBytes(builder.view())
}

/** Decodes the result of `valueToBytes`. */
export function bytesToValue(bytes: Uint8Array): unknown {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  return readValue(buffer, 0, buffer.length)
}

/**
 * Formats the value of a pair the way `toFolder` writes it: a string or bytes as they are, and anything else as JSON.
 * @throws InvalidArgumentError `INVALID_VALUE`
 */
export function formatValue(value: unknown, key?: string | Uint8Array): string | Uint8Array {
  if (typeof value === 'string') return checkWellFormed(value, 'value', key)
  return isByteArray(value) ? value : jsonText(value, key)
}

/** Returns the result of `formatValue` as bytes. */
export function valueToText(value: unknown, key?: string | Uint8Array): Uint8Array {
  return toBytes(formatValue(value, key))
}

export function asText(text: string | Uint8Array): string {
  return typeof text === 'string' ? text : asBuffer(text).toString()
}
