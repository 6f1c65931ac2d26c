/**
 * CombinedPairs buffers the pairs of a job that has `combine`. It keeps one JavaScript value for each key, and combines
 * each new value with it immediately.
 */
import { asBuffer, isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { ByteBuilder } from '../../base/values/byte-builder.js'
import { writeValue } from '../../base/values/value-codec.js'
import { textSumMistake } from '../api/column-findings.js'
import type { AnyJob, JobKey } from '../api/job.js'
import { isTextSum } from '../api/text-sum.js'
import { maxSortedKeys, prefetchKeys } from '../util/byte-order.js'
import type { BufferedPairs, RunChooser } from './buffered-pairs.js'
import { KeyTable } from './key-table.js'

/** The memory that a group needs in addition to its key and value, including spare capacity. */
const groupOverheadBytes = 64

/** Checks a result of `combine` when it is encoded. Checking every intermediate result would take quadratic time. */
export type CheckCombined = (value: unknown, bufferedKey: Uint8Array) => void

export class CombinedPairs implements BufferedPairs {
  readonly #combine: NonNullable<AnyJob['combine']>
  readonly #check: CheckCombined
  readonly #table: KeyTable
  /** Indexed by the key's number in the table. */
  #values: unknown[] = []
  /** The estimated size of all values other than numbers. */
  #valueBytes = 0

  constructor(keys: ByteBuilder, combine: NonNullable<AnyJob['combine']>, check: CheckCombined, maxKeyBytes?: number) {
    this.#table = new KeyTable(maxKeyBytes, keys)
    this.#combine = combine
    this.#check = check
  }

  get isEmpty(): boolean {
    return this.#table.size === 0
  }

  isFull(memoryBytes: number): boolean {
    const { size, keyBytes } = this.#table
    return this.#valueBytes + keyBytes + size * groupOverheadBytes >= memoryBytes || size === maxSortedKeys
  }

  add(key: JobKey, value: unknown): void {
    const groups = this.#table.size
    const group = this.#table.numberOf(key)
    // The estimate assumes that a combined value is no larger than the sum of its inputs.
    if (typeof value !== 'number') this.#valueBytes += estimateBytes(value)
    if (group === groups) this.#values.push(value)
    else {
      const combined = this.#combine(this.#values[group], value, typeof key === 'string' ? key : asBuffer(key))
      this.#values[group] = requireCombined(combined, this.#values[group], value)
    }
  }

  write(runs: RunChooser): void {
    const { bytes, spans } = this.#table
    const order = this.#table.order()
    for (let at = 0, prefetched = 0; at < order.length; at++) {
      if (at >= prefetched) prefetched = prefetchKeys(bytes, spans, order, at)
      const group = order[at]!
      const start = spans[2 * group] as number
      const end = spans[2 * group + 1] as number
      const run = runs.runOf(bytes, start, end)
      run.varint(end - start)
      run.raw(bytes, start, end)
      run.byte(1)
      const value = this.#values[group]
      if (typeof value !== 'number') this.#check(value, bytes.subarray(start, end))
      writeValue(run, value)
    }
  }

  clear(): void {
    this.#table.clear()
    this.#values = []
    this.#valueBytes = 0
  }
}

/** Checks the result of `combine`. A forgotten `return` would otherwise turn all values of the key into null. */
export function requireCombined(combined: unknown, left: unknown, right: unknown): unknown {
  if (combined === undefined && right !== undefined && right !== null)
    throw new InvalidArgumentError('combine returned nothing: it must return the combined value', 'INVALID_VALUE')
  if (typeof combined === 'string' && isTextSum(combined, left, right))
    throw new InvalidArgumentError(`In combine, ${textSumMistake}`, 'INVALID_VALUE')
  return combined ?? null
}

export function estimateBytes(value: unknown): number {
  if (typeof value === 'string') return value.length + 16
  if (isBytes(value)) return value.length + 64
  if (Array.isArray(value)) return value.reduce((sum: number, item) => sum + estimateBytes(item), 32)
  if (value !== null && typeof value === 'object')
    return Object.values(value).reduce((sum: number, item) => sum + 16 + estimateBytes(item), 32)
  return 8
}
