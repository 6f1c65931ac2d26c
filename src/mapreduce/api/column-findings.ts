/**
 * What the map tasks of the built-in jobs find out about the columns of their input, and the conclusions that need all
 * of the input: that no record has a column, that its decimal mark was mistaken, or that a filter cannot match it.
 *
 * Invariant: a finding travels as a reserved counter, so it counts exactly when its attempt does, and survives a
 * takeover. The conclusions therefore do not depend on how the input was split.
 */
import type { TaskContext } from './job.js'

/**
 * - `present`, `absent`: a record has the column, or lacks it.
 * - `other`: a record that lacks a wanted column has this one.
 * - `.`, `,`: a cell is a number only with this decimal mark.
 * - `.?`, `,?`: a cell such as `1.200` or `1,200` was read with a decimal point, but is a number with either mark.
 * - `like`, `unlike`: a cell could, or could not, match an operand of this kind in `where`.
 * - `equal`, `loose`: a cell equals this operand, or would match it as a list or a pattern.
 * - `self join`: a record has a key on both sides of a join.
 * - `misread`: `map` looks for a field on the record. `content`: the job then reads that record's value.
 * - `shadowed`: `map` reads a property of the job or the record that the value has too.
 * - `counted copy`: `reduce` counts a copy of its values, which `combine` may have merged.
 * - `gap`: a result for a view of JSON contains null or an empty object.
 * - `has id`: a record has the `_id` that the job reads. `IdFinding` lists what follows if a record lacks it.
 * - `rereduce`: the job takes its third argument for that flag of CouchDB. The example is its truth value.
 */
export type Finding =
  | 'rereduce'
  | 'misread'
  | 'content'
  | 'shadowed'
  | 'counted copy'
  | 'gap'
  | keyof typeof mistakes
  | 'has id'
  | IdFinding
  | 'self join'
  | 'present'
  | 'absent'
  | 'other'
  | '.'
  | ','
  | ',?'
  | Warned
  | `${'like' | 'unlike'} ${ValueKind}`
  | `${'equal' | 'loose'} ${string}`
/**
 * What follows if no record has an `_id`:
 * - `needs id`: the result is wrong.
 * - `tests id`: the result is wrong if it is empty.
 * - `emits id`: the result is wrong if it has a `gap`.
 * - `reads id`: the field may be optional, which only causes a warning.
 */
export type IdFinding = 'needs id' | 'tests id' | 'emits id' | 'reads id'
export type ValueKind = 'number' | 'time' | 'boolean' | 'null' | 'list or object' | 'text'
type Warned = '.?' | keyof typeof problems | keyof typeof joinProblems

/** The findings that one cell proves, with the end of their warning. */
const problems = {
  bytes: 'as bytes, which `where` compares as text but keys show in hexadecimal: write the column as strings',
  zone: 'and either that or the time in `where` has no time zone, so zones are ignored: write the time as the column does',
  'other time': 'which is not written like the time in `where`, and never equals it: convert the column to ISO 8601',
  'text order':
    'which `where` orders as text, and not as a number or date: write dates as 2026-03-01, or quote the value to confirm',
  quoted: 'which would compare differently if the value in `where` had no quotes: remove them, unless you mean text',
}

/** The findings of a join, whose name takes the place of the column. */
const joinProblems = {
  'no side': (source: string) =>
    `has left out records of ${source}, for which both sides return undefined: to keep a record without a key, return null, as in \`value.id ?? null\``,
  'null side': (source: string) =>
    `has kept records of ${source} on both sides, because one side returns null: for a record of the other side, return undefined`,
  'null text': (key: string) =>
    `has matched records by the key ${key}: if that stands for a missing value, return null, which matches nothing`,
}

export const textSumMistake = '`+` has turned objects or arrays into text: add up each of their fields'
export const keyListMistake =
  'reduce gets one key, and not a list of keys: write reduce(key, values), and count with values.length'
const idMistake = `No value has the field "_id": use the record's key`

/** The findings that one task proves, and that keep a result from replacing a view. */
const mistakes = {
  'no return': 'reduce or join returns nothing for any key: add `return`',
  'global emit': 'emit is not a global function: write map({ key, value }, { emit })',
  'key list': keyListMistake,
  'key part': 'reduce gets its key as text: read its parts from JSON.parse(key)',
  'combined count': 'after combine, values.length counts partial results: emit a count, and add it up',
  'text sum': `In reduce, ${textSumMistake}`,
  'field of values': 'reduce gets all values of a key, and not one result: read the field from each of them',
  'only shadowed':
    "map reads `name`, `text` or `source` from the job or the record, instead of a field of the record's value",
}

const separator = '\u0001'
export const maxListedColumns = 50

/** Reports a finding. `example` is a cell and its file, for messages. */
export function report({ counter }: TaskContext, finding: Finding, column: string, example = ''): void {
  const name = column.slice(0, 90).replaceAll(separator, '')
  // Encoding repairs a character that the length limit has cut in half.
  counter(Buffer.from(['', finding, name, example].join(separator).slice(0, 200)).toString()).add(1)
}

/** Lists column names for a message. A name with punctuation is quoted. */
export function listColumns(names: readonly string[]): string {
  return names.map((name) => (/^[\p{L}\p{N}_. -]+$/u.test(name) ? name : JSON.stringify(name))).join(', ') || 'none'
}

export class ColumnFindings {
  /** The first example of each finding, by column. */
  readonly #columns = new Map<string, Partial<Record<Finding, string>>>()
  readonly #others = new Set<string>()

  /** Takes a counter, and returns whether it is a finding. */
  add(counterName: string): boolean {
    if (!counterName.startsWith(separator)) return false
    const [, finding, column, example] = counterName.split(separator) as [string, Finding, string?, string?]
    if (column === undefined || example === undefined) return false
    if (finding !== 'other') this.#columns.set(column, { [finding]: example, ...this.#columns.get(column) })
    else if (this.#others.size < maxListedColumns) this.#others.add(column)
    return true
  }

  /** Explains why the job's result would be wrong. Call it when all map tasks have finished. */
  get error(): string | undefined {
    for (const [column, found] of this.#columns) {
      const name = JSON.stringify(column)
      if (found.absent !== undefined && found.present === undefined)
        return `No record has the column ${name}; the columns are: ${listColumns([...this.#others])}`
      const ambiguous = found['.?'] ?? found[',?']
      if (ambiguous !== undefined && found[','] !== undefined)
        return `The column ${name} has the ambiguous number ${ambiguous}, and a decimal comma in ${found[',']}: set \`decimal: ','\``
      if (found[',?'] !== undefined && found['.'] === undefined)
        return `The column ${name} has the ambiguous number ${found[',?']}: set \`decimal: ','\` if the comma is a decimal mark, or \`decimal: '.'\` if it separates thousands`
    }
    return undefined
  }

  /** Explains why the result must not replace a view. With any other output, it is a warning. */
  doubtOf(isEmpty: boolean): string | undefined {
    for (const found of this.#columns.values()) {
      for (const [finding, message] of Object.entries(mistakes)) if (finding in found) return message
      const needsId = 'needs id' in found || ('tests id' in found && isEmpty) || ('emits id' in found && 'gap' in found)
      if (needsId && !('has id' in found)) return idMistake
      if ('misread' in found && !('content' in found))
        return `map looks for "${found.misread}" on the record or on this, instead of a field of the record's value: write map({ key, value }, { emit })`
    }
    return undefined
  }

  get warnings(): string[] {
    return [...this.#columns].flatMap(([column, found]) =>
      Object.entries(found).flatMap(([finding, example = '']) => {
        const name = JSON.stringify(column)
        if (finding === '.?' && found['.'] === undefined)
          return `The point in ${example} is read as a decimal mark, but no cell of the column ${name} confirms that: set \`decimal: '.'\`, or \`decimal: ','\` if it separates thousands`
        if (finding === 'rereduce')
          return `In the job ${name}, \`rereduce\` is ${example}, but reduce always gets one key and all of its values: remove that parameter, and keep the branch that fits the values`
        if (/^(?:tests|emits|reads) id$/.test(finding) && !('has id' in found)) return idMistake
        if (finding === 'counted copy') return `In the job ${name}, ${mistakes['combined count']}`
        if (finding === 'shadowed')
          return `In the job ${name}, \`${example}\` is not the field with that name in the record's value`
        if (finding in problems)
          return `The column ${name} has ${example}, ${problems[finding as keyof typeof problems]}`
        if (finding === 'null side' && 'self join' in found) return []
        if (finding in joinProblems)
          return `The join ${name} ${joinProblems[finding as keyof typeof joinProblems](example)}`
        const operand = /^loose (.*)/s.exec(finding)?.[1]
        if (operand !== undefined && !(`equal ${operand}` in found))
          return `No cell of the column ${name} is ${operand}, and \`where\` has no lists or wildcards that would match ${example}: compare with one value, or exclude each value with its own !=`
        const kind = /^unlike (.*)/.exec(finding)?.[1]
        if (kind === undefined || `like ${kind}` in found) return []
        return `The ${kind} in \`where\` cannot equal the cells of the column ${name}, such as ${example}: ${kind === 'null' ? 'to test for null, leave the value out' : 'write the value as the column does'}`
      }),
    )
  }
}
