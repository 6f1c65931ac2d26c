/**
 * The summary of some records of one group, which is what the tasks of `aggregate` exchange. It is one flat array,
 * which is cheap to check and to copy:
 *
 *     summary := records, literals, column*
 *     column  := count of numbers, units of the sum, scale of the sum, minimum, maximum
 *
 * `literals` has a bit for each of the first 30 key cells, which is set if the cell was a number or a boolean in every
 * record.
 *
 * Invariant: merging is exact, associative and commutative, so the result does not depend on how the input was split.
 */
import { add, type Decimal, toNumber } from './decimal.js'

export type Summary = [records: number, literals: number, ...columns: (number | bigint)[]]

const firstColumn = 2
const columnLength = 5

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
}

function addToColumn(
  summary: Summary,
  at: number,
  count: number,
  sum: Decimal,
  min: number | bigint,
  max: number | bigint,
): void {
  if (summary[at] === 0 || min < summary[at + 3]!) summary[at + 3] = min
  if (summary[at] === 0 || max > summary[at + 4]!) summary[at + 4] = max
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
  return { count: summary[at] as number, sum: sumAt(summary, at), min: summary[at + 3]!, max: summary[at + 4]! }
}

function sumAt(summary: Summary, at: number): Decimal {
  return [summary[at + 1]!, summary[at + 2] as number]
}

/** Merges `right` into `left`, and returns `left`. */
export function merge(left: Summary, right: Summary): Summary {
  left[0] += right[0]
  left[1] &= right[1]
  for (let at = firstColumn; at < right.length; at += columnLength)
    if (right[at] !== 0) addToColumn(left, at, right[at] as number, sumAt(right, at), right[at + 3]!, right[at + 4]!)
  return left
}
