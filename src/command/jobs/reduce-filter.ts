/**
 * `quorate reduce`: sorted lines of pairs in, the result out.
 *
 * Invariants:
 * 1. The values of a key are never in memory as a whole.
 * 2. Input in which a key could come twice, because it is not sorted, is refused.
 */
import { isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { AnyJob, JobKey } from '../../mapreduce/api/job.js'
import { ValuesOnce } from '../../mapreduce/shuffle/merge.js'
import { asText } from '../../mapreduce/util/value-codec.js'
import type { Command } from '../command.js'
import { Filter, failureAt, filterOptions, warn, withTemporaryFolder } from './filter.js'
import { findJob } from './find-job.js'
import { decodeKey, decodeValue, encodeKey } from './pair-lines.js'
import { type Group, sortValues } from './sort-values.js'
import { readLines } from './standard-streams.js'

export const reduce: Command = {
  usage: '<job> < sorted-pairs > result',
  summary: 'Reduces the sorted pairs of standard input: a filter, as Hadoop Streaming runs it.',
  options: filterOptions,
  arguments: 1,
  more: true,
  examples: ['quorate map word-count < text | LC_ALL=C sort | quorate reduce word-count'],
  async run([name, ...rest], given) {
    const { job, params, inputs } = await findJob(name!, rest, given['params'])
    if (inputs.length > 0) throw new InvalidArgumentError('reduce reads standard input, and no files')
    const filter = new Filter(params)
    const groups = groupsOfInput(job)
    if (job.sortValues === undefined) return filter.run(() => reduceAll(job, filter, groups))
    return filter.run(() => withTemporaryFolder((folder) => reduceAll(job, filter, sortValues(job, groups, folder))))
  },
}

async function reduceAll(job: AnyJob, filter: Filter, groups: Iterable<Group>): Promise<void> {
  const { output, context } = filter
  const { jsonWriter } = await import('../../mapreduce/task/task.js')
  const toJson = jsonWriter(warn)
  // As `quorate run` writes it.
  const emit = (key: JobKey, value: unknown): void => {
    filter.refuseLate()
    if (job.format !== undefined) return output.write(job.format(key, value))
    const text = typeof value === 'string' || isBytes(value) ? asText(value) : toJson(key, value)
    output.write(`${encodeKey(asText(key))}\t${encodeKey(text)}\n`)
  }
  for (const [key, values] of groups) {
    try {
      const result: unknown = await job.reduce(key, values, { ...context, emit })
      if (result !== undefined) emit(key, result)
    } catch (cause) {
      throw failureAt(`key ${JSON.stringify(asText(key))}`, cause)
    }
  }
}

function* groupsOfInput({ keys }: AnyJob): Generator<Group> {
  const pairs = new SortedPairs()
  while (pairs.key !== undefined) {
    const { key } = pairs
    yield [decodeKey(key, keys), new ValuesOnce(pairs.values())]
    // What `reduce` did not want to see.
    while (pairs.key === key) pairs.next()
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
