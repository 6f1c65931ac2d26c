/**
 * Applies `combine` between the merge and `reduce`. A map task for one shard can combine only the values of a single
 * record, because records of other shards lie between its records. Yet the `reduce` of a job with `combine` may rely on
 * receiving few values, as in `Math.max(...values)`.
 *
 * Invariants:
 * 1. Only adjacent values are combined, with the earlier one on the left.
 * 2. Nothing more is combined into a value that has grown large.
 * 3. Values that contain bytes are never combined. `combine` may expect the Buffer that `map` emitted, and a decoded
 *    value is not a Buffer.
 */
import { isBytes } from '../../base/bytes.js'
import { estimateBytes, requireCombined } from './combined-pairs.js'

/** The limit is small because `combine` may copy its whole left argument on each call. */
const maxCombinedBytes = 64 * 1024

export function* combineNeighbours(
  values: Iterable<unknown>,
  combine: (left: unknown, right: unknown) => unknown,
): Generator<unknown> {
  let left: unknown
  let leftBytes = 0
  for (const right of values) {
    const bytes = hasBytes(right) ? maxCombinedBytes : estimateBytes(right)
    if (leftBytes > 0 && leftBytes + bytes > maxCombinedBytes) {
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
