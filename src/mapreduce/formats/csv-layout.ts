/**
 * Detects the layout of a CSV file from its first rows: the separator, and which row is the header.
 *
 * Invariants:
 * 1. The caller's options take precedence, followed by what the file declares about itself.
 * 2. A guess that skips content, or that treats a row that looks like data as the header, comes with a warning.
 */
import type { Buffer } from 'node:buffer'
import type { CsvOptions } from '../api/input.js'
import { parseRows, type Row } from './csv-rows.js'

/** If two fit equally well, the earlier one wins, because commas also occur in numbers and prose. */
const separators = ['\t', ';', '|', ','] as const
/** The separator for a file with one column: a character that does not occur in text. */
const noSeparator = '\x1f'
const sampleRows = 100
export const sampleBytes = 256 * 1024

export interface CsvLayout {
  readonly separator: string
  /** The byte offsets of the header's start and end. They are equal if the file has no header. */
  readonly headerStart: number
  readonly headerEnd: number
  readonly warning: string | undefined
}

interface Guess {
  readonly separator: string
  readonly rows: readonly Row[]
  /** The index of the header in `rows`. */
  readonly header: number
  /** How well the rows form a table with this separator. Higher is better. */
  readonly score: number
}

const filledCells = ({ cells }: Row): number => cells.filter((cell) => cell !== '').length
/** The number of cells up to and including the last non-empty one. */
const usedWidth = ({ cells }: Row): number => cells.findLastIndex((cell) => cell !== '') + 1

/** Returns undefined if the sample has only empty rows, or starts with a row that cannot be parsed. */
export function layoutOf(
  text: Buffer,
  { separator: specified, headerLine, columns }: CsvOptions = {},
): CsvLayout | undefined {
  // A first line of the form `sep=;` declares the separator to Excel.
  const declared = /^"?sep=(.)"?(?:\r\n|\r|\n)/i.exec(text.toString('latin1', 0, 16))
  const start = headerLine === undefined ? (declared?.[0].length ?? 0) : startOfLine(text, headerLine)
  const sample = text.subarray(start, start + sampleBytes)
  const chosen = specified ?? declared?.[1]
  const isHeaderKnown = headerLine !== undefined || columns !== undefined
  const best = (chosen === undefined ? separators : [chosen])
    .flatMap((separator) => guess(sample, separator) ?? [])
    .sort((left, right) => right.score - left.score)[0]
  const separator = best?.separator ?? chosen ?? noSeparator
  if (columns !== undefined && headerLine === undefined)
    return { separator, headerStart: start, headerEnd: start, warning: undefined }
  const rows = best?.rows ?? sampleOf(sample, separator)
  const header = isHeaderKnown || best === undefined ? rows.findIndex((row) => filledCells(row) > 0) : best.header
  if (header < 0) return undefined
  return {
    separator,
    headerStart: start + (rows[header - 1]?.end ?? 0),
    headerEnd: start + (rows[header] as Row).end,
    warning: isHeaderKnown ? undefined : headerWarning(rows, header),
  }
}

function startOfLine(text: Buffer, line: number): number {
  let start = 0
  for (let count = 1; count < line && start < text.length; count++) start = text.indexOf(10, start) + 1 || text.length
  return start
}

/** Evaluates one separator. Returns undefined if the rows do not form a table with it. */
function guess(sample: Buffer, separator: string): Guess | undefined {
  if (!sample.includes(separator)) return undefined
  const rows = sampleOf(sample, separator)
  const multiCell = rows.filter((row) => row.cells.length > 1 && filledCells(row) > 0)
  const byWidth = new Map<number, Row[]>()
  for (const row of multiCell) byWidth.set(row.cells.length, [...(byWidth.get(row.cells.length) ?? []), row])
  let [usual] = byWidth.values()
  if (usual === undefined) return undefined
  // Lines above a table may share a width too. If two widths are equally frequent, the later one wins.
  for (const each of byWidth.values()) if (each.length > 1 && each.length >= usual.length) usual = each
  const width = (usual[0] as Row).cells.length
  const used = Math.max(...usual.map(usedWidth))
  // A title differs from the header in that it is narrower than the table, or is padded with empty cells.
  const header = rows.findIndex((row, at) => {
    if (filledCells(row) * 2 < usedWidth(row)) return false
    const isUsual = row.cells.length === width
    if (isUsual && usedWidth(row) === used) return true
    const isDetached = row.cells[0]?.startsWith('#') || filledCells(rows[at + 1] ?? row) === 0
    return !isDetached && (usedWidth(row) >= used || (isUsual && filledCells(row) * 2 > used))
  })
  if (header < 0) return undefined
  const table = rows.slice(header).filter((row) => filledCells(row) > 0)
  const singleCell = table.filter((row) => row.cells.length === 1).length
  // In a file with a single column, some cells may happen to contain the separator.
  const isFirst = rows.slice(0, header).every((row) => filledCells(row) === 0)
  if (!isFirst && table.length - 1 <= 2 * singleCell) return undefined
  return { separator, rows, header, score: table.length - 3 * singleCell + usual.length - 1 / width }
}

/** Parses the sample up to the first error. With the wrong separator, the quotes may be invalid. */
function sampleOf(sample: Buffer, separator: string): Row[] {
  const rows: Row[] = []
  try {
    parseRows(sample, separator, rows, sampleRows)
  } catch {
    // A real error is reported when the rows are read as records.
  }
  // The last row may be truncated by the end of the sample.
  return rows.filter(({ end }) => end < sampleBytes)
}

function headerWarning(rows: readonly Row[], header: number): string | undefined {
  if (rows.slice(0, header).some((row) => filledCells(row) > 0))
    return 'this row is used as the header, and the rows above it are skipped: override with `headerLine` in fromFiles'
  // Years and other integers are common column names, but rarely for the first column.
  const isData = (cell: string, at: number) => /^[-+]?\d[\d.,:/ -]*$/.test(cell) && (at === 0 || /[.,]/.test(cell))
  if ((rows[header] as Row).cells.some(isData))
    return 'this row is used as the header, but looks like data: if the file has no header, set `columns` in fromFiles'
  return undefined
}
