/**
 * OriginPairs buffers the pairs of a map task whose runs have origins (origins.ts). Each origin and value is encoded,
 * and those of one key form a linked list. Only the keys are sorted, however many values they have.
 *
 * Invariant: `combine` merges only values with the same origin, because records of other shards may lie between two
 * origins.
 */
import { asBuffer } from '../../base/bytes.js'
import { ByteBuilder } from '../../base/values/byte-builder.js'
import { writeValue } from '../../base/values/value-codec.js'
import type { AnyJob, JobKey } from '../api/job.js'
import { maxSortedKeys } from '../util/byte-order.js'
import type { BufferedPairs, RunChooser } from './buffered-pairs.js'
import { type CheckCombined, estimateBytes, requireCombined } from './combined-pairs.js'
import { KeyTable } from './key-table.js'
import { noOrigin, writeOrigin } from './origins.js'

interface Group {
  count: number
  /** The numbers of the group's first and last pairs. */
  first: number
  last: number
  lastOrigin: Uint8Array
  /** Whether `value` holds a value of the current origin, with which more values may be combined. */
  isOpen: boolean
  value: unknown
}

/** The memory that a group and a pair need in addition to their bytes, including spare capacity. */
const overheadBytes = { group: 128, pair: 24 }

export class OriginPairs implements BufferedPairs {
  readonly #combine: AnyJob['combine']
  readonly #check: CheckCombined
  readonly #table: KeyTable
  readonly #bytes = new ByteBuilder(64 * 1024)
  /** Indexed by the key's number in the table. */
  #groups: Group[] = []
  /** Indexed by pair number: the pair's offset in `#bytes`, and the next pair with the same key. */
  #starts = [0]
  #next: number[] = []
  #origin = noOrigin
  /** The numbers of the open groups. */
  #open: number[] = []
  #openBytes = 0

  constructor(combine: AnyJob['combine'], check: CheckCombined, maxKeyBytes?: number) {
    this.#combine = combine
    this.#check = check
    this.#table = new KeyTable(maxKeyBytes)
  }

  get isEmpty(): boolean {
    return this.#next.length + this.#open.length === 0
  }

  isFull(memoryBytes: number): boolean {
    const { size, keyBytes } = this.#table
    const overhead = size * overheadBytes.group + this.#next.length * overheadBytes.pair
    return this.#bytes.length + this.#openBytes + keyBytes + overhead >= memoryBytes || size >= maxSortedKeys
  }

  setOrigin(origin: Uint8Array): void {
    if (origin !== this.#origin) this.#close()
    this.#origin = origin
  }

  add(key: JobKey, value: unknown): void {
    const number = this.#table.numberOf(key)
    if (number === this.#groups.length)
      this.#groups.push({ count: 0, first: 0, last: 0, lastOrigin: noOrigin, isOpen: false, value: undefined })
    const group = this.#groups[number]!
    if (this.#combine === undefined) return this.#append(group, value)
    if (typeof value !== 'number') this.#openBytes += estimateBytes(value)
    if (group.isOpen) {
      const combined = this.#combine(group.value, value, typeof key === 'string' ? key : asBuffer(key))
      group.value = requireCombined(combined, key)
    } else {
      group.isOpen = true
      group.value = value
      this.#open.push(number)
    }
  }

  #close(): void {
    for (const number of this.#open) {
      const group = this.#groups[number]!
      if (typeof group.value !== 'number') this.#check(group.value, this.#table.keyOf(number))
      this.#append(group, group.value)
      group.isOpen = false
      group.value = undefined
    }
    this.#open = []
    this.#openBytes = 0
  }

  #append(group: Group, value: unknown): void {
    const pair = this.#next.length
    writeOrigin(this.#bytes, this.#origin, group.lastOrigin)
    writeValue(this.#bytes, value)
    this.#starts.push(this.#bytes.length)
    this.#next.push(0)
    if (group.count++ === 0) group.first = pair
    else this.#next[group.last] = pair
    group.last = pair
    group.lastOrigin = this.#origin
  }

  write(runs: RunChooser): void {
    this.#close()
    const { bytes: keys, spans } = this.#table
    const bytes = this.#bytes.view()
    for (const number of this.#table.order()) {
      const { count, first } = this.#groups[number]!
      if (count === 0) continue
      const start = spans[2 * number]!
      const end = spans[2 * number + 1]!
      const run = runs.runOf(keys, start, end)
      run.varint(end - start)
      run.raw(keys, start, end)
      run.varint(count)
      for (let remaining = count, pair = first; remaining > 0; remaining--, pair = this.#next[pair]!)
        run.raw(bytes, this.#starts[pair], this.#starts[pair + 1])
    }
  }

  clear(): void {
    this.#table.clear()
    this.#bytes.reset()
    this.#groups = []
    this.#starts = [0]
    this.#next = []
  }
}
