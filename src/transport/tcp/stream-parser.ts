/**
 * StreamParser splits a byte stream into frames, each of which is prefixed with its length (u32, big-endian).
 *
 * Invariants:
 * 1. A frame that lies entirely within one chunk is delivered as a view of that chunk.
 * 2. A frame that spans chunks is copied into a buffer that grows with the bytes received, never with the claimed
 *    length. Its bytes are copied at most twice, however the stream is chunked.
 * 3. A length of zero or above the limit is rejected before any of the frame is buffered.
 * 4. After an error, all further input is ignored.
 * 5. A frame that ends in a borrowed chunk is borrowed too. No other frame is overwritten.
 */

import { Buffer } from 'node:buffer'

export const lengthBytes = 4

/** Reserved values of the length prefix. They are control messages and have no body. */
export const ControlWord = { ping: 0xffffff01, pong: 0xffffff02 } as const

/** The initial size of the buffer for a frame that spans chunks. */
const initialBufferBytes = 64 * 1024

export interface StreamParserHandlers {
  /** If this throws, the parser stops and rethrows the error. */
  readonly onFrame: (frame: Buffer, isBorrowed: boolean) => void
  readonly onControl: (word: number) => void
}

export class StreamParser {
  readonly #maxFrameBytes: number
  readonly #handlers: StreamParserHandlers
  #buffer: Buffer | null = null
  /** The buffer of an earlier borrowed frame, for the next frame that spans chunks. */
  #spare: Buffer | null = null
  #bufferedBytes = 0
  /** The number of bytes that must be buffered to make progress: a length prefix, or a prefix and its frame. */
  #requiredBytes = 0
  #stopped = false

  constructor(maxFrameBytes: number, handlers: StreamParserHandlers) {
    this.#maxFrameBytes = maxFrameBytes
    this.#handlers = handlers
  }

  /** Whether a frame has been partly received. */
  get partial(): boolean {
    return this.#buffer !== null
  }

  /** Ignores all further input, including the rest of the chunk that is being parsed. */
  stop(): void {
    this.#stopped = true
    this.#buffer = null
  }

  /**
   * Parses the next bytes of the stream. Throws RangeError for an invalid length, and rethrows errors from `onFrame`.
   * The caller may overwrite a borrowed chunk afterwards.
   */
  push(chunk: Buffer, isBorrowed = false): void {
    let offset = 0
    while (this.#buffer !== null && !this.#stopped) {
      offset = this.#fill(chunk, offset)
      if (this.#bufferedBytes < this.#requiredBytes) return
      this.#complete(isBorrowed)
    }
    this.#parse(chunk, offset, isBorrowed)
  }

  /** Buffers as much of the chunk as the partial frame needs. Returns the offset of the first unused byte. */
  #fill(chunk: Buffer, from: number): number {
    const buffer = this.#buffer as Buffer
    const copyBytes = Math.min(this.#requiredBytes - this.#bufferedBytes, chunk.length - from)
    const needed = this.#bufferedBytes + copyBytes
    let target = buffer
    if (needed > buffer.length) {
      target = Buffer.allocUnsafeSlow(Math.min(this.#requiredBytes, Math.max(initialBufferBytes, 2 * needed)))
      buffer.copy(target, 0, 0, this.#bufferedBytes)
      this.#buffer = target
    }
    chunk.copy(target, this.#bufferedBytes, from, from + copyBytes)
    this.#bufferedBytes = needed
    return from + copyBytes
  }

  /** Processes the buffer once it holds a complete length prefix or a complete frame. */
  #complete(isBorrowed: boolean): void {
    const buffer = this.#buffer as Buffer
    if (this.#requiredBytes === lengthBytes) {
      const length = buffer.readUInt32BE(0)
      if (this.#isControl(length)) {
        this.#buffer = null
        this.#handlers.onControl(length)
        return
      }
      this.#requiredBytes = lengthBytes + length
      return
    }
    const frame = buffer.subarray(lengthBytes, this.#requiredBytes)
    this.#buffer = null
    if (isBorrowed) this.#spare = buffer
    this.#deliver(frame, isBorrowed)
  }

  #parse(chunk: Buffer, from: number, isBorrowed: boolean): void {
    let offset = from
    const end = chunk.length
    while (offset < end && !this.#stopped) {
      if (end - offset < lengthBytes) {
        this.#startBuffering(chunk, offset, lengthBytes)
        return
      }
      const length = chunk.readUInt32BE(offset)
      if (this.#isControl(length)) {
        offset += lengthBytes
        this.#handlers.onControl(length)
        continue
      }
      const frameEnd = offset + lengthBytes + length
      if (frameEnd > end) {
        this.#startBuffering(chunk, offset, lengthBytes + length)
        return
      }
      this.#deliver(chunk.subarray(offset + lengthBytes, frameEnd), isBorrowed)
      offset = frameEnd
    }
  }

  #startBuffering(chunk: Buffer, from: number, requiredBytes: number): void {
    const bytes = chunk.length - from
    const buffer =
      this.#spare !== null && this.#spare.length >= bytes
        ? this.#spare
        : Buffer.allocUnsafeSlow(Math.min(requiredBytes, Math.max(initialBufferBytes, 2 * bytes)))
    this.#spare = null
    chunk.copy(buffer, 0, from)
    this.#buffer = buffer
    this.#bufferedBytes = bytes
    this.#requiredBytes = requiredBytes
  }

  #deliver(frame: Buffer, isBorrowed: boolean): void {
    try {
      this.#handlers.onFrame(frame, isBorrowed)
    } catch (error) {
      this.stop()
      throw error
    }
  }

  #isControl(word: number): boolean {
    if (word > 0 && word <= this.#maxFrameBytes) return false
    if (word === ControlWord.ping || word === ControlWord.pong) return true
    this.stop()
    throw new RangeError(`frame length ${word} is outside the allowed range of 1 to ${this.#maxFrameBytes} bytes`)
  }
}
