/**
 * Detects the separator of a CSV file and which row is its header, from the first rows.
 *
 * Invariant: a header comes with a doubt if it may be data, or if the rows above it may be more than titles.
 */
import type { Buffer } from 'node:buffer'
import { type CsvRules, RowReader } from './csv-rows.js'

/** If two fit equally well, the earlier one wins, because commas also occur in numbers and prose. */
const separators = ['\t', ';', '|', ','] as const
/** The separator for a file with one column: a character that does not occur in text. */
export const noSeparator = '\x1f'
const sampleRows = 100
export const sampleBytes = 256 * 1024

export interface Row {
  readonly cells: readonly string[]
  readonly start: number
  readonly end: number
}

export interface Table {
  readonly separator: string
  readonly rows: readonly Row[]
  /** The index of the header in `rows`, or -1 if all rows are empty. */
  readonly header: number
}

interface Guess extends Table {
  /** How well the rows form a table with this separator. Higher is better. */
  readonly score: number
}

export type RulesAndSeparator = Omit<CsvRules, 'separator'> & { readonly separator: string | undefined }

export const filledCells = ({ cells }: Row): number => cells.filter((cell) => cell !== '').length
/** The number of cells up to and including the last non-empty one. */
const usedWidth = ({ cells }: Row): number => cells.findLastIndex((cell) => cell !== '') + 1
const isNumeric = (cell: string): boolean => /^[-+]?\d[\d.,:/ -]*$/.test(cell)
const hasNumbers = ({ cells }: Row): boolean => cells.some(isNumeric)
/**
 * Undoes what can differ in a repeated header: its letter case, quotes that a byte order mark hides, and the line breaks
 * that an import keeps.
 */
export const asName = (cell = ''): string =>
  cell
    .replace(/^"(.*)"$/s, '$1')
    .replace(/\r\n?/g, '\n')
    .toLowerCase()
const differs = (row: Row, cells: readonly string[]): boolean =>
  cells.some((cell, at) => asName(cell) !== asName(row.cells[at]))
const isComment = ({ cells }: Row): boolean =>
  /^#(?:[\s#]|$)/.test(cells[0]!) && (cells[0] !== '#' || cells.length === 1)

/** Finds the separator with which the rows form the best table, and the first row that is as wide as that table. */
export function findTable(sample: Buffer, rules: RulesAndSeparator): Table {
  const best = (rules.separator === undefined ? separators : [rules.separator])
    .flatMap((separator) => guess(sample, { ...rules, separator }) ?? [])
    .sort((left, right) => right.score - left.score)[0]
  if (best !== undefined) return best
  const separator = rules.separator ?? noSeparator
  const rows = sampleOf(sample, { ...rules, separator })
  return { separator, rows, header: rows.findIndex((row) => filledCells(row) > 0) }
}

/** Evaluates one separator. Returns undefined if the rows do not form a table with it. */
function guess(sample: Buffer, rules: CsvRules): Guess | undefined {
  const { separator } = rules
  if (!sample.includes(separator)) return undefined
  const rows = sampleOf(sample, rules)
  const multiCell = rows.filter((row) => row.cells.length > 1 && filledCells(row) > 0)
  const byWidth = new Map<number, Row[]>()
  for (const row of multiCell) byWidth.getOrInsert(row.cells.length, []).push(row)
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

/** Parses the sample up to the first malformed row. With the wrong separator, the quotes may be invalid. */
function sampleOf(sample: Buffer, rules: CsvRules): Row[] {
  const rows: Row[] = []
  const reader = new RowReader(sample, rules)
  for (let start = 0; start < sample.length && rows.length < sampleRows; start = reader.end) {
    const kind = reader.read(start)
    // The last row may be truncated by the end of the sample.
    if (kind === 'malformed' || reader.end >= sampleBytes) break
    if (kind !== 'comment') rows.push({ cells: reader.row.cells(), start, end: reader.end })
  }
  return rows
}

/** Returns the offset after the comment lines at the start of a sample, if `table` mistakes one for its header. */
export function endOfComments(sample: Buffer, rules: RulesAndSeparator, { rows, header }: Table): number {
  if (header < 0 || !isComment(rows[header]!)) return 0
  const { length } = /^(?:(?:#(?:[ \t#].*)?)?\r?\n)*/.exec(sample.toString('latin1'))![0]
  const rest = findTable(sample.subarray(length), rules)
  const [first, ...below] = rest.rows.slice(Math.max(0, rest.header))
  if (first === undefined || first.cells.length < 2) return 0
  // Some programs write their header as a comment. The row below it is then data, and as wide.
  const isHeader = first.cells.length !== rows[header]!.cells.length || (!hasNumbers(first) && below.some(hasNumbers))
  return isHeader ? length : 0
}

/**
 * If a program has added columns to its rows but not to the header, most rows may be wider than the header. The header
 * then looks like a title, and the first wide row like the header. Returns the table with its true header.
 */
export function withNarrowHeader(table: Table): Table {
  const { rows, header } = table
  let first = header
  while (first > 0 && filledCells(rows[first - 1]!) > 1 && !isComment(rows[first - 1]!)) first--
  if (first >= header || hasNumbers(rows[first]!) || !looksLikeData(rows[header]!, rows.slice(header + 1))) return table
  return { ...table, header: first }
}

function looksLikeData({ cells }: Row, below: readonly Row[]): boolean {
  const numbers = cells.filter(isNumeric)
  // The columns of a pivot table are often named by years, months or dates, in order.
  const isSeries =
    numbers.length > 1 &&
    numbers.every((cell, at) => at === 0 || cell.localeCompare(numbers[at - 1]!, 'en', { numeric: true }) > 0)
  if (numbers.length > 0)
    return isNumeric(cells[0]!) || !(isSeries || numbers.every((cell) => /^(?:19|20)\d\d$/.test(cell)))
  const others = below.filter((row) => differs(row, cells))
  return cells.some((cell, at) => cell !== '' && others.some((row) => row.cells[at] === cell))
}

/** Whether a cell of the header occurs again in its column, or has the form of the numbers, codes or addresses there. */
function resemblesRows({ rows, header }: Table): boolean {
  const { cells } = rows[header]!
  const below = rows.slice(header + 1, header + 21).filter((row) => differs(row, cells))
  const isLikeColumn = (cell: string, at: number): boolean =>
    /[\d@]|:\/\//.test(cell) && 2 * below.filter((row) => formOf(row.cells[at]) === formOf(cell)).length > below.length
  return looksLikeData(rows[header]!, below) || cells.some(isLikeColumn)
}

function formOf(cell = ''): string {
  if (/\w@\w|:\/\//.test(cell)) return 'address'
  return /^(?:19|20)\d\d$/.test(cell) ? 'year' : cell.replace(/\p{L}+/gu, 'a').replace(/\d+/g, '0')
}

/** Returns another separator that divides every row as evenly. For one column, rarer separators count too. */
export function rivalSeparator(sample: Buffer, rules: RulesAndSeparator, table: Table): string | undefined {
  const { cells = [], start } = table.rows[table.header] ?? {}
  return [...separators, ...(cells.length === 1 ? ':^~\x01' : '')].find((separator) => {
    if (separator === table.separator || !cells.some((cell) => cell.includes(separator))) return false
    const rows = sampleOf(sample.subarray(start), { ...rules, separator }).filter(filledCells)
    const width = rows[0]?.cells.length ?? 0
    return rows.length > 1 && width >= Math.max(2, cells.length) && rows.every((row) => row.cells.length === width)
  })
}

/** Whether the first row below a header has units or further names: other gaps, and only words above the numbers. */
function continuesHeader({ cells: names }: Row, [next, ...below]: readonly Row[]): boolean {
  if (next === undefined || below.length < 2 || next.cells.length !== names.length || hasNumbers(next)) return false
  const isAboveNumbers = (cell: string, at: number): boolean =>
    /^[^-=\\]/.test(cell) && below.every((row) => isNumeric(row.cells[at] ?? ''))
  return next.cells.some((cell, at) => (cell === '') !== (names[at] === '')) && next.cells.some(isAboveNumbers)
}

/** A reason to refuse a header that was only detected. */
export interface Doubt {
  readonly message: string
  /** Whether a job removes the doubt by naming one of the header's columns. */
  readonly isConfirmable: boolean
}

/** `line` is the line number of the header. */
export function doubtAboutHeader(table: Table, line: number): Doubt | undefined {
  const { rows, header } = table
  const row = rows[header]!
  const confirm = `if it is the header, set \`headerLine: ${line}\``
  const isTabular = (at: number): boolean => filledCells(rows[at]!) > 1 && !isComment(rows[at]!)
  // A title has one cell, or stands alone between empty rows.
  const above = rows.slice(0, header).filter((_, at) => isTabular(at) && (at + 1 === header || isTabular(at + 1)))
  if (above.length > 0) {
    const names = new Set(row.cells.map((cell) => cell.toLowerCase()))
    return {
      message: `this row looks like the header, but the rows above it may be data: ${confirm}; if files were concatenated, pass them separately`,
      isConfirmable: !above.some(({ cells }) => cells.some((cell) => cell !== '' && names.has(cell.toLowerCase()))),
    }
  }
  if (continuesHeader(row, rows.slice(header + 1).filter(filledCells)))
    return {
      message: `the next row looks like a part of this header: if it is, name the columns with \`columns\`, and set \`headerLine\` to its line; if it is data, set \`headerLine: ${line}\``,
      isConfirmable: false,
    }
  const doubt = (message: string): Doubt => ({ message: `${message}; ${confirm}`, isConfirmable: true })
  // Years and other integers are common column names, but fractions are not.
  if (resemblesRows(table) || row.cells.some((cell) => isNumeric(cell) && /[.,]/.test(cell)))
    return doubt('the first row of the table looks like data: if the file has no header, set `columns`')
  if (isComment(row) && !hasNumbers(rows[header + 1] ?? row))
    return doubt("the first row of the table looks like a comment: if it is one, set `comment: '#'`")
  return undefined
}
