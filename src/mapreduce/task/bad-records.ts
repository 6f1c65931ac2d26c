/**
 * BadRecords: what `skipBadRecords` does in a map task: a record on which the job's function throws, or that cannot be
 * read as what it should be, is left out, counted, and told of with its place.
 *
 * Invariants:
 * 1. A record that is left out leaves no pair: what it has emitted before it failed goes with it.
 * 2. A task leaves out as many as the whole job may, and the coordinator counts them all.
 */

import { isBytes } from '../../base/bytes.js'
import { messageOf } from '../../base/errors.js'
import type { AnyJob, InputRecord, JobKey, MapContext } from '../api/job.js'
import { copyBytes } from '../util/byte-builder.js'
import { bytesToValue, valueToBytes } from '../util/value-codec.js'

/** What a task tells of the records that it has left out. */
const maxSamples = 5

export interface BadRecordsOptions {
  readonly most: number
  readonly count: () => void
  readonly warn: (text: string) => void
  readonly placeOf: (record: InputRecord | undefined) => string | undefined
}

export class BadRecords {
  readonly #options: BadRecordsOptions
  #skipped = 0

  constructor(options: BadRecordsOptions) {
    this.#options = options
  }

  /** Whether a record may be left out; then it is. Undefined: it could not be read. */
  skip(record: InputRecord | undefined, error: unknown): boolean {
    const { most, count, warn, placeOf } = this.#options
    if (this.#skipped >= most) return false
    count()
    if (++this.#skipped <= maxSamples) warn(`left out: ${placeOf(record) ?? 'a record'}: ${messageOf(error)}`)
    return true
  }

  async map(job: AnyJob, record: InputRecord, context: MapContext<JobKey, unknown>): Promise<void> {
    const held: [JobKey, unknown][] = []
    let isDone = false
    const emit = (key: JobKey, value: unknown): void => {
      // As it is now: the function may go on to change it.
      if (isDone) context.emit(key, value)
      else held.push([isBytes(key) ? copyBytes(key) : key, bytesToValue(valueToBytes(value))])
    }
    try {
      await job.map(record, { ...context, emit })
    } catch (error) {
      if (!this.skip(record, error)) throw error
      return
    }
    isDone = true
    for (const [key, value] of held) context.emit(key, value)
  }
}
