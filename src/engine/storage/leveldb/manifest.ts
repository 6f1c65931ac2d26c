/**
 * MANIFEST of a LevelDB (`db/version_edit.cc`): which tables the database consists of, and which log files are not in
 * tables yet. Each record is a list of tagged fields that say what changed.
 *
 * Invariant: of any bytes the reader makes what they say or a CorruptionError, in time and memory proportional to them.
 */
import { toLatin1 } from '../../../base/bytes.js'
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { RecordReader, writeRecords } from './record-format.js'

export interface ManifestContent {
  /**
   * By its number, which is the file's name, the field that describes each table, as it stands in MANIFEST; one UTF-16
   * unit a byte.
   */
  readonly tables: ReadonlyMap<number, string>
  /** Log files from this number on are not in tables yet. */
  readonly firstLog: number
  /** All tables that were ever named have lower numbers. */
  readonly nextNumber: number
  readonly lastSequence: number
}

const levels = 7
/** Tables are written in records of about so much. */
const recordBytes = 32 * 1024
const Tag = {
  comparator: 1,
  firstLog: 2,
  nextNumber: 3,
  lastSequence: 4,
  compactedTo: 5,
  tableGone: 6,
  table: 7,
  previousLog: 9,
} as const

/** What MANIFEST says, read as it grows. */
export class Manifest implements ManifestContent {
  readonly tables = new Map<number, string>()
  firstLog = 0
  nextNumber = 0
  lastSequence = 0
  readonly #records = new RecordReader()

  /** Where in the file the next bytes have to begin. */
  get position(): number {
    return this.#records.position
  }

  /** Takes the file's bytes from `position` on, as far as they are whole. */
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
    else if (tag === Tag.tableGone) {
      readLevel(reader)
      this.tables.delete(reader.varint())
    } else if (tag === Tag.table) {
      readLevel(reader)
      const number = reader.varint()
      reader.varint() // Its bytes, then its first and last key.
      reader.skipBytes()
      reader.skipBytes()
      this.tables.set(number, toLatin1(record.subarray(start, reader.position)))
    } else if (tag === Tag.compactedTo) {
      readLevel(reader)
      reader.skipBytes()
    } else if (tag === Tag.comparator) reader.skipBytes()
    // Of the first versions of LevelDB: always 0.
    else if (tag === Tag.previousLog) reader.varint()
    else throw new CorruptionError(`unknown field ${tag} in MANIFEST`)
  }
}

function readLevel(reader: Reader): void {
  const level = reader.varint()
  if (level >= levels) throw new CorruptionError(`unknown level ${level} in MANIFEST`)
}

/** The bytes of a MANIFEST that says this, in portions. */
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
