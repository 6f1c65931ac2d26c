/**
 * Parses and evaluates the conditions of `where`, such as `amount>=100`.
 *
 * Invariants:
 * 1. The operand decides how a cell is compared: as a number if the operand is one, and otherwise as text.
 * 2. As in SQL, a null meets no comparison. An empty operand tests for null.
 */
import { InvalidArgumentError } from '../../../base/errors.js'
import { quote } from '../../../base/values/raw-text.js'
import type { InputRecord } from '../../api/job.js'
import { type DecimalMark, readingsOf, readingWith } from '../../util/number-text.js'
import { cellText } from '../column.js'
import { add, type Decimal, parseDecimal } from './decimal.js'
import type { NumberColumn } from './number-column.js'

export interface Condition {
  readonly column: string
  /** Tests a cell, which is null if it is empty or missing. */
  test(cell: unknown, column: NumberColumn, record: InputRecord): boolean
}

/** For each operator, whether it accepts a cell that is less than, equal to and greater than the operand. */
const operators: Readonly<Record<string, readonly [boolean, boolean, boolean]>> = {
  '=': [false, true, false],
  '==': [false, true, false],
  '!=': [true, false, true],
  '<>': [true, false, true],
  '<': [true, false, false],
  '<=': [true, true, false],
  '>': [false, false, true],
  '>=': [false, true, true],
}

/** Throws InvalidArgumentError if the text is not one comparison. */
export function parseCondition(text: string, decimal: DecimalMark | undefined): Condition {
  const found = /^([^<>=]+?)(==?|!=|<[=>]?|>=?)\s*(?:"([^"]*)"|'([^']*)'|([^<>="']*|[^<>="'][^<>=]*))$/.exec(
    text.trim(),
  )
  if (found === null)
    throw new InvalidArgumentError(
      `Expected \`where\` to be one comparison, such as country=DE, amount>=100 or url="/?page=2", got ${quote(text)}`,
    )
  const column = found[1]!.trim()
  const [ifLess, ifEqual, ifGreater] = operators[found[2]!]!
  const isEquality = ifLess === ifGreater
  const operand = found[3] ?? found[4] ?? found[5]!
  const accepts = (order: number | bigint) => (order < 0 ? ifLess : order > 0 ? ifGreater : ifEqual)
  if (operand === '') {
    if (!isEquality) throw new InvalidArgumentError(`Expected \`where\` to end with a value, got ${quote(text)}`)
    return { column, test: (cell) => (cell === null) === ifEqual }
  }
  const number = found[5] === undefined ? undefined : numberOf(operand, decimal, isEquality)
  if (number === undefined) {
    const compare = isEquality
      ? (cell: string) => Number(cell !== operand)
      : (cell: string) => compareText(cell, operand)
    return { column, test: (cell) => cell !== null && accepts(compare(cellText(cell))) }
  }
  const negated: Decimal = [-number[0], number[1]]
  return {
    column,
    test(cell, reader, record) {
      if (cell === null) return false
      const value = isEquality ? reader.tryNumber(cell, record) : reader.number(cell, record)
      return accepts(value === undefined ? 1 : add(value, negated)[0])
    },
  }
}

/** Returns undefined if the operand is text. For equality, that includes a code with a leading zero. */
function numberOf(operand: string, decimal: DecimalMark | undefined, isEquality: boolean): Decimal | undefined {
  if (isEquality && !/^[-+]?(?!0\d)[\d.,]+(?:e[-+]?\d+)?$/i.test(operand)) return undefined
  const readings = readingsOf(operand)
  const isInDoubt = decimal === undefined && readings.length > 1 && operand.includes(',')
  const reading = decimal === undefined ? readings[0] : readingWith(readings, decimal)
  if (reading !== undefined && !isInDoubt) return parseDecimal(reading.plain)
  if (readings.length === 0 && (isEquality || !/^[-+]?[\d.,]+$/.test(operand))) return undefined
  throw new InvalidArgumentError(
    `${quote(operand)} in \`where\` is not a number with the decimal mark "${decimal ?? '.'}" alone: remove other separators, or quote it to compare text`,
  )
}

function compareText(left: string, right: string): number {
  return left < right ? -1 : left > right ? 1 : 0
}
