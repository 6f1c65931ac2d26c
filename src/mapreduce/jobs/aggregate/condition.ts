/**
 * Parses and evaluates the conditions of `where`, such as `amount>=100`.
 *
 * Invariants:
 * 1. The operand decides how a cell is compared: as a number, a time or a boolean if it is one, and otherwise as text.
 *    An operand in quotes is text.
 * 2. As in SQL, a null meets no comparison. An empty operand tests for null.
 * 3. A comparison that may not mean what it says is an error. The operand or one cell shows that, except that only the
 *    whole input can show that no cell is the operand's kind of value (column-findings.ts).
 */

import { InvalidArgumentError } from '../../../base/errors.js'
import { quote } from '../../../base/values/raw-text.js'
import type { ValueKind } from '../../api/column-findings.js'
import type { RowRecord } from '../../formats/parquet.js'
import { type DecimalMark, type NumberText, readingsOf, readingWith } from '../../util/number-text.js'
import { type CellSource, cellText, readableText } from '../column.js'
import { datesOf } from './date-spellings.js'
import { add, type Decimal, parseDecimal } from './decimal.js'
import type { NumberColumn } from './number-column.js'
import { isTime, timeOrder, zoneNeeded } from './times.js'

export interface Condition {
  readonly column: string
  /** Tests a cell, which is null if it is empty or missing. */
  test(cell: unknown, column: NumberColumn, record: CellSource): boolean
  /** Reports whether a cell that is not null could meet the condition, and returns that. */
  confirm?(cell: unknown, column: NumberColumn, record: CellSource): boolean
}

/** Orders a cell relative to the operand. Returns undefined if the cell is a different kind of value. */
type Compare = (cell: unknown, column: NumberColumn, record: CellSource) => number | bigint | undefined
type Accepts = (order: number | bigint) => boolean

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

/** Throws InvalidArgumentError if the text is not one comparison with one meaning. */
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
  const accepts: Accepts = (order) => (order < 0 ? ifLess : order > 0 ? ifGreater : ifEqual)
  if (operand === '') {
    if (!isEquality) throw new InvalidArgumentError(`Expected \`where\` to end with a value, got ${quote(text)}`)
    return { column, test: (cell) => (cell === null) === ifEqual }
  }
  const isHex = /^(?:[\da-f]{2})+$/.test(operand)
  /** Bytes are compared as the text that they hold, unless the operand is their hexadecimal form. */
  const withComparison = (compare: Compare, mayBeHex = isHex): Condition => ({
    column,
    test(stored, reader, record) {
      if (stored === null) return false
      const isDecoded = stored instanceof Uint8Array && !(mayBeHex && (!isEquality || cellText(stored) === operand))
      return accepts(compare(isDecoded ? (readableText(stored) ?? stored) : stored, reader, record) ?? 1)
    },
  })
  if (found[5] === undefined) return withComparison(quotedComparison(operand, isEquality, accepts))
  const kind = kindOf(operand)
  if (kind === 'time') return withComparison(timeComparison(operand, isEquality))
  const number = numberOf(operand, decimal, isEquality)
  if (number !== undefined)
    return {
      ...withComparison(numberComparison(operand, number, decimal, isEquality), false),
      confirm: confirmation('number', (cell) => readingsOf(cellText(cell)).length > 0),
    }
  const isNull = /^null$/i.test(operand)
  if (isNull && isEquality && ifEqual) throw unclear(operand, 'is text: to test for null, leave the value out')
  checkText(operand, isEquality)
  /** `amount!=N/A` removes a placeholder, and is meaningful even if no cell is one. */
  const isExclusion = ifLess && ifGreater && kind === 'text'
  const isLike = (cell: unknown): boolean => {
    const cellKind = kindOf(cellText(cell))
    if (isExclusion && (isNull || cellKind === 'number' || cellKind === 'time')) return true
    // A code such as 01067 has lost its zero if it is stored as a number.
    return cellKind === kind && (typeof cell !== 'number' || String(Number(operand)) === operand)
  }
  const lower = operand.toLowerCase()
  const compareBoolean: Compare = (cell) => Number(cellText(cell).toLowerCase() !== lower)
  return {
    ...withComparison(kind === 'boolean' && isEquality ? compareBoolean : textComparison(operand, isEquality)),
    confirm: confirmation(kind, isLike),
  }
}

function unclear(operand: string, problem: string): InvalidArgumentError {
  return new InvalidArgumentError(`${quote(operand)} in \`where\` ${problem}, or put it in quotes to compare text`)
}

function invalidCell(cell: string, { name }: NumberColumn, problem: string): InvalidArgumentError {
  return new InvalidArgumentError(`${quote(cell)} in the column ${quote(name)} ${problem}`, 'INVALID_VALUE')
}

function kindOf(text: string): ValueKind {
  if (/^[-+]?[\d,]*\.?[\d,]+(?:e[-+]?\d+)?$/i.test(text)) return 'number'
  if (/^(?:true|false)$/i.test(text)) return 'boolean'
  if (isTime(text) || datesOf(text).length > 1) return 'time'
  return /^(?:\[(?:[[{"\d\]-]|true|false|null)|\{["}])/.test(text) ? 'list or object' : 'text'
}

function confirmation(kind: ValueKind, isLike: (cell: unknown) => boolean): NonNullable<Condition['confirm']> {
  return (cell, reader, record) => {
    const isConfirmed = cell instanceof Uint8Array || isLike(cell)
    if (isConfirmed) reader.report(`like ${kind}`)
    else reader.report(`unlike ${kind}`, record, cell)
    return isConfirmed
  }
}

/** Refuses text without quotes that other query languages would not read as one plain text. */
function checkText(operand: string, isEquality: boolean): void {
  if (!isEquality && /\d/.test(operand))
    throw unclear(operand, 'is not a number, date or time: write it like 1200.5, 2026-03-01 or 09:30')
  // `12%` is a percentage.
  if (isEquality && /[,;|*%]| or /i.test(operand) && !/^-?[\d.,]+ ?%$/.test(operand))
    throw unclear(operand, 'looks like a list or a pattern, but a condition has one value: compare with that value')
}

/** Returns undefined if the operand is text. For equality, that includes a code with a leading zero. */
function numberOf(operand: string, decimal: DecimalMark | undefined, isEquality: boolean): NumberText | undefined {
  if (isEquality && !/^[-+]?\p{Sc}?(?!0\d)[\d.,]+(?:e[-+]?\d+| ?\p{Sc})?$/iu.test(operand)) return undefined
  const readings = readingsOf(operand)
  if (readings.length === 0) return undefined
  // `id=1,2` may be a list.
  const isInDoubt = decimal === undefined && operand.includes(',') && (isEquality || readings.length > 1)
  const reading = decimal === undefined ? readings[0] : readingWith(readings, decimal)
  if (reading !== undefined && !isInDoubt) return reading
  throw unclear(operand, `is not one number with the decimal mark "${decimal ?? '.'}": remove other separators`)
}

function numberComparison(
  operand: string,
  { plain, currency }: NumberText,
  decimal: DecimalMark | undefined,
  isEquality: boolean,
): Compare {
  const [units, scale] = parseDecimal(plain)
  const negated: Decimal = [-units, scale]
  const double = Number(plain)
  const float = Math.fround(double)
  const isAmbiguous = decimal === undefined && readingsOf(operand).length > 1
  return (cell, reader, record) => {
    if (cell === float && float !== double && (record as Partial<RowRecord>).isFloat32?.(reader.name)) return 0
    // An operand such as `1.200` is written as the column is, so the column must confirm its point.
    if (isAmbiguous && typeof cell === 'string') reader.report('ambiguous', { key: '`where`' }, operand)
    const value = isEquality ? reader.tryNumber(cell, record) : reader.number(cell, record)
    if (currency === undefined || (value?.[2] ?? currency) === currency) return value && add(value, negated)[0]
    if (isEquality) return undefined
    throw invalidCell(
      cellText(cell),
      reader,
      `has another currency than ${quote(operand)}: select the records of one currency with an earlier \`where\``,
    )
  }
}

function timeComparison(operand: string, isEquality: boolean): Compare {
  const meanings = datesOf(operand)
  if (meanings.length > 1) throw unclear(operand, `can mean ${meanings.join(' or ')}: write one of these`)
  const orderOf = timeOrder(operand)
  return (cell, reader) => {
    const text = cellText(cell)
    const order = orderOf(text)
    if (order === zoneNeeded)
      throw invalidCell(
        text,
        reader,
        `cannot be compared with ${quote(operand)}, because only one of them has a time zone: write the time in \`where\` as the column does`,
      )
    // A placeholder such as `N/A` equals no time.
    if (order !== undefined || (isEquality && !/\d/.test(text))) return order
    checkOneMeaning(text, reader)
    throw invalidCell(
      text,
      reader,
      `is not a date or time like ${quote(operand)}: convert the column to ISO 8601, exclude that cell with != in an earlier \`where\`, or put the value in quotes to compare text`,
    )
  }
}

function checkOneMeaning(cell: string, reader: NumberColumn): void {
  const meanings = datesOf(cell)
  if (meanings.length > 1)
    throw invalidCell(cell, reader, `can mean ${meanings.join(' or ')}: convert the column to ISO 8601`)
}

function textComparison(operand: string, isEquality: boolean): (cell: unknown) => number {
  if (isEquality) return (cell) => Number(cellText(cell) !== operand)
  return (cell) => {
    const text = cellText(cell)
    return text < operand ? -1 : text > operand ? 1 : 0
  }
}

/** SQL needs quotes around a time, and allows them around a number. Here they must not change which cells match. */
function quotedComparison(operand: string, isEquality: boolean, accepts: Accepts): Compare {
  const compareText = textComparison(operand, isEquality)
  const orderWithoutQuotes = unquotedOrder(operand, isEquality)
  if (orderWithoutQuotes === undefined) return compareText
  return (cell, reader) => {
    const text = cellText(cell)
    const order = compareText(text)
    if (accepts(orderWithoutQuotes(text, reader) ?? order) === accepts(order)) return order
    throw invalidCell(
      text,
      reader,
      `compares differently with ${quote(operand)} as text than by its value: remove the quotes in \`where\``,
    )
  }
}

const plainNumber = /^-?(?:0|[1-9]\d*)(?:\.\d+)?$/

/** For a quoted time or number, returns the order that a cell would have without the quotes, if it has one. */
function unquotedOrder(
  operand: string,
  isEquality: boolean,
): ((cell: string, reader: NumberColumn) => number | undefined) | undefined {
  if (plainNumber.test(operand))
    return isEquality ? undefined : (cell) => (plainNumber.test(cell) ? Number(cell) - Number(operand) : undefined)
  // As in SQL, a quoted date does not equal the times of that day.
  if (!isTime(operand) || (isEquality && !operand.includes(':'))) return undefined
  const orderOf = timeOrder(operand)
  return (cell, reader) => {
    const order = orderOf(cell)
    if (order === undefined && !isEquality) checkOneMeaning(cell, reader)
    return order === zoneNeeded ? undefined : order
  }
}
