/**
 * The summary of some records of one group, which is what the tasks of `aggregate` exchange.
 *
 * Invariant: merging is exact, associative and commutative, so the result does not depend on how the input was split.
 */
import { add, type Decimal } from './decimal.js'

/** The numbers of one column. */
export type Numbers = [count: number, sum: Decimal, min: number | bigint, max: number | bigint]

/**
 * `literals` has a bit for each of the first 30 key cells, which is set if the cell was a number or a boolean in every
 * record. A column without numbers is null.
 */
export type Summary = [records: number, literals: number, ...columns: (Numbers | null)[]]

export const firstColumn = 2

export function literalBit(keyIndex: number): number {
  return keyIndex < 30 ? 1 << keyIndex : 0
}

/** Merges `right` into `left`, and returns `left`. */
export function merge(left: Summary, right: Summary): Summary {
  left[0] += right[0]
  left[1] &= right[1]
  for (let at = firstColumn; at < right.length; at++) {
    const into = left[at] as Numbers | null
    const from = right[at] as Numbers | null
    if (into === null) left[at] = from
    else if (from !== null) {
      into[0] += from[0]
      into[1] = add(into[1], from[1])
      if (from[2] < into[2]) into[2] = from[2]
      if (from[3] > into[3]) into[3] = from[3]
    }
  }
  return left
}
