/**
 * Where a job's records come from, as the caller says it: files and folders, keys of the store, a list, or another job.
 * What these become, splits, is the business of the plan-*.ts files.
 */
import type { Interface } from 'node:readline'
import type { Readable } from 'node:stream'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { noOptions, optionTable, takeOptions } from '../../base/options/options.js'
import type { KeyLike } from '../../engine/kv/kv.js'
import type { JobName, NeededParams, ParamsOf } from './registered-jobs.js'

/** An item of a list: its content, or a content with a key of its own instead of its position. */
export type InputItem = string | Uint8Array | { readonly key: string; readonly value: string | Uint8Array }

/** The bytes or the text of a file, in pieces: a stream of Node.js or of the web. */
export type ByteStream = AsyncIterable<Uint8Array | string>

export const maxColumnsBytes = 32_768

/** How CSV files are laid out, where that is not to be found out. */
export interface CsvOptions {
  /** One character of ASCII. */
  readonly separator?: string | undefined
  /** The line of the header, from 1; what is above it is left out. */
  readonly headerLine?: number | undefined
  /** Names for the columns of files without a header; with `headerLine`, in the place of the header's. */
  readonly columns?: readonly string[] | undefined
}

export interface FromFilesOptions extends CsvOptions {
  /** Of files that do not say theirs, as `windows-1252`. Default: UTF-8. */
  readonly encoding?: string | undefined
}

export type JobInput =
  | {
      readonly kind: 'files'
      readonly paths: readonly string[]
      readonly stream?: ByteStream | undefined
      readonly encoding?: string | undefined
      readonly csv?: CsvOptions | undefined
    }
  | { readonly kind: 'kv'; readonly prefix: KeyLike }
  | { readonly kind: 'items'; readonly items: Iterable<InputItem> | AsyncIterable<InputItem> }
  | ({ readonly kind: 'job' } & FromJobOptions<string>)

export interface FromJobOptions<Name extends string = JobName> {
  /** The name under which nodes have registered the job's module. */
  readonly job: Name
  /** What that job reads: it may be another job again. */
  readonly input: JobInput
  /** Plain data for that job's functions. */
  readonly params?: ParamsOf<Name> | undefined
  /** Parts of that job's output, each of which is one task. Default 8. */
  readonly reducers?: number | undefined
}

/**
 * The output of another job, which runs first. Each of its pairs is a record with `key`, `value`, and the value as
 * `text`, and is mapped by the task that has reduced it: nothing goes through the store. The chain is one job, with
 * one id, one result and the other options of the last, on the nodes that have all of its modules. At most 32 jobs.
 *
 * ```ts
 * const counts = fromJob({ job: 'word-count', input: fromFiles('books') })
 * const job = node.mapReduce({ job: 'by-count', input: counts, output: toFolder('ranking') })
 * ```
 */
export function fromJob<Name extends JobName = JobName>(options: FromJobOptions<Name> & NeededParams<Name>): JobInput {
  return { ...takeOptions(optionTable.fromJob, options as FromJobOptions<string>), kind: 'job' }
}

/**
 * Files, all files below folders, in byte order of their paths, and patterns such as `logs/*.gz`. Hidden files and
 * those whose names begin with `_` are left out, unless they are named. A stream is read as a file is. Nodes that
 * do not see the same files get their bytes from the one that runs the job. A record is a line, unless the job says
 * otherwise.
 *
 * Files may be packed by gzip or zstd, and in UTF-8 or UTF-16. `encoding` names that of others, as `windows-1252`.
 */
export function fromFiles(
  paths: string | readonly string[] | ByteStream,
  options: FromFilesOptions = noOptions,
): JobInput {
  const { encoding, ...layout } = takeOptions(optionTable.fromFiles, options)
  const csv = checkCsv(layout)
  if (encoding !== undefined) checkEncoding(encoding)
  if (isStream(paths)) return { kind: 'files', paths: [], stream: paths, encoding, csv }
  const list = typeof paths === 'string' ? [paths] : paths
  if (!Array.isArray(list))
    throw new InvalidArgumentError(`Expected \`paths\` to be a path or an array of paths, got ${describe(paths)}`)
  if (list.length === 0 || list.some((path) => typeof path !== 'string' || path === '')) {
    throw new InvalidArgumentError('fromFiles needs at least one path, and none may be empty')
  }
  return { kind: 'files', paths: [...list], encoding, csv }
}

/** Undefined when nothing is said. */
function checkCsv({ separator, headerLine, columns }: CsvOptions): CsvOptions | undefined {
  if (separator !== undefined && !(separator.length === 1 && separator < '\x7f' && !'"\r\n'.includes(separator)))
    throw new InvalidArgumentError(`Expected \`separator\` to be one character of ASCII, got ${describe(separator)}`)
  if (headerLine !== undefined && !(Number.isSafeInteger(headerLine) && headerLine >= 1))
    throw new InvalidArgumentError(
      `Expected \`headerLine\` to be a whole number from 1 on, got ${describe(headerLine)}`,
    )
  if (columns !== undefined && !(columns.join('') !== '' && Buffer.byteLength(columns.join()) <= maxColumnsBytes))
    throw new InvalidArgumentError(`Expected \`columns\` to be names, of ${maxColumnsBytes} bytes together at most`)
  return (separator ?? headerLine ?? columns) === undefined
    ? undefined
    : { separator, headerLine, columns: columns && [...columns] }
}

function checkEncoding(encoding: string): void {
  try {
    new TextDecoder(encoding)
  } catch (cause) {
    throw new InvalidArgumentError(`there is no encoding ${encoding}`, 'INVALID_ARGUMENT', { cause })
  }
}

function isStream(value: unknown): value is ByteStream {
  return typeof value === 'object' && value !== null && Symbol.asyncIterator in value
}

/**
 * All keys of the store with a prefix, each with its value as a record. Every task scans its own range of keys, at the
 * node that it runs on. A key that is written while the job runs may be seen before or after the write.
 */
export function fromKv(options: { readonly prefix: KeyLike }): JobInput {
  return { kind: 'kv', prefix: takeOptions(optionTable.fromKv, options).prefix }
}

/**
 * A list, or anything that can be iterated, also asynchronously. It is written to a temporary file first, so that a
 * task can run again. A stream of bytes is read as `fromFiles` does: its pieces end anywhere.
 */
export function fromItems(items: Iterable<InputItem> | AsyncIterable<InputItem>): JobInput {
  const { [Symbol.iterator]: iterate, [Symbol.asyncIterator]: iterateLater } = Object(items)
  if (typeof iterate !== 'function' && typeof iterateLater !== 'function')
    throw new InvalidArgumentError(`Expected \`items\` to be an array or another iterable, got ${describe(items)}`)
  if (isByteStream(items)) return fromFiles(items)
  return { kind: 'items', items: isReadline(items) ? linesOf(items) : items }
}

function isByteStream(items: object): items is ByteStream {
  const { readableObjectMode, readableEncoding } = items as Partial<Readable>
  return readableObjectMode === false && readableEncoding !== undefined
}

function isReadline(items: object): items is Interface {
  return 'getPrompt' in items && 'line' in items
}

/** An interface of `readline` gives its lines to those who listen, from its first turn on, and to nobody later. */
function linesOf(lines: Interface): AsyncIterable<string> {
  if ((lines as { closed?: boolean }).closed)
    throw new InvalidArgumentError('the readline interface has ended already: make it in the turn that starts the job')
  const iterator = lines[Symbol.asyncIterator]()
  return { [Symbol.asyncIterator]: () => iterator }
}
