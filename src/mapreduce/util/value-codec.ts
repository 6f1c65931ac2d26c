/**
 * Encodes the values of emitted pairs as length-prefixed MessagePack. The values that most jobs emit (small integers,
 * other numbers and strings) have fast paths, which produce exactly the same bytes as the library.
 *
 * Invariants:
 * 1. A decoded value equals the encoded one, except that undefined becomes null, -0 becomes 0, and an object with
 *    fields loses its class.
 * 2. A value that would change in any other way is rejected when it is encoded.
 */

import { Buffer } from 'node:buffer'
import { decodeTimestampExtension, Encoder, ExtData, ExtensionCodec } from '@msgpack/msgpack'
import { asBuffer, isBytes } from '../../base/bytes.js'
import { CorruptionError, InvalidArgumentError, messageOf } from '../../base/errors.js'
import { type ByteBuilder, copyBytes } from './byte-builder.js'

/** Checks every object that is encoded, including nested ones. */
class CheckingCodec extends ExtensionCodec {
  override tryToEncode(object: unknown, context: undefined): ReturnType<ExtensionCodec['tryToEncode']> {
    const extension = super.tryToEncode(object, context)
    if (extension === null) rejectOpaqueObject(object)
    return extension
  }
}

/** Rejects objects such as a Map, Set, Error or Promise, which have no own fields and would be decoded as {}. */
export function rejectOpaqueObject(value: unknown): void {
  if (value === null || typeof value !== 'object' || Array.isArray(value)) return
  const kind = Object.prototype.toString.call(value).slice(8, -1)
  if (ArrayBuffer.isView(value) ? kind === 'Uint8Array' : kind === 'Object' || Object.keys(value).length > 0) return
  const advice: Readonly<Record<string, string>> = {
    Map: ': convert it to a plain object with Object.fromEntries(map), or to an array with [...map]',
    Set: ': convert it to an array with [...set]',
    Values: ': convert it to an array with [...values]',
    Promise: ': await it first',
  }
  throw new InvalidArgumentError(`it contains an object of type ${kind}${advice[kind] ?? ''}`, 'INVALID_VALUE')
}

const encoder = new Encoder({ ignoreUndefined: true, maxDepth: 32, extensionCodec: new CheckingCodec() })

function encodeAny(value: unknown): Uint8Array {
  try {
    const bytes = encoder.encodeSharedRef(value)
    // The decoder rejects an object with this key. Failing now points at the value's source, not at the reduce task.
    if (Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).includes('__proto__')) bytesToValue(bytes)
    return bytes
  } catch (cause) {
    throw new InvalidArgumentError(`A value cannot be encoded as MessagePack: ${messageOf(cause)}`, 'INVALID_VALUE', {
      cause,
    })
  }
}

/** Appends the value's length and its bytes. */
export function writeValue(builder: ByteBuilder, value: unknown): void {
  if (typeof value === 'number') {
    if (value >= 0 && value <= 0xffffffff && Math.floor(value) === value) {
      if (value <= 0x7f) {
        builder.byte(1)
        builder.byte(value)
      } else if (value <= 0xff) {
        builder.byte(2)
        builder.byte(0xcc)
        builder.byte(value)
      } else if (value <= 0xffff) {
        builder.byte(3)
        builder.byte(0xcd)
        builder.uint(value, 2)
      } else {
        builder.byte(5)
        builder.byte(0xce)
        builder.uint(value, 4)
      }
      return
    }
    if (!Number.isSafeInteger(value)) {
      builder.byte(9)
      builder.byte(0xcb)
      builder.double(value)
      return
    }
  } else if (typeof value === 'string' && value.length <= 0xffff && writeText(builder, value)) return
  const bytes = encodeAny(value)
  builder.varint(bytes.length)
  builder.raw(bytes)
}

/** The size of the header of a string of `length` bytes: the length prefix plus MessagePack's own header. */
function textHeaderBytes(length: number): number {
  if (length < 32) return 2
  if (length < 126) return 3
  return length < 256 ? 4 : length < 0x4000 - 3 ? 5 : 6
}

/**
 * Writes a string after reserving space for its header, whose size is guessed from the number of characters. Returns
 * false, with nothing written, if the guess was wrong.
 */
function writeText(builder: ByteBuilder, value: string): boolean {
  const start = builder.length
  const headerBytes = textHeaderBytes(value.length)
  builder.skip(headerBytes)
  const length = builder.utf8(value)
  builder.truncate(start)
  if (length > 0xffff || textHeaderBytes(length) !== headerBytes) return false
  if (length < 32) {
    builder.byte(length + 1)
    builder.byte(0xa0 | length)
  } else if (length < 256) {
    builder.varint(length + 2)
    builder.byte(0xd9)
    builder.byte(length)
  } else {
    builder.varint(length + 3)
    builder.byte(0xda)
    builder.uint(length, 2)
  }
  builder.skip(length)
  return true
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
    throw new CorruptionError('A stored value is not valid MessagePack', 'CORRUPTION', { cause })
  }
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
      case 0xca:
        return this.#take(4).readFloatBE()
      case 0xcb:
        return this.#take(8).readDoubleBE()
      case 0xcc:
      case 0xcd:
      case 0xce:
        return this.#uint(2 ** (head - 0xcc))
      case 0xcf:
        return Number(this.#take(8).readBigUInt64BE())
      case 0xd0:
      case 0xd1:
      case 0xd2: {
        const length = 2 ** (head - 0xd0)
        return this.#take(length).readIntBE(0, length)
      }
      case 0xd3:
        return Number(this.#take(8).readBigInt64BE())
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

  /** Decodes a Date, or a value that the job wrapped in the library's ExtData. */
  #extension(length: number): unknown {
    const type = this.#take(1).readInt8()
    const data = copyBytes(this.#take(length))
    return type === -1 ? decodeTimestampExtension(data) : new ExtData(type, data)
  }
}

/** Encodes a value without a length prefix. */
export function valueToBytes(value: unknown): Uint8Array {
  return encodeAny(value).slice()
}

/** Decodes the result of `valueToBytes`. */
export function bytesToValue(bytes: Uint8Array): unknown {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  return readValue(buffer, 0, buffer.length)
}

/** Formats the value of a pair the way `toFolder` writes it. */
export function valueToText(value: unknown): Uint8Array {
  return isBytes(value) ? value : Buffer.from(typeof value === 'string' ? value : JSON.stringify(value))
}

export function asText(text: string | Uint8Array): string {
  return typeof text === 'string' ? text : asBuffer(text).toString()
}
