/**
 * Entries: the form in which input reaches a map task, whatever it came from. A split is a sequence of entries, an
 * entry is a piece of a file, a key of a store with its value, or an item of a list:
 *
 *     entry := keyLength varint, key bytes, offset varint, contentLength varint, content bytes
 *
 * and RecordReader cuts entries into the records that `map` is called with: each entry whole, or each line, CSV row or
 * JSON value of it.
 *
 * Invariants:
 * 1. Lines end with \n or \r\n, or with \r in a file that has no \n. That is not part of the record, and the last may
 *    lack it; a final line end makes no empty line.
 * 2. An entry at offset 0 is opened: unpacked and decoded as it says itself. All others are plain UTF-8.
 * 3. A piece of a CSV file that was cut begins with the file's layout (csv.ts).
 * 4. A malformed split throws CorruptionError and never reads past its end.
 */

import { Buffer, isAscii, isUtf8 } from 'node:buffer'
import { Reader } from '../../base/codec.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import type { RecordKind } from '../api/data-formats.js'
import type { InputRecord } from '../api/job.js'
import { ByteBuilder, copyBytes } from '../util/byte-builder.js'
import { placeOf } from './record-position.js'
import { refuseOtherFormats, toUtf8 } from './text-files.js'

const headers = new ByteBuilder()

/** What comes before an entry's content. */
export function entryHeader(key: Uint8Array, offset: number, contentBytes: number): Uint8Array {
  headers.reset()
  headers.varint(key.length)
  headers.raw(key)
  headers.varint(offset)
  headers.varint(contentBytes)
  return copyBytes(headers.view())
}

/** Decoded on demand: what a job does not look at costs nothing. */
class SplitRecord implements InputRecord {
  readonly keyBytes: Uint8Array
  readonly offset: number
  readonly value: unknown
  readonly #bytes: Buffer
  readonly #start: number
  readonly #end: number
  #key: string | undefined
  #text: string | undefined

  constructor(
    entry: { readonly keyBytes: Uint8Array; readonly key?: string },
    offset: number,
    bytes: Buffer,
    start: number,
    end: number,
    text?: string,
    value?: unknown,
  ) {
    this.keyBytes = entry.keyBytes
    this.#key = entry.key
    this.offset = offset
    this.#bytes = bytes
    this.#start = start
    this.#end = end
    this.#text = text
    this.value = value
  }

  get key(): string {
    this.#key ??= Buffer.from(this.keyBytes).toString('utf8')
    return this.#key
  }

  get text(): string {
    this.#text ??= decodeText(this.#bytes, this.#start, this.#end)
    return this.#text
  }

  get bytes(): Uint8Array {
    return this.#bytes.subarray(this.#start, this.#end)
  }
}

/** A whole entry: its text is opened, its bytes are as they came. */
class WholeRecord extends SplitRecord {
  #opened: string | undefined

  override get text(): string {
    if (this.#opened === undefined) {
      const { text } = toUtf8(this.bytes as Buffer)
      this.#opened = decodeText(text, 0, text.length)
    }
    return this.#opened
  }
}

/** For messages: also of what cannot be opened. */
function textOf(record: InputRecord): string {
  try {
    return record.text
  } catch {
    return ''
  }
}

/** Long ASCII is read as such: one byte a character, and twice as fast. */
function decodeText(bytes: Buffer, start: number, end: number): string {
  return end - start > 256 && isAscii(bytes.subarray(start, end))
    ? bytes.toString('latin1', start, end)
    : bytes.toString('utf8', start, end)
}

/** Text is decoded in pieces of about this size, to cut lines of it cheaply. */
const pieceBytes = 256 * 1024
const lineEnd = 10
const carriageReturn = 13

export type MapRecord = (record: InputRecord) => unknown

/** Where the records of a map task come from. */
export type RecordSource = Pick<RecordReader, 'each' | 'placeOf' | 'records' | 'mayLeaveOut'>

/** An entry while its records are read. */
interface OpenEntry {
  readonly key: string
  readonly keyBytes: Uint8Array
  /** Of the piece within its file. */
  readonly offset: number
  readonly text: Buffer
  /** What to add to a place in the text to have the offset in the file. */
  toOffset: number
  /** Where the text begins that is the piece's own. */
  ownStart: number
}

export class RecordReader {
  readonly #split: Buffer
  readonly #entries: Reader
  readonly #kind: RecordKind
  readonly #warn: (text: string) => void
  #entry: OpenEntry | undefined
  /** Where in its text the reader is, when that is not yet a record. */
  #at = 0
  /** Records read so far. */
  records = 0
  /** Whether a line that cannot be read may be left out. */
  mayLeaveOut: (error: unknown) => boolean = () => false

  /** `warn` is told of what was read, but may not be what was meant. */
  constructor(split: Uint8Array, kind: RecordKind, warn: (text: string) => void = () => {}) {
    this.#split = Buffer.from(split.buffer, split.byteOffset, split.byteLength)
    this.#entries = new Reader(this.#split)
    this.#kind = kind
    this.#warn = warn
  }

  /** Calls `map` for each record in turn; waits for those that answer with a promise. */
  async each(map: MapRecord): Promise<void> {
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
      const entry = this.#open(keyBytes, offset, this.#split.subarray(start, end))
      if (this.#kind === 'lines') await this.#eachLine(map, entry)
      else if (this.#kind === 'csv') await this.#eachRow(map, entry)
      else await this.#eachJson(map, entry)
      this.#entry = undefined
    }
  }

  /** Where the reader is: the place of a record, or of what could not be read as one. */
  placeOf(record: InputRecord | undefined): string | undefined {
    const entry = this.#entry
    if (entry === undefined)
      return record === undefined ? undefined : placeOf({ key: record.key, text: textOf(record) })
    const at = record === undefined ? this.#at : record.offset - entry.toOffset
    const { key, text, offset, ownStart } = entry
    let line = 1
    for (let end = text.indexOf(lineEnd, ownStart); end >= 0 && end < at; end = text.indexOf(lineEnd, end + 1)) line++
    const stop = text.indexOf(lineEnd, at)
    return placeOf({
      key,
      line,
      after: offset,
      text: record?.text ?? text.toString('utf8', at, stop < 0 ? at + 400 : stop),
    })
  }

  #open(keyBytes: Uint8Array, offset: number, content: Buffer): OpenEntry {
    const key = Buffer.from(keyBytes).toString('utf8')
    this.#at = 0
    this.#entry = { key, keyBytes, offset, text: Buffer.alloc(0), toOffset: offset, ownStart: 0 }
    let text = content
    if (offset === 0) {
      const opened = toUtf8(content)
      refuseOtherFormats(opened.text)
      text = withLineFeeds(opened.text)
      this.#entry = { ...this.#entry, text, toOffset: opened.start }
    } else this.#entry = { ...this.#entry, text }
    // Which line of a piece of CSV it is, is known only with its header.
    if (this.#kind !== 'csv' && !isUtf8(text)) this.#tellOfEncoding(text)
    return this.#entry
  }

  /** Lines are read on, as jobs may look at their bytes alone. */
  #tellOfEncoding(text: Buffer): void {
    let start = 0
    for (let end = 0; end >= 0; start = end + 1) {
      end = text.indexOf(lineEnd, start)
      if (!isUtf8(text.subarray(start, end < 0 ? text.length : end))) break
    }
    this.#at = start
    const advice = "is not UTF-8: name its encoding, as in fromFiles(path, { encoding: 'windows-1252' })"
    if (this.#kind !== 'lines') throw new InvalidArgumentError(`the text ${advice}`, 'INVALID_RECORD')
    this.#warn(`the text ${advice}`)
  }

  async #eachLine(map: MapRecord, entry: OpenEntry): Promise<void> {
    const { text: bytes, toOffset } = entry
    for (let at = 0; at < bytes.length; ) {
      let pieceEnd = Math.min(at + pieceBytes, bytes.length)
      if (pieceEnd < bytes.length) {
        const lastOfPiece = bytes.indexOf(lineEnd, pieceEnd - 1)
        pieceEnd = lastOfPiece < 0 ? bytes.length : lastOfPiece + 1
      }
      if (isAscii(bytes.subarray(at, pieceEnd))) {
        // One decode for many lines; characters are bytes here, so offsets follow.
        const lines = bytes.toString('latin1', at, pieceEnd).split('\n')
        if (lines[lines.length - 1] === '') lines.pop()
        let start = at
        for (const line of lines) {
          const text = line.charCodeAt(line.length - 1) === carriageReturn ? line.slice(0, -1) : line
          this.records++
          const pending = map(new SplitRecord(entry, start + toOffset, bytes, start, start + text.length, text))
          if (pending !== undefined) await pending
          start += line.length + 1
        }
      } else {
        for (let start = at; start < pieceEnd; ) {
          let stop = bytes.indexOf(lineEnd, start)
          if (stop < 0 || stop > pieceEnd) stop = pieceEnd
          const end = stop > start && bytes[stop - 1] === carriageReturn ? stop - 1 : stop
          this.records++
          const pending = map(new SplitRecord(entry, start + toOffset, bytes, start, end))
          if (pending !== undefined) await pending
          start = stop + 1
        }
      }
      at = pieceEnd
    }
  }

  async #eachRow(map: MapRecord, entry: OpenEntry): Promise<void> {
    const { text: bytes } = entry
    const { CsvError, readCsv } = await import('./csv.js')
    const told = new Set<string>()
    try {
      const { ownStart, records } = readCsv(bytes, {
        warn: (start, text) => {
          this.#at = start
          if (!told.has(text)) this.#warn(text)
          told.add(text)
        },
        refuse: (error) => {
          this.#at = error.start
          if (!this.mayLeaveOut(error)) throw error
        },
      })
      entry.ownStart = ownStart
      entry.toOffset -= ownStart
      if (!isUtf8(bytes)) this.#tellOfEncoding(bytes)
      for (const { value, start, end } of records) {
        this.#at = start
        let stop = end
        while (stop > start && (bytes[stop - 1] === lineEnd || bytes[stop - 1] === carriageReturn)) stop--
        this.records++
        const pending = map(new SplitRecord(entry, start + entry.toOffset, bytes, start, stop, undefined, value))
        if (pending !== undefined) await pending
      }
    } catch (error) {
      if (error instanceof CsvError) this.#at = error.start
      throw error
    }
  }

  /** The value of a line of JSON; undefined when it has none and may be left out. */
  #parse(text: string): unknown {
    try {
      return parseLine(text)
    } catch (error) {
      if (this.mayLeaveOut(error)) return undefined
      throw error
    }
  }

  /** JSON Lines; or a single JSON text of any number of lines, as which lists are often saved. */
  async #eachJson(map: MapRecord, entry: OpenEntry): Promise<void> {
    const { text: bytes, offset, toOffset } = entry
    const emitValue = (value: unknown, start: number, end: number, text: string): unknown => {
      this.records++
      return map(new SplitRecord(entry, start + toOffset, bytes, start, end, text, value))
    }
    const isFile = this.#kind === 'json-file'
    const single = offset === 0 ? parseSingle(bytes) : undefined
    if (single !== undefined) {
      const items = isFile && Array.isArray(single.value) ? single.value : [single.value]
      for (const item of items) {
        const pending = emitValue(item, 0, bytes.length, JSON.stringify(item))
        if (pending !== undefined) await pending
      }
      return
    }
    for (let start = 0; start < bytes.length; ) {
      const next = bytes.indexOf(lineEnd, start)
      const end = next < 0 ? bytes.length : next
      const text = bytes.toString('utf8', start, end).trim()
      this.#at = start
      const value = text === '' ? undefined : this.#parse(text)
      if (value !== undefined) {
        const pending = emitValue(value, start, end, text)
        if (pending !== undefined) await pending
      }
      start = end + 1
    }
  }
}

/** A text that is one JSON value, and not one in its first line and more behind it. */
function parseSingle(bytes: Buffer): { readonly value: unknown } | undefined {
  const text = bytes.toString('utf8')
  const first = text.trimStart().split('\n', 1)[0] as string
  try {
    if (text.trim().length > first.length) {
      // JSON Lines, mostly: its first line is a value.
      if (!first.startsWith('[') && isJson(first)) return undefined
    }
    return { value: JSON.parse(text) }
  } catch {
    return undefined
  }
}

export function isJson(text: string): boolean {
  try {
    JSON.parse(text)
    return true
  } catch {
    return false
  }
}

function parseLine(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch (cause) {
    throw new InvalidArgumentError(`the line is no JSON: ${messageOf(cause)}`, 'INVALID_RECORD', { cause })
  }
}

/** A text whose lines end with \r alone, as old Macs and some spreadsheets write it, with \n in their place. */
function withLineFeeds(text: Buffer): Buffer {
  if (text.includes(lineEnd) || !text.includes(carriageReturn)) return text
  return Buffer.from(text).map((byte) => (byte === carriageReturn ? lineEnd : byte)) as Buffer
}
