/**
 * Reads and writes LevelDB's MANIFEST (`db/version_edit.cc`), which lists the database's tables and the log files that
 * have not been converted to tables yet. Each record is a list of tagged fields that describe a change.
 *
 * Invariant: for any input, the reader either decodes it or throws CorruptionError, in time and memory proportional to
 * the input's size.
 */
import { toLatin1 } from '../../../base/bytes.js'
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { RecordReader, writeRecords } from './record-format.js'

export interface ManifestContent {
  /** The raw MANIFEST field that describes each table, as a latin1 string, by table number (the file's name). */
  readonly tables: ReadonlyMap<number, string>
  /** Log files with this number or a higher one have not been converted to tables yet. */
  readonly firstLog: number
  /** Every table that MANIFEST has ever listed has a lower number. */
  readonly nextNumber: number
  readonly lastSequence: number
}

const levelCount = 7
/** The table list is written in records of about this size. */
const recordBytes = 32 * 1024
const Tag = {
  comparator: 1,
  firstLog: 2,
  nextNumber: 3,
  lastSequence: 4,
  compactionPointer: 5,
  deletedTable: 6,
  table: 7,
  previousLog: 9,
} as const

/** The contents of a MANIFEST, read incrementally as the file grows. */
export class Manifest implements ManifestContent {
  readonly tables = new Map<number, string>()
  firstLog = 0
  nextNumber = 0
  lastSequence = 0
  readonly #records = new RecordReader()

  /** The file offset at which the next input to `read` must start. */
  get position(): number {
    return this.#records.position
  }

  /** Consumes the complete records in `bytes`, which must start at `position` in the file. */
  read(bytes: Buffer): void {
    for (const record of this.#records.read(bytes)) {
      const reader = new Reader(record)
      while (reader.remaining > 0) this.#readField(record, reader)
    }
  }

  #readField(record: Uint8Array, reader: Reader): void {
    const start = reader.position
    const tag = reader.varint()
    if (tag === Tag.firstLog) this.firstLog = reader.varint()
    else if (tag === Tag.nextNumber) this.nextNumber = reader.varint()
    else if (tag === Tag.lastSequence) this.lastSequence = reader.varint()
    else if (tag === Tag.deletedTable) {
      readLevel(reader)
      this.tables.delete(reader.varint())
    } else if (tag === Tag.table) {
      readLevel(reader)
      const number = reader.varint()
      reader.varint() // The table's size, followed by its first and last key.
      reader.skipBytes()
      reader.skipBytes()
      this.tables.set(number, toLatin1(record.subarray(start, reader.position)))
    } else if (tag === Tag.compactionPointer) {
      readLevel(reader)
      reader.skipBytes()
    } else if (tag === Tag.comparator) reader.skipBytes()
    // Only early versions of LevelDB used this field. It is always 0.
    else if (tag === Tag.previousLog) reader.varint()
    else throw new CorruptionError(`unknown field ${tag} in MANIFEST`)
  }
}

function readLevel(reader: Reader): void {
  const level = reader.varint()
  if (level >= levelCount) throw new CorruptionError(`unknown level ${level} in MANIFEST`)
}

/** Encodes a MANIFEST with this content, as a sequence of chunks. */
export function writeManifest(content: ManifestContent): Iterable<Uint8Array> {
  return writeRecords(recordsOf(content))
}

function* recordsOf({ tables, firstLog, nextNumber, lastSequence }: ManifestContent): Generator<Uint8Array> {
  const writer = new Writer()
  writer
    .varint(Tag.firstLog)
    .varint(firstLog)
    .varint(Tag.nextNumber)
    .varint(nextNumber)
    .varint(Tag.lastSequence)
    .varint(lastSequence)
  for (const table of tables.values()) {
    writer.latin1(table)
    if (writer.length >= recordBytes) yield writer.finish()
  }
  yield writer.finish()
}
