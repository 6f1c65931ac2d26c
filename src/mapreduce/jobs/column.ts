/**
 * Column reads one column, or one nested field, from the records of a map task.
 *
 * Invariants:
 * 1. A name with dots is a path into nested objects, unless the record has a field with exactly that name.
 * 2. An object of JSON or Parquet may lack the column, as long as some record of the job has it (column-findings.ts).
 *    A CSV row may not, because then its whole file does.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { jsonText } from '../../base/values/json-text.js'
import { exactText } from '../../base/values/raw-text.js'
import { type Finding, listColumns, maxListedColumns, report } from '../api/column-findings.js'
import type { InputRecord, TaskContext } from '../api/job.js'
import { excerptOf } from '../formats/records.js'

/** The record or the file that a cell comes from. */
export type CellSource = Pick<InputRecord, 'key'>

export class Column {
  readonly name: string
  readonly #context: TaskContext
  readonly #reported = new Set<Finding>()
  #isPresent = false
  /** The last file whose records may lack the column. It saves formatting each row of Parquet as text. */
  #sparseFile: string | undefined

  constructor(name: string, context: TaskContext) {
    this.name = name
    this.#context = context
  }

  /** Returns the cell, or undefined if the record lacks it. Throws `INVALID_RECORD` if the record must have it. */
  read(record: InputRecord): unknown {
    const cell = lookUp(record.value, this.name)
    if (cell === undefined) this.#noteAbsence(record)
    else if (!this.#isPresent) {
      this.#isPresent = true
      this.report('present')
    }
    if (cell instanceof Uint8Array && !this.#reported.has('bytes') && readableText(cell))
      this.report('bytes', record, readableText(cell))
    return cell
  }

  /** Reports a finding once per task, with the cell that shows it. */
  report(finding: Finding, record?: CellSource, cell?: unknown): void {
    if (this.#reported.has(finding)) return
    this.#reported.add(finding)
    const shown = JSON.stringify(cellText(cell).slice(0, 50))
    report(this.#context, finding, this.name, record && `${shown} of ${shortened(String(record.key))}`)
  }

  #noteAbsence(record: InputRecord): void {
    const { key, value } = record
    if (key === this.#sparseFile && isObject(value) && !Array.isArray(value)) return
    // A CSV column without a name in the header is left out of the rows in which it is empty.
    const mayBeAbsent =
      isObject(value) && (record.isDecoded || /^\s*\{/.test(excerptOf(record)) || /^column_\d+$/.test(this.name))
    if (!mayBeAbsent)
      throw new InvalidArgumentError(
        `The record has no column ${JSON.stringify(this.name)}; its columns are: ${listColumns(namesOf(value))}`,
        'INVALID_RECORD',
      )
    this.#sparseFile = key
    if (this.#isPresent || this.#reported.has('absent')) return
    this.report('absent')
    for (const name of namesOf(value)) report(this.#context, 'other', name)
  }
}

function isObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null
}

function lookUp(value: unknown, path: string): unknown {
  if (!isObject(value)) return undefined
  if (Object.hasOwn(value, path)) return value[path]
  for (let dot = path.indexOf('.'); dot >= 0; dot = path.indexOf('.', dot + 1)) {
    const name = path.slice(0, dot)
    const found = Object.hasOwn(value, name) ? lookUp(value[name], path.slice(dot + 1)) : undefined
    if (found !== undefined) return found
  }
  return undefined
}

/** Lists the fields of a record, followed by those of the objects directly within it. */
function namesOf(value: unknown): string[] {
  const fields = isObject(value) ? Object.entries(value).slice(0, maxListedColumns) : []
  const nested = fields.flatMap(([name, field]) =>
    field?.constructor === Object ? Object.keys(field).map((inner) => `${name}.${inner}`) : [],
  )
  return [...fields.map(([name]) => name), ...nested].slice(0, maxListedColumns)
}

function shortened(path: string): string {
  return path.length > 70 ? `…${path.slice(-70)}` : path
}

/** Decodes bytes that are printable UTF-8. Some writers of Parquet store text without marking it as text. */
export function readableText(bytes: Uint8Array): string | undefined {
  const text = exactText(bytes)
  return typeof text === 'string' && !/[^\P{Cc}\s]/u.test(text) ? text : undefined
}

/** Formats a cell as a key: a string as it is, a date in ISO 8601, and anything else as JSON. */
export function cellText(cell: unknown): string {
  if (typeof cell === 'string') return cell
  if (typeof cell !== 'object' || cell === null) return String(cell ?? null)
  if (cell instanceof Uint8Array) return Buffer.from(cell).toString('hex')
  return cell instanceof Date ? cell.toISOString() : jsonText(cell)
}

/** Returns a function that creates a value once for each task. A task is recognized by its `counter` function. */
export function perTask<Context extends TaskContext, Value>(
  create: (context: Context) => Value,
): (context: Context) => Value {
  const values = new WeakMap<object, Value>()
  return (context) => {
    let value = values.get(context.counter)
    if (value === undefined) {
      value = create(context)
      values.set(context.counter, value)
    }
    return value
  }
}
