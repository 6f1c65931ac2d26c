/**
 * The record format of LevelDB's MANIFEST and log files (`db/log_format.h`). A file consists of 32 KiB blocks. A record
 * is stored whole or in fragments, each with a checksum.
 *
 * Invariants:
 * 1. A growing file can be read incrementally: an incomplete record at its end is left for the next read.
 * 2. Any other malformed input throws CorruptionError.
 */
import { CorruptionError } from '../../../base/errors.js'

const blockBytes = 32 * 1024
/** A fragment's header holds its checksum, length and type. */
const headerBytes = 7
const FragmentType = { full: 1, first: 2, middle: 3, last: 4 } as const

export class RecordReader {
  /** The file offset at which the next input to `read` must start. */
  position = 0
  /** The fragments of the current record. Empty between records. */
  #fragments: Uint8Array[] = []

  /** Adds a fragment, and returns the record if the fragment completes one. */
  #add(type: number, fragment: Uint8Array): Uint8Array | undefined {
    const isFirst = type === FragmentType.full || type === FragmentType.first
    if (type < FragmentType.full || type > FragmentType.last || isFirst !== (this.#fragments.length === 0))
      throw new CorruptionError('a record fragment is missing')
    if (type === FragmentType.full) return fragment
    this.#fragments.push(Uint8Array.from(fragment))
    if (type !== FragmentType.last) return undefined
    const record = Buffer.concat(this.#fragments)
    this.#fragments = []
    return record
  }

  /**
   * Yields views of the records that end in `bytes`, which must start at `position` in the file. It advances
   * `position`, by at least one fragment if `bytes` holds 32 KiB.
   */
  *read(bytes: Buffer): Generator<Uint8Array> {
    const start = this.position
    for (;;) {
      const at = this.position - start
      const blockLeft = blockBytes - (this.position % blockBytes)
      if (blockLeft < headerBytes) {
        this.position += blockLeft
        continue
      }
      if (at + headerBytes > bytes.length) return
      const end = at + headerBytes + bytes.readUInt16LE(at + 4)
      if (end - at > blockLeft) throw new CorruptionError('a record fragment extends beyond its block')
      if (end > bytes.length) return
      if (checksumOf(bytes, at + 6, end) !== bytes.readUInt32LE(at))
        throw new CorruptionError('a record does not match its checksum')
      this.position = start + end
      const record = this.#add(bytes[at + 6]!, bytes.subarray(at + headerBytes, end))
      if (record !== undefined) yield record
    }
  }
}

/** Encodes records as the contents of a file. */
export function* writeRecords(records: Iterable<Uint8Array>): Generator<Uint8Array> {
  let blockLeft = blockBytes
  for (const record of records) {
    let at = 0
    for (let isFirst = true; isFirst || at < record.length; isFirst = false) {
      if (blockLeft < headerBytes) {
        yield new Uint8Array(blockLeft)
        blockLeft = blockBytes
      }
      const end = Math.min(record.length, at + blockLeft - headerBytes)
      const isLast = end === record.length
      const fragment = Buffer.alloc(headerBytes + end - at)
      fragment.writeUInt16LE(end - at, 4)
      fragment[6] = isFirst
        ? isLast
          ? FragmentType.full
          : FragmentType.first
        : isLast
          ? FragmentType.last
          : FragmentType.middle
      fragment.set(record.subarray(at, end), headerBytes)
      fragment.writeUInt32LE(checksumOf(fragment, 6, fragment.length))
      yield fragment
      blockLeft -= fragment.length
      at = end
    }
  }
}

const checksumTable = Int32Array.from({ length: 256 }, (_, byte) => {
  let crc = byte
  for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0)
  return crc
})

/** Computes the CRC-32C, masked (rotated and offset) as LevelDB stores it. */
function checksumOf(bytes: Uint8Array, start: number, end: number): number {
  let crc = -1
  for (let at = start; at < end; at++) crc = checksumTable[(crc ^ bytes[at]!) & 0xff]! ^ (crc >>> 8)
  const checksum = ~crc
  return (((checksum >>> 15) | (checksum << 17)) + 0xa282ead8) >>> 0
}
