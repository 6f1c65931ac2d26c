/**
 * `combine` between the merge and `reduce`. A map of one shard can join only the values of one record,
 * as records of other shards come between; and a `reduce` behind a `combine` may count on few: `Math.max(...values)`.
 *
 * Invariants:
 * 1. Only neighbours are joined, the earlier on the left.
 * 2. No more is joined to a value that has grown large.
 * 3. Values with bytes stay apart: `combine` may expect the Buffer that `map` has emitted, which they are no more.
 */
import { isBytes } from '../../base/bytes.js'
import { estimateBytes, requireCombined } from './combined-pairs.js'

/** Small, as a `combine` may copy all of its left side each time. */
const largeBytes = 64 * 1024

export function* combineNeighbours(
  values: Iterable<unknown>,
  combine: (left: unknown, right: unknown) => unknown,
): Generator<unknown> {
  let left: unknown
  let leftBytes = 0
  for (const right of values) {
    const bytes = hasBytes(right) ? largeBytes : estimateBytes(right)
    if (leftBytes > 0 && leftBytes + bytes > largeBytes) {
      yield left
      leftBytes = 0
    }
    left = leftBytes === 0 ? right : requireCombined(combine(left, right), right)
    leftBytes += bytes
  }
  if (leftBytes > 0) yield left
}

function hasBytes(value: unknown): boolean {
  return typeof value === 'object' && value !== null && (isBytes(value) || Object.values(value).some(hasBytes))
}
