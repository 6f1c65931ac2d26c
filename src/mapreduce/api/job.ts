/**
 * What a job is: the functions that a user writes, the contexts that they are called with, and `defineJob`, which
 * checks them. A job lives in a module of its own as the default export, because worker threads and other nodes can
 * load a module by its registered name but never a closure.
 *
 * Invariants:
 * 1. Nothing here runs user code: definitions are only checked.
 * 2. Keys are text or bytes for the whole job, never both, and everywhere ordered by their UTF-8 (or own) bytes.
 */
import { types } from 'node:util'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { checkPart, partTable } from '../../base/options/options.js'
import type { RecordKind } from './data-formats.js'

/** What a job emits as keys and gets in `reduce`: a string, or bytes when the job says `keys: 'bytes'`. */
export type JobKey = string | Uint8Array

/** One piece of input: a line, a whole file, a key of the KV store with its value, or an item of a list. */
export interface InputRecord {
  /** Where it comes from: the file's path, the key in the store as text, or the item's position in the list. */
  readonly key: string
  /** The key's own bytes. */
  readonly keyBytes: Uint8Array
  /** The content as text (invalid UTF-8 becomes U+FFFD). A line comes without its line end. */
  readonly text: string
  /** The content as bytes. */
  readonly bytes: Uint8Array
  /** Where the content begins within its file (unpacked and as UTF-8), in bytes; 0 for what is not a line. */
  readonly offset: number
  /**
   * With `input: 'csv'` the cells by the names in the header, as text; with `input: 'json'` the value; of `fromJob` the
   * value as the job before gave it.
   */
  // biome-ignore lint/suspicious/noExplicitAny: what is in a file is known to the job's author alone.
  readonly value?: any
}

/** A named sum over the whole job. Only attempts whose result was used count. */
export interface Counter {
  add(amount: number): void
}

export interface TaskContext<Params = unknown> {
  /** The plain data that the caller gave as `params`. */
  readonly params: Params
  /** `map-3`, `reduce-0`. */
  readonly taskId: string
  /** 1 for the first try of this task. */
  readonly attempt: number
  /** The counter of that name; made when it is first asked for. At most 1,000 names in a job. */
  counter(name: string): Counter
}

export interface MapContext<Key extends JobKey, Value, Params = unknown> extends TaskContext<Params> {
  /**
   * Hands a pair to the reduce of its key. Values are what MessagePack carries: null, booleans, numbers, text, bytes,
   * arrays and plain objects of these.
   */
  readonly emit: (key: Key, value: Value) => void
}

export interface ReduceContext<Key extends JobKey, Out, Params = unknown> extends TaskContext<Params> {
  /**
   * Adds a pair to the output, beside or instead of a returned value. Pairs stand in the output in the order emitted.
   */
  readonly emit: (key: Key, value: Out) => void
}

/** The functions of a job. */
export interface JobDefinition<Key extends JobKey = string, Value = unknown, Out = Value, Params = unknown> {
  /** Must be the name under which nodes register the module. */
  readonly name: string
  /**
   * What one record is: a line, a whole file, a row of a CSV file, or a value of JSON Lines. Default: lines for files;
   * values of a store and items of a list come whole.
   */
  readonly input?: 'lines' | 'files' | 'csv' | 'json'
  /** Whether keys are text (default) or bytes. */
  readonly keys?: Key extends Uint8Array ? 'bytes' : 'text'
  /**
   * Called for each record of the input; emits pairs. May be asynchronous. Runs at least once for each record, once
   * when nothing fails.
   */
  map(record: InputRecord, context: MapContext<Key, Value, Params>): void | Promise<void>
  /**
   * Joins two values of a key before they travel; must be associative, and is called any number of times, in the order
   * of the emits. The largest single saving for sums, counts and the like.
   */
  combine?(left: Value, right: Value, key: Key): Value
  /**
   * Puts the values of a key in order for `reduce`: by the number or text that this gives for each, and where that is
   * the same in the order of the input. Numbers come before text, and text is in the order of its UTF-8 bytes.
   * `combine` joins only values with the same.
   */
  sortValues?(value: Value, key: Key): number | string
  /**
   * Called once for each key with all its values, in the order of the input, or that of `sortValues`. `values` can be
   * read once and is not all in memory. What it returns is the key's output; undefined adds nothing. May be
   * asynchronous.
   */
  reduce(
    key: Key,
    values: Iterable<Value>,
    context: ReduceContext<Key, Out, Params>,
    // biome-ignore lint/suspicious/noConfusingVoidType: a reduce that only emits returns nothing.
  ): Out | undefined | void | Promise<Out | undefined | void>
  /**
   * Which of the `reducers` parts a key belongs to, from 0; must always say the same for a key. Default: FNV-1a of the
   * key's bytes.
   */
  partition?(key: Key, reducers: number): number
  /**
   * The parts of the output, one after the other, are in the order of their keys: each has a range of them. The ranges
   * are found first, for which some of the input goes through `map` twice. Not together with `partition`.
   */
  readonly sorted?: boolean
  /**
   * The values of a key may come to `combine` and `reduce` in any order, as those of a count or a maximum may. In a
   * cluster with more nodes than replicas, keys of the store are mapped faster then.
   */
  readonly unordered?: boolean
  /**
   * How a pair of the output is written to a folder. Default: key, a space, the value (text as it is, else JSON), a
   * line end.
   */
  format?(key: Key, value: Out): string | Uint8Array
}

const marker = Symbol.for('quorate.mapreduce.job')

/** A checked definition: what a job's module exports by default. */
export type Job<Key extends JobKey = string, Value = unknown, Out = Value, Params = unknown> = JobDefinition<
  Key,
  Value,
  Out,
  Params
>

/** Any job, whatever its types. */
// biome-ignore lint/suspicious/noExplicitAny: functions of jobs are contravariant in their types; only any fits all.
export type AnyJob = Job<any, any, any, any>

const namePattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,99}$/

/** Whether a name can be a job's: letters, digits, `.`, `_` and `-`, at most 100, beginning with a letter or digit. */
export function isJobName(name: unknown): name is string {
  return typeof name === 'string' && namePattern.test(name)
}

/**
 * Makes a job of its functions, checked.
 *
 * ```ts
 * // word-count.ts
 * export default defineJob<string, number>({
 *   name: 'word-count',
 *   map({ text }, { emit }) {
 *     for (const word of text.toLowerCase().split(/[^a-z]+/)) if (word !== '') emit(word, 1)
 *   },
 *   combine: (left, right) => left + right,
 *   reduce(word, counts) {
 *     let total = 0
 *     for (const count of counts) total += count
 *     return total
 *   },
 * })
 * ```
 *
 * @throws InvalidArgumentError `INVALID_JOB` when a function is missing or an option is not one of those allowed.
 */
export function defineJob<Key extends JobKey = string, Value = unknown, Out = Value, Params = unknown>(
  definition: JobDefinition<Key, Value, Out, Params>,
): Job<Key, Value, Out, Params> {
  const refuse = (why: string): never => {
    throw new InvalidArgumentError(`this is not a job: ${why}`, 'INVALID_JOB')
  }
  try {
    checkPart(partTable.definition, definition, 'the definition')
  } catch (error) {
    refuse(messageOf(error))
  }
  if (!isJobName(definition.name)) refuse('its name is not of letters, digits, ".", "_" and "-", at most 100')
  for (const required of ['map', 'reduce'] as const)
    if (typeof definition[required] !== 'function') refuse(`${required} is not a function`)
  if (types.isGeneratorFunction(definition.map)) refuse('map is a generator: it has to call emit for each pair')
  for (const optional of ['combine', 'sortValues', 'partition', 'format'] as const) {
    if (definition[optional] !== undefined && typeof definition[optional] !== 'function')
      refuse(`${optional} is not a function`)
  }
  if (definition.input !== undefined && !['lines', 'files', 'csv', 'json'].includes(definition.input))
    refuse('input is none of "lines", "files", "csv" and "json"')
  if (definition.keys !== undefined && definition.keys !== 'text' && definition.keys !== 'bytes')
    refuse('keys is neither "text" nor "bytes"')
  if (definition.sorted === true && definition.partition !== undefined)
    refuse('a job that is sorted divides its keys itself, and has no partition')
  return Object.freeze(Object.assign(Object.create(null), definition, { [marker]: true })) as Job<
    Key,
    Value,
    Out,
    Params
  >
}

/** How a job's input is cut: by what the job says, and else by where the input comes from. */
export function recordsOf(input: AnyJob['input'], source: 'files' | 'kv' | 'items'): RecordKind {
  const isFile = source === 'files'
  if (input === 'json') return isFile ? 'json-file' : 'json'
  if (input === undefined) return isFile ? 'lines' : 'whole'
  return input === 'files' ? 'whole' : input
}

/** Whether a module's export was made by `defineJob`, of this or another copy of the package. */
export function isJob(value: unknown): value is AnyJob {
  return value !== null && typeof value === 'object' && (value as Record<symbol, unknown>)[marker] === true
}
