/**
 * The layout of a CSV file, found out from its first rows: its separator, and which row is the header.
 *
 * Invariants:
 * 1. What the caller says is believed first, then what the file says of itself.
 * 2. A guess that leaves something out, or takes what looks like data for names, comes with a doubt to be told.
 */
import type { Buffer } from 'node:buffer'
import type { CsvOptions } from '../api/input.js'
import { parseRows, type Row } from './csv-rows.js'

/** Of two that fit equally well the first counts: commas stand in numbers and prose, too. */
const separators = ['\t', ';', '|', ','] as const
/** Of a file with one column: no text has it. */
const noSeparator = '\x1f'
const sampleRows = 100
export const sampleBytes = 256 * 1024

export interface CsvLayout {
  readonly separator: string
  /** Where the header begins and ends, in bytes. The same where the file has none. */
  readonly headerStart: number
  readonly headerEnd: number
  readonly doubt: string | undefined
}

interface Guess {
  readonly separator: string
  readonly rows: readonly Row[]
  /** Among the rows. */
  readonly header: number
  /** How well the rows fit. */
  readonly score: number
}

const filled = ({ cells }: Row): number => cells.filter((cell) => cell !== '').length
/** Cells up to the last one that has something. */
const reach = ({ cells }: Row): number => cells.findLastIndex((cell) => cell !== '') + 1

/** Undefined: it begins with nothing but empty rows, or with one that cannot be read. */
export function layoutOf(
  text: Buffer,
  { separator: given, headerLine, columns }: CsvOptions = {},
): CsvLayout | undefined {
  // A first line by which a file tells Excel its separator.
  const told = /^"?sep=(.)"?(?:\r\n|\r|\n)/i.exec(text.toString('latin1', 0, 16))
  const start = headerLine === undefined ? (told?.[0].length ?? 0) : startOfLine(text, headerLine)
  const sample = text.subarray(start, start + sampleBytes)
  const chosen = given ?? told?.[1]
  const isFirstKnown = headerLine !== undefined || columns !== undefined
  const best = (chosen === undefined ? separators : [chosen])
    .flatMap((separator) => guess(sample, separator) ?? [])
    .sort((one, other) => other.score - one.score)[0]
  const separator = best?.separator ?? chosen ?? noSeparator
  if (columns !== undefined && headerLine === undefined)
    return { separator, headerStart: start, headerEnd: start, doubt: undefined }
  const rows = best?.rows ?? sampleOf(sample, separator)
  const header = isFirstKnown || best === undefined ? rows.findIndex((row) => filled(row) > 0) : best.header
  if (header < 0) return undefined
  return {
    separator,
    headerStart: start + (rows[header - 1]?.end ?? 0),
    headerEnd: start + (rows[header] as Row).end,
    doubt: isFirstKnown ? undefined : doubtOf(rows, header),
  }
}

function startOfLine(text: Buffer, line: number): number {
  let start = 0
  for (let count = 1; count < line && start < text.length; count++) start = text.indexOf(10, start) + 1 || text.length
  return start
}

/** Undefined: this separator makes no table of them. */
function guess(sample: Buffer, separator: string): Guess | undefined {
  if (!sample.includes(separator)) return undefined
  const rows = sampleOf(sample, separator)
  const parted = rows.filter((row) => row.cells.length > 1 && filled(row) > 0)
  const byWidth = new Map<number, Row[]>()
  for (const row of parted) byWidth.set(row.cells.length, [...(byWidth.get(row.cells.length) ?? []), row])
  let [usual] = byWidth.values()
  if (usual === undefined) return undefined
  // Lines above a table may have a width in common, too: of two that are as frequent, the later one counts.
  for (const each of byWidth.values()) if (each.length > 1 && each.length >= usual.length) usual = each
  const width = (usual[0] as Row).cells.length
  const used = Math.max(...usual.map(reach))
  // A title does not reach over the table, or is padded with empty cells.
  const header = rows.findIndex((row, at) => {
    if (filled(row) * 2 < reach(row)) return false
    const isUsual = row.cells.length === width
    if (isUsual && reach(row) === used) return true
    const isApart = row.cells[0]?.startsWith('#') || filled(rows[at + 1] ?? row) === 0
    return !isApart && (reach(row) >= used || (isUsual && filled(row) * 2 > used))
  })
  if (header < 0) return undefined
  const table = rows.slice(header).filter((row) => filled(row) > 0)
  const unparted = table.filter((row) => row.cells.length === 1).length
  // In a single column some cells may have the separator in them.
  const isFirst = rows.slice(0, header).every((row) => filled(row) === 0)
  if (!isFirst && table.length - 1 <= 2 * unparted) return undefined
  return { separator, rows, header, score: table.length - 3 * unparted + usual.length - 1 / width }
}

/** By a wrong separator, quotes may make no sense. */
function sampleOf(sample: Buffer, separator: string): Row[] {
  const rows: Row[] = []
  try {
    parseRows(sample, separator, rows, sampleRows)
  } catch {
    // What is wrong is told when the rows themselves are read.
  }
  // The end of the sample may have cut the last one.
  return rows.filter(({ end }) => end < sampleBytes)
}

function doubtOf(rows: readonly Row[], header: number): string | undefined {
  if (rows.slice(0, header).some((row) => filled(row) > 0))
    return 'this is taken for the header, and what is above it is left out: `headerLine` of fromFiles says otherwise'
  // Years and other whole numbers do name columns, but seldom the first one.
  const isData = (cell: string, at: number) => /^[-+]?\d[\d.,:/ -]*$/.test(cell) && (at === 0 || /[.,]/.test(cell))
  if ((rows[header] as Row).cells.some(isData))
    return 'this is taken for the header, but looks like data: `columns` of fromFiles names them where there is none'
  return undefined
}
