/**
 * Packed runs: the form in which the outputs of maps are kept and sent when their job says `compress`.
 *
 *     run := length of what it holds (6 bytes), block*
 *     block := length (4 bytes), 64 KiB of what the run holds (the last has the rest), deflated unless that is no
 *     shorter
 *
 * Invariants:
 * 1. An empty run is packed as no bytes, so that it needs not be fetched.
 * 2. Unpacking holds one block, whatever the run says of itself.
 */
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { ByteBuilder } from '../util/byte-builder.js'

const blockBytes = 64 * 1024
const headBytes = 6
const lengthBytes = 4
/** Below this there is next to nothing to gain. */
const leastBytes = 128
/** Deflated bytes hold at most about so many times as many. */
const mostRatio = 1100

export function packRun(run: Buffer): Uint8Array {
  if (run.length === 0) return run
  const packed = new ByteBuilder(Math.ceil(run.length / 3) + headBytes + lengthBytes)
  packed.uint(Math.floor(run.length / 2 ** 32), 2)
  packed.uint(run.length % 2 ** 32, 4)
  for (let at = 0; at < run.length; at += blockBytes) {
    const block = run.subarray(at, at + blockBytes)
    const deflated = block.length < leastBytes ? block : deflateRawSync(block, { level: 1 })
    const shorter = deflated.length < block.length ? deflated : block
    packed.uint(shorter.length, lengthBytes)
    packed.raw(shorter)
  }
  return packed.view()
}

/** Gives the bytes of a packed run, in order. What is malformed throws an error. */
export class Unpacker {
  /** Bytes that were not read yet. */
  left: number
  readonly #read: (position: number, length: number) => Buffer
  readonly #end: number
  #position = headBytes
  #blockLength: number
  #block: Buffer = Buffer.alloc(0)

  /** `read` gives a part of the packed run, as a view that need not outlast the next call. */
  constructor(length: number, read: (position: number, length: number) => Buffer) {
    if (length < headBytes + lengthBytes) throw new Error('it is too short')
    this.#read = read
    this.#end = length
    const head = read(0, headBytes + lengthBytes)
    this.left = head.readUIntBE(0, headBytes)
    this.#blockLength = head.readUInt32BE(headBytes)
    this.#position += lengthBytes
    if (this.left > length * mostRatio) throw new Error('it cannot hold as much as it says')
  }

  read(into: Buffer, start: number, length: number): void {
    for (let done = 0; done < length; ) {
      if (this.#block.length === 0) this.#next()
      const copied = this.#block.copy(into, start + done, 0, length - done)
      this.#block = this.#block.subarray(copied)
      this.left -= copied
      done += copied
    }
  }

  #next(): void {
    const expected = Math.min(blockBytes, this.left)
    const stored = this.#blockLength
    const end = this.#position + stored
    if (expected === 0 || stored > expected || end > this.#end) throw new Error('a block is malformed')
    // With the length of the next one, if there is one.
    const bytes = this.#read(this.#position, Math.min(stored + lengthBytes, this.#end - this.#position))
    this.#position += bytes.length
    this.#blockLength = bytes.length === stored + lengthBytes ? bytes.readUInt32BE(stored) : 0
    const block = bytes.subarray(0, stored)
    this.#block = stored === expected ? Buffer.from(block) : inflateRawSync(block, { maxOutputLength: expected })
    if (this.#block.length !== expected) throw new Error('a block is malformed')
  }
}
