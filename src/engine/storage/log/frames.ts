/**
 * Encodes and finds frames. A frame is one durable write to a segment: a header, the records of any number of groups,
 * and a directory of those records (docs/internals/log.md).
 *
 * Invariants:
 * 1. A header carries the log's secret salt and the segment's number, so neither a client's value nor a frame from an
 *    earlier use of the file is mistaken for a frame of the segment.
 * 2. The header holds the directory's checksum, and the directory holds each record's. An old record that a torn write
 *    left in place therefore does not pass as the new one, and a corrupt record is attributed to its group.
 * 3. The directory also names the groups of the previous frame, which are the ones affected if that frame is lost.
 */
import { crc32Of } from '../../../base/checksum.js'
import { Reader, Writer } from '../../../base/codec.js'
import { readU64, writeU64 } from '../leveldb/u64.js'
import { blockBytes } from './log-files.js'

export const saltBytes = 8
/** The offsets of the header's last four fields, which are known only when the frame is complete. */
const Field = { recordBytes: 20, directoryBytes: 24, directoryChecksum: 28, checksum: 32 } as const
const headerBytes = 36
const padding = new Uint8Array(blockBytes)

export const RecordKind = { state: 1, entries: 2 } as const

/** Where a record is in its segment, and the checksum that its bytes must have. */
export interface RecordExtent {
  readonly offset: number
  readonly bytes: number
  readonly checksum: number
}

export interface FrameRecord extends RecordExtent {
  readonly group: number
  readonly kind: number
}

export interface FrameHeader {
  /** The number of the segment, which increases with each segment that the log starts. */
  readonly segment: number
  /** The frame's position among the frames of its segment, from 0. */
  readonly ordinal: number
}

export interface Frame extends FrameHeader {
  readonly offset: number
  /** The offset after the frame's padding. */
  readonly end: number
  /** Null if the directory is torn or corrupt. */
  readonly directory: { readonly previousGroups: readonly number[]; readonly records: readonly FrameRecord[] } | null
}

/** Builds one frame at a time in a buffer that it reuses. */
export class FrameWriter {
  readonly #frame = new Writer(64 * 1024)
  readonly #directory = new Writer()
  #offset = 0
  /** The groups that have a record in the frame. */
  groups: number[] = []

  /** Starts a frame that will be written at `offset` of its segment. */
  begin(salt: Uint8Array, { segment, ordinal }: FrameHeader, offset: number, previousGroups: readonly number[]): void {
    this.#frame.reset()
    writeU64(this.#frame.raw(salt), segment).u32(ordinal).u32(0).u32(0).u32(0).u32(0)
    this.#directory.reset()
    this.#directory.varint(previousGroups.length)
    for (const group of previousGroups) this.#directory.varint(group)
    this.#offset = offset
    this.groups = []
  }

  /** Adds the record that `encode` writes. */
  add(group: number, kind: number, encode: (writer: Writer) => void): RecordExtent {
    const start = this.#frame.length
    encode(this.#frame)
    const bytes = this.#frame.length - start
    const checksum = crc32Of(this.#frame.view(), start)
    this.#directory.varint(group).u8(kind).varint(bytes).u32(checksum)
    if (this.groups.at(-1) !== group) this.groups.push(group)
    return { offset: this.#offset + start, bytes, checksum }
  }

  /** Returns the padded frame, which is valid until the next `begin`. */
  finish(): Uint8Array {
    const frame = this.#frame
    const directory = this.#directory.view()
    frame.patchU32(Field.recordBytes, frame.length - headerBytes)
    frame.patchU32(Field.directoryBytes, directory.length).patchU32(Field.directoryChecksum, crc32Of(directory))
    frame.patchU32(Field.checksum, crc32Of(frame.view(), 0, Field.checksum))
    frame.raw(directory)
    return frame.raw(padding.subarray(0, -frame.length & (blockBytes - 1))).view()
  }
}

/** Returns the length, without padding, of the frame with which `bytes` start. */
export function frameBytes(bytes: Uint8Array): number {
  const reader = new Reader(bytes, Field.recordBytes)
  return headerBytes + reader.u32() + reader.u32()
}

/**
 * Returns the frames of the latest segment in a file, in order. It examines every block, so a corrupt frame does not
 * hide the frames after it.
 */
export function findFrames(file: Uint8Array, salt: Uint8Array): Frame[] {
  let frames: Frame[] = []
  for (let offset = 0; offset + headerBytes <= file.length; offset += blockBytes) {
    if (file[offset] !== salt[0] || Buffer.compare(file.subarray(offset, offset + saltBytes), salt) !== 0) continue
    const header = new Reader(file, offset + saltBytes)
    const segment = readU64(header)
    const ordinal = header.u32()
    const recordBytes = header.u32()
    const extent = { offset: offset + headerBytes + recordBytes, bytes: header.u32(), checksum: header.u32() }
    if (!isIntact(file, { offset, bytes: Field.checksum, checksum: header.u32() })) continue
    const last = frames.at(-1)
    if (last !== undefined && segment > last.segment) frames = []
    else if (last !== undefined && (segment < last.segment || ordinal <= last.ordinal)) continue
    const directory = isIntact(file, extent) ? decodeDirectory(bytesOf(file, extent), offset + headerBytes) : null
    const end = Math.ceil((extent.offset + extent.bytes) / blockBytes) * blockBytes
    frames.push({ segment, ordinal, offset, end, directory })
  }
  return frames
}

function decodeDirectory(bytes: Uint8Array, firstOffset: number): Frame['directory'] {
  const reader = new Reader(bytes)
  const previousGroups = Array.from({ length: reader.count() }, () => reader.varint())
  const records: FrameRecord[] = []
  for (let offset = firstOffset; reader.remaining > 0; offset += records.at(-1)!.bytes)
    records.push({ group: reader.varint(), kind: reader.u8(), offset, bytes: reader.varint(), checksum: reader.u32() })
  return { previousGroups, records }
}

/** Returns a view of a record. `span` holds the segment's bytes from the offset `start` on. */
export function bytesOf(span: Uint8Array, { offset, bytes }: RecordExtent, start = 0): Uint8Array {
  return span.subarray(offset - start, offset - start + bytes)
}

/** Whether a record is complete and matches its checksum. The parameters are those of `bytesOf`. */
export function isIntact(span: Uint8Array, extent: RecordExtent, start = 0): boolean {
  const bytes = bytesOf(span, extent, start)
  return bytes.length === extent.bytes && crc32Of(bytes) === extent.checksum
}
