/**
 * Finds the frames in a zstd file (RFC 8878, section 3.1) from their headers, without decompressing them.
 *
 * Invariants:
 * 1. The result does not depend on where the chunks of the file end, and no more than a header is buffered.
 * 2. Skippable frames, which pzstd and seekable files have, are left out.
 */
import { Buffer } from 'node:buffer'

const frameMagic = 0xfd2fb528
const isSkippable = (magic: number): boolean => magic >>> 4 === 0x184d2a5

export function isZstd(head: Uint8Array): boolean {
  if (head.length < 4 || (head[3] !== 0xfd && head[3] !== 0x18)) return false
  const magic = Buffer.from(head.subarray(0, 4)).readUInt32LE()
  return magic === frameMagic || isSkippable(magic)
}

/** The bytes of a frame that one chunk holds. */
export interface FramePart {
  readonly bytes: Uint8Array
  readonly isLast: boolean
}

/** The parser asks for the next bytes as a little-endian integer, or passes over them. */
type Request = { readonly read: number } | { readonly pass: number }

/** Parses one frame, after its magic number. */
function* parseFrame(magic: number): Generator<Request, void, number> {
  if (isSkippable(magic)) {
    yield { pass: yield { read: 4 } }
    return
  }
  if (magic !== frameMagic) throw new Error('other data follows the end of the compressed data')
  const descriptor = yield { read: 1 }
  const isSingleSegment = (descriptor & 0x20) !== 0
  const windowBytes = isSingleSegment ? 0 : 1
  const dictionaryBytes = [0, 1, 2, 4][descriptor & 3] as number
  const sizeBytes = [isSingleSegment ? 1 : 0, 2, 4, 8][descriptor >> 6] as number
  yield { pass: windowBytes + dictionaryBytes + sizeBytes }
  for (let isLast = false; !isLast;) {
    const header = yield { read: 3 }
    isLast = (header & 1) === 1
    const isOneRepeatedByte = ((header >> 1) & 3) === 1
    yield { pass: isOneRepeatedByte ? 1 : header >> 3 }
  }
  const hasChecksum = (descriptor & 4) !== 0
  if (hasChecksum) yield { pass: 4 }
}

export class ZstdFrames {
  /** The parser of the current frame. Undefined until its magic number has been read. */
  #parser: Generator<Request, void, number> | undefined
  #isSkipped = false
  #request: Request = { read: 4 }
  /** The number of bytes of the request that have been consumed, and their value. */
  #consumed = 0
  #value = 0;

  /** Returns the parts of frames in the next chunk of the file. */
  *push(chunk: Uint8Array): Generator<FramePart> {
    let start = 0
    for (let at = 0; ;) {
      const request = this.#request
      const wanted = ('read' in request ? request.read : request.pass) - this.#consumed
      const length = Math.min(wanted, chunk.length - at)
      if ('read' in request)
        for (let index = 0; index < length; index++)
          this.#value += (chunk[at + index] as number) * 256 ** (this.#consumed + index)
      this.#consumed += length
      at += length
      if (length < wanted) break
      if (this.#parser === undefined) {
        this.#parser = parseFrame(this.#value)
        this.#isSkipped = isSkippable(this.#value)
        // The start of the magic number was held back, because it did not yet tell the kind of the frame.
        if (at < 4 && this.#value === frameMagic)
          yield { bytes: Uint8Array.of(0x28, 0xb5, 0x2f).subarray(0, 4 - at), isLast: false }
      }
      const next = this.#parser.next(this.#value)
      this.#request = next.value ?? { read: 4 }
      this.#consumed = 0
      this.#value = 0
      if (!next.done) continue
      if (!this.#isSkipped) yield { bytes: chunk.subarray(start, at), isLast: true }
      this.#parser = undefined
      start = at
    }
    if (this.#parser !== undefined && !this.#isSkipped) yield { bytes: chunk.subarray(start), isLast: false }
  }

  /** Throws if the file has ended inside a frame. */
  end(): void {
    if (this.#parser !== undefined || this.#consumed > 0) throw new Error('the zstd data is truncated')
  }
}
