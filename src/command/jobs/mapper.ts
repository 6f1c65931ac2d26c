/**
 * Mapper calls a job's `map` for the records of splits, and writes one line for each emitted pair.
 *
 * Invariant: memory use is bounded by one split plus the pairs that are buffered for combining.
 */
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { skippedCounter } from '../../mapreduce/api/counters.js'
import type { RecordKind } from '../../mapreduce/api/data-formats.js'
import type { AnyJob, InputRecord, JobKey, MapContext } from '../../mapreduce/api/job.js'
import { isJoin } from '../../mapreduce/api/join-mark.js'
import { faultMessages } from '../../mapreduce/formats/csv.js'
import { RecordReader, readOptionsOf } from '../../mapreduce/formats/entries.js'
import type { ReadOptions } from '../../mapreduce/formats/entry.js'
import { resolvePosition } from '../../mapreduce/plan/input-position.js'
import type { HeldSplit } from '../../mapreduce/plan/splits.js'
import { requireCombined } from '../../mapreduce/shuffle/combined-pairs.js'
import { requireKey } from '../../mapreduce/shuffle/map-buffer.js'
import { BadRecords } from '../../mapreduce/task/bad-records.js'
import { quote } from '../../mapreduce/util/raw-text.js'
import { checkedCopy } from '../../mapreduce/util/value-check.js'
import { type Filter, failureAt } from './filter.js'
import type { Part } from './input-part.js'
import { encodeKey, encodeValue } from './pair-lines.js'

/** The maximum number of keys whose values are buffered and combined before they are written. */
const maxBufferedKeys = 50_000

export interface MapperOptions {
  readonly job: AnyJob
  readonly filter: Filter
  readonly skipBadRecords: number
  /** Undefined if the input is named files. */
  readonly part: Part | undefined
}

export class Mapper {
  readonly #options: MapperOptions
  readonly #readOptions: ReadOptions
  readonly #context: MapContext<JobKey, unknown>
  readonly #badRecords: BadRecords | undefined
  readonly #buffered = new Map<string, unknown>()
  #reader: RecordReader | undefined
  #lastKey: string | undefined
  #hasEmitted = false

  constructor(options: MapperOptions) {
    const { job, filter, skipBadRecords, part } = options
    this.#options = options
    this.#readOptions = { ...readOptionsOf(job, filter.context.params), partOffset: part && (part.offset ?? 0) }
    this.#context = { ...filter.context, emit: (key, value) => this.#emit(key, value) }
    if (skipBadRecords > 0)
      this.#badRecords = new BadRecords({
        maxSkipped: skipBadRecords,
        count: () => filter.context.counter(skippedCounter).add(1),
        warn: (text) => filter.warn(this.#withCutAdvice(text)),
        positionOf: (record) => this.#reader?.positionOf(record),
      })
  }

  async mapAll(splits: Iterable<HeldSplit>, kind: RecordKind): Promise<void> {
    const { job, filter, part } = this.#options
    for (const split of splits) await this.#mapSplit(split, kind)
    this.#flush()
    if (isJoin(job) && this.#lastKey !== undefined && !this.#hasEmitted)
      filter.warn(
        `No record of ${quote(this.#lastKey)} belongs to either side of the join` +
          (part === undefined ? '' : ': if the join tells its sides by the name of the file, set --file-name'),
      )
  }

  async #mapSplit(split: HeldSplit, kind: RecordKind): Promise<void> {
    const { job, filter } = this.#options
    const context = this.#context
    const badRecords = this.#badRecords
    const warn = (text: string): void => filter.warn(`${reader.positionOf(undefined)}: ${text}`)
    const reader = new RecordReader(await split.read(0, split.length), kind, warn, this.#readOptions)
    this.#reader = reader
    if (badRecords !== undefined) reader.maySkip = (error) => badRecords.skip(undefined, error)
    let current: InputRecord | undefined
    try {
      await reader.each((record) => {
        current = record
        return badRecords === undefined ? job.map(record, context) : badRecords.map(job, record, context)
      })
    } catch (cause) {
      const isInvalidRecord = cause instanceof InvalidArgumentError && cause.code === 'INVALID_RECORD'
      const position = (isInvalidRecord ? reader.positionOf(undefined) : undefined) ?? reader.positionOf(current)
      const advised = this.#withCutAdvice(messageOf(cause))
      const error = advised === messageOf(cause) ? cause : new InvalidArgumentError(advised, 'INVALID_RECORD')
      throw failureAt(position && (await resolvePosition(position, split)), error, reader.guesses)
    }
    this.#lastKey = current?.key ?? this.#lastKey
  }

  /** In a part, the likely cause of a quote that is not closed is the cut. */
  #withCutAdvice(message: string): string {
    if (this.#options.part === undefined || !message.endsWith(faultMessages.unclosed)) return message
    return `${message}; if the input was cut inside a cell with a line break, cut it between rows`
  }

  #emit(key: JobKey, value: unknown): void {
    const { job, filter } = this.#options
    const buffered = this.#buffered
    filter.checkNotFinished()
    requireKey(key, job.keys === 'bytes')
    this.#hasEmitted = true
    const text = encodeKey(key)
    // Values are not combined if the job sorts them.
    if (job.combine === undefined || job.sortValues !== undefined) return this.#write(text, value)
    const copy = checkedCopy(value, key)
    buffered.set(text, buffered.has(text) ? requireCombined(job.combine(buffered.get(text), copy, key), copy) : copy)
    if (buffered.size >= maxBufferedKeys) this.#flush()
  }

  #flush(): void {
    for (const [text, value] of this.#buffered) this.#write(text, value)
    this.#buffered.clear()
  }

  #write(key: string, value: unknown): void {
    this.#options.filter.output.write(`${key}\t${encodeValue(value, key)}\n`)
  }
}
