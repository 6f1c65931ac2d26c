/**
 * What the map tasks of the built-in jobs find out about the columns of their input, and the conclusions that need all
 * of the input: that no record has a column, that its decimal mark is unknown, or that a filter cannot match it.
 *
 * Invariant: a finding travels as a reserved counter, so it counts exactly when its attempt does, and survives a
 * takeover. The conclusions therefore do not depend on how the input was split.
 */
import type { TaskContext } from './job.js'

/**
 * - `present`, `absent`: a record has the column, or lacks it.
 * - `other`: a record that lacks a wanted column has this one.
 * - `.`, `,`: a cell is a number only with this decimal mark.
 * - `ambiguous`: a cell such as `1.200` or `1,200` was read with a decimal point, but is a number with either mark.
 * - `like`, `unlike`: a cell could, or could not, match an operand of this kind in `where`.
 * - `bytes`: a cell of bytes holds text. This is the only finding that cannot make a result wrong.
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
  | 'ambiguous'
  | 'bytes'
  | `${'like' | 'unlike'} ${ValueKind}`
export type ValueKind = 'number' | 'time' | 'boolean' | 'list or object' | 'text'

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
      if (found.ambiguous !== undefined && found[','] !== undefined)
        return `The column ${name} has the ambiguous number ${found.ambiguous}, and a decimal comma in ${found[',']}: set \`decimal: ','\``
      if (found.ambiguous !== undefined && found['.'] === undefined)
        return `The column ${name} has the ambiguous number ${found.ambiguous}: set \`decimal: '.'\` if its decimal mark is a point, or \`decimal: ','\` if it is a comma`
      for (const [finding, example] of Object.entries(found)) {
        const kind = /^unlike (.*)/.exec(finding)?.[1]
        if (kind !== undefined && !(`like ${kind}` in found))
          return `The ${kind} in \`where\` cannot match the cells of the column ${name}, such as ${example}: write the value as the column does, or put it in quotes to compare text`
      }
    }
    return undefined
  }

  get warnings(): string[] {
    return [...this.#columns].flatMap(([column, { bytes }]) =>
      bytes === undefined
        ? []
        : `The column ${JSON.stringify(column)} has ${bytes} as bytes, which \`where\` compares as text but keys show in hexadecimal: write the column as strings`,
    )
  }
}
