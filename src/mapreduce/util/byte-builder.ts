/**
 * ByteBuilder and the byte helpers of the data path: what every emitted pair passes through, so each method is written
 * for speed. (`Writer` of base is for fixed messages; a TextEncoder call for each key would cost more here than all the
 * rest.)
 *
 * Invariants:
 * 1. `take` hands the bytes over: no view of the builder's buffer survives it.
 * 2. `reset` keeps the buffer for the next use.
 */

import { Buffer } from 'node:buffer'
import { maxVarintBytes, writeVarint } from '../../base/varint.js'

const float = new DataView(new ArrayBuffer(8))
/** Up to so many a loop beats the call into the runtime. */
const loopBytes = 100

export class ByteBuilder {
  #buffer: Buffer
  #length = 0

  constructor(initialBytes = 1024) {
    this.#buffer = Buffer.allocUnsafeSlow(initialBytes)
  }

  get length(): number {
    return this.#length
  }

  #reserve(bytes: number): void {
    const needed = this.#length + bytes
    if (needed <= this.#buffer.length) return
    const grown = Buffer.allocUnsafeSlow(Math.max(needed, this.#buffer.length * 2))
    this.#buffer.copy(grown, 0, 0, this.#length)
    this.#buffer = grown
  }

  byte(value: number): void {
    this.#reserve(1)
    this.#buffer[this.#length++] = value
  }

  /** A number of bytes, big end first. */
  uint(value: number, byteLength: 2 | 4): void {
    this.#reserve(byteLength)
    this.#length = this.#buffer.writeUIntBE(value, this.#length, byteLength)
  }

  double(value: number): void {
    float.setFloat64(0, value)
    this.#reserve(8)
    for (let index = 0; index < 8; index++) this.#buffer[this.#length++] = float.getUint8(index)
  }

  /** An unsigned integer of at most 2^53-1, seven bits a byte, low bits first. */
  varint(value: number): void {
    this.#reserve(maxVarintBytes)
    this.#length = writeVarint(this.#buffer, this.#length, value)
  }

  raw(bytes: Uint8Array, start = 0, end = bytes.length): void {
    const length = end - start
    this.#reserve(length)
    const buffer = this.#buffer
    let at = this.#length
    if (length <= loopBytes) for (let index = start; index < end; index++) buffer[at++] = bytes[index] as number
    else buffer.set(start === 0 && end === bytes.length ? bytes : bytes.subarray(start, end), at)
    this.#length += length
  }

  /** UTF-8 text without a length; returns how many bytes it took. */
  utf8(text: string): number {
    const characters = text.length
    this.#reserve(characters * 3)
    const buffer = this.#buffer
    const start = this.#length
    if (characters <= loopBytes) {
      let at = start
      let index = 0
      for (; index < characters; index++) {
        const code = text.charCodeAt(index)
        if (code > 0x7f) break
        buffer[at++] = code
      }
      if (index === characters) {
        this.#length = at
        return characters
      }
    }
    const written = buffer.write(text, start, buffer.length - start, 'utf8')
    this.#length = start + written
    return written
  }

  /** Text of one byte a character. */
  latin1(text: string): void {
    const characters = text.length
    this.#reserve(characters)
    const buffer = this.#buffer
    let at = this.#length
    if (characters <= loopBytes) for (let index = 0; index < characters; index++) buffer[at++] = text.charCodeAt(index)
    else buffer.write(text, at, 'latin1')
    this.#length += characters
  }

  /** A hash of the bytes from `start` on. */
  hashFrom(start: number, seed: number): number {
    const buffer = this.#buffer
    const end = this.#length
    let hash = seed
    for (let at = start; at < end; at++) hash = Math.imul(hash ^ (buffer[at] as number), 0x01000193)
    return hash ^ (hash >>> 15)
  }

  /** Whether the bytes from `start` on are also at an earlier place. */
  isRepeated(earlier: number, start: number): boolean {
    const buffer = this.#buffer
    const end = this.#length
    let at = start
    for (let there = earlier; at < end && buffer[at] === buffer[there]; there++) at++
    return at === end
  }

  /** Makes room for so many bytes, to be written through `view`. */
  skip(bytes: number): void {
    this.#reserve(bytes)
    this.#length += bytes
  }

  /** The bytes from `start` on, as a view that the next write may invalidate. */
  view(start = 0): Buffer {
    return this.#buffer.subarray(start, this.#length)
  }

  /** Everything written, in an ArrayBuffer of its own; the builder starts empty. */
  take(): Uint8Array<ArrayBuffer> {
    const bytes = new Uint8Array(this.#buffer.buffer as ArrayBuffer, this.#buffer.byteOffset, this.#length)
    // What is nearly full is handed over as it is; else the slack would stay in memory as long as the bytes do.
    const taken = this.#length * 2 > this.#buffer.length ? bytes : bytes.slice()
    this.#buffer = Buffer.allocUnsafeSlow(1024)
    this.#length = 0
    return taken
  }

  /** Forgets what was written after `length`. */
  truncate(length: number): void {
    this.#length = length
  }

  reset(): void {
    this.#length = 0
  }
}

/** A copy, also of a Buffer, whose own `slice` gives a view. */
export function copyBytes(bytes: Uint8Array, start = 0, end = bytes.length): Uint8Array<ArrayBuffer> {
  return Uint8Array.from(bytes.subarray(start, end))
}
