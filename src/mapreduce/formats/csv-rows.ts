/**
 * The rows of CSV with a known separator. Clean ones, which most are, are read some ten times faster than by the
 * library that reads all of them.
 *
 * Invariant: what is read the short way is what the library would read. At the first row of which that is not certain
 * the library goes on.
 */
import { Buffer } from 'node:buffer'
import { parse } from 'csv-parse/sync'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'

export interface Row {
  readonly cells: readonly string[]
  /** Where it ends, in bytes. */
  readonly end: number
}

const quote = 0x22
const carriageReturn = 13
const space = 0x20

/** So many are read at once: what lives shortly costs little. */
const rowsAtOnce = 500

/** All rows, or those up to about the first that cannot be read, and then its error. */
export function* readRows(text: Buffer, separator: string): Generator<Row> {
  // What parts cells and rows is never within a character of UTF-8.
  const source = text.toString('latin1')
  for (let start = 0; start < text.length; ) {
    let rows: Row[] = []
    readCleanRows(source, start, separator, rows, rowsAtOnce)
    if (rows.length === 0) {
      const offset = start
      try {
        rows = parseRows(text.subarray(start), separator, [], rowsAtOnce).map(({ cells, end }) => ({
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

/** Adds to `rows` up to the first that cannot be read. */
export function parseRows(text: Buffer, separator: string, rows: Row[] = [], maxRows = -1): Row[] {
  // Those at the ends of rows are not in the cells.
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
    // Its line numbers are those of this piece: ours are told with the place.
    throw new CsvError(rows.at(-1)?.end ?? 0, messageOf(error).replace(/ at line \d+.*/s, ''))
  }
  return rows
}

/** A line break within a cell is the same, whoever saved the file. */
function withLineFeeds(cell: string): string {
  return cell.includes('\r') ? cell.replace(/\r\n?/g, '\n') : cell
}

/** A row that cannot be read; `start`: where it begins, in bytes. */
export class CsvError extends InvalidArgumentError {
  readonly start: number

  constructor(start: number, message: string) {
    super(message, 'INVALID_RECORD')
    this.start = start
  }
}

/**
 * Adds at most `maxRows` rows of a text to `rows`, from `start` on. `source`: the text with one character for each
 * byte. None is added when the first one is left to the library.
 */
export function readCleanRows(source: string, start: number, separator: string, rows: Row[], maxRows: number): void {
  const separatorCode = separator.charCodeAt(0)
  // The library takes blanks from around cells.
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

/** The text of a cell; undefined when the library may see another one. */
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

/** Where in a row the reader is, and what a byte is there. Numbers, as each byte of a file passes through. */
const inRow = { begin: 0, plain: 1, quoted: 2, closed: 3 } as const
const kindOfByte = { other: 0, space: 1, separator: 2, quote: 3, lineFeed: 4 } as const

/**
 * Finds where rows end, in a text that comes in pieces: line ends within quotes end none. A quote opens a cell only
 * where one begins.
 */
export class RowEnds {
  readonly #kinds = new Uint8Array(256)
  #state: number = inRow.begin

  constructor(separator: string) {
    this.#kinds[0x20] = kindOfByte.space
    this.#kinds[separator.charCodeAt(0)] = kindOfByte.separator
    this.#kinds[quote] = kindOfByte.quote
    this.#kinds[0x0a] = kindOfByte.lineFeed
  }

  /** Goes through a piece up to the first end of a row at or behind `from`: its place, or -1. */
  next(piece: Uint8Array, start: number, from: number): number {
    const kinds = this.#kinds
    let state = this.#state
    for (let at = start; at < piece.length; at++) {
      if (state === inRow.quoted) {
        at = piece.indexOf(quote, at)
        if (at < 0) break
        state = inRow.closed
        continue
      }
      const kind = kinds[piece[at] as number]
      if (kind === kindOfByte.other) state = inRow.plain
      else if (kind === kindOfByte.separator) state = inRow.begin
      else if (kind === kindOfByte.quote) {
        // Behind a closing one, it was half of a doubled one.
        if (state !== inRow.plain) state = inRow.quoted
      } else if (kind === kindOfByte.lineFeed) {
        state = inRow.begin
        if (at < from) continue
        this.#state = state
        return at + 1
      }
    }
    this.#state = state
    return -1
  }
}
