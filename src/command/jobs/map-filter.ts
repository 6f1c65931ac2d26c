/**
 * `quorate map` reads records from files or standard input, and writes one line for each emitted pair.
 *
 * Invariants:
 * 1. Named files are read as `quorate run` reads them. Standard input may be a part of a file (input-part.ts).
 * 2. Lines on standard input are mapped as they arrive. CSV, JSON and Parquet are first copied to a temporary file.
 * 3. Memory use is bounded by one split plus the pairs that are buffered for combining.
 */

import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { checkedCopy } from '../../base/values/value-check.js'
import type { RecordKind } from '../../mapreduce/api/data-formats.js'
import { type AnyJob, type JobKey, recordsOf } from '../../mapreduce/api/job.js'
import { isJoin } from '../../mapreduce/api/join.js'
import { faultMessages } from '../../mapreduce/formats/csv.js'
import { entryHeader, RecordReader, readOptionsOf } from '../../mapreduce/formats/entries.js'
import type { ReadOptions } from '../../mapreduce/formats/entry.js'
import { encodePlaceholder, linePosition } from '../../mapreduce/formats/long-line.js'
import { countLineEnds } from '../../mapreduce/formats/record-position.js'
import { adviseNodeOptions } from '../../mapreduce/formats/record-size.js'
import { isPlain } from '../../mapreduce/formats/text-files.js'
import { resolvePosition } from '../../mapreduce/plan/input-position.js'
import type { HeldSplit } from '../../mapreduce/plan/splits.js'
import { requireCombined } from '../../mapreduce/shuffle/combined-pairs.js'
import { requireKey } from '../../mapreduce/shuffle/map-buffer.js'
import { RecordLoop } from '../../mapreduce/task/record-loop.js'
import type { Command } from '../command.js'
import { type CliOptions, integerOption } from '../options.js'
import { Filter, failureAt, filterOptions, withTemporaryDirectory } from './filter.js'
import { findJob } from './find-job.js'
import { type Files, type Part, partInput } from './input-part.js'
import { inputOf, inputOptions } from './job-input.js'
import { encodeKey, encodeValue } from './pair-lines.js'
import { readLines } from './standard-streams.js'

const splitBytes = 8 * 1024 * 1024

const partOptions = {
  'file-name': 'the file that standard input comes from, which becomes the `key` of its records',
  'file-offset':
    'the offset in that file at which standard input starts; a CSV header is expected only at 0 (default: unknown)',
}

export const map: Command = {
  usage: '<job> [<file>…] > pairs',
  options: {
    ...filterOptions,
    ...inputOptions,
    ...partOptions,
    'skip-bad-records': 'skip up to this many records that cannot be read or mapped',
    sparse: 'accept a part in which no record has the column of count-by, or both keys of a self-join',
  },
  flags: ['sparse'],
  arguments: 1,
  more: true,
  examples: [
    'quorate map word-count < text | LC_ALL=C sort | quorate reduce word-count',
    'quorate map ./join.mjs orders.csv customers.csv | LC_ALL=C sort | quorate reduce ./join.mjs',
    'quorate map ./join.mjs --file-name orders.csv --columns customer,amount --separator , < part > pairs',
  ],
  async run([name, ...rest], cliOptions) {
    const { job, params, inputs } = await findJob(name!, rest, cliOptions['params'])
    adviseNodeOptions()
    const part = partOf(inputs, cliOptions, isJoin(job))
    const filter = new Filter(params)
    const options = { job, filter, part, skipBadRecords: integerOption(cliOptions, 'skip-bad-records') ?? 0 }
    const kind = recordsOf(job.input, 'files')
    const hasOptions = Object.keys(inputOptions).some((option) => cliOptions[option] !== undefined)
    if (inputs.length === 0 && (kind === 'lines' || kind === 'whole') && !hasOptions)
      return filter.runAlone(() => new FilterMapper(options).mapAll(standardInputChunks(part!.path, kind), kind))
    const input = (await inputOf(inputs.length > 0 ? inputs : ['-'], cliOptions)) as Files
    const task = () => withTemporaryDirectory((directory) => mapInput(input, options, directory))
    return filter.runAlone(task, cliOptions['sparse'] !== undefined)
  },
}

/** Returns undefined if the input is named files. The defaults are the variables that Hadoop Streaming defines. */
function partOf(inputs: readonly string[], cliOptions: CliOptions, needsName: boolean): Part | undefined {
  const file = inputs.find((input) => input !== '-')
  if (file !== undefined) {
    const misplaced = Object.keys(partOptions).find((name) => cliOptions[name] !== undefined)
    if (misplaced === undefined) return undefined
    throw new InvalidArgumentError(
      `--${misplaced} describes standard input, and cannot be combined with the input ${file}`,
    )
  }
  if (cliOptions['file-name'] === '') throw new InvalidArgumentError('--file-name must not be empty')
  const { mapreduce_map_input_file: path, mapreduce_map_input_start: start = '' } = process.env
  const name = cliOptions['file-name'] ?? (path || undefined)
  if (name === undefined && needsName)
    throw new InvalidArgumentError('A join may tell its sides by the name of the file: set --file-name')
  return {
    path: name ?? 'standard input',
    offset: integerOption(cliOptions, 'file-offset') ?? (/^\d+$/.test(start) ? Number(start) : undefined),
  }
}

/** Maps an input with the planner of `quorate run`, which copies a stream to a file in `directory`. */
export async function mapInput(given: Files, options: MapperOptions, directory: string): Promise<void> {
  const { planFiles } = await import('../../mapreduce/plan/plan-files.js')
  const { job, part, skipBadRecords } = options
  const records = recordsOf(job.input, 'files')
  const input = part ? await partInput(given, part, records) : given
  const limits = { splitBytes, records, maxTasks: Number.POSITIVE_INFINITY, signal: new AbortController().signal }
  const { splits } = await planFiles(input.paths, undefined, { ...limits, skipBadRecords }, { ...input, directory })
  await new FilterMapper(options).mapAll(splits as HeldSplit[], records)
}

/** Yields standard input in chunks as it arrives. */
function* standardInputChunks(path: string, kind: RecordKind): Generator<HeldSplit> {
  let offset = 0
  let lines = 0
  for (const chunk of kind === 'whole' ? [Buffer.concat([...readLines(0, Infinity)] as Buffer[])] : readLines()) {
    const isLong = 'head' in chunk
    if (offset === 0 && kind !== 'whole' && !isPlain(isLong ? chunk.head : chunk))
      throw new InvalidArgumentError(
        'The input is compressed or in UTF-16: name its file, or pass - for standard input',
      )
    const content = isLong ? encodePlaceholder(linePosition(path, lines + 1, chunk.head)) : chunk
    const entry = Buffer.concat([entryHeader(Buffer.from(path), offset, content.length), content])
    yield { kind: 'held', length: entry.length, read: async () => entry, linesBefore: async () => lines }
    lines += isLong ? 1 : countLineEnds(chunk)
    offset += chunk.length
  }
}

/** The maximum number of keys whose values are buffered and combined before they are written. */
const maxBufferedKeys = 50_000

interface MapperOptions {
  readonly job: AnyJob
  readonly filter: Filter
  readonly skipBadRecords: number
  /** Undefined if the input is named files. */
  readonly part: Part | undefined
}

/** Calls a job's `map` for the records of splits, and writes the emitted pairs. */
class FilterMapper {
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
