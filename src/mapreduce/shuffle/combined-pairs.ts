/**
 * CombinedPairs buffers the pairs of a job that has `combine`. It keeps one JavaScript value for each key, and combines
 * each new value with it immediately.
 */
import { asBuffer, isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { ByteBuilder } from '../../base/values/byte-builder.js'
import { writeValue } from '../../base/values/value-codec.js'
import type { AnyJob, JobKey } from '../api/job.js'
import { maxSortedKeys, prefetchKeys } from '../util/byte-order.js'
import { requirePresent } from '../util/present-values.js'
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
      this.#values[group] = requireCombined(combined, key)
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

/** Checks a result of `combine`, apart from its items and fields. */
export function requireCombined(combined: unknown, key: JobKey): unknown {
  if (combined === undefined)
    throw new InvalidArgumentError('combine returned nothing: it must return the combined value', 'INVALID_VALUE')
  if (typeof combined === 'number') requirePresent(combined, key, 'the combined value')
  return combined
}

/** Estimates the heap that a value takes, including the reference to it. */
export function estimateBytes(value: unknown): number {
  if (typeof value === 'string') return value.length + 16
  if (value === null || typeof value !== 'object') return 8
  if (isBytes(value)) return value.length + 64
  let bytes = 32
  if (Array.isArray(value)) for (const item of value) bytes += estimateBytes(item)
  else for (const name in value) bytes += 16 + estimateBytes(value[name as keyof typeof value])
  return bytes
}
