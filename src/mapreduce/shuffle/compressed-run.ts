/**
 * Compressed runs: the format in which map outputs are stored and sent when the job sets `compress`.
 *
 *     run   := uncompressed length (6 bytes), block*
 *     block := stored length (4 bytes), data
 *
 * Each block holds 64 KiB of the uncompressed run, and the last block holds the remainder. The data is deflated unless
 * that would not make it shorter.
 *
 * Invariants:
 * 1. An empty run is compressed to zero bytes, so it does not have to be fetched.
 * 2. Decompression keeps one block in memory, whatever length the run declares.
 */
import { deflateRawSync, inflateRawSync } from 'node:zlib'
import { ByteBuilder } from '../../base/values/byte-builder.js'

const blockBytes = 64 * 1024
const headerBytes = 6
const lengthBytes = 4
/** Smaller blocks are not deflated, because there is almost nothing to gain. */
const minDeflateBytes = 128
/** An upper bound on the compression ratio of deflate. */
const maxRatio = 1100

export function compressRun(run: Buffer): Uint8Array {
  if (run.length === 0) return run
  const compressed = new ByteBuilder(Math.ceil(run.length / 3) + headerBytes + lengthBytes)
  compressed.uint(Math.floor(run.length / 2 ** 32), 2)
  compressed.uint(run.length % 2 ** 32, 4)
  for (let at = 0; at < run.length; at += blockBytes) {
    const block = run.subarray(at, at + blockBytes)
    const deflated = block.length < minDeflateBytes ? block : deflateRawSync(block, { level: 1 })
    const shorter = deflated.length < block.length ? deflated : block
    compressed.uint(shorter.length, lengthBytes)
    compressed.raw(shorter)
  }
  return compressed.view()
}

/** Decompresses a run sequentially. It throws if the run is malformed. */
export class RunDecompressor {
  /** The number of uncompressed bytes that have not been read yet. */
  remaining: number
  readonly #read: (position: number, length: number) => Buffer
  readonly #end: number
  #position = headerBytes
  #blockLength: number
  #block: Buffer = Buffer.alloc(0)

  /** `read` returns a range of the compressed run, as a view that only has to stay valid until the next call. */
  constructor(length: number, read: (position: number, length: number) => Buffer) {
    if (length < headerBytes + lengthBytes) throw new Error('the compressed run is shorter than its header')
    this.#read = read
    this.#end = length
    const header = read(0, headerBytes + lengthBytes)
    this.remaining = header.readUIntBE(0, headerBytes)
    this.#blockLength = header.readUInt32BE(headerBytes)
    this.#position += lengthBytes
    if (this.remaining > length * maxRatio) throw new Error('the compressed run declares more bytes than it can hold')
  }

  read(into: Buffer, start: number, length: number): void {
    for (let done = 0; done < length;) {
      if (this.#block.length === 0) this.#next()
      const copied = this.#block.copy(into, start + done, 0, length - done)
      this.#block = this.#block.subarray(copied)
      this.remaining -= copied
      done += copied
    }
  }

  #next(): void {
    const expected = Math.min(blockBytes, this.remaining)
    const stored = this.#blockLength
    const end = this.#position + stored
    if (expected === 0 || stored > expected || end > this.#end)
      throw new Error('a compressed block has an invalid length')
    // The same read fetches the length of the next block, if there is one.
    const bytes = this.#read(this.#position, Math.min(stored + lengthBytes, this.#end - this.#position))
    this.#position += bytes.length
    this.#blockLength = bytes.length === stored + lengthBytes ? bytes.readUInt32BE(stored) : 0
    const block = bytes.subarray(0, stored)
    this.#block = stored === expected ? Buffer.from(block) : inflateRawSync(block, { maxOutputLength: expected })
    if (this.#block.length !== expected) throw new Error('a block decompresses to the wrong length')
  }
}
