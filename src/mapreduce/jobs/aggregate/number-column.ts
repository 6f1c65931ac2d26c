/**
 * NumberColumn converts the cells of a column to exact decimals.
 *
 * Invariant: without the `decimal` parameter, an ambiguous cell is read with a decimal point and reported, as is every
 * decimal mark that a cell proves. The job then fails or warns unless the column confirms the point
 * (column-findings.ts).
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
    const reason = readingsOf(text).length > 0 && this.#decimal ? ` with \`decimal: '${this.#decimal}'\`` : ''
    throw new InvalidArgumentError(
      `${quote(text)} in the column ${quote(this.name)} is not a number${reason}`,
      'INVALID_VALUE',
    )
  }

  /** Returns undefined if the cell is not a number. */
  tryNumber(cell: unknown, record: CellSource): Decimal | undefined {
    if (typeof cell === 'bigint' || Number.isSafeInteger(cell)) return [cell as number | bigint, 0]
    if (typeof cell !== 'string') return Number.isFinite(cell) ? parseDecimal(String(cell)) : undefined
    const short = parseShort(cell, this.#decimal ?? '.')
    if (short !== undefined && (short[1] === 0 || (this.#isPointSettled && (this.#decimal || short[1] !== 3))))
      return short
    const readings = readingsOf(cell)
    const reading = this.#decimal === undefined ? readings[0] : readingWith(readings, this.#decimal)
    if (this.#decimal === undefined && reading?.mark !== undefined) {
      const finding = readings.length === 1 ? reading.mark : cell.includes('.') ? '.?' : ',?'
      this.report(finding, record, cell)
      if (finding === '.') this.#isPointSettled = true
    }
    return reading && parseDecimal(reading.plain)
  }
}
