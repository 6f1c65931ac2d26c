/**
 * The record format of LevelDB's MANIFEST and log files (`db/log_format.h`). A file consists of 32 KiB blocks. A record
 * is stored whole or in fragments, each with a checksum.
 *
 * Invariants:
 * 1. A growing file can be read incrementally: an incomplete record at its end is left for the next read.
 * 2. Any other malformed input throws CorruptionError.
 */
import { CorruptionError } from '../../../base/errors.js'
import { checksumOf } from './checksum.js'

export const blockBytes = 32 * 1024
/** A fragment's header holds its checksum, length and type. */
export const headerBytes = 7
const FragmentType = { full: 1, first: 2, middle: 3, last: 4 } as const

export class LevelRecordReader {
  /** The file offset at which the next input to `read` must start. */
  position = 0
  /** The fragments of the current record. Empty between records. */
  #fragments: Uint8Array[] = []
  /** The position after the last complete record. */
  #recordEnd = 0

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
   * `position`, by at least one fragment if `bytes` holds 32 KiB of fragments.
   */
  *read(bytes: Buffer): Generator<Uint8Array> {
    for (const [type, fragment] of this.readFragments(bytes)) {
      const record = this.#add(type, fragment)
      if (record === undefined) continue
      this.#recordEnd = this.position
      yield record
    }
  }

  /** Forgets what `read` has seen of an incomplete record, which a full disk can make the writer replace. */
  rewind(): void {
    this.position = this.#recordEnd
    this.#fragments = []
  }

  /** Like `read`, but yields the verified fragments without joining them. */
  *readFragments(bytes: Buffer): Generator<[type: number, fragment: Uint8Array]> {
    const start = this.position
    for (;;) {
      const at = this.position - start
      const blockLeft = blockBytes - (this.position % blockBytes)
      if (blockLeft < headerBytes) {
        this.position += blockLeft
        continue
      }
      if (at + headerBytes > bytes.length) return
      // A power failure may leave zeros where the file was being extended.
      if (bytes.subarray(at, at + headerBytes).every((byte) => byte === 0)) return
      const end = at + headerBytes + bytes.readUInt16LE(at + 4)
      if (end - at > blockLeft) throw new CorruptionError('a record fragment extends beyond its block')
      if (end > bytes.length) return
      if (checksumOf(bytes, at + 6, end) !== bytes.readUInt32LE(at))
        throw new CorruptionError('a record does not match its checksum')
      this.position = start + end
      yield [bytes[at + 6]!, bytes.subarray(at + headerBytes, end)]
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

/**
 * Yields the intact records of a whole file, and the offset of each stretch that is corrupt or incomplete. Unlike
 * LevelDB, which skips the rest of a block, it resumes at the next intact fragment.
 */
export function* salvageRecords(bytes: Buffer): Generator<Uint8Array | { readonly lostAt: number }> {
  let fragments: Uint8Array[] = []
  /** The end of the last intact record, including the padding that follows it. */
  let intactEnd = 0
  let recordStart = 0
  for (let at = 0; at < bytes.length;) {
    const end = intactFragmentEnd(bytes, at)
    if (end === undefined) {
      fragments = []
      at++
      continue
    }
    const type = bytes[at + 6]
    const isFirst = type === FragmentType.full || type === FragmentType.first
    if (isFirst) [fragments, recordStart] = [[], at]
    if (isFirst || fragments.length > 0) fragments.push(bytes.subarray(at + headerBytes, end))
    const blockLeft = blockBytes - (end % blockBytes)
    at = blockLeft < headerBytes ? end + blockLeft : end
    if (fragments.length === 0 || type === FragmentType.first || type === FragmentType.middle) continue
    if (recordStart > intactEnd) yield { lostAt: intactEnd }
    yield Buffer.concat(fragments)
    fragments = []
    intactEnd = at
  }
  if (intactEnd < bytes.length) yield { lostAt: intactEnd }
}

/** Returns the end of the fragment that starts at this offset, or undefined if no intact fragment starts there. */
function intactFragmentEnd(bytes: Buffer, at: number): number | undefined {
  const type = bytes[at + 6] ?? 0
  if (type < FragmentType.full || type > FragmentType.last) return undefined
  const end = at + headerBytes + bytes.readUInt16LE(at + 4)
  const fits = end <= bytes.length && end - at <= blockBytes - (at % blockBytes)
  return fits && checksumOf(bytes, at + 6, end) === bytes.readUInt32LE(at) ? end : undefined
}
