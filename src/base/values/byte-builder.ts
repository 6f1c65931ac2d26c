/**
 * ByteBuilder is the growable byte buffer of the data path. Every emitted pair passes through it, so each method is
 * written for speed. (`Writer` in base/codec.ts is meant for fixed messages; its TextEncoder call for each key would
 * cost more here than everything else.)
 *
 * Invariants:
 * 1. `take` transfers ownership of the bytes: the builder keeps no view of them.
 * 2. `reset` keeps the buffer for reuse.
 */

import { Buffer } from 'node:buffer'
import { maxVarintBytes, varintBytes, writeVarint } from '../varint.js'

/** Up to this many bytes, a JavaScript loop is faster than a native call. */
const loopBytes = 100
/** The same limit for the characters of a string, which are slower to read. */
const loopCharacters = 24

export class ByteBuilder {
  #buffer!: Buffer
  #view!: DataView
  #length = 0

  constructor(initialBytes = 1024) {
    this.#allocate(initialBytes)
  }

  #allocate(bytes: number): void {
    this.#buffer = Buffer.allocUnsafeSlow(bytes)
    this.#view = new DataView(this.#buffer.buffer)
  }

  get length(): number {
    return this.#length
  }

  /** The size of the buffer. */
  get capacity(): number {
    return this.#buffer.length
  }

  #reserve(bytes: number): void {
    if (this.#length + bytes > this.#buffer.length) this.#grow(bytes)
  }

  #grow(bytes: number): void {
    const old = this.#buffer
    this.#allocate(Math.max(this.#length + bytes, old.length * 2))
    old.copy(this.#buffer, 0, 0, this.#length)
  }

  byte(value: number): void {
    this.#reserve(1)
    this.#buffer[this.#length++] = value
  }

  /** Appends a big-endian unsigned integer of `byteLength` bytes. */
  uint(value: number, byteLength: 1 | 2 | 4): void {
    this.#reserve(byteLength)
    this.#length = this.#buffer.writeUIntBE(value, this.#length, byteLength)
  }

  double(value: number): void {
    this.#reserve(8)
    this.#view.setFloat64(this.#length, value)
    this.#length += 8
  }

  /** Appends an unsigned integer of at most 2^53-1 as a varint. */
  varint(value: number): void {
    this.#reserve(maxVarintBytes)
    this.#length = writeVarint(this.#buffer, this.#length, value)
  }

  /** Replaces the placeholder byte at `start` with a varint: the number of bytes that follow it. */
  prefixLength(start: number): void {
    const length = this.#length - start - 1
    if (length > 0x7f) {
      const extra = varintBytes(length) - 1
      this.skip(extra)
      this.#buffer.copyWithin(start + 1 + extra, start + 1, start + 1 + length)
    }
    writeVarint(this.#buffer, start, length)
  }

  raw(bytes: Uint8Array, start = 0, end = bytes.length): void {
    const length = end - start
    this.#reserve(length)
    const buffer = this.#buffer
    let offset = this.#length
    if (length <= loopBytes) for (let index = start; index < end; index++) buffer[offset++] = bytes[index] as number
    else buffer.set(start === 0 && end === bytes.length ? bytes : bytes.subarray(start, end), offset)
    this.#length += length
  }

  /** Appends a range of another builder. It copies four bytes at a time, which `raw` cannot do without a DataView. */
  copy(source: ByteBuilder, start: number, end: number): void {
    if (end - start > 2 * loopBytes || end - start < 4) return this.raw(source.#buffer, start, end)
    this.#reserve(end - start)
    const from = source.#view
    const to = this.#view
    const shift = this.#length - start
    for (let at = start; at < end - 4; at += 4) to.setInt32(at + shift, from.getInt32(at, true), true)
    to.setInt32(end - 4 + shift, from.getInt32(end - 4, true), true)
    this.#length += end - start
  }

  /** Appends a string as UTF-8, without a length prefix, and returns the number of bytes written. */
  utf8(text: string): number {
    const characters = text.length
    this.#reserve(characters * 3)
    const buffer = this.#buffer
    const start = this.#length
    if (characters <= loopCharacters) {
      let offset = start
      let index = 0
      for (; index < characters; index++) {
        const code = text.charCodeAt(index)
        if (code > 0x7f) break
        buffer[offset++] = code
      }
      if (index === characters) {
        this.#length = offset
        return characters
      }
    }
    const written = buffer.write(text, start, characters * 3)
    this.#length = start + written
    return written
  }

  /** Appends a string with one byte per character. */
  latin1(text: string): void {
    const characters = text.length
    this.#reserve(characters)
    const buffer = this.#buffer
    let offset = this.#length
    if (characters <= loopBytes)
      for (let index = 0; index < characters; index++) buffer[offset++] = text.charCodeAt(index)
    else buffer.write(text, offset, 'latin1')
    this.#length += characters
  }

  /** Hashes the bytes from `start` to the end. */
  hashFrom(start: number, seed: number): number {
    const buffer = this.#buffer
    const end = this.#length
    let hash = seed
    for (let offset = start; offset < end; offset++) hash = Math.imul(hash ^ (buffer[offset] as number), 0x01000193)
    return hash ^ (hash >>> 15)
  }

  /** Whether the bytes from `start` to the end also occur at the offset `earlier`. */
  isRepeated(earlier: number, start: number): boolean {
    const buffer = this.#buffer
    const end = this.#length
    let offset = start
    for (let other = earlier; offset < end && buffer[offset] === buffer[other]; other++) offset++
    return offset === end
  }

  /** Advances the length by `bytes` without writing. The caller can fill the gap through `view`. */
  skip(bytes: number): void {
    this.#reserve(bytes)
    this.#length += bytes
  }

  /** Returns the bytes from `start` to the end, as a view that the next write may invalidate. */
  view(start = 0): Buffer {
    return this.#buffer.subarray(start, this.#length)
  }

  /** Returns everything written, in an ArrayBuffer that nothing else uses, and empties the builder. */
  take(): Uint8Array<ArrayBuffer> {
    const bytes = new Uint8Array(this.#buffer.buffer as ArrayBuffer, this.#buffer.byteOffset, this.#length)
    // A buffer that is more than half full is returned as it is. Any other is copied, because its unused capacity would
    // stay in memory for as long as the bytes do.
    const taken = this.#length * 2 > this.#buffer.length ? bytes : bytes.slice()
    this.#allocate(1024)
    this.#length = 0
    return taken
  }

  /** Discards everything after the first `length` bytes. */
  truncate(length: number): void {
    this.#length = length
  }

  reset(): void {
    this.#length = 0
  }
}

/** Copies bytes. This also works for a Buffer, whose own `slice` returns a view. */
export function copyBytes(bytes: Uint8Array, start = 0, end = bytes.length): Uint8Array<ArrayBuffer> {
  return new Uint8Array(bytes.subarray(start, end))
}
