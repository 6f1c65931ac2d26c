/**
 * The summary of some records of one group, which is what the tasks of `aggregate` exchange. It is one flat array,
 * which is cheap to check and to copy:
 *
 *     summary := records, literals, column*
 *     column  := count of numbers, units of the sum, scale of the sum, minimum, maximum, currencies
 *
 * `literals` has a bit for each of the first 30 key cells, which is set if the cell was a number or a boolean in every
 * record. `currencies` is 0 for none, or else the first two in sort order, which suffice to refuse a mixture.
 *
 * Invariant: merging is exact, associative and commutative, so the result does not depend on how the input was split.
 */
import { InvalidArgumentError } from '../../../base/errors.js'
import { quote } from '../../../base/values/raw-text.js'
import { add, type Decimal, toNumber } from './decimal.js'

export type Summary = [records: number, literals: number, ...columns: (number | bigint | string)[]]
type Numeric = number | bigint

const firstColumn = 2
const columnLength = 6
/** No currency contains this character. */
const between = ' '

export function literalBit(keyIndex: number): number {
  return keyIndex < 30 ? 1 << keyIndex : 0
}

/** Creates the summary of no records. */
export function emptySummary(columns: number): Summary {
  const summary = new Array(firstColumn + columns * columnLength) as Summary
  for (let at = 0; at < summary.length; at++) summary[at] = 0
  return summary
}

export function addRecord(summary: Summary, literals: number): void {
  summary[1] = summary[0]++ === 0 ? literals : summary[1] & literals
}

export function addNumber(summary: Summary, column: number, exact: Decimal): void {
  const value = toNumber(exact)
  addToColumn(summary, firstColumn + column * columnLength, 1, exact, value, value)
  if (exact[2] !== undefined) addCurrencies(summary, firstColumn + column * columnLength, exact[2])
}

function addCurrencies(summary: Summary, at: number, added: string): void {
  const known = summary[at + 5] || added
  summary[at + 5] =
    known === added ? added : [...new Set(`${known}${between}${added}`.split(between))].sort().slice(0, 2).join(between)
}

/** Throws `INVALID_VALUE` if the numbers of a column have different currencies. `cells` is the key of their group, if it is wanted. */
export function checkCurrencies(summary: Summary, column: number, name: string, cells?: readonly string[]): void {
  const currencies = summary[firstColumn + column * columnLength + 5]
  if (typeof currencies === 'string' && currencies.includes(between))
    throw new InvalidArgumentError(
      `The column ${quote(name)} has amounts in ${currencies
        .split(between)
        .map((each) => quote(each))
        .join(
          ' and ',
        )} in ${cells ? `the group ${quote(cells.join())}` : 'one group'}: separate the currencies with \`by\` or \`where\`, or write one currency in one way`,
      'INVALID_VALUE',
    )
}

function addToColumn(summary: Summary, at: number, count: number, sum: Decimal, min: Numeric, max: Numeric): void {
  if (summary[at] === 0 || min < (summary[at + 3] as Numeric)) summary[at + 3] = min
  if (summary[at] === 0 || max > (summary[at + 4] as Numeric)) summary[at + 4] = max
  summary[at] = (summary[at] as number) + count
  const before = summary[at + 1]
  const units = sum[0]
  // Most cells of a column have the same scale, and need no new Decimal.
  if (
    summary[at + 2] === sum[1] &&
    typeof before === 'number' &&
    typeof units === 'number' &&
    Number.isSafeInteger(before + units)
  ) {
    summary[at + 1] = before + units
    return
  }
  const total = add(sumAt(summary, at), sum)
  summary[at + 1] = total[0]
  summary[at + 2] = total[1]
}

export function numbersOf(summary: Summary, column: number) {
  const at = firstColumn + column * columnLength
  return {
    count: summary[at] as number,
    sum: sumAt(summary, at),
    min: summary[at + 3] as Numeric,
    max: summary[at + 4] as Numeric,
  }
}

function sumAt(summary: Summary, at: number): Decimal {
  return [summary[at + 1] as Numeric, summary[at + 2] as number]
}

/** Merges `right` into `left`, and returns `left`. */
export function merge(left: Summary, right: Summary): Summary {
  left[0] += right[0]
  left[1] &= right[1]
  for (let at = firstColumn; at < right.length; at += columnLength) {
    if (right[at] === 0) continue
    addToColumn(left, at, right[at] as number, sumAt(right, at), right[at + 3] as Numeric, right[at + 4] as Numeric)
    if (right[at + 5] !== 0) addCurrencies(left, at, right[at + 5] as string)
  }
  return left
}
