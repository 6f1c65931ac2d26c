/**
 * `quorate reduce` reads sorted lines of pairs and writes the job's result.
 *
 * Invariants:
 * 1. The values of a key are never all in memory at once.
 * 2. Unsorted input, in which a key could be reduced twice, is rejected.
 */
import { isUtf8 } from 'node:buffer'
import { InvalidArgumentError } from '../../base/errors.js'
import type { AnyJob, JobKey } from '../../mapreduce/api/job.js'
import { ValuesOnce } from '../../mapreduce/shuffle/merge.js'
import { lineFormatter } from '../../mapreduce/task/pair-writers.js'
import { quote } from '../../mapreduce/util/raw-text.js'
import type { Command } from '../command.js'
import { Filter, failureAt, filterOptions, withTemporaryDirectory } from './filter.js'
import { findJob } from './find-job.js'
import { decodeKey, decodeValue } from './pair-lines.js'
import { type Group, sortValues } from './sort-values.js'
import { readLines } from './standard-streams.js'

export const reduce: Command = {
  usage: '<job> < sorted-pairs > result',
  summary: 'Reduces sorted pairs from standard input, as a Hadoop Streaming filter.',
  options: filterOptions,
  arguments: 1,
  more: true,
  examples: ['quorate map word-count < text | LC_ALL=C sort | quorate reduce word-count'],
  async run([name, ...rest], cliOptions) {
    const { job, params, inputs } = await findJob(name!, rest, cliOptions['params'])
    if (inputs.length > 0)
      throw new InvalidArgumentError(`Unexpected argument "${inputs[0]}": reduce reads only standard input`)
    const filter = new Filter(params)
    const groups = groupsOfInput(job)
    if (job.sortValues === undefined) return filter.run(() => reduceAll(job, filter, groups))
    return filter.run(() =>
      withTemporaryDirectory((directory) => reduceAll(job, filter, sortValues(job, groups, directory))),
    )
  },
}

async function reduceAll(job: AnyJob, filter: Filter, groups: Iterable<Group>): Promise<void> {
  const { output, context } = filter
  // The output has the same format as that of `quorate run`.
  const write = lineFormatter(job, 'tsv', (text) => output.write(text))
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

function* groupsOfInput({ keys }: AnyJob): Generator<Group> {
  const pairs = new SortedPairs()
  while (pairs.key !== undefined) {
    const { key } = pairs
    yield [decodeKey(key, keys), new ValuesOnce(pairs.values())]
    // Skip the values that `reduce` did not consume.
    while (pairs.key === key) pairs.next()
  }
}

/** A cursor over the pairs on standard input. */
class SortedPairs {
  readonly #lines = splitLines()
  /** The current key, still encoded. Undefined at the end of the input. */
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
    if (tab < 0)
      throw new InvalidArgumentError(
        `Expected a tab between the key and the value, got the line "${line.slice(0, 100)}"`,
        'INVALID_RECORD',
      )
    const key = line.slice(0, tab)
    // Hadoop sorts by key and `sort` by the whole line, so either order is accepted.
    if (this.key !== undefined && key !== this.key && isBefore(key, this.key) && isBefore(line, this.#line))
      throw new InvalidArgumentError(
        `The input is not sorted by bytes: "${key.slice(0, 100)}" comes after "${this.key.slice(0, 100)}". Sort it with LC_ALL=C sort`,
        'INVALID_RECORD',
      )
    this.key = key
    this.#value = line.slice(tab + 1)
    this.#line = line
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

function* splitLines(): Generator<string, undefined> {
  for (const chunk of readLines()) {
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

/** Compares two strings by their UTF-8 bytes. */
function isBefore(left: string, right: string): boolean {
  return Buffer.compare(Buffer.from(left), Buffer.from(right)) < 0
}
