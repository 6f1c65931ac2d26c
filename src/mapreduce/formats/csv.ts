/**
 * Reads CSV, as people and spreadsheets save it, as records, and splits it into pieces that can be read independently.
 *
 * Invariants:
 * 1. A row becomes an object that maps the names in the header to its cells. Every cell is a string, without
 *    surrounding whitespace.
 * 2. The layout of a file is detected once, at its start. When a file is split, each piece gets a preamble: a line with
 *    `pieceMark`, the separator and any warning about the layout, followed by the header.
 */
import { Buffer } from 'node:buffer'
import type { FileHandle } from 'node:fs/promises'
import { InvalidArgumentError } from '../../base/errors.js'
import type { CsvOptions } from '../api/input.js'
import { type CsvLayout, layoutOf, sampleBytes } from './csv-layout.js'
import { CsvError, type Row, RowEnds, readRows } from './csv-rows.js'

export { CsvError }

const pieceMark = '\x1esep='
/** An empty spreadsheet is saved as nothing but these characters. */
const blanks = Buffer.from(' \t\r\n,;|')
/** Common labels of a totals row below a table. A job that adds it to the other rows counts everything twice. */
const totals = /^(?:(?:grand |sub)?totals?|sum|summe|gesamt):?$/i

export interface CsvRecord {
  readonly value: Readonly<Record<string, string>>
  readonly start: number
  readonly end: number
}

/** Receives reports of irregular rows. `start` is the row's byte offset. */
export interface CsvListener {
  warn(start: number, text: string): void
  /** Reports an invalid row, which is skipped unless this method throws. */
  reject(error: CsvError): void
}

/** Returns the column names of a header. An unnamed third column is `column_3`, and a second `price` is `price_2`. */
function namesOf(cells: readonly string[]): string[] {
  const names: string[] = []
  for (const [index, cell] of cells.entries()) {
    // `__proto__` cannot be assigned as a field of an object.
    const plain = cell === '' || cell === '__proto__' ? `column_${index + 1}` : cell
    let name = plain
    for (let count = 2; names.includes(name); count++) name = `${plain}_${count}`
    names.push(name)
  }
  return names
}

/** Reads the records of a file or a piece. `contentStart` is the offset at which a piece's preamble ends. */
export function readCsv(
  text: Buffer,
  listener: CsvListener,
): { readonly contentStart: number; readonly records: Iterable<CsvRecord> } {
  if (text.every((byte) => blanks.includes(byte))) return { contentStart: 0, records: [] }
  const isPiece = text.toString('latin1', 0, pieceMark.length) === pieceMark
  const preamble = isPiece ? text.toString('latin1', pieceMark.length, text.indexOf(10)) : ''
  const layout = layoutOf(text, isPiece ? { separator: preamble[0], headerLine: 2 } : {})
  if (layout === undefined) throw new CsvError(0, 'no row looks like a header')
  const warning = preamble.slice(1) || layout.warning
  const contentStart = !isPiece ? 0 : warning === undefined ? layout.headerEnd : layout.headerStart
  return { contentStart, records: csvRecords(text, { ...layout, warning }, listener) }
}

function* csvRecords(text: Buffer, layout: CsvLayout, listener: CsvListener): Generator<CsvRecord> {
  const { separator, headerStart: textStart, warning } = layout
  if (warning !== undefined) listener.warn(textStart, warning)
  let header: readonly string[] | undefined
  let names: readonly string[] = []
  let end = textStart
  for (const { cells, end: rowEnd } of rowsAt(text.subarray(textStart), separator, textStart)) {
    const start = end
    end = textStart + rowEnd
    if (header === undefined) {
      header = cells
      names = namesOf(cells)
    } else if (header.length > 1 && header.every((name, index) => cells[index] === name)) {
      listener.warn(start, 'the header is repeated, as in concatenated files: this row is skipped')
    } else if (cells.length > names.length && cells.slice(names.length).some((cell) => cell !== '')) {
      listener.reject(new CsvError(start, `the row has ${cells.length} cells, but the header has ${names.length}`))
    } else if (cells.some((cell) => cell !== '')) {
      const value: Record<string, string> = {}
      for (let index = 0; index < names.length; index++) {
        const cell = cells[index] ?? ''
        // A separator at the end of each row creates a column with no name and no content, which is omitted.
        if (cell !== '' || header[index] !== '') value[names[index] as string] = cell
      }
      if (cells.length < names.length)
        listener.warn(start, 'the row has fewer cells than the header: the missing cells are treated as empty')
      if (totals.test(cells[0] as string))
        listener.warn(start, 'the row looks like a total of other rows: it is read like any other row')
      yield { value, start, end }
    }
  }
}

function* rowsAt(text: Buffer, separator: string, textStart: number): Generator<Row> {
  try {
    yield* readRows(text, separator)
  } catch (error) {
    throw error instanceof CsvError ? new CsvError(textStart + error.start, error.message) : error
  }
}

/** Splits a CSV file at row boundaries into pieces of about `pieceBytes`. */
export async function* splitCsv(
  file: FileHandle,
  { path, size }: { readonly path: string; readonly size: number },
  pieceBytes: number,
  options: CsvOptions | undefined,
): AsyncGenerator<{ readonly start: number; readonly length: number; readonly header?: Uint8Array }> {
  const window = Buffer.allocUnsafe(2 * sampleBytes)
  const { bytesRead: headLength } = await file.read(window, 0, Math.min(window.length, size), 0)
  const bomLength = window.toString('utf8', 0, Math.min(headLength, 3)) === '\ufeff' ? 3 : 0
  const head = window.subarray(bomLength, headLength)
  const layout = layoutOf(head, options)
  if (layout === undefined && options?.headerLine !== undefined && head.length > 0)
    throw new InvalidArgumentError(
      `${path} has no header in line ${options.headerLine}: check \`headerLine\``,
      'INVALID_RECORD',
    )
  if (layout === undefined) return yield { start: 0, length: size }
  const { separator, headerStart, headerEnd, warning } = layout
  const named = options?.columns?.map((name) => `"${name.replaceAll('"', '""')}"`).join(separator)
  const names = named === undefined ? head.subarray(headerStart, headerEnd) : Buffer.from(`${named}\n`)
  const header = Buffer.concat([Buffer.from(`${pieceMark}${separator}\n`), names])
  // The warning travels in a piece that holds only the header, so that it is reported at the header's position.
  if (warning !== undefined)
    yield {
      start: bomLength + headerStart,
      length: names.length,
      header: Buffer.from(`${pieceMark}${separator}${warning}\n`),
    }
  const ends = new RowEnds(separator)
  let start = bomLength + headerEnd
  for (let at = start; at < size; ) {
    const { bytesRead } = await file.read(window, 0, Math.min(window.length, size - at), at)
    if (bytesRead === 0) break
    const piece = window.subarray(0, bytesRead)
    const wanted = (): number => start + pieceBytes - at - 1
    for (let end = ends.next(piece, 0, wanted()); end >= 0; end = ends.next(piece, end, wanted())) {
      yield { start, length: at + end - start, header }
      start = at + end
    }
    at += bytesRead
  }
  if (start < size) yield { start, length: size - start, header }
}
