/**
 * `quorate map` and `quorate reduce`: the two halves of a job as filters, by the rules of Hadoop Streaming. So the same
 * job runs under Hadoop, under a batch scheduler, or with `sort` between them.
 *
 * Invariants:
 * 1. Memory is bounded by a record, and by what `map` holds back to combine.
 * 2. Input of `reduce` in which a key could come twice, because it is not sorted, is refused.
 * 3. Counters go to standard error, as Hadoop takes them.
 */
import { isBytes } from '../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { requireCombined } from '../mapreduce/combined-pairs.js'
import { entryHeader, RecordReader } from '../mapreduce/entries.js'
import type { AnyJob, InputRecord, JobKey, TaskContext } from '../mapreduce/job.js'
import { lateEmit } from '../mapreduce/stray-work.js'
import { isPlain } from '../mapreduce/text-files.js'
import type { Command } from './command.js'
import { findJob } from './find-job.js'
import { decodeKey, decodeValue, encodeKey, encodeValue } from './pair-lines.js'
import { LineWriter, readLines } from './standard-streams.js'

/** Keys whose values `map` combines before it writes them. */
const maxCombined = 50_000
const options = { params: 'JSON that the functions of the job get' }

/** What surrounds a call of the job's functions. */
class Filter {
  readonly output = new LineWriter()
  readonly context: TaskContext
  readonly #counters = new Map<string, number>()
  #isOver = false

  constructor(params: unknown) {
    // Hadoop's names for both.
    const { mapreduce_task_id: taskId = 'filter', mapreduce_task_attempt_id: attemptId = '' } = process.env
    this.context = {
      params,
      taskId,
      attempt: Number(/_(\d+)$/.exec(attemptId)?.[1] ?? 0) + 1,
      counter: (name) => ({
        add: (amount) => void this.#counters.set(name, (this.#counters.get(name) ?? 0) + amount),
      }),
    }
  }

  /** For each `emit`: once the output is written, it ends the process with an error. */
  refuseLate(): void {
    if (this.#isOver) throw new InvalidArgumentError(lateEmit, 'LATE_EMIT')
  }

  /** Resolves to the exit code. */
  async run(act: () => Promise<void>): Promise<number> {
    try {
      await act()
      this.#isOver = true
      this.output.flush()
    } catch (error) {
      if (this.output.isUnread) return 0
      throw error
    }
    for (const [name, sum] of this.#counters) process.stderr.write(`reporter:counter:quorate,${name},${sum}\n`)
    return 0
  }
}

function failureAt(place: string | undefined, cause: unknown): unknown {
  if (place === undefined) return cause
  return new InvalidArgumentError(`${place}: ${messageOf(cause)}`, 'TASK_FAILED', { cause })
}

function warn(text: string): void {
  process.stderr.write(`quorate: ${text}\n`)
}

async function jobOf(name: string, rest: readonly string[], params: string | undefined) {
  const { job, params: found, inputs } = await findJob(name, rest, params)
  if (inputs.length > 0) throw new InvalidArgumentError('a filter reads standard input, and no files')
  if (job.keys === 'bytes') throw new InvalidArgumentError(`${name} has keys of bytes, which are no text for a line`)
  if (job.sortValues !== undefined)
    throw new InvalidArgumentError(`${name} sorts the values of its keys, which lines do not carry: use quorate run`)
  return { job, filter: new Filter(found) }
}

export const map: Command = {
  usage: '<job> < input > pairs',
  summary: 'Maps the records of standard input: a filter, as Hadoop Streaming runs it. <job> as for quorate run.',
  options,
  arguments: 1,
  more: true,
  examples: ['quorate map word-count < text | LC_ALL=C sort | quorate reduce word-count'],
  async run([name, ...rest], { params }) {
    const { job, filter } = await jobOf(name!, rest, params)
    if (job.input === 'csv')
      throw new InvalidArgumentError(`${name} reads CSV, whose header a filter may not see: use quorate run`)
    return filter.run(() => mapAll(job, filter))
  },
}

async function mapAll(job: AnyJob, filter: Filter): Promise<void> {
  const { output, context } = filter
  const held = new Map<string, unknown>()
  const write = (key: string, value: unknown) => output.write(`${encodeKey(key)}\t${encodeValue(value)}\n`)
  const writeHeld = () => {
    for (const [key, value] of held) write(key, value)
    held.clear()
  }
  const emit = (key: JobKey, value: unknown): void => {
    filter.refuseLate()
    if (typeof key !== 'string') throw new InvalidArgumentError('emit: the key must be text', 'INVALID_KEY')
    if (job.combine === undefined) return write(key, value)
    held.set(key, held.has(key) ? requireCombined(job.combine(held.get(key), value, key), value) : value)
    if (held.size >= maxCombined) writeHeld()
  }
  const key = Buffer.from(process.env['mapreduce_map_input_file'] ?? 'standard input')
  let offset = 0
  let linesBefore = 0
  const lines = job.input === 'files' ? [Buffer.concat([...readLines()])] : readLines()
  const kind = job.input === 'files' ? 'whole' : job.input === 'json' ? 'json' : 'lines'
  for (const piece of lines) {
    if (offset === 0 && kind !== 'whole' && !isPlain(piece))
      throw new InvalidArgumentError('the input is packed or in UTF-16: put zcat or iconv before the filter')
    const placeOf = (record?: InputRecord): string | undefined =>
      reader
        .placeOf(record)
        ?.replace(/ \(line (\d+) after byte \d+\)/, (_all, line) => `:${linesBefore + Number(line)}`)
    const entry = Buffer.concat([entryHeader(key, offset, piece.length), piece])
    const reader = new RecordReader(entry, kind, (text) => warn(`${placeOf()}: ${text}`))
    let current: InputRecord | undefined
    try {
      await reader.each((record) => {
        current = record
        return job.map(record, { ...context, emit })
      })
    } catch (cause) {
      const isNoRecord = cause instanceof InvalidArgumentError && cause.code === 'INVALID_RECORD'
      throw failureAt((isNoRecord ? placeOf() : undefined) ?? placeOf(current), cause)
    }
    for (let at = piece.indexOf(10); at >= 0; at = piece.indexOf(10, at + 1)) linesBefore++
    offset += piece.length
  }
  writeHeld()
}

export const reduce: Command = {
  usage: '<job> < sorted-pairs > result',
  summary: 'Reduces the sorted pairs of standard input: a filter, as Hadoop Streaming runs it.',
  options,
  arguments: 1,
  more: true,
  examples: ['quorate map word-count < text | LC_ALL=C sort | quorate reduce word-count'],
  async run([name, ...rest], { params }) {
    const { job, filter } = await jobOf(name!, rest, params)
    return filter.run(() => reduceAll(job, filter))
  },
}

async function reduceAll(job: AnyJob, filter: Filter): Promise<void> {
  const { output, context } = filter
  const { jsonWriter } = await import('../mapreduce/task.js')
  const toJson = jsonWriter(warn)
  // As `quorate run` writes it.
  const emit = (key: JobKey, value: unknown): void => {
    filter.refuseLate()
    if (job.format !== undefined) return output.write(job.format(key, value))
    const text = typeof value === 'string' ? value : isBytes(value) ? Buffer.from(value).toString() : toJson(key, value)
    output.write(`${encodeKey(`${key}`)}\t${encodeKey(text)}\n`)
  }
  const pairs = new SortedPairs()
  while (pairs.key !== undefined) {
    const { key } = pairs
    try {
      const result: unknown = await job.reduce(decodeKey(key), new Values(pairs), { ...context, emit })
      if (result !== undefined) emit(decodeKey(key), result)
    } catch (cause) {
      throw failureAt(`key ${JSON.stringify(decodeKey(key))}`, cause)
    }
    // What it did not want to see.
    while (pairs.key === key) pairs.next()
  }
}

/** The values of the present key, by the rules of those that a reduce task gives. */
class Values implements IterableIterator<unknown> {
  readonly #values: Iterator<unknown>
  #isRead = false

  constructor(pairs: SortedPairs) {
    this.#values = pairs.values()
  }

  get [Symbol.toStringTag](): string {
    return 'Values'
  }

  [Symbol.iterator](): this {
    if (this.#isRead)
      throw new InvalidArgumentError('the values of a key can be read once: `const all = [...values]` keeps them')
    return this
  }

  next(): IteratorResult<unknown> {
    const next = this.#values.next()
    this.#isRead = next.done === true
    return next
  }
}

/** The pairs of standard input, one at a time. */
class SortedPairs {
  readonly #lines = splitLines()
  /** As it stands in the line; undefined at the end. */
  key: string | undefined
  #value = ''
  #line = ''

  constructor() {
    this.next()
  }

  next(): void {
    const { value: line } = this.#lines.next()
    if (line === undefined) {
      this.key = undefined
      return
    }
    const tab = line.indexOf('\t')
    if (tab < 0) throw new InvalidArgumentError(`a line without a tab: ${line.slice(0, 100)}`, 'INVALID_RECORD')
    const key = line.slice(0, tab)
    // Hadoop sorts by keys, `sort` by whole lines.
    if (this.key !== undefined && key !== this.key && isBefore(key, this.key) && isBefore(line, this.#line))
      throw new InvalidArgumentError(
        `the input is not sorted by bytes, as LC_ALL=C sort does: ${key.slice(0, 100)} after ${this.key.slice(0, 100)}`,
        'INVALID_RECORD',
      )
    this.key = key
    this.#value = line.slice(tab + 1)
    this.#line = line
  }

  /** Of the present key, each once. */
  *values(): Generator<unknown> {
    const { key } = this
    while (this.key === key && key !== undefined) {
      const value = decodeValue(this.#value)
      this.next()
      yield value
    }
  }
}

function* splitLines(): Generator<string, undefined> {
  for (const piece of readLines()) {
    const lines = piece.toString().split('\n')
    if (lines.at(-1) === '') lines.pop()
    yield* lines
  }
  return undefined
}

/** In the order of their bytes. */
function isBefore(one: string, other: string): boolean {
  return Buffer.compare(Buffer.from(one), Buffer.from(other)) < 0
}
