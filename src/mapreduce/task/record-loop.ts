/**
 * RecordLoop calls a job's `map` for each record, in a map task or in `quorate map`. With `skipBadRecords`, a record
 * that cannot be parsed, or on which `map` throws, is skipped, counted, and reported in a warning with its position.
 *
 * Invariants:
 * 1. A skipped record produces no pairs: whatever `map` emitted for it before the failure is discarded.
 * 2. A task may skip as many records as the whole job may. The coordinator enforces the limit on the total.
 */

import { messageOf, QuorateError } from '../../base/errors.js'
import { checkSurplus } from '../../base/options/options.js'
import { checkedCopy } from '../../base/values/value-check.js'
import { skippedCounter } from '../api/counters.js'
import type { AnyJob, InputRecord, JobKey, MapContext } from '../api/job.js'
import { isJoin } from '../api/join.js'
import { mapperOf, type TaskMapper } from '../api/task-mapper.js'
import type { RecordSource } from '../formats/entries.js'
import { requireKey } from '../shuffle/map-buffer.js'
import { requirePresent } from '../util/present-values.js'

/** A task warns about this many skipped records, and only counts the rest. */
const maxWarnings = 5

interface RecordLoopOptions {
  readonly job: AnyJob
  readonly context: MapContext<JobKey, unknown>
  /** The limit applies to all calls of `run` together. */
  readonly skipBadRecords: number
  readonly warn: (text: string) => void
}

export class RecordLoop {
  readonly #options: RecordLoopOptions
  #records: RecordSource | undefined
  #current: InputRecord | undefined
  #skipped = 0
  readonly #mapper: TaskMapper | undefined
  readonly #context: MapContext<JobKey, unknown>

  constructor(options: RecordLoopOptions) {
    this.#options = options
    this.#mapper = options.skipBadRecords === 0 ? mapperOf(options.job, options.context) : undefined
    this.#context = this.#contextWith(options.context.emit)
  }

  /** Returns the context for `map`, whose `emit` passes valid pairs on to `accept`. */
  #contextWith(accept: (key: JobKey, value: unknown) => void): MapContext<JobKey, unknown> {
    // A join emits whole records, which may have NaN in a column that it never reads.
    const checksValues = !isJoin(this.#options.job)
    function emit(key: JobKey, value: unknown): void {
      checkSurplus('emit', 2, arguments)
      if (checksValues) requirePresent(value, key)
      accept(key, value)
    }
    return { ...this.#options.context, emit }
  }

  /** Maps all records of a source, and resolves to the last one that `map` has got. */
  async run(records: RecordSource, beforeMap?: (record: InputRecord) => void): Promise<InputRecord | undefined> {
    const { job, skipBadRecords } = this.#options
    const context = this.#context
    this.#records = records
    records.maySkip = (error) => this.#skip(undefined, error)
    const mapper = this.#mapper
    records.mapCells = mapper?.mapCells
    const map = (record: InputRecord): unknown => {
      // This comes before `#current` is updated, because an error from it concerns the previous record.
      beforeMap?.(record)
      this.#current = record
      if (mapper !== undefined) {
        mapper.map(record)
        // The reader has the position of a row that is passed as cells.
        this.#current = undefined
        return
      }
      return skipBadRecords > 0 ? this.#mapOrSkip(record) : job.map(record, context)
    }
    await records.each(map)
    mapper?.flush()
    const last = this.#current
    this.#current = undefined
    return last
  }

  /** Returns the position in the input at which `run` has thrown this error. */
  positionOf(error: unknown): string | undefined {
    const records = this.#records
    const isUnparsable = error instanceof QuorateError && error.code === 'INVALID_RECORD'
    return (isUnparsable ? records?.positionOf(undefined) : undefined) ?? records?.positionOf(this.#current)
  }

  /**
   * Skips a record if the limit allows it, and returns whether it did. `record` is undefined if it could not be parsed.
   */
  #skip(record: InputRecord | undefined, error: unknown): boolean {
    const { context, skipBadRecords, warn } = this.#options
    if (this.#skipped >= skipBadRecords) return false
    context.counter(skippedCounter).add(1)
    if (++this.#skipped <= maxWarnings)
      warn(`Skipped ${this.#records?.positionOf(record) ?? 'a record'}: ${messageOf(error)}`)
    return true
  }

  async #mapOrSkip(record: InputRecord): Promise<void> {
    const { job, context } = this.#options
    const pending: [JobKey, unknown][] = []
    let isDone = false
    const hold = (key: JobKey, value: unknown): void => {
      if (isDone) return context.emit(key, value)
      requireKey(key, job.keys === 'bytes')
      // The pair is copied, because `map` may modify it after the call.
      pending.push([typeof key === 'string' ? key : Uint8Array.prototype.slice.call(key), checkedCopy(value, key)])
    }
    try {
      await job.map(record, this.#contextWith(hold))
    } catch (error) {
      // A mistake in the job makes every record look bad.
      if ((error as QuorateError | undefined)?.code === 'INVALID_JOB' || !this.#skip(record, error)) throw error
      return
    }
    isDone = true
    for (const [key, value] of pending) context.emit(key, value)
  }
}
