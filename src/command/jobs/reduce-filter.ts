/**
 * `quorate reduce` reads sorted lines of pairs and writes the job's result.
 *
 * Invariants:
 * 1. The values of a key are never all in memory at once.
 * 2. All keys of the input ascend in one and the same order, so no key is reduced twice. Other input is rejected.
 */
import { isUtf8 } from 'node:buffer'
import { InvalidArgumentError } from '../../base/errors.js'
import type { AnyJob, JobKey } from '../../mapreduce/api/job.js'
import { ValuesOnce } from '../../mapreduce/shuffle/merge.js'
import { lineFormatter } from '../../mapreduce/task/pair-writers.js'
import { withTableFormat } from '../../mapreduce/task/table-format.js'
import { compareTextByBytes } from '../../mapreduce/util/key-order.js'
import { quote } from '../../mapreduce/util/raw-text.js'
import type { Command } from '../command.js'
import { Filter, failureAt, filterOptions, withTemporaryDirectory } from './filter.js'
import { findJob } from './find-job.js'
import { decodeKey, decodeValue } from './pair-lines.js'
import { type Group, sortValues } from './sort-values.js'
import { readLines } from './standard-streams.js'

const formats = ['tsv', 'csv', 'json', 'text'] as const
type Format = (typeof formats)[number]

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
  summary: 'Reduces the sorted output of quorate map, from standard input.',
  options: { ...filterOptions, format: 'the format of the result: tsv (default), csv, json or text' },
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
    return filter.run(() => reduceLines(job, filter, format, readLines()))
  },
}

/** Reduces the pairs in chunks of whole lines. */
export function reduceLines(job: AnyJob, filter: Filter, format: Format, chunks: Iterable<Buffer>): Promise<void> {
  const groups = groupsOf(job, filter, chunks)
  if (job.sortValues === undefined) return reduceAll(job, filter, format, groups)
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
  for (const [key, values] of groups) {
    try {
      const result: unknown = await job.reduce(key, values, { ...context, emit })
      if (result !== undefined) emit(key, result)
    } catch (cause) {
      throw failureAt(`key ${quote(key)}`, cause)
    }
  }
}

function* groupsOf(job: AnyJob, filter: Filter, chunks: Iterable<Buffer>): Generator<Group> {
  const pairs = new SortedPairs(splitLines(chunks))
  // Sorting the values also sorts the keys again.
  let checksOrder = job.sorted === true && job.sortValues === undefined
  let previous = ''
  while (pairs.key !== undefined) {
    const { key } = pairs
    const decoded = decodeKey(key, job.keys)
    if (checksOrder && typeof decoded === 'string') {
      checksOrder = compareTextByBytes(previous, decoded) <= 0
      if (!checksOrder)
        filter.warn(
          `The result is not in byte order, as that of quorate run is: ${quote(decoded)} comes after ${quote(previous)}`,
        )
      previous = decoded
    }
    yield [decoded, new ValuesOnce(pairs.values())]
    // Skip the values that `reduce` did not consume.
    while (pairs.key === key) pairs.next()
  }
}

/** A cursor over the pairs of the input. */
class SortedPairs {
  readonly #lines: Iterator<string, undefined>
  /** The orders that the keys so far are in. */
  #orders = orders
  /** The current key, still encoded. Undefined at the end of the input. */
  key: string | undefined
  #value = ''

  constructor(lines: Iterator<string, undefined>) {
    this.#lines = lines
    this.next()
  }

  next(): void {
    const { value: line } = this.#lines.next()
    if (line === undefined) {
      this.key = undefined
      return
    }
    const tab = line.indexOf('\t')
    if (tab < 0)
      throw new InvalidArgumentError(
        `Expected a tab between the key and the value, got the line "${line.slice(0, 100)}"`,
        'INVALID_RECORD',
      )
    const key = line.slice(0, tab)
    if (this.key !== undefined && key !== this.key) this.#checkOrder(this.key, key)
    this.key = key
    this.#value = line.slice(tab + 1)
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
      const value = decodeValue(this.#value)
      this.next()
      yield value
    }
  }
}

function* splitLines(chunks: Iterable<Buffer>): Generator<string, undefined> {
  for (const chunk of chunks) {
    if (!isUtf8(chunk))
      throw new InvalidArgumentError(
        'Expected the output of `quorate map`, got a line that is not UTF-8: convert the input, as with iconv',
        'INVALID_RECORD',
      )
    const lines = chunk.toString().split('\n')
    if (lines.at(-1) === '') lines.pop()
    yield* lines
  }
  return undefined
}
