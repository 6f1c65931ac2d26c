/**
 * Determines the layout of a CSV file: its separator, header, quoting and escapes, and whether its rows grow wider.
 *
 * Invariants:
 * 1. The caller's options take precedence, followed by what the file declares about itself.
 * 2. Standard quoting is assumed unless a row in the sample contradicts it.
 * 3. The layout depends only on the first and last bytes of the file, so it is the same however the file is divided.
 */
import type { Buffer } from 'node:buffer'
import type { CsvOptions } from '../api/input.js'
import {
  endOfComments,
  filledCells,
  findTable,
  headerWarning,
  noHeaderWarning,
  noSeparator,
  resemblesRows,
  rivalSeparator,
  sampleBytes,
  sampleOf,
  usedWidth,
  withNarrowHeader,
} from './csv-header.js'
import { RowParser } from './csv-parser.js'
import { type CsvRules, type RowKind, RowReader } from './csv-rows.js'
import { countLineEnds } from './record-position.js'

export const headBytes = 2 * sampleBytes
export const tailBytes = 64 * 1024
/** A file whose last rows are all wider than its header has gained columns. Fewer wide rows may be mistakes. */
const minWiderRows = 3

export interface CsvLayout extends CsvRules {
  /** The cells of the header, or the caller's names for the columns. */
  readonly header: readonly string[]
  /** The cells of the header, if the caller's names replace them. */
  readonly replacedHeader?: readonly string[] | undefined
  /** Undefined if the file has no header, or if the line is not known. */
  readonly headerLine?: number | undefined
  readonly extraCells?: CsvOptions['extraCells']
}

export interface DetectedCsv {
  readonly layout: CsvLayout
  /** The byte offsets of the header's start and end. They are equal if the file has no header. */
  readonly headerStart: number
  readonly headerEnd: number
  readonly warnings: readonly string[]
  /** Warnings that apply unless the job confirms the header by naming one of its columns. */
  readonly doubts?: readonly string[] | undefined
}

/**
 * Finds the separator and the header. Returns undefined if the sample has only empty rows, or starts with a row that
 * cannot be parsed.
 */
export function detectHeader(head: Buffer, options: CsvOptions): DetectedCsv | undefined {
  const { headerLine, columns, comment, quote } = options
  // A first line of the form `sep=;` declares the separator to Excel.
  const declared = /^"?sep=(.)"?(?:\r\n|\r|\n)/i.exec(head.toString('latin1', 0, 16))
  let start = headerLine === undefined ? (declared?.[0].length ?? 0) : startOfLine(head, headerLine)
  const rules = {
    separator: options.separator ?? declared?.[1],
    quote: quote ?? '"',
    escape: options.escape ?? '"',
    comment,
    guessesQuote: quote === undefined,
    guessesEscape: options.escape === undefined,
  }
  const sample = (): Buffer => head.subarray(start, start + sampleBytes)
  // A header that the caller points to may look like a comment.
  let table = findTable(sample(), headerLine === undefined ? rules : { ...rules, comment: '' })
  const rival = options.separator !== undefined ? undefined : rivalSeparator(sample(), rules, table)
  const doubts = rival ? [`the rows also fit the separator ${JSON.stringify(rival)}: set \`separator\``] : []
  if (columns !== undefined && headerLine === undefined) {
    const layout = { ...rules, separator: table.separator, header: columns }
    return { layout, headerStart: start, headerEnd: start, warnings: columns.length > 1 ? doubts : [] }
  }
  if (headerLine !== undefined) table = { ...table, header: table.rows.findIndex((row) => filledCells(row) > 0) }
  else {
    const skipped = comment === undefined ? endOfComments(sample(), rules, table) : 0
    start += skipped
    table = withNarrowHeader(skipped === 0 ? table : findTable(sample(), rules))
  }
  const row = table.rows[table.header]
  if (row === undefined) return undefined
  const warning = headerLine === undefined ? headerWarning(table) : undefined
  if (headerLine === undefined && warning === undefined && resemblesRows(table))
    doubts.push(`${noHeaderWarning}; otherwise confirm with \`headerLine\``)
  const headerStart = start + row.start
  return {
    layout: {
      ...rules,
      separator: table.separator,
      header: columns ?? row.cells,
      replacedHeader: columns && row.cells,
      headerLine: countLineEnds(head.subarray(0, headerStart)) + 1,
    },
    headerStart,
    headerEnd: start + row.end,
    warnings: warning === undefined ? [] : [warning],
    doubts,
  }
}

/** Detects the whole layout from the first `headBytes` and the last `tailBytes` of a file. */
export function detectCsv(head: Buffer, tail: Buffer, options: CsvOptions): DetectedCsv | undefined {
  const found = detectHeader(head, options)
  if (found === undefined) return undefined
  const rest = head.subarray(found.headerEnd, found.headerEnd + sampleBytes)
  const sample = rest.length < sampleBytes ? rest : rest.subarray(0, rest.lastIndexOf(10) + 1)
  const warnings = [...found.warnings]
  const layout = withQuoting(sample, withEscapes(sample, found.layout, warnings))
  const extraCells = options.extraCells ?? (growsWider(sample, tail, layout) ? 'keep' : 'fail')
  if (extraCells === 'keep' && options.extraCells === undefined)
    warnings.push(
      `later rows have more cells than this header: they are read as column_${layout.header.length + 1} and so on; override with \`columns\` or \`extraCells\``,
    )
  if (extraCells !== 'fail' && options.columns === undefined && mayHaveRowNames(sample, layout))
    warnings.push(`every row has one more cell than this header: ${rowNamesAdvice(layout)}`)
  return { ...found, layout: { ...layout, extraCells }, warnings }
}

/** R writes a unique name before each row, and nothing for it in the header. */
function mayHaveRowNames(sample: Buffer, layout: CsvLayout): boolean {
  const rows = sampleOf(sample, layout).filter(filledCells)
  const width = layout.header.length + 1
  const names = new Set(rows.filter(({ cells }) => cells.length === width).map(({ cells }) => cells[0]))
  return names.size === rows.length && rows.some((row) => usedWidth(row) === width)
}

export const rowNamesAdvice = ({ headerLine = 1 }: CsvLayout): string =>
  `if the first column has no name, as in a table from R, name all columns with \`columns\` and set \`headerLine: ${headerLine}\``

function startOfLine(text: Buffer, line: number): number {
  let start = 0
  for (let count = 1; count < line && start < text.length; count++) start = text.indexOf(10, start) + 1 || text.length
  return start
}

/** Counts the rows of a sample by kind. `irregular` counts those that are malformed or lack the header's width. */
function survey(sample: Buffer, layout: CsvLayout): Partial<Record<RowKind, number>> & { irregular: number } {
  const counts: ReturnType<typeof survey> = { irregular: 0 }
  const reader = new RowReader(sample, layout, layout.header.length)
  for (let start = 0; start < sample.length; start = reader.end) {
    const kind = reader.read(start)
    counts[kind] = (counts[kind] ?? 0) + 1
    const isMisfit = kind === 'data' && reader.row.count !== layout.header.length && reader.row.hasContent(0)
    if (kind === 'malformed' || isMisfit) counts.irregular++
  }
  return counts
}

function withEscapes(sample: Buffer, layout: CsvLayout, warnings: string[]): CsvLayout {
  if (!layout.guessesEscape || !sample.includes('\\')) return layout
  const { separator } = layout
  const text = sample.toString('latin1')
  const escaped = new Set(Array.from(text.matchAll(/\\(.?)/gs), (match) => match[1]!))
  const hasNulls = escaped.delete('N') && /(?:^|[^\w\\"])\\N(?:$|[^\w"])/.test(text)
  const hasDoubledQuotes = /[^\\,;|\t\n]""/.test(text)
  // Only the programs that separate by tabs write control characters as letters.
  const known = `0\\"\n\r${separator === '\t' ? '\ttnr' : separator}`
  const asGuessed = survey(sample, layout)
  if (escaped.size > 0 && !hasDoubledQuotes && [...escaped].every((character) => known.includes(character))) {
    const mysql = { ...layout, escape: 'mysql' } as const
    const gain = asGuessed.irregular - survey(sample, mysql).irregular
    if (gain > 0) return mysql
    // Nothing distinguishes `C:\temp` from an escaped tab.
    const isAmbiguous = gain === 0 && /\\[tnr0]/.test(text.replaceAll('\\\\', ''))
    if (gain === 0 && hasNulls) {
      if (isAmbiguous)
        warnings.push("backslashes are read as escapes, because a cell is \\N: if they are text, set `escape: '\"'`")
      return mysql
    }
    if (gain === 0 && separator === '\t' && !escaped.has('"'))
      warnings.push("backslashes are read as text: if they are escapes, as MySQL writes them, set `escape: 'mysql'`")
  }
  return asGuessed.backslash === undefined ? layout : { ...layout, escape: '\\' }
}

function withQuoting(sample: Buffer, layout: CsvLayout): CsvLayout {
  if (!layout.guessesQuote || ',;'.includes(layout.separator) || !sample.includes('"')) return layout
  const unquoted = { ...layout, quote: '' }
  const asGuessed = survey(sample, layout)
  return asGuessed.unquoted !== undefined && survey(sample, unquoted).irregular <= asGuessed.irregular
    ? unquoted
    : layout
}

/** Rows that are too wide from the first one on are not accepted: their cause is often a separator inside a cell. */
function growsWider(sample: Buffer, tail: Buffer, layout: CsvLayout): boolean {
  const width = layout.header.length
  if (new RowParser(sample, layout).parse(0).hasContent(width)) return false
  let end = tail.length
  while (end > 0 && tail[end - 1]! <= 0x20) end--
  for (let rows = 0; rows < minWiderRows; rows++) {
    const lineEnd = end > 0 ? tail.lastIndexOf(10, end - 1) : -1
    if (lineEnd < 0) return false
    const row = new RowParser(tail.subarray(lineEnd + 1, end), layout).parse(0)
    if (row.fault !== undefined || !row.hasContent(width)) return false
    end = lineEnd
  }
  return true
}

/** Describes a layout by the options that would select it. */
export function describeLayout({
  separator,
  headerLine,
  quote,
  escape: style,
  comment,
  extraCells,
}: CsvLayout): string {
  const literal = (text: string): string => `'${text.replaceAll('\t', '\\t')}'`
  const options = [
    separator !== noSeparator && `separator: ${literal(separator)}`,
    headerLine !== undefined && `headerLine: ${headerLine}`,
    `quote: ${quote === "'" ? `"'"` : literal(quote)}`,
    (quote !== '' || style !== '"') && `escape: ${style === '\\' ? "'\\\\'" : literal(style)}`,
    comment !== undefined && `comment: ${literal(comment)}`,
    extraCells !== undefined && extraCells !== 'fail' && `extraCells: '${extraCells}'`,
  ]
  const columns = separator === noSeparator ? ' of one column' : ''
  return `read as CSV${columns} with ${options.flatMap((option) => (option ? `\`${option}\`` : [])).join(', ')}`
}
