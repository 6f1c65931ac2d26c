/**
 * What the map tasks of the built-in jobs find out about the columns of their input, and the conclusions that need all
 * of the input: that no record has a column, or that its numbers were read with the wrong decimal mark.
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
 */
export type Finding = 'present' | 'absent' | 'other' | '.' | ',' | '.?' | ',?'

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

  get warnings(): string[] {
    return [...this.#columns]
      .filter(([, found]) => found['.?'] !== undefined && found['.'] === undefined)
      .map(
        ([column, found]) =>
          `The point in ${found['.?']} is read as a decimal mark, but no cell of the column ${JSON.stringify(column)} confirms that: set \`decimal: '.'\`, or \`decimal: ','\` if it separates thousands`,
      )
  }
}
