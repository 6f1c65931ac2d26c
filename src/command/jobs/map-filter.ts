/**
 * `quorate map` reads records and writes one line for each emitted pair.
 *
 * Invariants:
 * 1. Memory use is bounded by one chunk of the input plus the pairs that are buffered for combining.
 * 2. When the engine (such as Hadoop) says that the input starts in the middle of a CSV file, the first row is not
 *    mistaken for the header.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { RecordKind } from '../../mapreduce/api/data-formats.js'
import type { JobInput } from '../../mapreduce/api/input.js'
import { type AnyJob, type InputRecord, type JobKey, recordsOf } from '../../mapreduce/api/job.js'
import { entryHeader, RecordReader, readOptionsOf } from '../../mapreduce/formats/entries.js'
import type { ReadOptions } from '../../mapreduce/formats/entry.js'
import { countLineEnds } from '../../mapreduce/formats/record-position.js'
import { isPlain } from '../../mapreduce/formats/text-files.js'
import { resolvePosition } from '../../mapreduce/plan/input-position.js'
import type { HeldSplit } from '../../mapreduce/plan/splits.js'
import { requireCombined } from '../../mapreduce/shuffle/combined-pairs.js'
import { requireKey } from '../../mapreduce/shuffle/map-buffer.js'
import { checkedCopy } from '../../mapreduce/util/value-check.js'
import type { Command } from '../command.js'
import { Filter, failureAt, filterOptions, warn, withTemporaryDirectory } from './filter.js'
import { findJob } from './find-job.js'
import { inputOf, inputOptions } from './job-input.js'
import { encodeKey, encodeValue } from './pair-lines.js'
import { readLines } from './standard-streams.js'

/** The maximum number of keys whose values are buffered and combined before they are written. */
const maxBufferedKeys = 50_000
const splitBytes = 8 * 1024 * 1024

type Files = Extract<JobInput, { readonly kind: 'files' }>

export const map: Command = {
  usage: '<job> [<file>…] > pairs',
  summary: 'Maps standard input or files, as a Hadoop Streaming filter. <job> is as for quorate run.',
  options: { ...filterOptions, ...inputOptions },
  arguments: 1,
  more: true,
  examples: [
    'quorate map word-count < text | LC_ALL=C sort | quorate reduce word-count',
    'quorate map ./join.mjs orders.csv customers.csv | LC_ALL=C sort | quorate reduce ./join.mjs',
  ],
  async run([name, ...rest], cliOptions) {
    const { job, params, inputs } = await findJob(name!, rest, cliOptions['params'])
    const filter = new Filter(params)
    // These are the environment variables that Hadoop sets.
    const { mapreduce_map_input_file: path = 'standard input', mapreduce_map_input_start: start } = process.env
    if (
      inputs.length === 0 &&
      recordsOf(job.input, 'files') !== 'csv' &&
      !Object.keys(inputOptions).some((option) => cliOptions[option])
    ) {
      const kind = recordsOf(job.input ?? 'lines', 'items')
      return filter.run(() => mapAll(job, filter, kind, standardInputChunks(path, kind)))
    }
    const isFromMiddle = inputs.length === 0 && Number(start) > 0
    if (isFromMiddle && recordsOf(job.input, 'files') === 'csv' && cliOptions['columns'] === undefined)
      throw new InvalidArgumentError(`This part of ${path} has no header: name its columns with --columns`)
    const { 'header-line': _line, ...withoutHeader } = cliOptions
    const input = (await inputOf(
      inputs.length > 0 ? inputs : ['-'],
      isFromMiddle ? withoutHeader : cliOptions,
    )) as Files
    const stream = input.stream && Object.assign(input.stream, { path })
    return filter.run(() =>
      withTemporaryDirectory((directory) => mapFiles(job, filter, { ...input, stream }, directory)),
    )
  },
}

/** Reads the input as `quorate run` does. For that, standard input is first copied to a file. */
async function mapFiles(job: AnyJob, filter: Filter, input: Files, directory: string): Promise<void> {
  const { planFiles } = await import('../../mapreduce/plan/plan-files.js')
  const records = recordsOf(job.input, 'files')
  const options = { splitBytes, records, maxTasks: Number.POSITIVE_INFINITY, signal: new AbortController().signal }
  const { splits } = await planFiles(input.paths, undefined, options, { ...input, directory })
  await mapAll(job, filter, records, splits as HeldSplit[])
}

/** Yields standard input in chunks as it arrives. */
function* standardInputChunks(path: string, kind: RecordKind): Generator<HeldSplit> {
  let offset = 0
  let lines = 0
  for (const chunk of kind === 'whole' ? [Buffer.concat([...readLines()])] : readLines()) {
    if (offset === 0 && kind !== 'whole' && !isPlain(chunk))
      throw new InvalidArgumentError(
        'The input is compressed or in UTF-16: name its file, or pass - for standard input',
      )
    const entry = Buffer.concat([entryHeader(Buffer.from(path), offset, chunk.length), chunk])
    yield { kind: 'held', length: entry.length, read: async () => entry, linesBefore: async () => lines }
    lines += countLineEnds(chunk)
    offset += chunk.length
  }
}

async function mapAll(job: AnyJob, filter: Filter, kind: RecordKind, splits: Iterable<HeldSplit>): Promise<void> {
  const buffered = new Map<string, unknown>()
  const write = (text: string, value: unknown) => filter.output.write(`${text}\t${encodeValue(value, text)}\n`)
  const flushBuffered = () => {
    for (const [text, value] of buffered) write(text, value)
    buffered.clear()
  }
  const emit = (key: JobKey, value: unknown): void => {
    filter.checkNotFinished()
    requireKey(key, job.keys === 'bytes')
    const text = encodeKey(key)
    // Values are not combined if the job sorts them.
    if (job.combine === undefined || job.sortValues !== undefined) return write(text, value)
    const copy = checkedCopy(value, key)
    buffered.set(text, buffered.has(text) ? requireCombined(job.combine(buffered.get(text), copy, key), copy) : copy)
    if (buffered.size >= maxBufferedKeys) flushBuffered()
  }
  const context = { ...filter.context, emit }
  for (const split of splits)
    await eachRecord(split, kind, readOptionsOf(job, context.params), (record) => job.map(record, context))
  flushBuffered()
}

async function eachRecord(
  split: HeldSplit,
  kind: RecordKind,
  options: ReadOptions,
  map: (record: InputRecord) => unknown,
): Promise<void> {
  const onWarning = (text: string): void => warn(`${reader.positionOf(undefined)}: ${text}`)
  const reader = new RecordReader(await split.read(0, split.length), kind, onWarning, options)
  let current: InputRecord | undefined
  try {
    await reader.each((record) => {
      current = record
      return map(record)
    })
  } catch (cause) {
    const isInvalidRecord = cause instanceof InvalidArgumentError && cause.code === 'INVALID_RECORD'
    const position = (isInvalidRecord ? reader.positionOf(undefined) : undefined) ?? reader.positionOf(current)
    throw failureAt(position && (await resolvePosition(position, split)), cause, reader.guesses)
  }
}
