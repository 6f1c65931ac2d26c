/**
 * Parses and evaluates the conditions of `where`, such as `amount>=100`.
 *
 * Invariants:
 * 1. The operand decides how a cell is compared: as a number, a time or a boolean if it is one, and otherwise as text.
 * 2. As in SQL, a null meets no comparison. An empty operand tests for null.
 * 3. A comparison that cannot mean what it says is an error, or a finding that becomes a warning (column-findings.ts).
 */

import { InvalidArgumentError } from '../../../base/errors.js'
import { quote } from '../../../base/values/raw-text.js'
import type { ValueKind } from '../../api/column-findings.js'
import type { RowRecord } from '../../formats/parquet.js'
import { type DecimalMark, readingsOf, readingWith } from '../../util/number-text.js'
import { type CellSource, cellText, readableText } from '../column.js'
import { add, type Decimal, parseDecimal } from './decimal.js'
import { looseMatch, unquotedOrder } from './doubts.js'
import type { NumberColumn } from './number-column.js'
import { isTime, sortsLike, timeOrder } from './times.js'

export interface Condition {
  readonly column: string
  /** Tests a cell, which is null if it is empty or missing. */
  test(cell: unknown, column: NumberColumn, record: CellSource): boolean
}

/** Orders a cell relative to the operand. Returns undefined if the cell is a different kind of value. */
type Compare = (cell: unknown, column: NumberColumn, record: CellSource) => number | bigint | undefined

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
  const isQuoted = found[5] === undefined
  const kind = kindOf(operand)
  const isTimed = kind === 'time' && !isQuoted
  const number = isQuoted || isTimed ? undefined : numberOf(operand, decimal, isEquality)
  const compare = number
    ? numberComparison(number, isEquality)
    : isTimed
      ? timeComparison(operand, isEquality, accepts)
      : textComparison(operand, isEquality, isQuoted)
  const isHex = /^(?:[\da-f]{2})+$/.test(operand)
  /** Whether a cell could have matched. `amount!=N/A` is meaningful even if all cells are numbers. */
  const isComparable = (cell: unknown): boolean => {
    if (number || isTimed || cell instanceof Uint8Array) return true
    if (ifLess && ifGreater && (kind === 'null' || (kind === 'text' && /number|time/.test(kindOf(cell))))) return true
    return kindOf(cell) === kind && (typeof cell !== 'number' || String(Number(operand)) === operand)
  }
  const [like, unlike] = [`like ${kind}`, `unlike ${kind}`] as const
  const orderWithoutQuotes = isQuoted ? unquotedOrder(operand, isEquality) : undefined
  const matchesLoosely = isEquality && !isQuoted ? looseMatch(operand) : undefined
  const shown = JSON.stringify(operand.slice(0, 40))
  const [equal, loose] = [`equal ${shown}`, `loose ${shown}`] as const
  const reportDoubts = (text: string, order: number | bigint, reader: NumberColumn, record: CellSource): void => {
    if (accepts(orderWithoutQuotes?.(text) ?? order) !== accepts(order)) reader.report('quoted', record, text)
    if (matchesLoosely && Number(order) === 0) reader.report(equal)
    else if (matchesLoosely?.(text)) reader.report(loose, record, text)
  }
  let isConfirmed = false
  return {
    column,
    test(stored, reader, record) {
      if (stored === null) return false
      const isDecoded =
        stored instanceof Uint8Array && !(isHex && !number && (!isEquality || cellText(stored) === operand))
      const cell = isDecoded ? (readableText(stored) ?? stored) : stored
      const order = compare(cell, reader, record)
      if (!isConfirmed) {
        isConfirmed = order === 0 || (order !== undefined && isComparable(cell))
        reader.report(isConfirmed ? like : unlike, isConfirmed ? undefined : record, cell)
      }
      if (orderWithoutQuotes || matchesLoosely) reportDoubts(cellText(cell), order ?? 1, reader, record)
      return accepts(order ?? 1)
    },
  }
}

function kindOf(value: unknown): ValueKind {
  const text = cellText(value)
  if (/^[-+]?[\d.,]+(?:e[-+]?\d+)?$/i.test(text)) return 'number'
  if (/^(?:true|false)$/i.test(text)) return 'boolean'
  return /^null$/i.test(text) ? 'null' : /^[[{]/.test(text) ? 'list or object' : isTime(text) ? 'time' : 'text'
}

function numberComparison([units, scale]: Decimal, isEquality: boolean): Compare {
  const negated: Decimal = [-units, scale]
  const double = Number(`${units}e-${scale}`)
  const float = Math.fround(double)
  return (cell, reader, record) => {
    if (cell === float && float !== double && (record as Partial<RowRecord>).isFloat32?.(reader.name)) return 0
    const value = isEquality ? reader.tryNumber(cell, record) : reader.number(cell, record)
    return value && add(value, negated)[0]
  }
}

function timeComparison(operand: string, isEquality: boolean, accepts: (order: number) => boolean): Compare {
  const orderOf = timeOrder(operand)
  return (cell, reader, record) => {
    const text = cellText(cell)
    const order = orderOf(text, () => reader.report('zone', record, text))
    if (order !== undefined) return order
    const hasDigits = /\d/.test(text)
    if (isEquality) {
      if (hasDigits) reader.report('other time', record, text)
      return undefined
    }
    const textOrder = text < operand ? -1 : 1
    // A placeholder such as `N/A` may be left out like a null, but must never count as a time in the range.
    if (hasDigits ? !sortsLike(text, operand) : accepts(textOrder))
      throw new InvalidArgumentError(
        `${quote(text)} in the column ${quote(reader.name)} is not a date or time like ${quote(operand)}: convert the column to ISO 8601, or quote the value in \`where\` to compare text`,
        'INVALID_VALUE',
      )
    reader.report('text order', record, text)
    return textOrder
  }
}

function textComparison(operand: string, isEquality: boolean, isQuoted: boolean): Compare {
  const lower = operand.toLowerCase()
  if (isEquality && !isQuoted && kindOf(operand) === 'boolean')
    return (cell) => Number(cellText(cell).toLowerCase() !== lower)
  if (isEquality) return (cell) => Number(cellText(cell) !== operand)
  const isInDoubt = !isQuoted && /\d/.test(operand)
  return (cell, reader, record) => {
    const text = cellText(cell)
    if (isInDoubt) reader.report('text order', record, text)
    return text < operand ? -1 : text > operand ? 1 : 0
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
