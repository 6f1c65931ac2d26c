/**
 * `quorate reduce` reads sorted lines of pairs and writes the job's result.
 *
 * Invariants:
 * 1. The values of a key are never all in memory at once.
 * 2. All keys of the input ascend in one and the same order, so no key is reduced twice. Other input is rejected.
 * 3. The result of a `sorted` job is in the byte order of its keys, whichever order the input has.
 */

import { isUtf8 } from 'node:buffer'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { quote } from '../../base/values/raw-text.js'
import { skippedCounter } from '../../mapreduce/api/counters.js'
import type { AnyJob, JobKey } from '../../mapreduce/api/job.js'
import { longLineMessage } from '../../mapreduce/formats/long-line.js'
import { formatPosition } from '../../mapreduce/formats/record-position.js'
import {
  adviseNodeOptions,
  heapExcess,
  jsonExcess,
  safeBytes,
  stringBytes,
} from '../../mapreduce/formats/record-size.js'
import { ExternalSort } from '../../mapreduce/shuffle/external-sort.js'
import { SortedGroups } from '../../mapreduce/shuffle/sorted-values.js'
import { type Group, groupsOf, reduceGroups } from '../../mapreduce/task/group-loop.js'
import { lineFormatter } from '../../mapreduce/task/pair-writers.js'
import { withTableFormat } from '../../mapreduce/task/table-format.js'
import { compareTextByBytes } from '../../mapreduce/util/key-order.js'
import type { Command } from '../command.js'
import { integerOption } from '../options.js'
import { Filter, failureAt, filterOptions, withTemporaryDirectory } from './filter.js'
import { findJob } from './find-job.js'
import { decodeKey, decodeValue } from './pair-lines.js'
import { type LongLine, readLines } from './standard-streams.js'

const formats = ['tsv', 'csv', 'json', 'text'] as const
type Format = (typeof formats)[number]

type Chunks = Iterable<Buffer | LongLine>
/** A line as a string, or the start of one that cannot be decoded. */
type Line = string | { readonly head: Buffer; readonly problem: string }

type Order = (left: string, right: string) => boolean

/**
 * The orders in which sorters put keys. `sort` compares UTF-8 bytes, and Java and JavaScript compare UTF-16 code units.
 * A sorter that compares whole lines also sees the tab after the key.
 */
const orders: readonly Order[] = [
  (left, right) => compareTextByBytes(left, right) < 0,
  (left, right) => compareTextByBytes(`${left}\t`, `${right}\t`) < 0,
  (left, right) => left < right,
  (left, right) => `${left}\t` < `${right}\t`,
]

export const reduce: Command = {
  usage: '<job> < sorted-pairs > result',
  options: {
    ...filterOptions,
    format: 'the format of the result: tsv (default), csv, json or text',
    'skip-bad-records': 'skip up to this many lines that cannot be read as pairs',
  },
  arguments: 1,
  more: true,
  examples: ['quorate map word-count < text | LC_ALL=C sort | quorate reduce word-count --format csv'],
  async run([name, ...rest], cliOptions) {
    const format = formats.find((each) => each === (cliOptions['format'] ?? 'tsv'))
    if (format === undefined)
      throw new InvalidArgumentError(`Expected --format to be tsv, csv, json or text, got "${cliOptions['format']}"`)
    const { job, params, inputs } = await findJob(name!, rest, cliOptions['params'])
    if (inputs.length > 0)
      throw new InvalidArgumentError(`Unexpected argument "${inputs[0]}": reduce reads only standard input`)
    const filter = new Filter(params)
    // CSV is refused for such a job.
    if (job.format !== undefined && cliOptions['format'] !== undefined && format !== 'csv')
      filter.warn(`--format has no effect, because the job ${job.name} formats its own output`)
    const maxSkipped = integerOption(cliOptions, 'skip-bad-records')
    adviseNodeOptions()
    return filter.runAlone(() => reduceLines(job, filter, format, readLines(), maxSkipped))
  },
}

/** Reduces the pairs in chunks of whole lines. */
export function reduceLines(
  job: AnyJob,
  filter: Filter,
  format: Format,
  chunks: Chunks,
  maxSkipped = 0,
): Promise<void> {
  const groups = readGroups(job, filter, chunks, maxSkipped)
  // A sorter sees the escapes of a key instead of its bytes, and knows nothing of `sortValues`.
  if (job.sortValues === undefined && !job.sorted) return reduceAll(job, filter, format, groups)
  return withTemporaryDirectory((directory) => reduceAll(job, filter, format, sortValues(job, groups, directory)))
}

async function reduceAll(job: AnyJob, filter: Filter, format: Format, groups: Iterable<Group>): Promise<void> {
  const { context } = filter
  const output = format === 'text' ? 'lines' : format
  const writeText = (text: string | Uint8Array): void => filter.output.write(text)
  const write = lineFormatter(withTableFormat({ job, params: context.params, output }, writeText), output, writeText)
  const emit = (key: JobKey, value: unknown): void => {
    filter.checkNotFinished()
    write(key, value)
  }
  await reduceGroups(job, groups, { ...context, emit }, (key, cause) => failureAt(`key ${quote(key)}`, cause))
}

function* readGroups(job: AnyJob, filter: Filter, chunks: Chunks, maxSkipped: number): Generator<Group> {
  const pairs = new SortedPairs(splitLines(chunks), filter, maxSkipped)
  while (pairs.key !== undefined) {
    const { key } = pairs
    yield [decodeKey(key, job.keys), pairs.values()]
    // Skip the values that `reduce` did not consume.
    while (pairs.key === key) pairs.next()
  }
}

const skipped = Symbol('skipped')

/** A cursor over the pairs of the input. */
class SortedPairs {
  readonly #lines: Iterator<Line, undefined>
  readonly #filter: Filter
  #skipsLeft: number
  #lineNumber = 0
  /** The orders that the keys so far are in. */
  #orders = orders
  /** The current key, still encoded. Undefined at the end of the input. */
  key: string | undefined
  #value = ''

  constructor(lines: Iterator<Line, undefined>, filter: Filter, maxSkipped: number) {
    this.#lines = lines
    this.#filter = filter
    this.#skipsLeft = maxSkipped
    this.next()
  }

  next(): void {
    for (let line = this.#lines.next().value; line !== undefined; line = this.#lines.next().value) {
      this.#lineNumber++
      if (typeof line !== 'string') this.#reject(line.head.toString('utf8', 0, 500), line.problem)
      else if (this.#accept(line)) return
    }
    this.key = undefined
  }

  #accept(line: string): boolean {
    const tab = line.indexOf('\t')
    if (tab < 0) return this.#reject(line, 'Expected a tab between the key and the value')
    const key = line.slice(0, tab)
    this.#value = line.slice(tab + 1)
    // A value is skipped before its key is seen, so that `reduce` never gets a key without values.
    if (this.#skipsLeft > 0 && this.#decode(key) === skipped) return false
    if (this.key !== undefined && key !== this.key) this.#checkOrder(this.key, key)
    this.key = key
    return true
  }

  #decode(key: string): unknown {
    try {
      return decodeValue(this.#value)
    } catch (error) {
      this.#reject(`${key.slice(0, 500)}\t${this.#value.slice(0, 500)}`, messageOf(error))
      return skipped
    }
  }

  /** Skips the current line if the limit allows it, and throws otherwise. */
  #reject(text: string, problem: string): false {
    const message = `${formatPosition({ key: 'standard input', line: this.#lineNumber, text })}: ${problem}`
    if (this.#skipsLeft-- <= 0) throw new InvalidArgumentError(message, 'INVALID_RECORD')
    this.#filter.context.counter(skippedCounter).add(1)
    this.#filter.warn(`Skipped ${message}`)
    return false
  }

  #checkOrder(previous: string, key: string): void {
    const remaining = this.#orders.filter((isBefore) => isBefore(previous, key))
    if (remaining.length === 0)
      throw new InvalidArgumentError(
        `The input is not sorted by bytes: "${key.slice(0, 100)}" comes after "${previous.slice(0, 100)}". Sort it with LC_ALL=C sort`,
        'INVALID_RECORD',
      )
    this.#orders = remaining
  }

  /** Consumes and yields the values of the current key. */
  *values(): Generator<unknown> {
    const { key } = this
    while (this.key === key && key !== undefined) {
      const value = this.#decode(key)
      this.next()
      yield value
    }
  }
}

/** Returns the reason why a line cannot be decoded, if there is one. */
function problemOf(line: Buffer): string | undefined {
  if (!isUtf8(line))
    return 'Expected the output of `quorate map`, got a line that is not UTF-8: convert the input, as with iconv'
  return (
    heapExcess(`the line of ${line.length} bytes`, stringBytes(line)) ?? jsonExcess(line.subarray(line.indexOf(9) + 1))
  )
}

function* splitLines(chunks: Chunks): Generator<Line, undefined> {
  for (const chunk of chunks) {
    if ('head' in chunk) yield { head: chunk.head, problem: longLineMessage }
    else if (chunk.length <= safeBytes && isUtf8(chunk)) {
      const lines = chunk.toString().split('\n')
      if (lines.at(-1) === '') lines.pop()
      yield* lines
    } else
      for (let start = 0, end = 0; start < chunk.length; start = end) {
        end = chunk.indexOf(10, start) + 1 || chunk.length + 1
        const head = chunk.subarray(start, end - 1)
        const problem = problemOf(head)
        yield problem === undefined ? head.toString() : { head, problem }
      }
  }
  return undefined
}

/** Sorts the keys by their bytes, and the values of each key by the job's `sortValues`, in bounded memory. */
export function* sortValues(
  job: AnyJob,
  groups: Iterable<readonly [key: JobKey, values: Iterable<unknown>]>,
  directory: string,
  memoryBytes?: number,
): Generator<Group> {
  const sort = new ExternalSort(job, directory, memoryBytes)
  try {
    for (const [key, values] of groups) for (const value of values) sort.add(key, value)
    yield* groupsOf(job, job.sortValues === undefined ? sort.groups() : new SortedGroups(sort.groups()))
  } finally {
    sort.close()
  }
}
