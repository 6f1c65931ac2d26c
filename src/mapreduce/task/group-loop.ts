/**
 * The loop that calls a job's `reduce` for each key, in a reduce task or in `quorate reduce`. It presents the values as
 * an array, or as an iterator if the job sets `streamValues`.
 *
 * Invariants:
 * 1. The next group is read only when `reduce` has finished, because all groups read from the same cursor.
 * 2. An array is refused while it is being built, before it can fill the heap.
 * 3. An iterator never looks empty because it has been used up. It throws instead.
 */
import { asBuffer, isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { checkSurplus } from '../../base/options/options.js'
import type { AnyJob, JobKey, ReduceContext } from '../api/job.js'
import { usableHeapBytes } from '../formats/record-size.js'
import { estimateBytes, requireCombined } from '../shuffle/combined-pairs.js'
import type { MergedGroups } from '../shuffle/merge.js'
import type { SortedGroups } from '../shuffle/sorted-values.js'
import { requirePresent } from '../util/present-values.js'

export type Group = readonly [key: JobKey, values: IterableIterator<unknown>]

/** Reduces all groups, and resolves to their number. `failureAt` adds the key to an error. */
export async function reduceGroups(
  job: AnyJob,
  groups: Iterable<Group>,
  outer: ReduceContext<JobKey, unknown>,
  failureAt: (key: JobKey, cause: unknown) => unknown,
): Promise<number> {
  function emit(key: JobKey, value: unknown): void {
    checkSurplus('emit', 2, arguments)
    requirePresent(value, key)
    outer.emit(key, value)
  }
  const context = { ...outer, emit }
  const isStreamed = Boolean(job.streamValues)
  let count = 0
  for (const group of groups) {
    // Array destructuring would run an iterator for each key.
    const key = group[0]
    const streamed = isStreamed ? new StreamedValues(group[1]) : undefined
    count++
    try {
      let result: unknown = job.reduce(key, (streamed as unknown[] | undefined) ?? collectValues(group[1]), context)
      if (isPromise(result)) result = await result
      if (result !== undefined) emit(key, result)
    } catch (cause) {
      throw failureAt(key, cause)
    }
    if (streamed) StreamedValues.end(streamed)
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
    yield [key, combine ? combineNeighbours(key, values, combine) : values]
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
    left = leftBytes === 0 ? right : requireCombined(combine(left, right, combinedKey), key)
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

/**
 * The rest of the heap is for the copy that V8 makes of a growing array, for errors of the estimate, and for `reduce`.
 * The upper bound keeps an array of numbers below the length at which V8 aborts the process.
 */
const maxArrayBytes = Math.min(usableHeapBytes / 4, 512 * 2 ** 20)

/** @throws InvalidArgumentError `TOO_MANY_VALUES` */
function collectValues(values: Iterator<unknown>): unknown[] {
  const all: unknown[] = []
  let bytes = 0
  for (let next = values.next(); !next.done; next = values.next()) {
    bytes += estimateBytes(next.value)
    if (bytes > maxArrayBytes)
      throw new InvalidArgumentError(
        `the values of this key take more than ${Math.floor(maxArrayBytes / 2 ** 20)} MiB as an array: ` +
          'set `streamValues: true` in the job and iterate over them once, or add `combine`',
        'TOO_MANY_VALUES',
      )
    all.push(next.value)
  }
  return all
}

class StreamedValues extends Iterator<unknown> {
  #values: Iterator<unknown> | undefined

  constructor(values: Iterator<unknown>) {
    super()
    this.#values = values
  }

  override next(): IteratorResult<unknown> {
    if (this.#values === undefined) throw notAnArray('can be read only once, and only while reduce runs')
    const next = this.#values.next()
    if (next.done) this.#values = undefined
    return next
  }

  /** Without this, a count would be undefined, which `reduce` may return. */
  get length(): never {
    throw notAnArray('have no length')
  }

  /** Cuts off any code that has kept the iterator, because its source is moving on to another key. */
  static end(values: StreamedValues): void {
    values.#values = undefined
  }
}

const notAnArray = (problem: string): InvalidArgumentError =>
  new InvalidArgumentError(`streamed values ${problem}: remove \`streamValues\` from the job to get an array`)
