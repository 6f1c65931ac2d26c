/**
 * Determines the layout of a CSV file: its separator, header, quoting and escapes.
 *
 * Invariants:
 * 1. The caller's options take precedence, followed by what the file declares about itself.
 * 2. Standard quoting is assumed unless it fails on the sample, and another dialect gives only complete rows.
 * 3. The layout depends only on the first bytes of the file, so it is the same however the file is divided.
 */
import type { Buffer } from 'node:buffer'
import type { CsvOptions } from '../api/input.js'
import {
  type Doubt,
  doubtAboutHeader,
  endOfComments,
  filledCells,
  findTable,
  noSeparator,
  rivalSeparator,
  sampleBytes,
  withNarrowHeader,
} from './csv-header.js'
import { type CsvRules, RowReader } from './csv-rows.js'
import { countLineEnds } from './record-position.js'

export const headBytes = 2 * sampleBytes

export interface CsvLayout extends CsvRules {
  /** The cells of the header, or the caller's names for the columns. */
  readonly header: readonly string[]
  /** The cells of the header, if the caller's names replace them. */
  readonly replacedHeader?: readonly string[] | undefined
  /** Undefined if the file has no header, or if the line is not known. */
  readonly headerLine?: number | undefined
  readonly extraCells?: CsvOptions['extraCells']
  readonly keepRows?: CsvOptions['keepRows']
  /** Whether neither the caller nor the sample has shown that quotes enclose cells. */
  readonly doubtsQuotes?: boolean
  /** Whether the file may come from MySQL or PostgreSQL, and the caller has not said what its backslashes mean. */
  readonly doubtsBackslashes?: boolean
}

export interface DetectedCsv {
  readonly layout: CsvLayout
  /** The byte offsets of the header's start and end. They are equal if the file has no header. */
  readonly headerStart: number
  readonly headerEnd: number
  readonly doubt?: Doubt | undefined
}

/**
 * Finds the separator and the header. Returns undefined if the sample has only empty rows, or starts with a row that
 * cannot be parsed.
 */
function detectHeader(head: Buffer, options: CsvOptions): DetectedCsv | undefined {
  const { headerLine, columns, comment, quote, extraCells, keepRows } = options
  // A first line of the form `sep=;` declares the separator to Excel.
  const declared = /^"?sep=(.)"?(?:\r\n|\r|\n)/i.exec(head.toString('latin1', 0, 16))
  let start = headerLine === undefined ? (declared?.[0].length ?? 0) : startOfLine(head, headerLine)
  const rules = {
    separator: options.separator ?? declared?.[1],
    quote: quote ?? '"',
    escape: options.escape ?? '"',
    comment,
    extraCells,
    keepRows,
  }
  const sample = (): Buffer => head.subarray(start, start + sampleBytes)
  // A header that the caller points to may look like a comment.
  let table = findTable(sample(), headerLine === undefined ? rules : { ...rules, comment: '' })
  const rival = options.separator !== undefined ? undefined : rivalSeparator(sample(), rules, table)
  const separatorDoubt =
    rival === undefined
      ? undefined
      : {
          message: `the rows fit ${table.separator === noSeparator ? 'one column, but also the separator' : `both the separator ${JSON.stringify(table.separator)} and`} ${JSON.stringify(rival)}: set \`separator\``,
          isConfirmable: columns === undefined,
        }
  if (columns !== undefined && headerLine === undefined) {
    const layout = { ...rules, separator: table.separator, header: columns }
    return { layout, headerStart: start, headerEnd: start, doubt: columns.length > 1 ? separatorDoubt : undefined }
  }
  if (headerLine !== undefined) table = { ...table, header: table.rows.findIndex((row) => filledCells(row) > 0) }
  else {
    const skipped = comment === undefined ? endOfComments(sample(), rules, table) : 0
    start += skipped
    table = withNarrowHeader(skipped === 0 ? table : findTable(sample(), rules))
  }
  const row = table.rows[table.header]
  if (row === undefined) return undefined
  const headerStart = start + row.start
  const line = countLineEnds(head.subarray(0, headerStart)) + 1
  return {
    layout: {
      ...rules,
      separator: table.separator,
      header: columns ?? row.cells,
      replacedHeader: columns && row.cells,
      headerLine: line,
    },
    headerStart,
    headerEnd: start + row.end,
    doubt: (headerLine === undefined ? doubtAboutHeader(table, line) : undefined) ?? separatorDoubt,
  }
}

/** Detects the whole layout from the first `headBytes` of a file. */
export function detectCsv(head: Buffer, options: CsvOptions): DetectedCsv | undefined {
  const found = detectHeader(head, options)
  if (found === undefined) return undefined
  const rest = head.subarray(found.headerEnd, found.headerEnd + sampleBytes)
  const sample = rest.length < sampleBytes ? rest : rest.subarray(0, rest.lastIndexOf(10) + 1)
  const doubtsBackslashes = options.escape === undefined && mayBeDump(sample, found.layout.separator)
  return { ...found, layout: { ...withDialect(sample, found.layout, options), doubtsBackslashes } }
}

/**
 * Returns the length of a file without what may follow its last row: blank lines, the end-of-file mark of DOS, and the
 * zeros that pad a block.
 */
export function endOfRows(text: Buffer): number {
  const end = text.findLastIndex((byte) => byte !== 10 && byte !== 13 && byte !== 0x1a && byte !== 0) + 1
  // After a backslash, the line feed may belong to the last cell.
  return end > 0 && text[end] === 10 ? end + 1 : end
}

function startOfLine(text: Buffer, line: number): number {
  let start = 0
  for (let count = 1; count < line && start < text.length; count++) start = text.indexOf(10, start) + 1 || text.length
  return start
}

/** Reports whether all rows of a sample are complete in a dialect, and whether one of them is so only by its quotes. */
function survey(sample: Buffer, layout: CsvLayout): { isComplete: boolean; needsQuotes: boolean } {
  const found = { isComplete: true, needsQuotes: false }
  const width = layout.header.length
  const reader = new RowReader(sample, layout)
  const { row } = reader
  for (let start = 0; start < sample.length; start = reader.end) {
    if (reader.read(start) === 'comment') continue
    if (row.fault !== undefined || (row.count !== width && row.hasContent(0))) found.isComplete = false
    else if (row.hasQuotes && !found.needsQuotes)
      found.needsQuotes = row.spansLines ? !reader.swallowsRows(start, width) : reader.lineAt(start).count !== width
  }
  return found
}

function withDialect(sample: Buffer, standard: CsvLayout, options: CsvOptions): CsvLayout {
  const doubtsQuotes = options.quote === undefined
  if (!sample.includes('"')) return { ...standard, doubtsQuotes }
  const { isComplete, needsQuotes } = survey(sample, standard)
  const others: CsvLayout[] = []
  // Spark and MySQL both escape quotes with a backslash. A backslash before a line break rules Spark out.
  if (options.escape === undefined && sample.includes('\\"') && !sample.includes('\\\n'))
    others.push({ ...standard, escape: '\\' })
  // Programs that write commas or semicolons quote their cells, because these characters are common in text.
  if (doubtsQuotes && standard.header.length > 1 && !',;'.includes(standard.separator))
    others.push({ ...standard, quote: '' })
  const other = isComplete ? undefined : others.find((layout) => survey(sample, layout).isComplete)
  return other ?? { ...standard, doubtsQuotes: doubtsQuotes && !needsQuotes }
}

/** Whether a sample has the tabs or the NULL of a database's text format, and no backslash that the format lacks. */
function mayBeDump(sample: Buffer, separator: string): boolean {
  const text = sample.toString('latin1')
  const hasNulls = /(?:^|[^\w\\"])\\N(?:$|[^\w"])/.test(text)
  const known = `\\tnr0\r\n${separator}${hasNulls ? 'N"' : ''}`
  return (hasNulls || separator === '\t') && text.matchAll(/\\(.?)/gs).every((match) => known.includes(match[1]!))
}

/** Describes a layout by the options that would select it. They are no advice, so they stand without backticks. */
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
  return `read as CSV${columns} with ${options.filter(Boolean).join(', ')}. If that is wrong, set \`separator\` or \`headerLine\``
}
