/**
 * BadRecords implements `skipBadRecords` in a map task. A record that cannot be parsed, or on which the job's `map`
 * throws, is skipped, counted, and reported in a warning with its position.
 *
 * Invariants:
 * 1. A skipped record produces no pairs: whatever `map` emitted for it before the failure is discarded.
 * 2. A task may skip as many records as the whole job may. The coordinator enforces the limit on the total.
 */

import { messageOf } from '../../base/errors.js'
import type { AnyJob, InputRecord, JobKey, MapContext } from '../api/job.js'
import { requireKey } from '../shuffle/map-buffer.js'
import { checkedCopy } from '../util/value-check.js'

/** A task warns about this many skipped records, and only counts the rest. */
const maxWarnings = 5

export interface BadRecordsOptions {
  readonly maxSkipped: number
  readonly count: () => void
  readonly warn: (text: string) => void
  readonly positionOf: (record: InputRecord | undefined) => string | undefined
}

export class BadRecords {
  readonly #options: BadRecordsOptions
  #skipped = 0

  constructor(options: BadRecordsOptions) {
    this.#options = options
  }

  /**
   * Skips a record if the limit allows it, and returns whether it did. `record` is undefined if it could not be parsed.
   */
  skip(record: InputRecord | undefined, error: unknown): boolean {
    const { maxSkipped, count, warn, positionOf } = this.#options
    if (this.#skipped >= maxSkipped) return false
    count()
    if (++this.#skipped <= maxWarnings) warn(`Skipped ${positionOf(record) ?? 'a record'}: ${messageOf(error)}`)
    return true
  }

  async map(job: AnyJob, record: InputRecord, context: MapContext<JobKey, unknown>): Promise<void> {
    const pending: [JobKey, unknown][] = []
    let isDone = false
    const emit = (key: JobKey, value: unknown): void => {
      // The pair is copied, because `map` may modify it after the call.
      if (isDone) return context.emit(key, value)
      requireKey(key, job.keys === 'bytes')
      pending.push([typeof key === 'string' ? key : Uint8Array.prototype.slice.call(key), checkedCopy(value, key)])
    }
    try {
      await job.map(record, { ...context, emit })
    } catch (error) {
      if (!this.skip(record, error)) throw error
      return
    }
    isDone = true
    for (const [key, value] of pending) context.emit(key, value)
  }
}
