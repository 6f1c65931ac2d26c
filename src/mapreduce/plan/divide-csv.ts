/**
 * Divides a CSV file into pieces that can be read independently.
 *
 * Invariants:
 * 1. The layout is detected once, and each piece has a preamble with it.
 * 2. A piece ends at the first line ending that ends a row and makes the piece at least `splitBytes` long. It does not end
 *    with a row of empty cells, which a task has to see together with the next row.
 */

import { Buffer } from 'node:buffer'
import { InvalidArgumentError } from '../../base/errors.js'
import type { CsvOptions } from '../api/input.js'
import { type CsvLayout, detectCsv, endOfRows, headBytes } from '../formats/csv-layout.js'
import { RowReader } from '../formats/csv-rows.js'
import { maxRecordBytes } from '../formats/long-line.js'
import { encodePreamble, type FilePiece } from '../formats/preamble.js'
import { checkPieceSize, type OpenFile } from './open-file.js'
import type { PlanOptions } from './splits.js'

/** V8 maps new pages for each string of twice this size. */
const textBytes = 100_000
const tailBytes = 4096

export async function* divideCsv(
  file: OpenFile,
  { splitBytes }: PlanOptions,
  options: CsvOptions = {},
): AsyncGenerator<FilePiece> {
  const { textStart } = file
  const size = await sizeOfRows(file)
  const head = await file.read(textStart, Math.min(headBytes, size - textStart))
  const found = detectCsv(head, options)
  if (found === undefined && options.headerLine !== undefined && head.length > 0)
    throw new InvalidArgumentError(
      `${file.path} has no header in line ${options.headerLine}: check \`headerLine\``,
      'INVALID_RECORD',
    )
  if (found === undefined) return yield { start: 0, length: file.size }
  const { layout, headerStart, headerEnd, doubt } = found
  const later = encodePreamble({ format: 'csv', ...layout })
  // The first piece includes the header, so that the task can check its encoding and report a doubt at its position.
  let header = encodePreamble({ format: 'csv', ...layout, headerStart, rowsStart: headerEnd, doubt })
  let start = textStart
  for await (const end of pieceEnds(file, textStart + headerEnd, splitBytes, layout)) {
    if (end >= size) break
    yield { start, length: end - start, header }
    start = end
    header = later
  }
  yield { start, length: size - start, header }
}

/** The streaming form of `endOfRows`. */
async function sizeOfRows(file: OpenFile): Promise<number> {
  for (let end = file.size; end > file.textStart; end -= tailBytes) {
    const start = Math.max(file.textStart, end - tailBytes)
    const length = endOfRows(await file.read(start, end - start + 1))
    if (length > 0) return start + length
  }
  return file.textStart
}

async function* pieceEnds(file: OpenFile, from: number, splitBytes: number, layout: CsvLayout): AsyncGenerator<number> {
  /** The earliest offset in the file at which the current piece may have its last line ending. */
  let earliest = from + splitBytes - 1
  let window: Buffer | undefined
  for (let offset = from, length = headBytes; offset < file.size;) {
    window = await file.read(offset, length, window)
    const isLast = offset + window.length === file.size
    const nextIrregular = irregularityFinder(window, layout)
    const reader = new RowReader(window, layout)
    let at = 0
    for (let irregular = -1; at < window.length;) {
      if (irregular < at) irregular = nextIrregular(at)
      const lineEnd = earliest - offset < irregular ? window.indexOf(10, Math.max(at, earliest - offset)) : -1
      if (lineEnd >= 0 && lineEnd < irregular) at = lineEnd + 1
      else {
        if (irregular > at) at = Math.max(at, window.lastIndexOf(10, irregular - 1) + 1)
        if (irregular === window.length) break
        reader.read(at)
        if (reader.examined === window.length && !isLast) break
        at = reader.end
      }
      if (offset + at <= earliest || window[at - 1] !== 10 || endsWithEmptyRow(window, at, layout)) continue
      yield offset + at
      earliest = offset + at + splitBytes - 1
    }
    if (isLast) return
    offset += at
    const lineEnd = at === 0 && length === headBytes ? await file.afterLineEnd(offset) : offset
    // A line that no split can hold ends its piece without being parsed (large-piece.ts).
    if (lineEnd - offset > maxRecordBytes) {
      yield lineEnd
      offset = lineEnd
      earliest = lineEnd + splitBytes - 1
      continue
    }
    // If not even one row fits into the window, the window grows.
    if (at === 0)
      checkPieceSize(`${file.path} (after byte ${offset})`, length, "if a quote is not closed, set `quote: ''`")
    length = at === 0 ? 2 * length : headBytes
  }
}

function endsWithEmptyRow(window: Buffer, end: number, { separator }: CsvLayout): boolean {
  const blanks = Buffer.from(`${separator} \t\r`)
  let at = end - 2
  while (at >= 0 && blanks.includes(window[at]!)) at--
  return at < 0 || window[at] === 10
}

/**
 * Returns a function that finds the next quote or escape that may keep a line ending from ending its row. Only such
 * rows have to be parsed. A pair of quotes that starts a cell and stays within its line cannot.
 */
function irregularityFinder(window: Buffer, { separator, quote, escape: style }: CsvLayout): (start: number) => number {
  const escapes = style === '"' ? '' : '\\\\'
  if ((quote === '' || !window.includes(quote)) && (escapes === '' || !window.includes('\\')))
    return () => window.length
  const outside = `[^${quote}${escapes}]*`
  const cellStart = `(?<![^\\x${Buffer.from(separator).toString('hex')}\\n${quote}])`
  const pair = `${cellStart}${quote}[^${quote}${escapes}\\n]*(?<!\\\\)${quote}`
  // The number of repetitions is limited, because each one takes room on the stack of the regular expression.
  const regular = new RegExp(quote === '' ? outside : `${outside}(?:${pair}${outside}){0,5000}`, 'y')
  let text = ''
  let textStart = 0
  // The end of the text counts as irregular too.
  return (start) => {
    if (start >= textStart + text.length) {
      textStart = start
      text = window.toString('latin1', start, window.indexOf(10, start + textBytes) + 1 || window.length)
    }
    regular.lastIndex = start - textStart
    regular.test(text)
    return textStart + regular.lastIndex
  }
}
