/**
 * The loop that calls a job's `reduce` for each key, in a reduce task or in `quorate reduce`.
 *
 * Invariant: the next group is read only when `reduce` has finished, because all groups read from the same cursor.
 */

import { asBuffer, isBytes } from '../../base/bytes.js'
import { report } from '../api/column-findings.js'
import type { AnyJob, JobKey, ReduceContext } from '../api/job.js'
import { unwrap } from '../api/mistakes.js'
import { reduceCallOf } from '../api/reduce-mistakes.js'
import { codeOf } from '../api/source-text.js'
import { estimateBytes, requireCombined } from '../shuffle/combined-pairs.js'
import { IndexableValues } from '../shuffle/indexable-values.js'
import { type MergedGroups, ValuesOnce } from '../shuffle/merge.js'
import type { SortedGroups } from '../shuffle/sorted-values.js'
import { receiversOf } from './wrapped-reduce.js'

export type Group = readonly [key: JobKey, values: IndexableValues<unknown>]

/** Reduces all groups, and resolves to their number. `failureAt` adds the key to an error. */
export async function reduceGroups(
  job: AnyJob,
  groups: Iterable<Group>,
  context: ReduceContext<JobKey, unknown>,
  failureAt: (key: JobKey, cause: unknown) => unknown,
): Promise<number> {
  // `values.join('')` gives the same text as a sum, on purpose.
  const joins = codeOf(unwrap(job).reduce).includes('.join(')
  let current: IndexableValues<unknown>
  function emit(...pair: Parameters<typeof context.emit>): void {
    if (!joins && IndexableValues.haveTextSum(current, pair[1])) report(context, 'text sum', job.name)
    context.emit(...pair)
  }
  const { argumentFor, prepare } = reduceCallOf(job, { ...context, emit }, receiversOf(unwrap(job)))
  let count = 0
  for (const group of groups) {
    // Array destructuring would run an iterator for each key.
    const key = group[0]
    current = group[1]
    count++
    try {
      const values = prepare ? prepare(current) : current
      let result: unknown = job.reduce(key, values, argumentFor(values))
      if (isPromise(result)) result = await result
      if (IndexableValues.wereTakenForOne(current)) report(context, 'field of values', job.name)
      if (result !== undefined) emit(key, result)
    } catch (cause) {
      throw failureAt(key, cause)
    }
  }
  return count
}

/** Yields the groups of a merge. With `combine`, adjacent values are combined first. */
export function* groupsOf(
  job: AnyJob,
  merged: MergedGroups | SortedGroups,
  combine?: AnyJob['combine'],
): Generator<Group> {
  const bytesAsKeys = job.keys === 'bytes'
  while (merged.next()) {
    const key = bytesAsKeys ? merged.keyAsBytes() : merged.keyAsText()
    const values = merged.values()
    yield [key, combine ? new ValuesOnce(combineNeighbours(key, values, combine)) : values]
    values.end()
  }
}

/** The limit is small because `combine` may copy its whole left argument on each call. */
const maxCombinedBytes = 64 * 1024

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
function* combineNeighbours(
  key: JobKey,
  values: Iterable<unknown>,
  combine: NonNullable<AnyJob['combine']>,
): Generator<unknown> {
  const combinedKey = isBytes(key) ? asBuffer(key) : key
  let left: unknown
  let leftBytes = 0
  for (const right of values) {
    const bytes = hasBytes(right) ? maxCombinedBytes : estimateBytes(right)
    if (leftBytes > 0 && leftBytes + bytes > maxCombinedBytes) {
      yield left
      leftBytes = 0
    }
    left = leftBytes === 0 ? right : requireCombined(combine(left, right, combinedKey), left, right)
    leftBytes += bytes
  }
  if (leftBytes > 0) yield left
}

function hasBytes(value: unknown): boolean {
  return typeof value === 'object' && value !== null && (isBytes(value) || Object.values(value).some(hasBytes))
}

function isPromise(value: unknown): value is PromiseLike<unknown> {
  return typeof value === 'object' && typeof (value as PromiseLike<unknown> | null)?.then === 'function'
}
