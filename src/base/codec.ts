/**
 * Writer and Reader implement the binary primitives of every fixed format on the wire and on disk
 * (docs/internals/formats.md).
 *
 * These formats avoid MessagePack for two reasons. Fixed messages are the hot path, where hand-written framing measured
 * 1.7 to 5 times cheaper. And every read here is checked against the remaining bytes, so a length from outside is never
 * trusted. MessagePack is used for free-form values, such as job parameters and lock records.
 *
 * Invariants:
 * 1. Integers are unsigned and at most 2^53-1.
 * 2. The Reader never reads past its end. It throws CorruptionError `MALFORMED` instead.
 * 3. `bytes()` returns a view. A caller that needs the bytes for longer than the frame exists must copy them.
 */
import { Buffer } from 'node:buffer'

import { asBuffer, maxLoopedLength } from './bytes.js'
import { CorruptionError } from './errors.js'
import { maxVarintBytes, writeVarint } from './varint.js'

const maxSafe = Number.MAX_SAFE_INTEGER
const utf8Encoder = new TextEncoder()
const utf8Decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })

export class Writer {
  #buffer: Buffer
  #length = 0

  constructor(initialBytes = 256) {
    this.#buffer = Buffer.allocUnsafe(initialBytes)
  }

  /** The number of bytes written so far. */
  get length(): number {
    return this.#length
  }

  /** The size of the memory that the writer keeps alive. */
  get capacity(): number {
    return this.#buffer.buffer.byteLength
  }

  /** Makes room for this many more bytes. */
  reserve(bytes: number): void {
    const needed = this.#length + bytes
    if (needed <= this.#buffer.length) return
    const grown = Buffer.allocUnsafe(Math.max(needed, this.#buffer.length * 2))
    this.#buffer.copy(grown, 0, 0, this.#length)
    this.#buffer = grown
  }

  u8(value: number): this {
    this.reserve(1)
    this.#buffer[this.#length++] = value
    return this
  }

  u16(value: number): this {
    this.reserve(2)
    this.#length = this.#buffer.writeUInt16BE(value, this.#length)
    return this
  }

  u32(value: number): this {
    this.reserve(4)
    this.#length = this.#buffer.writeUInt32BE(value, this.#length)
    return this
  }

  /** Writes an unsigned integer up to 2^53-1 in 1 to 8 bytes, with seven bits per byte and the low bits first. */
  varint(value: number): this {
    this.reserve(maxVarintBytes)
    this.#length = writeVarint(this.#buffer, this.#length, value)
    return this
  }

  /** Writes bytes without a length prefix. */
  raw(bytes: Uint8Array): this {
    this.reserve(bytes.length)
    this.#buffer.set(bytes, this.#length)
    this.#length += bytes.length
    return this
  }

  /** Writes a string with one byte per code unit, without a length prefix. */
  latin1(text: string): this {
    this.reserve(text.length)
    if (text.length > maxLoopedLength) this.#length += this.#buffer.write(text, this.#length, 'latin1')
    else for (let at = 0; at < text.length; at++) this.#buffer[this.#length++] = text.charCodeAt(at)
    return this
  }

  /** Writes a varint length followed by the bytes. */
  bytes(bytes: Uint8Array): this {
    return this.varint(bytes.length).raw(bytes)
  }

  /** Writes a string as UTF-8, prefixed with its length in bytes. */
  text(text: string): this {
    return this.bytes(utf8Encoder.encode(text))
  }

  patchU8(offset: number, value: number): void {
    this.#buffer[offset] = value
  }

  /** Overwrites four bytes that were written earlier, for a length or checksum that is known only at the end. */
  patchU32(offset: number, value: number): this {
    this.#buffer.writeUInt32BE(value, offset)
    return this
  }

  /** Returns a view of the written bytes, which is valid until the next write or `reset`. */
  view(): Uint8Array {
    return this.#buffer.subarray(0, this.#length)
  }

  /** Returns the written bytes, which the caller then owns. The writer starts again with a new, empty buffer. */
  finish(): Uint8Array {
    const result = this.#buffer.subarray(0, this.#length)
    this.#buffer = Buffer.allocUnsafe(256)
    this.#length = 0
    return result
  }

  /** Discards the written bytes and reuses the buffer. */
  reset(): void {
    this.#length = 0
  }
}

export class Reader {
  readonly #buffer: Uint8Array
  #position: number
  readonly #end: number

  constructor(buffer: Uint8Array, start = 0, end = buffer.length) {
    this.#buffer = buffer
    this.#position = start
    this.#end = end
  }

  get position(): number {
    return this.#position
  }

  get remaining(): number {
    return this.#end - this.#position
  }

  #need(bytes: number): number {
    const offset = this.#position
    if (bytes > this.#end - offset)
      throw new CorruptionError(
        `Message ends early: needed ${bytes} bytes, but ${this.#end - offset} remain`,
        'MALFORMED',
      )
    this.#position = offset + bytes
    return offset
  }

  u8(): number {
    return this.#buffer[this.#need(1)] as number
  }

  u16(): number {
    const offset = this.#need(2)
    return ((this.#buffer[offset] as number) << 8) | (this.#buffer[offset + 1] as number)
  }

  u32(): number {
    const offset = this.#need(4)
    const b = this.#buffer
    return (
      (b[offset] as number) * 0x1000000 +
      (((b[offset + 1] as number) << 16) | ((b[offset + 2] as number) << 8) | (b[offset + 3] as number))
    )
  }

  /** Up to four bytes are read with integer arithmetic. The rare large values would otherwise make all of them floats. */
  varint(): number {
    const buffer = this.#buffer
    let result = 0
    for (let at = this.#position, shift = 0; at < this.#end && shift < 28; shift += 7) {
      const byte = buffer[at++]!
      result |= (byte & 0x7f) << shift
      if (byte >= 0x80) continue
      if (byte === 0 && shift > 0) break
      this.#position = at
      return result
    }
    return this.#anyVarint()
  }

  #anyVarint(): number {
    let result = 0
    let scale = 1
    for (let count = 0; count < 8; count++) {
      const byte = this.u8()
      result += (byte & 0x7f) * scale
      if (byte < 0x80) {
        if (result > maxSafe || (byte === 0 && count > 0)) break
        return result
      }
      scale *= 128
    }
    throw new CorruptionError('Varint is out of range or not in its shortest form', 'MALFORMED')
  }

  /** Returns a view of the next `length` bytes. */
  raw(length: number): Uint8Array {
    const offset = this.#need(length)
    return this.#buffer.subarray(offset, offset + length)
  }

  /** Reads length-prefixed bytes and returns a view of them. */
  bytes(): Uint8Array {
    return this.raw(this.varint())
  }

  /** Reads length-prefixed bytes and returns a copy of them. */
  copiedBytes(): Buffer {
    const source = this.#buffer
    const start = this.skipBytes()
    const length = this.#position - start
    const copy = Buffer.allocUnsafe(length)
    if (length > maxLoopedLength) asBuffer(source).copy(copy, 0, start, this.#position)
    else for (let at = 0; at < length; at++) copy[at] = source[start + at]!
    return copy
  }

  /** Skips these bytes if they come next, and returns whether they did. */
  skipIfNext(bytes: Uint8Array): boolean {
    if (bytes.length > this.remaining) return false
    for (let at = 0; at < bytes.length; at++) if (this.#buffer[this.#position + at] !== bytes[at]) return false
    this.#position += bytes.length
    return true
  }

  /** Skips length-prefixed bytes and returns the offset at which they start. They end at the new `position`. */
  skipBytes(): number {
    return this.#need(this.varint())
  }

  /** Reads length-prefixed bytes as a Latin-1 string, without the cost of a view. */
  latin1(): string {
    return asBuffer(this.#buffer).toString('latin1', this.skipBytes(), this.#position)
  }

  text(): string {
    const bytes = this.bytes()
    try {
      return utf8Decoder.decode(bytes)
    } catch (cause) {
      throw new CorruptionError('String is not valid UTF-8', 'MALFORMED', { cause })
    }
  }

  /**
   * Reads the number of elements that follow, each at least `minBytes` long. Throws if the remaining bytes cannot hold
   * that many.
   */
  count(minBytes = 1): number {
    const count = this.varint()
    if (count * minBytes > this.remaining)
      throw new CorruptionError(
        `Message declares ${count} elements, but only ${this.remaining} bytes remain`,
        'MALFORMED',
      )
    return count
  }

  /** Throws if any bytes remain unread. */
  end(): void {
    if (this.#position !== this.#end)
      throw new CorruptionError(`Message has ${this.remaining} trailing bytes`, 'MALFORMED')
  }
}
