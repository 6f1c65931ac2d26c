/**
 * Reads the rows of a CSV file, or of a piece of one, as records.
 *
 * Invariants:
 * 1. A row becomes an object that maps the names in the header to its cells. Every cell is a string.
 * 2. A row is a record, a warning or an error, unless it is a declared comment, or empty and narrower than the header.
 */

import { Buffer } from 'node:buffer'
import { RefusedError } from '../../base/errors.js'
import type { MapCells } from '../api/task-mapper.js'
import { CellMatcher } from './csv-cells.js'
import { type CsvLayout, describeLayout, detectCsv, headBytes, rowNamesAdvice, tailBytes } from './csv-layout.js'
import { maxCells, type RowParser } from './csv-parser.js'
import { type RowKind, RowReader } from './csv-rows.js'
import { type Entry, invalidRecord, type ReadOptions } from './entry.js'
import { heapExcess, safeBytes } from './record-size.js'
import { CsvRecord, type MapRecord } from './records.js'

/** A piece of protocol version 1 starts with this mark. 0.4.0 still sends those for a job that was planned with them. */
const refusedMark = '\x1esep='
/** An empty spreadsheet is saved as nothing but these characters. */
const blanks = Buffer.from(' \t\r\n,;|')
/** Common labels of a totals row below a table. A job that adds it to the other rows counts everything twice. */
const totals = /^(?:(?:grand |sub)?totals?|sum|summe|gesamt):?$/i

function isTotal(cell: string): boolean {
  // Only a cell that starts with g, s or t, in either case, can match. Testing that first is faster.
  const initial = cell.charCodeAt(0) | 0x20
  return (initial === 0x67 || initial === 0x73 || initial === 0x74) && totals.test(cell)
}

/** A longer row is measured before it is decoded. */
const measuredBytes = Math.min(safeBytes, maxCells - 1)

export interface CsvPieceLayout extends CsvLayout {
  /** The offset of the first row in the piece. In a file's first piece, the header precedes it. */
  readonly rowsStart?: number
  /** The warnings about the layout, and the offset of the header, at which they are reported. */
  readonly warnings?: readonly string[]
  readonly doubts?: readonly string[] | undefined
  readonly headerStart?: number
}

/** An import stores cells as they are. It reads all columns, and names only the one with the keys. */
export type CsvReadOptions = ReadOptions & {
  readonly keepsLineBreaks?: boolean
  readonly keyColumn?: string | undefined
}

const kindWarnings: Partial<Record<RowKind, string>> = {
  backslash:
    "a backslash escapes a quote in this row, unlike in earlier rows: if all rows are so, set `escape: '\\\\'`",
  unquoted: "the quotes in this row are read as text, unlike in earlier rows: if no cell is quoted, set `quote: ''`",
  swallowing: "a quoted cell spans lines that look like rows: if its quotes are text, set `quote: ''`",
}

export const faultMessages = {
  unclosed: "a quote is not closed: if quotes are text in this file, set `quote: ''`",
  stray: "a quote is not closed at the end of its cell: if quotes are text in this file, set `quote: ''`",
  escaped: "a quote has a backslash before it: if backslashes escape quotes in this file, set `escape: '\\\\'`",
} as const

/** Returns the column names of a header. An unnamed third column is `column_3`, and a second `price` is `price_2`. */
function namesOf(cells: readonly string[]): string[] {
  const names = new Set<string>()
  for (const [index, cell] of cells.entries()) {
    // `__proto__` cannot be assigned as a field of an object.
    const plain = cell === '' || cell === '__proto__' ? `column_${index + 1}` : cell
    let name = plain
    for (let count = 2; names.has(name); count++) name = `${plain}_${count}`
    names.add(name)
  }
  return [...names]
}

/** Without a layout, the entry is a whole file. */
export async function readCsv(
  entry: Entry,
  known: CsvPieceLayout | undefined,
  map: MapRecord,
  mapCells?: MapCells,
): Promise<void> {
  if (known === undefined && entry.text.every((byte) => blanks.includes(byte))) return
  const layout = known ?? detectLayout(entry.text)
  const problem = entry.findInvalidText()
  if (problem !== undefined) throw invalidRecord(problem)
  entry.guesses = describeLayout(layout)
  entry.at = layout.headerStart ?? 0
  for (const warning of layout.warnings ?? []) entry.warn(warning)
  const { fields, keyColumn, keepsLineBreaks }: CsvReadOptions = entry.options
  if (!layout.header.some((name) => name === keyColumn || fields?.includes(name)))
    for (const doubt of layout.doubts ?? []) entry.warn(doubt)
  const reader = new RowReader(
    entry.text,
    keepsLineBreaks ? { ...layout, keepsLineBreaks } : layout,
    layout.header.length,
  )
  const rows = new RowValues(entry, layout, mapCells)
  for (reader.end = layout.rowsStart ?? 0; reader.end < entry.text.length;)
    await mapRows(entry, layout, reader, rows, map)
}

/** Maps rows until `map` returns a promise, and returns that. V8 compiles this loop better than an asynchronous one. */
function mapRows(entry: Entry, layout: CsvLayout, reader: RowReader, rows: RowValues, map: MapRecord): unknown {
  const { text: bytes, offsetDelta } = entry
  for (let start = reader.end; start < bytes.length; start = reader.end) {
    start = reader.end = rows.passAsCells(start)
    if (start === bytes.length) break
    entry.at = start
    const kind = reader.read(start)
    if (kind !== 'data' && !reportKind(entry, layout, kind, reader.row)) continue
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

/** Reports a row that is not plain data. Returns whether it is a record nevertheless. */
function reportKind(entry: Entry, { comment }: CsvLayout, kind: RowKind, { fault }: RowParser): boolean {
  if (kind === 'malformed') entry.reject(faultMessages[fault!])
  else if (kind !== 'comment') entry.warn(kindWarnings[kind]!)
  else if (comment === undefined)
    entry.warn("lines like this one are skipped as comments: confirm with `comment: '#'`, or set `comment: ''`")
  return kind !== 'malformed' && kind !== 'comment'
}

function detectLayout(text: Buffer): CsvPieceLayout {
  if (text.toString('latin1', 0, refusedMark.length) === refusedMark)
    throw new RefusedError('WRONG_PROTOCOL', 'The input was divided by the rules of 0.1.0: run the job again')
  const found = detectCsv(text.subarray(0, headBytes), text.subarray(-tailBytes), {})
  if (found === undefined) throw invalidRecord('no row looks like a header: set `headerLine`, `columns` or `quote`')
  const { layout, headerStart, headerEnd, warnings, doubts } = found
  return { ...layout, headerStart, rowsStart: headerEnd, warnings, doubts }
}

/** Undoes what can differ in a repeated header: a byte order mark hides quotes, and an import keeps line breaks. */
const asName = (cell: string): string => cell.replace(/^"(.*)"$/s, '$1').replace(/\r\n?/g, '\n')
/** A hash of 11 bits that ignores the case of letters. */
const hashOf = (cell: string): number => (cell === '' ? 0 : ((cell.length & 15) << 7) | (cell.charCodeAt(0) & 0x5f))

/** Converts rows to objects, and reports the rows that do not fit the header. */
class RowValues {
  readonly #entry: Entry
  readonly #layout: CsvLayout
  #names: readonly string[]
  /** The indexes of the columns that the job reads. */
  readonly #columns: readonly number[]
  /** The header as the file has it, its names in lower case, and the hashes of the cells that may start a header. */
  readonly #header: readonly string[]
  readonly #headerNames: ReadonlySet<string>
  readonly #headerHashes = new Uint8Array(2 ** 11)
  readonly #mapCells: MapCells | undefined
  #matcher: CellMatcher | undefined

  constructor(entry: Entry, layout: CsvLayout, mapCells: MapCells | undefined) {
    this.#entry = entry
    this.#layout = layout
    const names = namesOf(layout.header)
    const selected = entry.options.fields?.map((field) => names.indexOf(field))
    this.#names = names
    this.#columns = selected === undefined || selected.includes(-1) ? [...names.keys()] : selected
    const hasCells = selected?.every((index) => layout.header[index]) && CellMatcher.supports(layout)
    this.#mapCells = hasCells ? mapCells : undefined
    this.#header = (layout.replacedHeader ?? layout.header).map(asName)
    this.#headerNames = new Set(this.#header.map((name) => name.toLowerCase()))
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
    if (this.#mapCells === undefined || records === 0) return from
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

  /** Whether the first cell shows that a row is not empty, a comment, a total or a header. */
  #isOrdinary(first: string): boolean {
    if (first === '' || first.charCodeAt(0) === 0x23 || isTotal(first)) return false
    return this.#headerHashes[hashOf(first)] === 0 || !this.#headerNames.has(asName(first).toLowerCase())
  }

  /** Returns undefined for a row that is not a record. */
  valueOf(row: RowParser): Record<string, string> | undefined {
    const entry = this.#entry
    const { header, extraCells, comment } = this.#layout
    const first = row.cell(0)
    // Spreadsheets pad a table with empty rows, but only a program that means a row of nulls quotes its cells.
    if (first === '' && !row.hasContent(1)) {
      if (row.count < header.length) return undefined
      if ((entry.options as CsvReadOptions).keyColumn !== undefined) {
        entry.warn('rows whose cells are all empty have no key, and are skipped')
        return undefined
      }
      if (!row.hasQuotes) {
        entry.warn('rows whose cells are all empty are skipped: to keep a row of nulls, write "" in one of its cells')
        return undefined
      }
    } else if (this.#headerHashes[hashOf(first)] === 1 && this.#isRepeatedHeader(row)) return undefined
    const value: Record<string, string> = {}
    const names = this.#names
    for (const index of this.#columns) {
      const cell = row.cell(index)
      // A separator at the end of each row creates a column with no name and no content, which is omitted.
      if (cell !== '' || header[index] !== '') value[names[index]!] = cell
    }
    if (row.count < header.length)
      entry.warn('the row has fewer cells than the header: the missing cells are treated as empty')
    else if (row.count > header.length && extraCells !== 'ignore' && row.hasContent(header.length)) {
      if (extraCells === 'keep') this.#addExtraCells(row, value)
      else {
        const isShifted =
          row.count === header.length + 1 && entry.records === 0 && this.#layout.headerLine !== undefined
        entry.reject(
          `the row has ${row.count} cells, but the header has ${header.length}: ${isShifted ? `${rowNamesAdvice(this.#layout)}; if the extra cell is the last one` : 'to read such rows'}, set \`extraCells: 'keep'\``,
        )
        return undefined
      }
    }
    if (isTotal(first)) entry.warn('the row looks like a total of other rows: it is read like any other row')
    else if (first.startsWith('# ') && comment === undefined && header.length > 1)
      entry.warn("the row looks like a comment, but has the header's width: to skip it, set `comment: '#'`")
    return value
  }

  /** Warns about a row that consists mostly of the header's names. Only an exact copy of several names is not data. */
  #isRepeatedHeader(row: RowParser): boolean {
    if (!this.#headerNames.has(asName(row.cell(0)).toLowerCase())) return false
    const cells = this.#header.map((_, index) => asName(row.cell(index)))
    const isCopy = cells.length > 1 && cells.every((cell, index) => cell === this.#header[index])
    const names = new Set(cells.filter((cell) => cell !== '' && this.#headerNames.has(cell.toLowerCase())))
    if (isCopy) this.#entry.warn('the header is repeated, as in concatenated files: this row is skipped')
    else if (2 * names.size > cells.length)
      this.#entry.warn(
        'the row looks like another header, but is read as data, and later rows keep the first column names: if files were concatenated, pass them separately',
      )
    return isCopy
  }

  #addExtraCells(row: RowParser, value: Record<string, string>): void {
    const { header } = this.#layout
    if (this.#names.length < row.count)
      this.#names = namesOf(Array.from({ length: row.count }, (_, at) => header[at] ?? ''))
    for (let index = header.length; index < row.count; index++) {
      const cell = row.cell(index)
      if (cell !== '') value[this.#names[index]!] = cell
    }
  }
}
