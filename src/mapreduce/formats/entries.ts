/**
 * Entries are the format in which every kind of input reaches a map task. A split is a sequence of entries, and an
 * entry is a piece of a file, a key in the store with its value, or an item of a list:
 *
 *     entry := keyLength varint, key bytes, offset varint, contentLength varint, content bytes
 *
 * RecordReader divides entries into the records that are passed to `map`: a whole entry, or each of its lines, CSV rows
 * or JSON values.
 *
 * Invariants:
 * 1. Lines end with \n or \r\n, or with \r in a file that has no \n. The line ending is not part of the record, and the
 *    last line may lack one. A final line ending does not create an empty line.
 * 2. An entry at offset 0 is decompressed and decoded according to its first bytes. All other entries are plain UTF-8.
 * 3. Each piece of a CSV file that was split starts with the file's layout (csv.ts).
 * 4. Reading a malformed split throws CorruptionError, and never reads past the split's end.
 */

import { Buffer, isAscii, isUtf8 } from 'node:buffer'
import { Reader } from '../../base/codec.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import type { RecordKind } from '../api/data-formats.js'
import type { InputRecord } from '../api/job.js'
import { ByteBuilder, copyBytes } from '../util/byte-builder.js'
import { formatPosition } from './record-position.js'
import { rejectBinaryFormats, toUtf8 } from './text-files.js'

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

/** A record whose fields are decoded lazily, so those that a job does not use cost nothing. */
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

/** A whole entry as one record. `text` is decompressed and decoded, while `bytes` is the original content. */
class WholeRecord extends SplitRecord {
  #decoded: string | undefined

  override get text(): string {
    if (this.#decoded === undefined) {
      const { text } = toUtf8(this.bytes as Buffer)
      this.#decoded = decodeText(text, 0, text.length)
    }
    return this.#decoded
  }
}

/** Returns a record's text for an error message, or an empty string if it cannot be decoded. */
function textOf(record: InputRecord): string {
  try {
    return record.text
  } catch {
    return ''
  }
}

/** Long ASCII text is decoded as latin1, which is twice as fast and takes one byte per character. */
function decodeText(bytes: Buffer, start: number, end: number): string {
  return end - start > 256 && isAscii(bytes.subarray(start, end))
    ? bytes.toString('latin1', start, end)
    : bytes.toString('utf8', start, end)
}

/** Text is decoded in chunks of about this size, which makes splitting it into lines cheap. */
const chunkBytes = 256 * 1024
const lineEnd = 10
const carriageReturn = 13

export type MapRecord = (record: InputRecord) => unknown

/** The source of a map task's records. */
export type RecordSource = Pick<RecordReader, 'each' | 'positionOf' | 'records' | 'maySkip'>

/** The entry whose records are being read. */
interface OpenEntry {
  readonly key: string
  readonly keyBytes: Uint8Array
  /** The offset of the piece in its file. */
  readonly offset: number
  readonly text: Buffer
  /** Adding this to an offset in `text` gives the offset in the file. */
  offsetDelta: number
  /** The offset in `text` at which the piece's own content starts, after any CSV preamble. */
  contentStart: number
}

export class RecordReader {
  readonly #split: Buffer
  readonly #entries: Reader
  readonly #kind: RecordKind
  readonly #warn: (text: string) => void
  #entry: OpenEntry | undefined
  /** The reader's offset in the entry's text, for reporting input that has not become a record. */
  #at = 0
  /** The number of records read so far. */
  records = 0
  /** Decides whether a line or row that cannot be parsed is skipped. If it returns false, the error is thrown. */
  maySkip: (error: unknown) => boolean = () => false

  /** `warn` receives warnings about input that was read, but may not have been read as intended. */
  constructor(split: Uint8Array, kind: RecordKind, warn: (text: string) => void = () => {}) {
    this.#split = Buffer.from(split.buffer, split.byteOffset, split.byteLength)
    this.#entries = new Reader(this.#split)
    this.#kind = kind
    this.#warn = warn
  }

  /** Calls `map` for each record in order. If `map` returns a promise, it is awaited before the next record. */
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

  /** Formats the position of a record or, without one, of the input that the reader is trying to parse. */
  positionOf(record: InputRecord | undefined): string | undefined {
    const entry = this.#entry
    if (entry === undefined)
      return record === undefined ? undefined : formatPosition({ key: record.key, text: textOf(record) })
    const at = record === undefined ? this.#at : record.offset - entry.offsetDelta
    const { key, text, offset, contentStart } = entry
    let line = 1
    for (let end = text.indexOf(lineEnd, contentStart); end >= 0 && end < at; end = text.indexOf(lineEnd, end + 1))
      line++
    const stop = text.indexOf(lineEnd, at)
    return formatPosition({
      key,
      line,
      pieceOffset: offset,
      text: record?.text ?? text.toString('utf8', at, stop < 0 ? at + 400 : stop),
    })
  }

  #open(keyBytes: Uint8Array, offset: number, content: Buffer): OpenEntry {
    const key = Buffer.from(keyBytes).toString('utf8')
    this.#at = 0
    this.#entry = { key, keyBytes, offset, text: Buffer.alloc(0), offsetDelta: offset, contentStart: 0 }
    let text = content
    if (offset === 0) {
      const decoded = toUtf8(content)
      rejectBinaryFormats(decoded.text)
      text = withLineFeeds(decoded.text)
      this.#entry = { ...this.#entry, text, offsetDelta: decoded.start }
    } else this.#entry = { ...this.#entry, text }
    // CSV is checked later, because line numbers in a piece are known only once its preamble has been parsed.
    if (this.#kind !== 'csv' && !isUtf8(text)) this.#reportEncoding(text)
    return this.#entry
  }

  /**
   * Reports the first line that is not UTF-8. For lines it is only a warning, because a job may use just their bytes.
   */
  #reportEncoding(text: Buffer): void {
    let start = 0
    for (let end = 0; end >= 0; start = end + 1) {
      end = text.indexOf(lineEnd, start)
      if (!isUtf8(text.subarray(start, end < 0 ? text.length : end))) break
    }
    this.#at = start
    const advice = "is not UTF-8: specify its encoding, as in fromFiles(path, { encoding: 'windows-1252' })"
    if (this.#kind !== 'lines') throw new InvalidArgumentError(`the text ${advice}`, 'INVALID_RECORD')
    this.#warn(`the text ${advice}`)
  }

  async #eachLine(map: MapRecord, entry: OpenEntry): Promise<void> {
    const { text: bytes, offsetDelta } = entry
    for (let at = 0; at < bytes.length; ) {
      let chunkEnd = Math.min(at + chunkBytes, bytes.length)
      if (chunkEnd < bytes.length) {
        const lastLineEnd = bytes.indexOf(lineEnd, chunkEnd - 1)
        chunkEnd = lastLineEnd < 0 ? bytes.length : lastLineEnd + 1
      }
      if (isAscii(bytes.subarray(at, chunkEnd))) {
        // Many lines are decoded in one call. Each character is one byte here, so lengths give the offsets.
        const lines = bytes.toString('latin1', at, chunkEnd).split('\n')
        if (lines[lines.length - 1] === '') lines.pop()
        let start = at
        for (const line of lines) {
          const text = line.charCodeAt(line.length - 1) === carriageReturn ? line.slice(0, -1) : line
          this.records++
          const pending = map(new SplitRecord(entry, start + offsetDelta, bytes, start, start + text.length, text))
          if (pending !== undefined) await pending
          start += line.length + 1
        }
      } else {
        for (let start = at; start < chunkEnd; ) {
          let stop = bytes.indexOf(lineEnd, start)
          if (stop < 0 || stop > chunkEnd) stop = chunkEnd
          const end = stop > start && bytes[stop - 1] === carriageReturn ? stop - 1 : stop
          this.records++
          const pending = map(new SplitRecord(entry, start + offsetDelta, bytes, start, end))
          if (pending !== undefined) await pending
          start = stop + 1
        }
      }
      at = chunkEnd
    }
  }

  async #eachRow(map: MapRecord, entry: OpenEntry): Promise<void> {
    const { text: bytes } = entry
    const { CsvError, readCsv } = await import('./csv.js')
    const reported = new Set<string>()
    try {
      const { contentStart, records } = readCsv(bytes, {
        warn: (start, text) => {
          this.#at = start
          if (!reported.has(text)) this.#warn(text)
          reported.add(text)
        },
        reject: (error) => {
          this.#at = error.start
          if (!this.maySkip(error)) throw error
        },
      })
      entry.contentStart = contentStart
      entry.offsetDelta -= contentStart
      if (!isUtf8(bytes)) this.#reportEncoding(bytes)
      for (const { value, start, end } of records) {
        this.#at = start
        let stop = end
        while (stop > start && (bytes[stop - 1] === lineEnd || bytes[stop - 1] === carriageReturn)) stop--
        this.records++
        const pending = map(new SplitRecord(entry, start + entry.offsetDelta, bytes, start, stop, undefined, value))
        if (pending !== undefined) await pending
      }
    } catch (error) {
      if (error instanceof CsvError) this.#at = error.start
      throw error
    }
  }

  /** Parses one line of JSON. Returns undefined if the line is invalid and may be skipped. */
  #parse(text: string): unknown {
    try {
      return parseLine(text)
    } catch (error) {
      if (this.maySkip(error)) return undefined
      throw error
    }
  }

  /** Reads JSON Lines, or a single JSON document of any number of lines, which is how lists are often saved. */
  async #eachJson(map: MapRecord, entry: OpenEntry): Promise<void> {
    const { text: bytes, offset, offsetDelta } = entry
    const emitValue = (value: unknown, start: number, end: number, text: string): unknown => {
      this.records++
      return map(new SplitRecord(entry, start + offsetDelta, bytes, start, end, text, value))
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

/** Parses a string that is a single JSON value. Returns undefined for anything else, such as JSON Lines. */
function parseSingle(bytes: Buffer): { readonly value: unknown } | undefined {
  const text = bytes.toString('utf8')
  const first = text.trimStart().split('\n', 1)[0] as string
  try {
    if (text.trim().length > first.length) {
      // If the first of several lines is a complete value, the text is JSON Lines.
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
    throw new InvalidArgumentError(`the line is not valid JSON: ${messageOf(cause)}`, 'INVALID_RECORD', { cause })
  }
}

/** Converts text whose lines end with only \r, as old Macs and some spreadsheets write it, to \n line endings. */
function withLineFeeds(text: Buffer): Buffer {
  if (text.includes(lineEnd) || !text.includes(carriageReturn)) return text
  return Buffer.from(text).map((byte) => (byte === carriageReturn ? lineEnd : byte)) as Buffer
}
