/**
 * PairSorter sorts pairs by key on disk, for code that runs in the application's thread.
 *
 * Invariants:
 * 1. All pairs are added before the first pass over them. Any number of passes may follow.
 * 2. A pass regularly yields to the event loop.
 */
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import type { AnyJob } from '../api/job.js'
import { ExternalSort } from '../shuffle/external-sort.js'
import { TimeSlice } from '../util/time-slice.js'

/** Sorting a buffer blocks the event loop, so the buffer is small. */
const sortBytes = 2 * 1024 * 1024

interface SortedPair<Value> {
  readonly key: Uint8Array
  readonly value: Value
  /** The second value, if the key was added more than once. */
  readonly duplicate: Value | undefined
}

export class PairSorter<Value extends object> {
  readonly #sort: ExternalSort

  /** The files stay in `directory` until the caller removes it. */
  constructor(directory: string) {
    this.#sort = new ExternalSort({ keys: 'bytes' } as AnyJob, mkdtempSync(join(directory, 'sort-')), sortBytes)
  }

  add(key: Uint8Array, value: Value): void {
    this.#sort.add(key, value)
  }

  /** Yields each key once, in byte order. */
  async *entries(): AsyncGenerator<SortedPair<Value>, undefined> {
    const timeSlice = new TimeSlice()
    const groups = this.#sort.groups()
    while (groups.next()) {
      const key = Buffer.from(groups.keyAsBytes())
      const [value, duplicate] = groups.values() as Iterable<Value>
      yield { key, value: value!, duplicate }
      if (timeSlice.isExpired) await timeSlice.next()
    }
  }

  close(): void {
    this.#sort.close()
  }
}
