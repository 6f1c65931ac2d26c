/**
 * Parses the rows of CSV with a known separator. Most rows are simple, and a fast path reads those about ten times
 * faster than the library, which handles all others.
 *
 * Invariant: the fast path returns exactly what the library would. The library takes over at the first row for which
 * that is not certain.
 */
import { Buffer } from 'node:buffer'
import { parse } from 'csv-parse/sync'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'

export interface Row {
  readonly cells: readonly string[]
  /** The byte offset of the row's end. */
  readonly end: number
}

const quote = 0x22
const carriageReturn = 13
const space = 0x20

/** Rows are parsed in small batches, because short-lived objects are cheap to collect. */
const batchRows = 500

/** Yields all rows. If a row cannot be parsed, it throws a CsvError at or shortly before that row. */
export function* readRows(text: Buffer, separator: string): Generator<Row> {
  // Decoding as latin1 is safe: separators and line endings never occur inside a UTF-8 character.
  const source = text.toString('latin1')
  for (let start = 0; start < text.length; ) {
    let rows: Row[] = []
    readCleanRows(source, start, separator, rows, batchRows)
    if (rows.length === 0) {
      const offset = start
      try {
        rows = parseRows(text.subarray(start), separator, [], batchRows).map(({ cells, end }) => ({
          cells,
          end: offset + end,
        }))
      } catch (error) {
        throw error instanceof CsvError ? new CsvError(offset + error.start, error.message) : error
      }
    }
    if (rows.length === 0) return
    yield* rows
    start = (rows.at(-1) as Row).end
  }
}

/** Parses rows with the library and appends them to `rows`. Throws a CsvError at the first invalid row. */
export function parseRows(text: Buffer, separator: string, rows: Row[] = [], maxRows = -1): Row[] {
  // Carriage returns at the ends of rows are not part of any cell, but those inside quotes need converting.
  const hasReturns = text.includes('\r')
  try {
    parse(text, {
      delimiter: separator,
      record_delimiter: ['\r\n', '\n', '\r'],
      ...{ relax_column_count: true, relax_quotes: true, trim: true, to: maxRows },
      on_record: (cells: string[], { bytes }) => {
        rows.push({ cells: hasReturns ? cells.map(withLineFeeds) : cells, end: bytes })
        return null
      },
    })
  } catch (error) {
    // The library's line number is relative to this chunk, so it is removed. The caller reports the real position.
    throw new CsvError(rows.at(-1)?.end ?? 0, messageOf(error).replace(/ at line \d+.*/s, ''))
  }
  return rows
}

/** Normalizes line breaks inside a cell, so that they do not depend on the system that saved the file. */
function withLineFeeds(cell: string): string {
  return cell.includes('\r') ? cell.replace(/\r\n?/g, '\n') : cell
}

/** A row cannot be parsed. `start` is the row's byte offset. */
export class CsvError extends InvalidArgumentError {
  readonly start: number

  constructor(start: number, message: string) {
    super(message, 'INVALID_RECORD')
    this.start = start
  }
}

/**
 * The fast path. It appends rows from the offset `start` until `rows` has `maxRows`, and stops at the first row that
 * needs the library. `source` is the text with one character for each byte.
 */
export function readCleanRows(source: string, start: number, separator: string, rows: Row[], maxRows: number): void {
  const separatorCode = separator.charCodeAt(0)
  // The library trims whitespace around cells, so a separator that is whitespace (other than a tab) is left to it.
  if (separator.length !== 1 || (separatorCode <= space && separator !== '\t') || separatorCode > 0x7f) return
  for (let rowStart = start; rowStart < source.length && rows.length < maxRows; ) {
    const found = source.indexOf('\n', rowStart)
    const lineEnd = found < 0 ? source.length : found
    const rowEnd = found > rowStart && source.charCodeAt(found - 1) === carriageReturn ? found - 1 : lineEnd
    const cells: string[] = []
    for (let at = rowStart; at <= rowEnd; ) {
      const isQuoted = source.charCodeAt(at) === quote
      let end = isQuoted ? source.indexOf('"', at + 1) + 1 : source.indexOf(separator, at)
      if (isQuoted) {
        if (end === 0 || end > rowEnd || (end < rowEnd && source.charCodeAt(end) !== separatorCode)) return
      } else if (end < 0 || end > rowEnd) end = rowEnd
      const cell = isQuoted ? cleanCell(source.slice(at + 1, end - 1), true) : cleanCell(source.slice(at, end), false)
      if (cell === undefined) return
      cells.push(cell)
      at = end + 1
    }
    rowStart = Math.min(lineEnd + 1, source.length)
    rows.push({ cells, end: rowStart })
  }
}

/** Decodes a cell. Returns undefined if the library might read it differently. */
function cleanCell(cell: string, isQuoted: boolean): string | undefined {
  let isAscii = true
  for (let index = 0; index < cell.length; index++) {
    const code = cell.charCodeAt(index)
    if (code > 0x7f) isAscii = false
    else if (code === carriageReturn || code === quote) return undefined
  }
  const text = isAscii ? cell : Buffer.from(cell, 'latin1').toString()
  return isQuoted || text.trim().length === text.length ? text : undefined
}

/** The scanner's states and byte classes. They are numbers because every byte of a file passes through it. */
const scanState = { begin: 0, plain: 1, quoted: 2, closed: 3 } as const
const byteClass = { other: 0, space: 1, separator: 2, quote: 3, lineFeed: 4 } as const

/**
 * Finds the ends of rows in text that arrives in chunks. A line ending inside quotes does not end a row, and a quote is
 * special only at the start of a cell.
 */
export class RowEnds {
  readonly #kinds = new Uint8Array(256)
  #state: number = scanState.begin

  constructor(separator: string) {
    this.#kinds[0x20] = byteClass.space
    this.#kinds[separator.charCodeAt(0)] = byteClass.separator
    this.#kinds[quote] = byteClass.quote
    this.#kinds[0x0a] = byteClass.lineFeed
  }

  /** Scans a chunk from `start`. Returns the offset after the first row ending at or after `from`, or -1. */
  next(chunk: Uint8Array, start: number, from: number): number {
    const kinds = this.#kinds
    let state = this.#state
    for (let at = start; at < chunk.length; at++) {
      if (state === scanState.quoted) {
        at = chunk.indexOf(quote, at)
        if (at < 0) break
        state = scanState.closed
        continue
      }
      const kind = kinds[chunk[at] as number]
      if (kind === byteClass.other) state = scanState.plain
      else if (kind === byteClass.separator) state = scanState.begin
      else if (kind === byteClass.quote) {
        // A quote that directly follows a closing quote is the second half of an escaped quote.
        if (state !== scanState.plain) state = scanState.quoted
      } else if (kind === byteClass.lineFeed) {
        state = scanState.begin
        if (at < from) continue
        this.#state = state
        return at + 1
      }
    }
    this.#state = state
    return -1
  }
}
