/**
 * The summary of some records of one group, which is what the tasks of `aggregate` exchange. It is one flat array,
 * because one is created, checked and copied for every record:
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

/** Creates the summary of a number of records, with no numbers in its columns yet. */
export function emptySummary(records: number, columns: number): Summary {
  const summary = new Array(firstColumn + columns * columnLength) as Summary
  summary[0] = records
  for (let at = 1; at < summary.length; at++) summary[at] = 0
  return summary
}

/** Sets the only number of a column. */
export function setNumber(summary: Summary, column: number, exact: Decimal): void {
  const at = firstColumn + column * columnLength
  summary[at] = 1
  summary[at + 1] = exact[0]
  summary[at + 2] = exact[1]
  summary[at + 3] = summary[at + 4] = toNumber(exact)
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
  for (let at = firstColumn; at < right.length; at += columnLength) {
    if (right[at] === 0) continue
    if (left[at] === 0 || right[at + 3]! < left[at + 3]!) left[at + 3] = right[at + 3]!
    if (left[at] === 0 || right[at + 4]! > left[at + 4]!) left[at + 4] = right[at + 4]!
    left[at] = (left[at] as number) + (right[at] as number)
    const sum = add(sumAt(left, at), sumAt(right, at))
    left[at + 1] = sum[0]
    left[at + 2] = sum[1]
  }
  return left
}
