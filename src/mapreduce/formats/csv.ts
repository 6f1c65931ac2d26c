/**
 * Reads the rows of a CSV file, or of a piece of one, as records.
 *
 * Invariants:
 * 1. A row becomes an object that maps the names in the header to its cells. Every cell is a string.
 * 2. A row below the header is a record or an error, unless it is a declared comment, a copy of the header, or has no
 *    content but dashes. A row that may not be data is an error, unless `keepRows` names its kind.
 */

import { Buffer } from 'node:buffer'
import type { CsvOptions } from '../api/input.js'
import type { MapCells } from '../api/task-mapper.js'
import { findColumn, namesOf, spelledAs } from './column-names.js'
import { CellMatcher } from './csv-cells.js'
import { asName, type Doubt } from './csv-header.js'
import { type CsvLayout, describeLayout, detectCsv, endOfRows, headBytes } from './csv-layout.js'
import { maxCells, type RowParser } from './csv-parser.js'
import { RowReader } from './csv-rows.js'
import { type Entry, invalidRecord, type ReadOptions } from './entry.js'
import { heapExcess, safeBytes } from './record-size.js'
import { CsvRecord, type MapRecord } from './records.js'

/** An empty spreadsheet is saved as nothing but these characters. */
const blanks = Buffer.from(' \t\r\n,;|')
/** After a backslash, these characters read differently with the escapes of MySQL. */
const escapedBytes = Buffer.from('\\tnr0\r\n\t,;|')
/** Common labels of a totals row below a table. A job that adds it to the other rows counts everything twice. */
const totalWord = '(?:(?:grand |sub)?totals?|sum|summe|gesamt|(?:gesamt)?ergebnis)'
const totalLabel = new RegExp(`^${totalWord}:?$`, 'i')
/** A spreadsheet labels a subtotal "DE Total". Such a label can also be a name, as "Total Recall" is. */
const totalPhrase = new RegExp(`^${totalWord}\\b| (?:totals?|ergebnis)$`, 'i')

function mayBeTotal(cell: string): boolean {
  // Testing the first and the last letter, in either case, is faster than the pattern.
  const initial = cell.charCodeAt(0) | 0x20
  const final = cell.charCodeAt(cell.length - 1) | 0x20
  const mayMatch = initial === 0x65 || initial === 0x67 || initial === 0x73 || initial === 0x74
  return (mayMatch || final === 0x6c || final === 0x73) && totalPhrase.test(cell)
}

/** A row with a longer label is a total only if it leaves cells empty, or has no cell to spare. */
function isTotal(label: string, row: RowParser): boolean {
  if (!mayBeTotal(label)) return false
  const cells = Array.from({ length: row.count }, (_, index) => row.cell(index))
  return totalLabel.test(label) || cells.length <= 2 || cells.includes('')
}

/** A longer row is measured before it is decoded. */
const measuredBytes = Math.min(safeBytes, maxCells - 1)

export interface CsvPieceLayout extends CsvLayout {
  /** The offset of the first row in the piece. In a file's first piece, the header precedes it. */
  readonly rowsStart?: number
  /** The doubt about the layout, and the offset of the header, at which it is reported. */
  readonly doubt?: Doubt | undefined
  readonly headerStart?: number
}

/** An import stores cells as they are. It reads all columns, and names only the one with the keys. */
export type CsvReadOptions = ReadOptions & {
  readonly keepsLineBreaks?: boolean
  readonly keyColumn?: string | undefined
}

export const faultMessages = {
  unclosed: "a quote is not closed: if quotes are text in this file, set `quote: ''`",
  stray: "a quote is not closed at the end of its cell: if quotes are text in this file, set `quote: ''`",
  escaped:
    "a quote has a backslash before it: if backslashes escape quotes in this file, set `escape: '\\\\'`, or `escape: 'mysql'` for a file from MySQL",
} as const

const commentMessage =
  "the row looks like a comment: to skip such lines, set `comment: '#'`; if they are data, set `comment: ''`"

/** Without a layout, the entry is a whole file. */
export async function readCsv(
  entry: Entry,
  known: CsvPieceLayout | undefined,
  map: MapRecord,
  mapCells?: MapCells,
): Promise<void> {
  if (known === undefined) {
    entry.text = entry.text.subarray(0, endOfRows(entry.text))
    if (entry.text.every((byte) => blanks.includes(byte))) return
  }
  const layout = known ?? detectLayout(entry.text)
  entry.requireUtf8()
  entry.guesses = describeLayout(layout)
  checkLayout(entry, layout)
  const { keepsLineBreaks }: CsvReadOptions = entry.options
  const reader = new RowReader(entry.text, keepsLineBreaks ? { ...layout, keepsLineBreaks } : layout)
  const rows = new RowValues(entry, layout, mapCells)
  for (reader.end = layout.rowsStart ?? 0; reader.end < entry.text.length;)
    await mapRows(entry, layout, reader, rows, map)
}

/** Throws if the layout is only one of two readings. That concerns all rows, so there is no record to skip. */
function checkLayout(entry: Entry, { doubt, doubtsBackslashes, header, headerStart, rowsStart }: CsvPieceLayout): void {
  const { text } = entry
  const { fields = [], keyColumn }: CsvReadOptions = entry.options
  const isNamed = [...fields, keyColumn].some((name) => name !== undefined && findColumn(name, header) !== undefined)
  entry.at = headerStart ?? 0
  if (doubt !== undefined && !(doubt.isConfirmable && isNamed)) throw invalidRecord(doubt.message)
  if (!doubtsBackslashes) return
  for (let at = text.indexOf(0x5c, rowsStart); at >= 0; at = text.indexOf(0x5c, at + 1)) {
    if (!escapedBytes.includes(text[at + 1] ?? 0)) continue
    entry.at = text.lastIndexOf(10, at) + 1
    throw invalidRecord(
      "a backslash may be an escape of MySQL or PostgreSQL: if it is, set `escape: 'mysql'`; if it is text, set `escape: '\"'`",
    )
  }
}

/** Maps rows until `map` returns a promise, and returns that. V8 compiles this loop better than an asynchronous one. */
function mapRows(entry: Entry, layout: CsvLayout, reader: RowReader, rows: RowValues, map: MapRecord): unknown {
  const { text: bytes, offsetDelta } = entry
  for (let start = reader.end; start < bytes.length; start = reader.end) {
    start = reader.end = rows.passAsCells(start)
    if (start === bytes.length) break
    entry.at = start
    const kind = reader.read(start)
    if (kind === 'malformed') {
      const isComment = bytes[start] === 0x23 && layout.comment === undefined
      entry.reject(isComment ? commentMessage : faultMessages[reader.row.fault!])
    }
    if (kind !== 'data') continue
    if (layout.doubtsQuotes && reader.swallowsRows(start, layout.header.length))
      throw invalidRecord(
        "a quoted cell spans lines that look like rows: if its quotes are text, set `quote: ''`; if it is one cell, set `quote: '\"'`",
      )
    if (reader.end - start > measuredBytes && !rows.fits(reader.row, reader.end - start)) continue
    const value = rows.valueOf(reader.row)
    if (value === undefined) continue
    let stop = reader.end
    while (stop > start && (bytes[stop - 1] === 10 || bytes[stop - 1] === 13)) stop--
    entry.records++
    const pending = map(new CsvRecord(entry, start + offsetDelta, bytes, start, stop, undefined, value))
    if (pending !== undefined) return pending
  }
  return undefined
}

function detectLayout(text: Buffer): CsvPieceLayout {
  const found = detectCsv(text.subarray(0, headBytes), {})
  if (found === undefined) throw invalidRecord('no row looks like a header: set `headerLine`, `columns` or `quote`')
  const { layout, headerStart, headerEnd, doubt } = found
  return { ...layout, headerStart, rowsStart: headerEnd, doubt }
}

type OddRow = NonNullable<CsvOptions['keepRows']>[number]

/** Whether a row is a rule, such as the dashes below a header. */
function isUnderline(row: RowParser): boolean {
  if (!isDash(row.cell(0))) return false
  const cells = row.cells()
  return cells.every((cell) => /^[-=+ ]*$/.test(cell)) && cells.some((cell) => /--|==/.test(cell))
}

const isDash = (cell: string): boolean => cell.charCodeAt(0) === 0x2d || cell.charCodeAt(0) === 0x3d

const initialOf = (cell: string): number => (cell.charCodeAt(0) < 0x80 ? cell.charCodeAt(0) & 0x5f : 0)
/** A hash of 11 bits that ignores the case of letters. */
const hashOf = (cell: string): number => (cell === '' ? 0 : ((cell.length & 15) << 7) | initialOf(cell))

/** Converts rows to objects, and reports the rows that do not fit the header. */
class RowValues {
  readonly #entry: Entry
  readonly #layout: CsvLayout
  #names: readonly string[]
  /** The indexes of the columns that the job reads. */
  readonly #columns: readonly number[]
  /** The names of the file's header in lower case, in two forms, and the hashes of cells that may start a header. */
  readonly #header: readonly string[]
  readonly #headerNames: ReadonlySet<string>
  readonly #headerHashes = new Uint8Array(2 ** 11)
  readonly #mapCells: MapCells | undefined
  #matcher: CellMatcher | undefined
  /** Whether an empty row has come since the last record. */
  #followsEmptyRow = false

  constructor(entry: Entry, layout: CsvLayout, mapCells: MapCells | undefined) {
    this.#entry = entry
    this.#layout = layout
    const names = spelledAs(entry.options.fields, namesOf(layout.header))
    const selected = entry.options.fields?.map((field) => names.indexOf(field))
    this.#names = names
    this.#columns = selected === undefined || selected.includes(-1) ? [...names.keys()] : selected
    const hasCells = selected?.every((index) => layout.header[index]) && CellMatcher.supports(layout)
    this.#mapCells = hasCells ? mapCells : undefined
    this.#header = (layout.replacedHeader ?? layout.header).map(asName)
    this.#headerNames = new Set(this.#header)
    for (const name of this.#header)
      for (const cell of [name, `"${name}"`, name.replaceAll('\n', '\r\n')]) this.#headerHashes[hashOf(cell)] = 1
  }

  /** Returns whether a row of `length` bytes can be decoded, and rejects it otherwise. */
  fits(row: RowParser, length: number): boolean {
    const { header, extraCells } = this.#layout
    const subject = `the row (${length} bytes, ${row.count} cells)`
    const extra = extraCells === 'ignore' ? 0 : Math.min(row.count, maxCells) - header.length
    let bytes = 0
    for (const index of new Set([0, ...this.#columns])) bytes += row.heapBytes(index)
    for (let index = 0; index < extra; index++) bytes += row.heapBytes(header.length + index)
    let excess = heapExcess(subject, bytes)
    // Each extra cell that is kept needs a name and a property.
    if (excess === undefined && extraCells === 'keep' && row.hasContent(header.length))
      excess =
        row.count > maxCells
          ? `${subject} has more than ${maxCells} cells: divide it`
          : heapExcess(subject, bytes + 160 * extra)
    if (excess !== undefined) this.#entry.reject(excess)
    return excess === undefined
  }

  /** Passes rows on without creating records, while `valueOf` would have nothing to report. Returns where it stopped. */
  passAsCells(from: number): number {
    const { text, records } = this.#entry
    if (this.#mapCells === undefined || records === 0 || this.#followsEmptyRow) return from
    this.#matcher ??= new CellMatcher(text, this.#layout, this.#layout.header.length)
    let start = from
    while (start < text.length && this.#passRow(this.#matcher, start)) start = this.#matcher.end
    return start
  }

  #passRow(matcher: CellMatcher, start: number): boolean {
    if (!matcher.match(start) || !this.#isOrdinary(matcher.cell(0))) return false
    const entry = this.#entry
    const columns = this.#columns
    // Storing new strings in an array that has become old would cost more than a new array.
    const cells = new Array<string>(columns.length)
    for (let at = 0; at < columns.length; at++) cells[at] = matcher.cell(columns[at]!)
    entry.at = start
    entry.records++
    this.#mapCells!(cells, entry)
    return true
  }

  /** Whether the first cell shows that a row is not empty, a comment, a rule, a total or a header. */
  #isOrdinary(first: string): boolean {
    if (first === '' || first.charCodeAt(0) === 0x23 || mayBeTotal(first)) return false
    if (isDash(first) && !/\d/.test(first)) return false
    return this.#headerHashes[hashOf(first)] === 0 || !this.#headerNames.has(asName(first))
  }

  /** Returns undefined for a row that is not a record. */
  valueOf(row: RowParser): Record<string, string> | undefined {
    const { header, extraCells } = this.#layout
    const first = row.cell(0)
    const isRegular = row.count === header.length && !this.#followsEmptyRow && this.#isOrdinary(first)
    if (!isRegular && !this.#admits(row)) return undefined
    this.#followsEmptyRow = false
    const value: Record<string, string> = {}
    const names = this.#names
    for (const index of this.#columns) {
      const cell = row.cell(index)
      // A separator at the end of each row creates a column with no name and no content, which is omitted.
      if (cell !== '' || header[index] !== '') value[names[index]!] = cell
    }
    if (row.count > header.length && extraCells === 'keep' && row.hasContent(header.length))
      this.#addExtraCells(row, value)
    return value
  }

  /** Whether an unusual row is a record. If not, it has been rejected, or certainly has no data. */
  #admits(row: RowParser): boolean {
    const { header, extraCells = 'fail', comment } = this.#layout
    const first = row.cell(0)
    if (!row.hasContent(0) || isUnderline(row)) return this.#admitsEmpty(row)
    if (!this.#keeps('headers') && this.#isHeader(row)) return false
    const isWide = extraCells === 'fail' && row.hasContent(header.length)
    const isShort = row.count < header.length
    // A row of data may start with `#` too, as in `#1,Ann` or `#fff,white`.
    if (comment === undefined && header.length > 1 && (/^#[ #]/.test(first) || (first[0] === '#' && isShort)))
      return this.#reject(commentMessage)
    if (isWide)
      return this.#reject(
        `the row has ${row.count} cells, but the header has ${header.length}: quote each cell that contains the separator; if the header is wrong or lacks a name, set \`headerLine\` or \`columns\`; to read further cells at the end of a row, set \`extraCells: 'keep'\``,
      )
    let label = first
    for (let index = 1; label === ''; index++) label = row.cell(index)
    if (isTotal(label, row) && !this.#admitsAs('totals', 'the row looks like a total of other rows')) return false
    if (isShort) return this.#admitsAs('short', `the row has only ${row.count} of the header's ${header.length} cells`)
    // A spreadsheet pads a note below the table with empty cells.
    if (this.#followsEmptyRow && header.length > 1 && !row.hasContent(1))
      return this.#admitsAs('short', 'the row looks like a note, because it has one cell and follows an empty row')
    return true
  }

  #admitsEmpty(row: RowParser): boolean {
    const { header } = this.#layout
    const isBlank = !row.hasContent(0)
    if (isBlank && (this.#entry.options as CsvReadOptions).keyColumn !== undefined) return false
    // Spreadsheets pad a table with empty rows, but only a program that means a row of nulls quotes its cells.
    if (row.count >= header.length && ((isBlank && row.hasQuotes) || this.#keeps('empty'))) return true
    if (header.length === 1)
      return this.#admitsAs('empty', 'in a table of one column, this line may be a missing value')
    this.#followsEmptyRow ||= isBlank && !row.hasQuotes
    return false
  }

  /** Whether a row is a copy of the header, or has been rejected as one. Throws if it is a different header. */
  #isHeader(row: RowParser): boolean {
    if (!this.#headerNames.has(asName(row.cell(0)))) return false
    const cells = this.#header.map((_, index) => asName(row.cell(index)))
    if (cells.length === 1) return !this.#admitsAs('headers', 'the row looks like another header')
    if (cells.every((cell, index) => cell === this.#header[index]) && !row.hasContent(cells.length)) return true
    if (2 * new Set(cells.filter((cell) => cell !== '' && this.#headerNames.has(cell))).size <= cells.length)
      return false
    // Skipping this row would leave the rows below it in the wrong columns.
    throw invalidRecord(
      "the row looks like a header with other columns: if files were concatenated, pass them separately; if it is data, set `keepRows: ['headers']`",
    )
  }

  #keeps(kind: OddRow): boolean {
    return this.#layout.keepRows?.includes(kind) === true
  }

  #admitsAs(kind: OddRow, problem: string): boolean {
    return (
      this.#keeps(kind) ||
      this.#reject(
        `${problem}: remove it, or skip it with \`skipBadRecords\`; if it is data, set \`keepRows: ['${kind}']\``,
      )
    )
  }

  #reject(message: string): false {
    this.#entry.reject(message)
    return false
  }

  #addExtraCells(row: RowParser, value: Record<string, string>): void {
    const { header } = this.#layout
    if (this.#names.length < row.count)
      this.#names = namesOf(Array.from({ length: row.count }, (_, at) => (header[at] && this.#names[at]) ?? ''))
    for (let index = header.length; index < row.count; index++) {
      const cell = row.cell(index)
      if (cell !== '') value[this.#names[index]!] = cell
    }
  }
}
