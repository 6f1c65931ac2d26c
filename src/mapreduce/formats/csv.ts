/**
 * CSV as people and spreadsheets save it, as records, and in pieces that can be read each on its own.
 *
 * Invariants:
 * 1. A row is an object of its cells by the names in the header. All cells are text, without spaces around them.
 * 2. The layout of a file is found out once, at its start. When it is cut, each piece has that before it: a line with
 *    `pieceMark`, the separator and what doubt there is to tell, and then the header.
 */
import { Buffer } from 'node:buffer'
import type { FileHandle } from 'node:fs/promises'
import { InvalidArgumentError } from '../../base/errors.js'
import type { CsvOptions } from '../api/input.js'
import { type CsvLayout, layoutOf, sampleBytes } from './csv-layout.js'
import { CsvError, type Row, RowEnds, readRows } from './csv-rows.js'

export { CsvError }

const pieceMark = '\x1esep='
/** All that a sheet without content is saved as. */
const blanks = Buffer.from(' \t\r\n,;|')
/** What spreadsheets call the row below a table. A job that adds it to the others has everything twice. */
const totals = /^(?:(?:grand |sub)?totals?|sum|summe|gesamt):?$/i

export interface CsvRecord {
  readonly value: Readonly<Record<string, string>>
  readonly start: number
  readonly end: number
}

/** Who is told of rows that are not as they should be. `start`: where the row begins, in bytes. */
export interface CsvListener {
  warn(start: number, text: string): void
  /** The row is left out, unless this throws. */
  refuse(error: CsvError): void
}

/** The names in a header. A column without one is `column_3`, a second `price` is `price_2`. */
function namesOf(cells: readonly string[]): string[] {
  const names: string[] = []
  for (const [index, cell] of cells.entries()) {
    // An object takes no field of the name `__proto__`.
    const plain = cell === '' || cell === '__proto__' ? `column_${index + 1}` : cell
    let name = plain
    for (let count = 2; names.includes(name); count++) name = `${plain}_${count}`
    names.push(name)
  }
  return names
}

/** The records of a file, or of a piece. `ownStart`: where what was put before a piece ends. */
export function readCsv(
  text: Buffer,
  listener: CsvListener,
): { readonly ownStart: number; readonly records: Iterable<CsvRecord> } {
  if (text.every((byte) => blanks.includes(byte))) return { ownStart: 0, records: [] }
  const isPiece = text.toString('latin1', 0, pieceMark.length) === pieceMark
  const told = isPiece ? text.toString('latin1', pieceMark.length, text.indexOf(10)) : ''
  const layout = layoutOf(text, isPiece ? { separator: told[0], headerLine: 2 } : {})
  if (layout === undefined) throw new CsvError(0, 'no row looks like a header')
  const doubt = told.slice(1) || layout.doubt
  const ownStart = !isPiece ? 0 : doubt === undefined ? layout.headerEnd : layout.headerStart
  return { ownStart, records: csvRecords(text, { ...layout, doubt }, listener) }
}

function* csvRecords(text: Buffer, layout: CsvLayout, listener: CsvListener): Generator<CsvRecord> {
  const { separator, headerStart: textStart, doubt } = layout
  if (doubt !== undefined) listener.warn(textStart, doubt)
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
      listener.warn(start, 'the header is there again, as in files that were put together: it is left out')
    } else if (cells.length > names.length && cells.slice(names.length).some((cell) => cell !== '')) {
      listener.refuse(new CsvError(start, `the row has ${cells.length} cells, and the header ${names.length}`))
    } else if (cells.some((cell) => cell !== '')) {
      const value: Record<string, string> = {}
      for (let index = 0; index < names.length; index++) {
        const cell = cells[index] ?? ''
        // A separator at the end of each row makes a column that has neither a name nor anything in it.
        if (cell !== '' || header[index] !== '') value[names[index] as string] = cell
      }
      if (cells.length < names.length)
        listener.warn(start, 'the row has fewer cells than the header: the others are taken as empty')
      if (totals.test(cells[0] as string))
        listener.warn(start, 'the row looks like a sum of others: it is read as any row')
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

/** Cuts the rows of a CSV file into pieces. */
export async function* cutCsv(
  file: FileHandle,
  { path, size }: { readonly path: string; readonly size: number },
  pieceBytes: number,
  given: CsvOptions | undefined,
): AsyncGenerator<{ readonly start: number; readonly length: number; readonly header?: Uint8Array }> {
  const window = Buffer.allocUnsafe(2 * sampleBytes)
  const { bytesRead: headLength } = await file.read(window, 0, Math.min(window.length, size), 0)
  const markLength = window.toString('utf8', 0, Math.min(headLength, 3)) === '\ufeff' ? 3 : 0
  const head = window.subarray(markLength, headLength)
  const layout = layoutOf(head, given)
  if (layout === undefined && given?.headerLine !== undefined && head.length > 0)
    throw new InvalidArgumentError(`${path} has no header in line ${given.headerLine}`, 'INVALID_RECORD')
  if (layout === undefined) return yield { start: 0, length: size }
  const { separator, headerStart, headerEnd, doubt } = layout
  const named = given?.columns?.map((name) => `"${name.replaceAll('"', '""')}"`).join(separator)
  const names = named === undefined ? head.subarray(headerStart, headerEnd) : Buffer.from(`${named}\n`)
  const header = Buffer.concat([Buffer.from(`${pieceMark}${separator}\n`), names])
  // Told by a piece of its own, which is the header, so that it has the right place.
  if (doubt !== undefined)
    yield {
      start: markLength + headerStart,
      length: names.length,
      header: Buffer.from(`${pieceMark}${separator}${doubt}\n`),
    }
  const ends = new RowEnds(separator)
  let start = markLength + headerEnd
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
