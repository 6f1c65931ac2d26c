/**
 * Encodes and decodes frames. A frame is the unit that a node passes to the transport for one peer
 * (docs/internals/wire-format.md).
 *
 *     magic u16 | frame version u8 | cluster id 8 bytes | protocol version u8 | node id length u8, node id |
 *     sections | CRC-32 u32 of all preceding bytes
 *     section: channel u8 | length varint | body
 *
 * Invariants:
 * 1. A FrameBuilder never builds a frame that is larger than its limit.
 * 2. A sealed frame is never modified.
 * 3. A FrameReader exposes no section before it has validated the magic number, the version, the checksum and the
 *    lengths of all sections.
 * 4. A FrameReader reads only within the current section. It throws CorruptionError instead of reading past the end.
 */
import { Buffer } from 'node:buffer'

import { copyOf } from '../../base/bytes.js'
import { crc32Of } from '../../base/checksum.js'
import { CorruptionError } from '../../base/errors.js'
import { protocol } from '../../base/protocol.js'
import { varintBytes, writeVarint } from '../../base/varint.js'

/** The ASCII codes of `Qu`, for quorate. */
export const frameMagic = 0x5175
export const frameVersion = 2
export const clusterIdBytes = 8
export const maxNodeIdBytes = 64

const checksumBytes = 4
const protocolVersionOffset = 2 + 1 + clusterIdBytes
const fixedHeaderBytes = protocolVersionOffset + 1 + 1
const firstSlabBytes = 4096
const largestSlabBytes = 65536
/**
 * A large frame does not move to a new slab for a large section. Both sides would copy it again and again, and the peer
 * could not start on it.
 */
const maxMovedBytes = 16384
const maxSmallBodyBytes = 4096
const emptySlab = Buffer.alloc(0)

/** The Messenger's own channels. Those of higher layers start at 16. The values are part of the wire format. */
export const SystemChannel = {
  request: 1,
  reply: 2,
  errorReply: 3,
  cancel: 4,
  chunk: 5,
  chunkAck: 6,
  refused: 7,
} as const

/**
 * Encodes the header of every frame that a node sends. `version` is its cluster's protocol version (base/protocol.ts).
 */
export function encodeHeader(clusterId: Uint8Array, nodeId: string, version = protocol.oldest): Buffer {
  const id = Buffer.from(nodeId, 'utf8')
  const header = Buffer.alloc(fixedHeaderBytes + id.length)
  header.writeUInt16BE(frameMagic, 0)
  header[2] = frameVersion
  header.set(clusterId, 3)
  header[protocolVersionOffset] = version
  header[protocolVersionOffset + 1] = id.length
  header.set(id, fixedHeaderBytes)
  return header
}

/** The number of bytes that a section needs in addition to its body. */
function sectionOverheadBytes(bodyBytes: number): number {
  return 1 + varintBytes(bodyBytes)
}

/**
 * Builds the frames for one peer. Frames are laid out consecutively in slabs, so that a frame needs no allocation or
 * copy of its own.
 */
export class FrameBuilder {
  #header: Buffer
  readonly #maxBytes: number
  #slab = emptySlab
  #start = 0
  #position = 0
  #slabBytes = firstSlabBytes / 2

  constructor(header: Buffer, maxBytes: number) {
    this.#header = header
    // A transport may state any number, such as Infinity, but the length of a section must be an integer.
    this.#maxBytes = Math.floor(Math.min(maxBytes, Number.MAX_SAFE_INTEGER))
  }

  /** Whether there is an unsealed frame. */
  get hasOpenFrame(): boolean {
    return this.#position !== this.#start
  }

  /** Sets the header of the frames that are begun from now on. */
  set header(header: Buffer) {
    this.#header = header
  }

  /** The size of the largest body that fits in an otherwise empty frame. */
  get maxBodyBytes(): number {
    const capacity = this.#maxBytes - this.#header.length - checksumBytes
    return capacity - sectionOverheadBytes(capacity)
  }

  /**
   * Begins a section. The caller must then write exactly `bodyBytes` bytes. Returns false if the section does not fit
   * in the current frame, which the caller should then seal.
   */
  begin(channel: number, bodyBytes: number): boolean {
    const frameBytes = this.#position - this.#start || this.#header.length
    const needed = frameBytes + sectionOverheadBytes(bodyBytes) + bodyBytes + checksumBytes
    if (needed > this.#maxBytes) return false
    if (this.#start + needed > this.#slab.length) {
      if (frameBytes > maxMovedBytes && bodyBytes > maxSmallBodyBytes) return false
      this.#moveToNewSlab(needed)
    }
    if (this.#position === this.#start) {
      this.#slab.set(this.#header, this.#start)
      this.#position += this.#header.length
    }
    this.#slab[this.#position++] = channel
    this.varint(bodyBytes)
    return true
  }

  #moveToNewSlab(needed: number): void {
    this.#slabBytes = Math.min(this.#slabBytes * 2, largestSlabBytes)
    // A large frame leaves room only for small sections, because unused bytes bring the next collection closer too.
    const slab = Buffer.allocUnsafeSlow(Math.max(this.#slabBytes, needed + Math.min(needed, maxMovedBytes)))
    if (this.#position !== this.#start) slab.set(this.#slab.subarray(this.#start, this.#position), 0)
    this.#position -= this.#start
    this.#start = 0
    this.#slab = slab
  }

  u8(value: number): void {
    this.#slab[this.#position++] = value
  }

  u32(value: number): void {
    this.#position = this.#slab.writeUInt32BE(value, this.#position)
  }

  varint(value: number): void {
    this.#position = writeVarint(this.#slab, this.#position, value)
  }

  raw(bytes: Uint8Array): void {
    this.#slab.set(bytes, this.#position)
    this.#position += bytes.length
  }

  /** Appends the checksum and returns the finished frame. */
  seal(): Buffer {
    const checksum = crc32Of(this.#slab, this.#start, this.#position)
    const end = this.#slab.writeUInt32BE(checksum, this.#position)
    const frame = this.#slab.subarray(this.#start, end)
    this.#start = end
    this.#position = end
    return frame
  }
}

/** The reason why a frame was rejected before any of its sections was read. */
export type FrameProblem = 'malformed' | 'wrong-protocol' | 'bad-checksum'

function u32At(bytes: Uint8Array, offset: number): number {
  return (
    (bytes[offset] as number) * 0x1000000 +
    (((bytes[offset + 1] as number) << 16) | ((bytes[offset + 2] as number) << 8) | (bytes[offset + 3] as number))
  )
}

/** Iterates over the sections of a received frame. */
export class FrameReader {
  #frame: Uint8Array
  #position = 0
  /** The offset of the end of the current section. */
  #sectionEnd = 0
  #end = 0
  /** The offset of the first section. */
  #sectionsStart = 0
  /** The channel of the current section. */
  channel = 0
  /** Whether the transport overwrites the frame once it has been handled. */
  isBorrowed: boolean

  constructor(frame: Uint8Array, isBorrowed = false) {
    this.#frame = frame
    this.isBorrowed = isBorrowed
  }

  /** Creates a reader for a section body that was reassembled from chunks, and therefore has no frame. */
  static fromBody(body: Uint8Array): FrameReader {
    const reader = new FrameReader(body)
    reader.#sectionEnd = body.length
    reader.#end = body.length
    return reader
  }

  /** Validates the frame, except for the contents of its sections. Returns null if it is valid. Call this first. */
  check(): FrameProblem | null {
    const frame = this.#frame
    const end = frame.length - checksumBytes
    if (end < fixedHeaderBytes) return 'malformed'
    if (((frame[0] as number) << 8) + (frame[1] as number) !== frameMagic) return 'malformed'
    if (frame[2] !== frameVersion) return 'wrong-protocol'
    if (crc32Of(frame, 0, end) !== u32At(frame, end)) return 'bad-checksum'
    const idBytes = frame[fixedHeaderBytes - 1] as number
    if (idBytes === 0 || idBytes > maxNodeIdBytes || fixedHeaderBytes + idBytes > end) return 'malformed'
    this.#sectionsStart = fixedHeaderBytes + idBytes
    this.#end = end
    this.rewind()
    try {
      while (this.next());
    } catch {
      return 'malformed'
    }
    this.rewind()
    return null
  }

  get versionMismatchDetail(): string {
    return `frames of version ${this.#frame[2]}, but this release supports version ${frameVersion}: stop all nodes to upgrade between these releases`
  }

  rewind(): void {
    this.#position = this.#sectionsStart
    this.#sectionEnd = this.#sectionsStart
  }

  get clusterId(): Uint8Array {
    return this.#frame.subarray(3, 3 + clusterIdBytes)
  }

  /** The protocol version of the sender's cluster. The frame may use any feature of that version. */
  get protocolVersion(): number {
    return this.#frame[protocolVersionOffset] as number
  }

  get nodeIdBytes(): Uint8Array {
    return this.#frame.subarray(fixedHeaderBytes, this.#sectionsStart)
  }

  /** Whether the frame starts with exactly this header. This is the common case, so the check does not allocate. */
  startsWith(header: Uint8Array): boolean {
    if (header.length !== this.#sectionsStart) return false
    for (let offset = 2; offset < header.length; offset++) if (header[offset] !== this.#frame[offset]) return false
    return true
  }

  /** Replaces a borrowed frame with a copy, unless all its sections have this channel. Call it after `check`. */
  copyUnlessOnly(channel: number): void {
    while (this.isBorrowed && this.next()) {
      if (this.channel === channel) continue
      this.#frame = copyOf(this.#frame)
      this.isBorrowed = false
    }
    this.rewind()
  }

  /** Advances to the next section. Returns false if there is none. */
  next(): boolean {
    this.#position = this.#sectionEnd
    if (this.#position === this.#end) return false
    this.#sectionEnd = this.#end
    this.channel = this.u8()
    const length = this.varint()
    if (length > this.#end - this.#position)
      throw new CorruptionError(`Section of ${length} bytes extends past the end of its frame`, 'MALFORMED')
    this.#sectionEnd = this.#position + length
    return true
  }

  get remaining(): number {
    return this.#sectionEnd - this.#position
  }

  #consume(bytes: number): number {
    const offset = this.#position
    if (bytes > this.#sectionEnd - offset) throw new CorruptionError('Unexpected end of section', 'MALFORMED')
    this.#position = offset + bytes
    return offset
  }

  u8(): number {
    return this.#frame[this.#consume(1)] as number
  }

  u32(): number {
    return u32At(this.#frame, this.#consume(4))
  }

  varint(): number {
    const first = this.u8()
    if (first < 0x80) return first
    let result = first & 0x7f
    let scale = 128
    for (let count = 1; count < 8; count++) {
      const byte = this.u8()
      result += (byte & 0x7f) * scale
      if (byte < 0x80) {
        if (byte === 0 || result > Number.MAX_SAFE_INTEGER) break
        return result
      }
      scale *= 128
    }
    throw new CorruptionError('Varint is out of range or not in its shortest form', 'MALFORMED')
  }

  /** Reads a length-prefixed Latin-1 string, the encoding of method names and error codes. */
  latin1(maxBytes: number): string {
    const length = this.varint()
    if (length > maxBytes)
      throw new CorruptionError(`String of ${length} bytes exceeds the limit of ${maxBytes}`, 'MALFORMED')
    const offset = this.#consume(length)
    const frame = this.#frame
    return (Buffer.isBuffer(frame) ? frame : Buffer.from(frame.buffer, frame.byteOffset, frame.length)).toString(
      'latin1',
      offset,
      offset + length,
    )
  }

  utf8(maxBytes: number): string {
    const length = this.varint()
    if (length > maxBytes)
      throw new CorruptionError(`String of ${length} bytes exceeds the limit of ${maxBytes}`, 'MALFORMED')
    const offset = this.#consume(length)
    return Buffer.from(this.#frame.buffer, this.#frame.byteOffset + offset, length).toString('utf8')
  }

  /** Returns the rest of the section as a view, without copying it. */
  rest(): Uint8Array {
    const offset = this.#position
    this.#position = this.#sectionEnd
    return this.#frame.subarray(offset, this.#sectionEnd)
  }

  /** Throws CorruptionError if the section has unread bytes. */
  end(): void {
    if (this.#position !== this.#sectionEnd)
      throw new CorruptionError(`Section has ${this.remaining} unexpected trailing bytes`, 'MALFORMED')
  }
}
