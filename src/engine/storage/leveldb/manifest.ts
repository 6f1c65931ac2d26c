/**
 * Reads and writes LevelDB's MANIFEST (`db/version_edit.cc`), which lists the database's tables and the log files that
 * have not been converted to tables yet. Each record is a list of tagged fields that describe a change.
 *
 * Invariant: for any input, the reader either decodes it or throws CorruptionError, in time and memory proportional to
 * the input's size.
 */
import { type FileHandle, open, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { isMissing } from './file-names.js'
import { LevelRecordReader, writeRecords } from './record-format.js'
import { readChunk, userKeyOf } from './table-file.js'

export interface ManifestContent {
  /** The raw MANIFEST field that describes each table, as a latin1 string, by table number (the file's name). */
  readonly tables: ReadonlyMap<number, string>
  /** Log files with this number or a higher one have not been converted to tables yet. */
  readonly firstLog: number
  /** Every table that MANIFEST has ever listed has a lower number. */
  readonly nextNumber: number
  readonly lastSequence: number
}

export interface TableDescription {
  readonly number: number
  readonly level: number
  /** The size of the table's file. */
  readonly bytes: number
  readonly firstKey: Uint8Array
  readonly lastKey: Uint8Array
}

const levelCount = 7
/** MANIFEST is read in small chunks, because parsing takes about 10 ns per byte and must not block the event loop. */
const chunkBytes = 64 * 1024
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
  readonly #records = new LevelRecordReader()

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

  /** Consumes the complete records that have been added to the file since the last call. */
  async readFrom(file: FileHandle): Promise<void> {
    for (let before = -1; this.position > before;) {
      before = this.position
      this.read(await readChunk(file, before, chunkBytes))
    }
    this.#records.rewind()
    if (this.nextNumber === 0) throw new CorruptionError('MANIFEST is truncated')
  }

  *describeTables(): Generator<TableDescription> {
    for (const field of this.tables.values()) {
      const reader = new Reader(fromLatin1(field), 1)
      const [level, number, bytes] = [reader.varint(), reader.varint(), reader.varint()]
      yield { number, level, bytes, firstKey: userKeyOf(reader.bytes()), lastKey: userKeyOf(reader.bytes()) }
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

/** Opens the MANIFEST that a database's CURRENT file names. Rejects with CorruptionError if either is missing. */
export async function openManifest(location: string): Promise<FileHandle> {
  let name = 'CURRENT'
  try {
    const current = await readFile(join(location, name), 'latin1')
    if (!/^MANIFEST-\d{1,20}\n$/.test(current)) throw new CorruptionError('its CURRENT file names no MANIFEST')
    name = current.trim()
    return await open(join(location, name))
  } catch (cause) {
    throw isMissing(cause) ? new CorruptionError(`its ${name} file is missing`, 'CORRUPTION', { cause }) : cause
  }
}

/** Reads the MANIFEST of the database in this directory. Rejects with CorruptionError. */
export async function readManifest(location: string): Promise<Manifest> {
  const file = await openManifest(location)
  try {
    const manifest = new Manifest()
    await manifest.readFrom(file)
    return manifest
  } finally {
    await file.close()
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
