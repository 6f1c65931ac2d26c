/**
 * Entries are the format in which every kind of input reaches a map task. A split is a sequence of entries, and an
 * entry is a piece of a file, a key in the store with its value, or an item of a list:
 *
 *     entry := keyLength varint, key bytes, offset varint, contentLength varint, content bytes
 *
 * RecordReader divides entries into the records that are passed to `map`: a whole entry, or each of its lines, rows or
 * JSON values.
 *
 * Invariants:
 * 1. An entry with a preamble is read as that says (preamble.ts). Any other entry at offset 0 is decompressed, decoded
 *    and, if the job reads structured data, examined for its format. All remaining entries are plain UTF-8.
 * 2. Reading a malformed split throws CorruptionError, and never reads past the split's end.
 */

import { Buffer } from 'node:buffer'
import { Reader } from '../../base/codec.js'
import { ByteBuilder, copyBytes } from '../../base/values/byte-builder.js'
import type { RecordKind } from '../api/data-formats.js'
import type { AnyJob, InputRecord } from '../api/job.js'
import type { MapCells } from '../api/task-mapper.js'
import { readCsv } from './csv.js'
import { type DataFormat, detectFormat, detectValueFormat, isParquet } from './detect-format.js'
import { Entry, invalidRecord, type ReadOptions } from './entry.js'
import { readJson } from './json.js'
import { readLines } from './lines.js'
import { decodePlaceholder, longLineMessage } from './long-line.js'
import { withPartitionColumns } from './partition-columns.js'
import { decodePreamble } from './preamble.js'
import { formatPosition } from './record-position.js'
import { type MapRecord, WholeRecord } from './records.js'
import { toUtf8 } from './text-files.js'

const headers = new ByteBuilder()

/** Encodes the fields that precede an entry's content. */
export function entryHeader(key: Uint8Array, offset: number, contentBytes: number): Uint8Array {
  headers.reset()
  headers.varint(key.length)
  headers.raw(key)
  headers.varint(offset)
  headers.varint(contentBytes)
  return copyBytes(headers.view())
}

/** Returns a record's text for an error message, or an empty string if it cannot be decoded. */
function textOf(record: InputRecord): string {
  try {
    return record.text
  } catch {
    return ''
  }
}

export function readOptionsOf({ input, fields }: AnyJob, params: unknown): ReadOptions {
  return { input, fields: fields?.(params) }
}

/** The source of a map task's records. */
export type RecordSource = Pick<RecordReader, 'each' | 'positionOf' | 'records' | 'maySkip'> & {
  readonly guesses?: string | undefined
  mapCells?: MapCells | undefined
}

const nameOf = (format: string): string => (format === 'parquet' ? 'Parquet' : format.toUpperCase())

export class RecordReader {
  readonly #split: Buffer
  readonly #entries: Reader
  readonly #kind: RecordKind
  readonly #options: ReadOptions
  #entry: Entry | undefined
  /** The number of records in the entries that were read completely. */
  records = 0
  /** Decides whether a line or row that cannot be parsed is skipped. If it returns false, the error is thrown. */
  maySkip: (error: unknown) => boolean = () => false
  /** If set, it gets most rows of CSV in place of `map`. */
  mapCells: MapCells | undefined

  constructor(split: Uint8Array, kind: RecordKind, options: ReadOptions = {}) {
    this.#split = Buffer.from(split.buffer, split.byteOffset, split.byteLength)
    this.#entries = new Reader(this.#split)
    this.#kind = kind
    this.#options = options
  }

  /** Describes what was detected about the file that is being read. */
  get guesses(): string | undefined {
    return this.#entry?.guesses
  }

  /** Calls `map` for each record in order. If `map` returns a promise, it is awaited before the next record. */
  async each(map: MapRecord): Promise<void> {
    const maySkip = (error: unknown): boolean => this.maySkip(error)
    while (this.#entries.remaining > 0) {
      const keyBytes = this.#entries.bytes()
      const offset = this.#entries.varint()
      const length = this.#entries.varint()
      const start = this.#entries.position
      this.#entries.raw(length)
      const end = start + length
      if (this.#kind === 'whole') {
        this.records++
        const pending = map(new WholeRecord({ keyBytes }, offset, this.#split, start, end))
        if (pending !== undefined) await pending
        continue
      }
      const entry = new Entry(keyBytes, offset, this.#options, maySkip)
      this.#entry = entry
      await this.#read(entry, this.#split.subarray(start, end), map)
      this.records += entry.records
      this.#entry = undefined
    }
  }

  /** Formats the position of a record or, without one, of the input that the reader is trying to parse. */
  positionOf(record: InputRecord | undefined): string | undefined {
    return this.#entry?.positionOf(record) ?? (record && formatPosition({ key: record.key, text: textOf(record) }))
  }

  async #read(entry: Entry, content: Buffer, map: MapRecord): Promise<void> {
    const kind = this.#kind
    const longLine = decodePlaceholder(content)
    if (longLine !== undefined) {
      entry.locate = () => longLine
      return entry.reject(longLineMessage)
    }
    const piece = kind === 'lines' ? undefined : decodePreamble(content)
    const mapRow = withPartitionColumns(entry, map)
    entry.text = piece?.content ?? content
    if (piece !== undefined) {
      const { layout, attachment } = piece
      this.#requireFormat(layout.format)
      if (layout.format === 'parquet') return readParquet(entry, attachment, map)
      return layout.format === 'csv' ? readCsv(entry, layout, mapRow, this.mapCells) : readJson(entry, layout, mapRow)
    }
    if (entry.offset === 0) {
      entry.text = Buffer.alloc(0)
      const decoded = toUtf8(content)
      if (kind !== 'lines' && isParquet(decoded.text)) {
        this.#requireFormat('parquet')
        entry.text = decoded.text
        return readParquet(entry, undefined, map)
      }
      entry.setFileText(decoded)
    }
    if (kind === 'lines') return readLines(entry, map)
    const format = this.#formatOf(entry)
    if (format === undefined) return
    if (entry.text.length > 0) this.#requireFormat(format)
    if (format === 'csv') return readCsv(entry, undefined, mapRow, this.mapCells)
    return readJson(entry, { shape: kind === 'json' || entry.offset > 0 ? 'values' : 'file' }, mapRow)
  }

  /** Returns undefined for a stored value that has been skipped as a bad record. */
  #formatOf(entry: Entry): DataFormat | undefined {
    if (this.#kind === 'csv') return entry.offset === 0 ? detectFormat(entry.text, entry.key) : 'csv'
    const isStoredValue = this.#kind === 'json' && this.#options.input === 'auto'
    if (!isStoredValue) return 'json'
    const { format, doubt } = detectValueFormat(entry.text, entry.key)
    if (doubt !== undefined) entry.reject(doubt)
    return format
  }

  #requireFormat(format: DataFormat): void {
    const { input = this.#kind === 'csv' ? 'csv' : 'json' } = this.#options
    if (input === 'auto' || input === format) return
    const found = `the file is ${format === 'csv' ? 'text' : nameOf(format)}`
    if (this.#options.input === undefined) throw invalidRecord(`${found}, and not ${nameOf(input)}`)
    const override = format === 'json' && input === 'csv' ? ", or `inputFormat: 'csv'` if the file is CSV" : ''
    throw invalidRecord(
      `${found}, but the job reads ${nameOf(input)}: set the job's input to '${format}' or 'auto'${override}`,
    )
  }
}

/** The Parquet reader and its codecs are loaded only by a task that meets such a file. */
async function readParquet(entry: Entry, attachment: Buffer | undefined, map: MapRecord): Promise<void> {
  await (await import('./parquet.js')).readParquet(entry, attachment, map)
}
