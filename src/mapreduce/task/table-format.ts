/**
 * Formats output as a table with a header: any job's pairs as CSV, and the rows of a job with named columns in every
 * text format.
 *
 * Invariants:
 * 1. Each part starts with the header, even if it has no rows, so that every file can be read alone.
 * 2. A spreadsheet runs no cell of CSV output as a formula. Such a cell gets an apostrophe, unless it is a number.
 *    So does each part of a cell that becomes a cell in a spreadsheet that splits at semicolons or tabs.
 */
import { isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { jsonText } from '../../base/values/json-text.js'
import { exactText, quote } from '../../base/values/raw-text.js'
import type { OutputFormat } from '../api/data-formats.js'
import type { AnyJob, JobKey } from '../api/job.js'
import { escapeCell } from './pair-writers.js'
import type { TaskOutput } from './task-output.js'

const columnsKey = Symbol.for('quorate.mapreduce.columns')

/** Returns all columns of a row, and those that identify it. */
type ColumnsOf<Params> = (params: Params) => { readonly outputs: readonly string[]; readonly by: readonly string[] }

const tableOf = (job: AnyJob, params: unknown) => (job as { [columnsKey]?: ColumnsOf<unknown> })[columnsKey]?.(params)

/** Spread into a job's definition, it declares that the output values are objects with these fields, which are rows. */
export function asTable<Params>(columnsOf: ColumnsOf<Params>): object {
  return { [columnsKey]: columnsOf }
}

/** Throws InvalidArgumentError if the job's own `format` function would replace the CSV that the caller asked for. */
export function checkFormat(job: Pick<AnyJob, 'name' | 'format'>, format: string): void {
  if (format === 'csv' && job.format !== undefined)
    throw new InvalidArgumentError(`The job ${job.name} formats its own output: remove \`format: 'csv'\``)
}

interface TableOptions {
  readonly job: AnyJob
  readonly params: unknown
  readonly output: OutputFormat
}

/** If several columns identify a row, returns a function that makes a composite key of them. A part cannot be null. */
export function keyPartsOf({ job, params }: TableOptions): ((row: unknown) => unknown[]) | undefined {
  const by = tableOf(job, params)?.by ?? []
  return by.length > 1 ? (row) => by.map((name) => (row as Record<string, unknown>)[name] ?? '') : undefined
}

/** Like `withTableFormat`, for the output of a task. */
export function startTable(task: TableOptions, output: TaskOutput): AnyJob {
  return withTableFormat(task, (header) => output.builder.utf8(header))
}

/** If the output is a table, writes its header and returns the job with a `format` for its rows. */
export function withTableFormat(
  { job, params, output: format }: TableOptions,
  write: (header: string) => void,
): AnyJob {
  checkFormat(job, format)
  const columns = tableOf(job, params)?.outputs
  if (columns === undefined) {
    if (format !== 'csv') return job
    write(csvLine(['key', 'value']))
    return { ...job, format: (key, value) => csvLine([textOf(key, key), textOf(value, key)]) }
  }
  if (format === 'json') return { ...job, format: (key, row) => `${jsonText(row, key)}\n` }
  const line = format === 'csv' ? csvLine : tsvLine
  write(line(columns))
  return { ...job, format: (key, row) => line(columns.map((name) => textOf(row[name], key))) }
}

function textOf(value: unknown, key: JobKey): string {
  if (value === null || value === undefined) return ''
  if (typeof value === 'string') return value
  if (value instanceof Date) return value.toISOString()
  if (!isBytes(value)) return Number.isFinite(value) ? String(value) : jsonText(value, key)
  const text = exactText(value)
  if (typeof text === 'string') return text
  throw new InvalidArgumentError(`${quote(value)} is not UTF-8, so it cannot be written as CSV`, 'INVALID_VALUE')
}

/** Spreadsheets skip leading whitespace, and some also accept the full-width forms of these characters. */
const formula = /^[\s\p{Cc}\p{Cf}]*[-+=@－＋＝＠]|^[\t\r]/u
const number = /^[-+](?:[\d.,]+(?:e[-+]?\d+)?)?$/i
/** A spreadsheet that does not split at commas sees no opening quote, and so divides a cell into these parts. */
const laterParts = /(?<=[;\t\r\n])[^;\t\r\n]+/g
/** To such a spreadsheet, the cells `-1` and `5+A(1)` are one formula that starts with the number -1,5. */
const joinedFormula = /^[-+][^,]*,[\d\se]*[-+*/^&%<>=].*[(|!]/i

function safePart(part: string): string {
  return formula.test(part.replaceAll('"', '')) && !(number.test(part) && /\d/.test(part)) ? `'${part}` : part
}

function csvCell(text: string): string {
  const safe = formula.test(text) && !number.test(text) ? `'${text}` : text
  // A spreadsheet may also split at semicolons or tabs, and readers trim cells that are not quoted.
  return /[",;\t\r\n]|^\s|\s$/.test(safe) ? `"${safe.replace(laterParts, safePart).replaceAll('"', '""')}"` : safe
}

function csvLine(cells: readonly string[]): string {
  const line = `${cells.map(csvCell).join(',') || '""'}\n`
  return joinedFormula.test(line) ? `'${line}` : line
}

function tsvLine(cells: readonly string[]): string {
  return `${cells.map((cell) => escapeCell(cell)).join('\t')}\n`
}
