/**
 * `quorate map`: records in, a line for each pair out.
 *
 * Invariants:
 * 1. Memory is bounded by a piece of the input, and by what is held back to combine.
 * 2. A row from the middle of a CSV file is not taken for its header, where the engine says that it is from there.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { RecordKind } from '../../mapreduce/api/data-formats.js'
import type { JobInput } from '../../mapreduce/api/input.js'
import { type AnyJob, type InputRecord, type JobKey, recordsOf } from '../../mapreduce/api/job.js'
import { entryHeader, RecordReader } from '../../mapreduce/formats/entries.js'
import { isPlain } from '../../mapreduce/formats/text-files.js'
import { completePlace } from '../../mapreduce/plan/input-position.js'
import type { HeldSplit } from '../../mapreduce/plan/splits.js'
import { requireCombined } from '../../mapreduce/shuffle/combined-pairs.js'
import { requireKey } from '../../mapreduce/shuffle/map-buffer.js'
import type { Command } from '../command.js'
import { Filter, failureAt, filterOptions, warn, withTemporaryFolder } from './filter.js'
import { findJob } from './find-job.js'
import { inputOf, inputOptions } from './job-input.js'
import { encodeKey, encodeValue } from './pair-lines.js'
import { readLines } from './standard-streams.js'

/** Keys whose values are combined before they are written. */
const maxCombined = 50_000
const splitBytes = 8 * 1024 * 1024

type Files = Extract<JobInput, { readonly kind: 'files' }>

export const map: Command = {
  usage: '<job> [<file>…] > pairs',
  summary: 'Maps standard input, or files: a filter, as Hadoop Streaming runs it. <job> as for quorate run.',
  options: { ...filterOptions, ...inputOptions },
  arguments: 1,
  more: true,
  examples: [
    'quorate map word-count < text | LC_ALL=C sort | quorate reduce word-count',
    'quorate map ./join.mjs orders.csv customers.csv | LC_ALL=C sort | quorate reduce ./join.mjs',
  ],
  async run([name, ...rest], given) {
    const { job, params, inputs } = await findJob(name!, rest, given['params'])
    const filter = new Filter(params)
    // Hadoop's names for both.
    const { mapreduce_map_input_file: path = 'standard input', mapreduce_map_input_start: start } = process.env
    if (inputs.length === 0 && job.input !== 'csv' && !Object.keys(inputOptions).some((option) => given[option])) {
      const kind = job.input === 'files' ? 'whole' : (job.input ?? 'lines')
      return filter.run(() => mapAll(job, filter, kind, piecesOfInput(path, kind)))
    }
    const isFromMiddle = inputs.length === 0 && Number(start) > 0
    if (isFromMiddle && job.input === 'csv' && given['columns'] === undefined)
      throw new InvalidArgumentError(`this part of ${path} has no header: name its columns with --columns`)
    const { 'header-line': _line, ...withoutHeader } = given
    const input = (await inputOf(inputs.length > 0 ? inputs : ['-'], isFromMiddle ? withoutHeader : given)) as Files
    const stream = input.stream && Object.assign(input.stream, { path })
    return filter.run(() => withTemporaryFolder((folder) => mapFiles(job, filter, { ...input, stream }, folder)))
  },
}

/** Reads as `quorate run` does. Standard input is written to a file for that. */
async function mapFiles(job: AnyJob, filter: Filter, input: Files, folder: string): Promise<void> {
  const { planFiles } = await import('../../mapreduce/plan/plan-files.js')
  const records = recordsOf(job.input, 'files')
  const options = { splitBytes, records, maxTasks: Number.POSITIVE_INFINITY, signal: new AbortController().signal }
  const { splits } = await planFiles(input.paths, undefined, options, { ...input, folder })
  await mapAll(job, filter, records, splits as HeldSplit[])
}

/** Standard input as it comes. */
function* piecesOfInput(path: string, kind: RecordKind): Generator<HeldSplit> {
  let offset = 0
  let lines = 0
  for (const piece of kind === 'whole' ? [Buffer.concat([...readLines()])] : readLines()) {
    if (offset === 0 && kind !== 'whole' && !isPlain(piece))
      throw new InvalidArgumentError('the input is packed or in UTF-16: name its file, or - for standard input')
    const entry = Buffer.concat([entryHeader(Buffer.from(path), offset, piece.length), piece])
    yield { kind: 'held', length: entry.length, read: async () => entry, linesBefore: async () => lines }
    for (let at = piece.indexOf(10); at >= 0; at = piece.indexOf(10, at + 1)) lines++
    offset += piece.length
  }
}

async function mapAll(job: AnyJob, filter: Filter, kind: RecordKind, splits: Iterable<HeldSplit>): Promise<void> {
  const held = new Map<string, unknown>()
  const write = (text: string, value: unknown) => filter.output.write(`${text}\t${encodeValue(value)}\n`)
  const writeHeld = () => {
    for (const [text, value] of held) write(text, value)
    held.clear()
  }
  const emit = (key: JobKey, value: unknown): void => {
    filter.refuseLate()
    requireKey(key, job.keys === 'bytes')
    const text = encodeKey(key)
    // Values that are to be sorted must stay apart.
    if (job.combine === undefined || job.sortValues !== undefined) return write(text, value)
    held.set(text, held.has(text) ? requireCombined(job.combine(held.get(text), value, key), value) : value)
    if (held.size >= maxCombined) writeHeld()
  }
  const context = { ...filter.context, emit }
  for (const split of splits) await eachRecord(split, kind, (record) => job.map(record, context))
  writeHeld()
}

async function eachRecord(split: HeldSplit, kind: RecordKind, map: (record: InputRecord) => unknown): Promise<void> {
  const tell = (text: string): void => warn(`${reader.placeOf(undefined)}: ${text}`)
  const reader = new RecordReader(await split.read(0, split.length), kind, tell)
  let current: InputRecord | undefined
  try {
    await reader.each((record) => {
      current = record
      return map(record)
    })
  } catch (cause) {
    const isNoRecord = cause instanceof InvalidArgumentError && cause.code === 'INVALID_RECORD'
    const place = (isNoRecord ? reader.placeOf(undefined) : undefined) ?? reader.placeOf(current)
    throw failureAt(place && (await completePlace(place, split)), cause)
  }
}
