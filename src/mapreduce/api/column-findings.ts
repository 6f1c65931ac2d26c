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
 * - `null side`: an outer join has kept a record on both sides, because one of them has returned null.
 */
export type Finding =
  | 'self join'
  | 'null side'
  | 'present'
  | 'absent'
  | 'other'
  | '.'
  | ','
  | ',?'
  | Warned
  | `${'like' | 'unlike'} ${ValueKind}`
  | `${'equal' | 'loose'} ${string}`
export type ValueKind = 'number' | 'time' | 'boolean' | 'null' | 'list or object' | 'text'
type Warned = '.?' | keyof typeof problems

/** The findings that one cell proves, with the end of their warning. */
const problems = {
  bytes: 'as bytes, which `where` compares as text but keys show in hexadecimal: write the column as strings',
  zone: 'and either that or the time in `where` has no time zone, so zones are ignored: write the time as the column does',
  'other time': 'which is not written like the time in `where`, and never equals it: convert the column to ISO 8601',
  'text order':
    'which `where` orders as text, and not as a number or date: write dates as 2026-03-01, or quote the value to confirm',
  quoted: 'which would compare differently if the value in `where` had no quotes: remove them, unless you mean text',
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
      if (found['null side'] !== undefined && found['self join'] === undefined)
        return `The join ${name} would keep the record ${found['null side']} on both sides, because one side returns null for it: return undefined for a record of the other side`
      const ambiguous = found['.?'] ?? found[',?']
      if (ambiguous !== undefined && found[','] !== undefined)
        return `The column ${name} has the ambiguous number ${ambiguous}, and a decimal comma in ${found[',']}: set \`decimal: ','\``
      if (found[',?'] !== undefined && found['.'] === undefined)
        return `The column ${name} has the ambiguous number ${found[',?']}: set \`decimal: ','\` if the comma is a decimal mark, or \`decimal: '.'\` if it separates thousands`
    }
    return undefined
  }

  get warnings(): string[] {
    return [...this.#columns].flatMap(([column, found]) =>
      Object.entries(found).flatMap(([finding, example = '']) => {
        const name = JSON.stringify(column)
        if (finding === '.?' && found['.'] === undefined)
          return `The point in ${example} is read as a decimal mark, but no cell of the column ${name} confirms that: set \`decimal: '.'\`, or \`decimal: ','\` if it separates thousands`
        if (finding in problems)
          return `The column ${name} has ${example}, ${problems[finding as keyof typeof problems]}`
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
