/**
 * PairSorter sorts pairs by key on disk, for code that runs in the application's thread.
 *
 * Invariants:
 * 1. All pairs are added before the first pass over them. Any number of passes may follow.
 * 2. A pass regularly yields to the event loop, if the caller reads `entries` through `batchesOf`.
 */
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import type { AnyJob } from '../api/job.js'
import { ExternalSort } from '../shuffle/external-sort.js'
import { TimeSlice } from '../util/time-slice.js'

/** Sorting a buffer blocks the event loop, so the buffer is small. */
const sortBytes = 2 * 1024 * 1024
/** Reading the clock costs about as much as visiting a key. */
const keysPerClockRead = 1000

export interface SortedPair<Value> {
  readonly key: Uint8Array
  readonly value: Value
}

export class PairSorter<Value> {
  readonly #sort: ExternalSort

  /** The files stay in `directory` until the caller removes it. */
  constructor(directory: string) {
    this.#sort = new ExternalSort({ keys: 'bytes' } as AnyJob, mkdtempSync(join(directory, 'sort-')), sortBytes)
  }

  add(key: Uint8Array, value: Value): void {
    this.#sort.add(key, value)
  }

  /** Resolves to the first key that was added more than once, with its first two values. */
  async findDuplicate(): Promise<{ key: Uint8Array; values: readonly [Value, Value] } | undefined> {
    const timeSlice = new TimeSlice()
    const groups = this.#sort.groups()
    for (let keys = 1; groups.next(); keys++) {
      if (groups.readers.length > 1 || groups.readers[0]!.valuesLeft > 1) {
        const [first, second] = groups.values() as Iterable<Value>
        return { key: groups.keyAsBytes(), values: [first!, second!] }
      }
      if (keys % keysPerClockRead === 0 && timeSlice.isExpired) await timeSlice.next()
    }
    return undefined
  }

  /** Yields each key once, in byte order, with its first value. */
  *entries(): Generator<SortedPair<Value>, undefined> {
    const groups = this.#sort.groups()
    while (groups.next()) yield { key: groups.keyAsBytes(), value: groups.values().nextReader()!.readValue() as Value }
  }

  close(): void {
    this.#sort.close()
  }
}

/** Yields arrays whose items add up to at most `size`. An item that is larger is alone in its array. */
export async function* batchesOf<Item>(
  items: Iterable<Item>,
  size: number,
  sizeOf: (item: Item) => number,
): AsyncGenerator<Item[], undefined> {
  const timeSlice = new TimeSlice()
  let batch: Item[] = []
  let total = 0
  for (const item of items) {
    const itemSize = sizeOf(item)
    if (batch.length > 0 && total + itemSize > size) {
      yield batch
      batch = []
      total = 0
      if (timeSlice.isExpired) await timeSlice.next()
    }
    batch.push(item)
    total += itemSize
  }
  if (batch.length > 0) yield batch
}
