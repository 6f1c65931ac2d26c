/**
 * Writer and Reader: the binary vocabulary of everything fixed, on the wire and on disk (formats: docs/formats.md).
 *
 * Why not MessagePack here: the fixed messages are the hot path (hand framing measured 1.7 to 5 times cheaper), and
 * every read below is bounded by the bytes that remain, so that no length from outside is ever trusted. MessagePack
 * carries free-form values (job parameters, lock records).
 *
 * Invariants:
 * 1. Integers are unsigned and at most 2^53-1.
 * 2. The Reader never reads past its end and throws CorruptionError `MALFORMED` instead.
 * 3. `bytes()` returns a view: whoever keeps it beyond the frame's life copies it.
 */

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

  /** Bytes written so far. */
  get length(): number {
    return this.#length
  }

  #reserve(bytes: number): void {
    const needed = this.#length + bytes
    if (needed <= this.#buffer.length) return
    const grown = Buffer.allocUnsafe(Math.max(needed, this.#buffer.length * 2))
    this.#buffer.copy(grown, 0, 0, this.#length)
    this.#buffer = grown
  }

  u8(value: number): this {
    this.#reserve(1)
    this.#buffer[this.#length++] = value
    return this
  }

  u16(value: number): this {
    this.#reserve(2)
    this.#length = this.#buffer.writeUInt16BE(value, this.#length)
    return this
  }

  u32(value: number): this {
    this.#reserve(4)
    this.#length = this.#buffer.writeUInt32BE(value, this.#length)
    return this
  }

  /** An unsigned integer up to 2^53-1 in 1 to 8 bytes, seven bits a byte, low bits first. */
  varint(value: number): this {
    this.#reserve(maxVarintBytes)
    this.#length = writeVarint(this.#buffer, this.#length, value)
    return this
  }

  /** Bytes as they are, without a length. */
  raw(bytes: Uint8Array): this {
    this.#reserve(bytes.length)
    this.#buffer.set(bytes, this.#length)
    this.#length += bytes.length
    return this
  }

  /** Text of one byte a unit, without a length. */
  latin1(text: string): this {
    this.#reserve(text.length)
    this.#length += this.#buffer.write(text, this.#length, 'latin1')
    return this
  }

  /** Bytes behind their length. */
  bytes(bytes: Uint8Array): this {
    return this.varint(bytes.length).raw(bytes)
  }

  /** UTF-8 text behind its length in bytes. */
  text(text: string): this {
    return this.bytes(utf8Encoder.encode(text))
  }

  /** Overwrites four bytes written earlier: for lengths and checksums known only at the end. */
  patchU32(at: number, value: number): this {
    this.#buffer.writeUInt32BE(value, at)
    return this
  }

  /** A view of what was written, valid until the next write or `reset`. */
  view(): Uint8Array {
    return this.#buffer.subarray(0, this.#length)
  }

  /** What was written, handed over: the writer starts empty with a buffer of its own. */
  finish(): Uint8Array {
    const result = this.#buffer.subarray(0, this.#length)
    this.#buffer = Buffer.allocUnsafe(256)
    this.#length = 0
    return result
  }

  /** Forgets what was written and keeps the buffer. */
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
    const at = this.#position
    if (bytes > this.#end - at)
      throw new CorruptionError(`message ends early: ${bytes} bytes wanted, ${this.#end - at} left`, 'MALFORMED')
    this.#position = at + bytes
    return at
  }

  u8(): number {
    return this.#buffer[this.#need(1)] as number
  }

  u16(): number {
    const at = this.#need(2)
    return ((this.#buffer[at] as number) << 8) | (this.#buffer[at + 1] as number)
  }

  u32(): number {
    const at = this.#need(4)
    const b = this.#buffer
    return (
      (b[at] as number) * 0x1000000 +
      (((b[at + 1] as number) << 16) | ((b[at + 2] as number) << 8) | (b[at + 3] as number))
    )
  }

  varint(): number {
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
    throw new CorruptionError('integer out of range or not in its shortest form', 'MALFORMED')
  }

  /** `length` bytes as a view. */
  raw(length: number): Uint8Array {
    const at = this.#need(length)
    return this.#buffer.subarray(at, at + length)
  }

  /** Length-prefixed bytes as a view. */
  bytes(): Uint8Array {
    return this.raw(this.varint())
  }

  /** Passes length-prefixed bytes by, and returns where they begin. They end at `position`. */
  skipBytes(): number {
    return this.#need(this.varint())
  }

  text(): string {
    const bytes = this.bytes()
    try {
      return utf8Decoder.decode(bytes)
    } catch (cause) {
      throw new CorruptionError('text is not valid UTF-8', 'MALFORMED', { cause })
    }
  }

  /**
   * A number of elements to follow, each at least `minBytes` long: refuses counts that the remaining bytes cannot hold.
   */
  count(minBytes = 1): number {
    const count = this.varint()
    if (count * minBytes > this.remaining)
      throw new CorruptionError(`${count} elements claimed, ${this.remaining} bytes left`, 'MALFORMED')
    return count
  }

  /** Refuses trailing bytes. */
  end(): void {
    if (this.#position !== this.#end) throw new CorruptionError(`${this.remaining} bytes too many`, 'MALFORMED')
  }
}
