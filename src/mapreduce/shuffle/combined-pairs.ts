/**
 * CombinedPairs: the pairs of a job with `combine`: one JavaScript value for each key, with which each new one is
 * combined at once.
 */
import { asBuffer, isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { AnyJob, JobKey } from '../api/job.js'
import { maxSortedKeys } from '../util/byte-order.js'
import { writeValue } from '../util/value-codec.js'
import type { HeldPairs, RunChooser } from './buffered-pairs.js'
import { KeyTable } from './key-table.js'

/** What a group takes beside its key's bytes and its value, with room to grow. */
const groupOverheadBytes = 64

export class CombinedPairs implements HeldPairs {
  readonly #combine: NonNullable<AnyJob['combine']>
  readonly #table: KeyTable
  /** By the numbers of the table. */
  #values: unknown[] = []
  /** An estimate of all values but numbers. */
  #valueBytes = 0

  constructor(combine: NonNullable<AnyJob['combine']>, maxKeyBytes?: number) {
    this.#table = new KeyTable(maxKeyBytes)
    this.#combine = combine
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
    // A combined value is taken to be no larger than its parts together.
    if (typeof value !== 'number') this.#valueBytes += estimateBytes(value)
    if (group === groups) this.#values.push(value)
    else {
      const combined = this.#combine(this.#values[group], value, typeof key === 'string' ? key : asBuffer(key))
      this.#values[group] = requireCombined(combined, value)
    }
  }

  write(runs: RunChooser): void {
    const { bytes, spans } = this.#table
    for (const group of this.#table.order()) {
      const start = spans[2 * group] as number
      const end = spans[2 * group + 1] as number
      const run = runs.runOf(bytes, start, end)
      run.varint(end - start)
      run.raw(bytes, start, end)
      run.byte(1)
      writeValue(run, this.#values[group])
    }
  }

  clear(): void {
    this.#table.clear()
    this.#values = []
    this.#valueBytes = 0
  }
}

/** A forgotten `return` would turn all values of the key into null. */
export function requireCombined(combined: unknown, value: unknown): unknown {
  if (combined === undefined && value !== undefined && value !== null)
    throw new InvalidArgumentError('combine returned nothing', 'INVALID_VALUE')
  return combined
}

export function estimateBytes(value: unknown): number {
  if (typeof value === 'string') return value.length + 16
  if (isBytes(value)) return value.length + 64
  if (Array.isArray(value)) return value.reduce((sum: number, item) => sum + estimateBytes(item), 32)
  if (value !== null && typeof value === 'object')
    return Object.values(value).reduce((sum: number, item) => sum + 16 + estimateBytes(item), 32)
  return 8
}
