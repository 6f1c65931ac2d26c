/**
 * Records as LevelDB keeps them in MANIFEST and in its log files (`db/log_format.h`): in blocks of 32 KiB, a record
 * whole or in parts, each part with a checksum.
 *
 * Invariants:
 * 1. A file that grows is read as it grows: what is not whole yet at its end is left for the next time.
 * 2. Any other bytes make a CorruptionError.
 */
import { CorruptionError } from '../../../base/errors.js'

const blockBytes = 32 * 1024
/** Checksum, length and kind of a part. */
const headerBytes = 7
const Part = { whole: 1, first: 2, middle: 3, last: 4 } as const

export class RecordReader {
  /** Where in the file the next bytes have to begin. */
  position = 0
  /** Of the record that has begun; empty between records. */
  #parts: Uint8Array[] = []

  /** Returns the record that the part ends. */
  #add(kind: number, part: Uint8Array): Uint8Array | undefined {
    const begins = kind === Part.whole || kind === Part.first
    if (kind < Part.whole || kind > Part.last || begins !== (this.#parts.length === 0))
      throw new CorruptionError('a part of a record is missing')
    if (kind === Part.whole) return part
    this.#parts.push(Uint8Array.from(part))
    if (kind !== Part.last) return undefined
    const record = Buffer.concat(this.#parts)
    this.#parts = []
    return record
  }

  /**
   * The records that end in these bytes of the file, which begin at `position`, as views. Moves `position` on, by at
   * least a part of a record when there are 32 KiB.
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
      if (end - at > blockLeft) throw new CorruptionError('a part of a record goes beyond its block')
      if (end > bytes.length) return
      if (checksumOf(bytes, at + 6, end) !== bytes.readUInt32LE(at))
        throw new CorruptionError('a record does not match its checksum')
      this.position = start + end
      const record = this.#add(bytes[at + 6]!, bytes.subarray(at + headerBytes, end))
      if (record !== undefined) yield record
    }
  }
}

/** The bytes of a file with these records. */
export function* writeRecords(records: Iterable<Uint8Array>): Generator<Uint8Array> {
  let blockLeft = blockBytes
  for (const record of records) {
    let at = 0
    for (let begins = true; begins || at < record.length; begins = false) {
      if (blockLeft < headerBytes) {
        yield new Uint8Array(blockLeft)
        blockLeft = blockBytes
      }
      const end = Math.min(record.length, at + blockLeft - headerBytes)
      const ends = end === record.length
      const part = Buffer.alloc(headerBytes + end - at)
      part.writeUInt16LE(end - at, 4)
      part[6] = begins ? (ends ? Part.whole : Part.first) : ends ? Part.last : Part.middle
      part.set(record.subarray(at, end), headerBytes)
      part.writeUInt32LE(checksumOf(part, 6, part.length))
      yield part
      blockLeft -= part.length
      at = end
    }
  }
}

const checksumTable = Int32Array.from({ length: 256 }, (_, byte) => {
  let rest = byte
  for (let bit = 0; bit < 8; bit++) rest = (rest >>> 1) ^ (rest & 1 ? 0x82f63b78 : 0)
  return rest
})

/** CRC-32C, turned and shifted as LevelDB stores it. */
function checksumOf(bytes: Uint8Array, start: number, end: number): number {
  let rest = -1
  for (let at = start; at < end; at++) rest = checksumTable[(rest ^ bytes[at]!) & 0xff]! ^ (rest >>> 8)
  const checksum = ~rest
  return (((checksum >>> 15) | (checksum << 17)) + 0xa282ead8) >>> 0
}
