/**
 * FilterMapper calls a job's `map` for the records of splits, and writes one line for each emitted pair.
 *
 * Invariant: memory use is bounded by one split plus the pairs that are buffered for combining.
 */
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { checkedCopy } from '../../base/values/value-check.js'
import type { RecordKind } from '../../mapreduce/api/data-formats.js'
import type { AnyJob, JobKey } from '../../mapreduce/api/job.js'
import { faultMessages } from '../../mapreduce/formats/csv.js'
import { RecordReader, readOptionsOf } from '../../mapreduce/formats/entries.js'
import type { ReadOptions } from '../../mapreduce/formats/entry.js'
import { resolvePosition } from '../../mapreduce/plan/input-position.js'
import type { HeldSplit } from '../../mapreduce/plan/splits.js'
import { requireCombined } from '../../mapreduce/shuffle/combined-pairs.js'
import { requireKey } from '../../mapreduce/shuffle/map-buffer.js'
import { RecordLoop } from '../../mapreduce/task/record-loop.js'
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

export class FilterMapper {
  readonly #options: MapperOptions
  readonly #readOptions: ReadOptions
  readonly #loop: RecordLoop
  readonly #buffered = new Map<string, unknown>()
  readonly #combine: AnyJob['combine']

  constructor(options: MapperOptions) {
    const { job, filter, part } = options
    this.#options = options
    this.#combine = job.combine?.bind(job)
    this.#readOptions = { ...readOptionsOf(job, filter.context.params), partOffset: part && (part.offset ?? 0) }
    this.#loop = new RecordLoop({
      ...options,
      context: { ...filter.context, emit: (key, value) => this.#emit(key, value) },
      warn: (text) => filter.warn(this.#withCutAdvice(text)),
    })
  }

  async mapAll(splits: Iterable<HeldSplit>, kind: RecordKind): Promise<void> {
    for (const split of splits) await this.#mapSplit(split, kind)
    this.#flush()
  }

  async #mapSplit(split: HeldSplit, kind: RecordKind): Promise<void> {
    const reader = new RecordReader(await split.read(0, split.length), kind, this.#readOptions)
    try {
      await this.#loop.run(reader)
    } catch (cause) {
      const position = this.#loop.positionOf(cause)
      const advised = this.#withCutAdvice(messageOf(cause))
      const error = advised === messageOf(cause) ? cause : new InvalidArgumentError(advised, 'INVALID_RECORD')
      throw failureAt(position && (await resolvePosition(position, split)), error, reader.guesses)
    }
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
    const text = encodeKey(key)
    // Values are not combined if the job sorts them.
    if (this.#combine === undefined || job.sortValues !== undefined) return this.#write(text, value)
    const copy = checkedCopy(value, key)
    const left = buffered.get(text)
    buffered.set(text, buffered.has(text) ? requireCombined(this.#combine(left, copy, key), key) : copy)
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
