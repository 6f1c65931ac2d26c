/**
 * NumberColumn converts the cells of a column to exact decimals.
 *
 * Invariant: without the `decimal` parameter, an ambiguous cell is read with a decimal point and reported, as is every
 * decimal mark that a cell proves. The job then fails unless the column confirms the point (column-findings.ts).
 */
import { InvalidArgumentError } from '../../../base/errors.js'
import { quote } from '../../../base/values/raw-text.js'
import type { TaskContext } from '../../api/job.js'
import { type DecimalMark, readingsOf, readingWith } from '../../util/number-text.js'
import { type CellSource, Column, cellText } from '../column.js'
import { type Decimal, parseDecimal, parseShort } from './decimal.js'

export class NumberColumn extends Column {
  readonly #decimal: DecimalMark | undefined
  /** Whether a point needs no further report. */
  #isPointSettled: boolean

  constructor(name: string, context: TaskContext, decimal: DecimalMark | undefined) {
    super(name, context)
    this.#decimal = decimal
    this.#isPointSettled = decimal !== undefined
  }

  /** Converts a cell that is not null. Throws `INVALID_VALUE` if it is not a number. */
  number(cell: unknown, record: CellSource): Decimal {
    const number = this.tryNumber(cell, record)
    if (number !== undefined) return number
    const text = typeof cell === 'number' ? String(cell) : cellText(cell)
    throw this.#notANumber(text, ': exclude it with != in an earlier `where`, or set `skipBadRecords`')
  }

  #notANumber(text: string, advice: string): InvalidArgumentError {
    const message = `${quote(text)} in the column ${quote(this.name)} is not a number${advice}`
    return new InvalidArgumentError(message, 'INVALID_VALUE')
  }

  /** Returns undefined if the cell is not a number. Throws `INVALID_VALUE` if it is one with the other decimal mark. */
  tryNumber(cell: unknown, record: CellSource): Decimal | undefined {
    if (typeof cell === 'bigint' || Number.isSafeInteger(cell)) return [cell as number | bigint, 0]
    if (typeof cell !== 'string') return Number.isFinite(cell) ? parseDecimal(String(cell)) : undefined
    const short = parseShort(cell, this.#decimal ?? '.')
    if (short !== undefined && (short[1] === 0 || (this.#isPointSettled && (this.#decimal || short[1] !== 3))))
      return short
    const readings = readingsOf(cell)
    if (readings.length === 0) return undefined
    const reading = this.#decimal === undefined ? readings[0] : readingWith(readings, this.#decimal)
    if (reading === undefined) throw this.#notANumber(cell, ` with \`decimal: '${this.#decimal}'\``)
    if (this.#decimal === undefined && reading.mark !== undefined) {
      const finding = readings.length === 1 ? reading.mark : 'ambiguous'
      this.report(finding, record, cell)
      if (finding === '.') this.#isPointSettled = true
    }
    const number = parseDecimal(reading.plain)
    return reading.currency === undefined ? number : [number[0], number[1], reading.currency]
  }
}
