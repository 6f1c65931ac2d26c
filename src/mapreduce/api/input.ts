/**
 * The inputs of a job as the caller describes them: files and directories, keys in the store, a list, or another job.
 * The plan directory turns these descriptions into splits.
 */

import type { Interface } from 'node:readline'
import { Readable } from 'node:stream'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { iterable } from '../../base/options/option-kinds.js'
import { checkArgument, checkSurplus, noOptions, takeOptions } from '../../base/options/options.js'
import type { KeyLike } from '../../kv/kv.js'
import { jobShapes } from './option-shapes.js'
import type { JobName, NeededParams, ParamsOf } from './registered-jobs.js'
import type { ViewSignature } from './views.js'

/** An item for `fromItems`. A plain string or byte array gets its index in the list as its key. */
export type InputItem = string | Uint8Array | { readonly key: string; readonly value: string | Uint8Array }

/** The bytes or text of a file in chunks, such as a Node.js stream or a web stream. */
export type ByteStream = AsyncIterable<Uint8Array | string>

/** The limit on the total size of the names in `columns`. */
export const maxColumnsBytes = 32_768

/**
 * The layout of CSV files. Whatever is not specified here is detected from the first rows of each file.
 *
 * Some rows below the header may not be data:
 *
 * | row | default | to read it as data |
 * |---|---|---|
 * | a copy of the header, in any case | skipped; a bad record in a table of one column | `keepRows: ['headers']` |
 * | mostly the header's names, in other columns | fails the job | `keepRows: ['headers']` |
 * | empty cells without quotes, or dashes | skipped; a bad record in a table of one column | `keepRows: ['empty']` |
 * | fewer cells than the header, as in a footer | a bad record | `keepRows: ['short']` |
 * | only its first cell filled, after an empty row | a bad record | `keepRows: ['short']` |
 * | a total | a bad record | `keepRows: ['totals']` |
 * | more cells than the header | a bad record | `extraCells: 'keep'` or `'ignore'` |
 * | it starts with `# ` or `##`, or with `#` and is short | a bad record; `comment: '#'` skips it | `comment: ''` |
 * | a quote that is never closed | one line is a bad record | `quote: ''` |
 *
 * A row is a total if its first filled cell is "Total", "Subtotal", "Grand total", "Sum", "Summe", "Gesamt" or
 * "Ergebnis". With a longer label, such as "DE Total" or "Total sales", it is one only if it has an empty cell or just
 * two cells. An end-of-file mark (0x1A) and zero bytes after the last row are ignored.
 */
export interface CsvOptions {
  /** The cell separator: one ASCII character other than a quote or a line break. Default: detected. */
  readonly separator?: string | undefined
  /** The line number of the header, starting at 1. The lines above it are skipped. Default: detected. */
  readonly headerLine?: number | undefined
  /**
   * The column names for files without a header. With `headerLine`, they replace the names in the header. Default: the
   * names in the header.
   */
  readonly columns?: readonly string[] | undefined
  /**
   * The character that encloses cells: `"`, `'`, or the empty string if quotes are ordinary text. Default: detected.
   */
  readonly quote?: '"' | "'" | '' | undefined
  /**
   * How special characters are escaped. `"`: a quote inside a quoted cell is doubled, as the standard says. `\`: it has
   * a backslash before it, as Spark writes it. `mysql`: a backslash escapes separators, line breaks and quotes in all
   * cells, and `\t`, `\n`, `\r` and `\0` are control characters, as MySQL and PostgreSQL's text format write them.
   * Default: `"`, or `\` if only that gives complete rows.
   */
  readonly escape?: '"' | '\\' | 'mysql' | undefined
  /**
   * The ASCII character that starts a comment line, or the empty string if no line is a comment. Default: lines that
   * start with `#` are skipped above the header, and are bad records below it if they look like comments.
   */
  readonly comment?: string | undefined
  /**
   * What happens to a row with more cells than the header. `fail`: it is a bad record. `keep`: the further cells are
   * named by their position, such as `column_4`. `ignore`: they are dropped. Default: `fail`.
   */
  readonly extraCells?: 'fail' | 'keep' | 'ignore' | undefined
  /**
   * The kinds of rows that are records, although they do not look like data. `short`: rows with fewer cells than the
   * header, whose missing cells are empty. `totals`: rows that start with a word such as "Total". `headers`: rows with
   * the names of the header. `empty`: rows of empty cells or dashes. Default: none.
   */
  readonly keepRows?: readonly ('short' | 'totals' | 'headers' | 'empty')[] | undefined
}

export const inputFormats = ['csv', 'json', 'jsonl', 'parquet'] as const
export const csvChoices = {
  quote: ['"', "'", ''],
  escape: ['"', '\\', 'mysql'],
  extraCells: ['fail', 'keep', 'ignore'],
  keepRows: ['short', 'totals', 'headers', 'empty'],
} as const

/**
 * The format of input files. `jsonl` is like `json`, except that a file that is one array is one record.
 *
 * A Parquet file may be compressed with Snappy, gzip, zstd, Brotli or LZ4, and must not be encrypted. The `text` of a
 * row is its `value` as JSON, and its `offset` counts rows. The columns have these values:
 *
 * | Parquet type | value |
 * |---|---|
 * | boolean, float, double, integers up to 32 bits | a boolean or a number |
 * | 64-bit integer | a number, or a bigint beyond 2^53 |
 * | decimal | a number, or a string if it has more digits than a number holds |
 * | string, enum, JSON, UUID | a string; text that is not UTF-8 fails the job |
 * | binary, or text that its writer did not mark as a string | a `Uint8Array`, which is base64 in `text` |
 * | date | `'2024-03-01'` |
 * | time | `'12:00:00.000'`, with 6 or 9 decimal places if the value needs them |
 * | timestamp, INT96 | `'2024-03-01T12:00:00.123456Z'`, without the `Z` if the column has no time zone |
 * | interval | `{ months, days, milliseconds }` |
 * | list | an array |
 * | struct, map | an object; the keys of a map become strings |
 * | variant, geometry | the stored fields or bytes, which are not decoded |
 * | a missing value | `null` |
 *
 * A directory named `key=value` adds a column, unless the file has one with that name. The value
 * `__HIVE_DEFAULT_PARTITION__` is null.
 */
export type InputFormat = (typeof inputFormats)[number]

/** The options of `fromFiles`. */
export interface FromFilesOptions extends CsvOptions {
  /** The encoding of files that have no byte order mark, such as `windows-1252`. Default: UTF-8. */
  readonly encoding?: string | undefined
  /** The format of all files. Default: detected for each file from its content, among those that the job reads. */
  readonly inputFormat?: InputFormat | undefined
}

/** One view or range that `fromKv` reads. */
export interface KeySource {
  /** Its name, if it is one of several. */
  readonly name: string | undefined
  /** The prefix of the view or range. */
  readonly prefix: Uint8Array
  /** The first key of the store that may belong to it. */
  readonly from: Uint8Array
  /** The first key beyond it, if there is one. */
  readonly to: Uint8Array | undefined
  /** Undefined for a range that is not decoded. */
  readonly view: ViewSignature | undefined
  /** @internal The store of the caller's view. */
  readonly store?: object
  /** @internal Rejects if a bound of the caller's range has the wrong type. */
  readonly checkBounds?: ((signal: AbortSignal) => Promise<void>) | undefined
}

/** The input of a job. Create it with `fromFiles`, `fromKv`, `fromItems` or `fromJob`. */
export type JobInput =
  | {
      /** Identifies an input from `fromFiles`. */
      readonly kind: 'files'
      /** The files, directories and glob patterns to read. */
      readonly paths: readonly string[]
      /** The stream that is read in place of files. */
      readonly stream?: ByteStream | undefined
      /** The encoding of files that have no byte order mark. */
      readonly encoding?: string | undefined
      /** The layout of CSV files. */
      readonly csv?: CsvOptions | undefined
      /** The format of all files. */
      readonly inputFormat?: InputFormat | undefined
    }
  | { readonly kind: 'kv'; readonly prefix: KeyLike }
  | { readonly kind: 'ranges'; readonly sources: readonly KeySource[]; readonly snapshot: boolean | undefined }
  | { readonly kind: 'items'; readonly items: Iterable<InputItem> | AsyncIterable<InputItem> }
  | ({ readonly kind: 'job' } & FromJobOptions<string>)

/** The options of `fromJob`. */
export interface FromJobOptions<Name extends string = JobName> {
  /** The name under which the nodes have registered the job's module. */
  readonly job: Name
  /** The input of that job, which may itself be another job. */
  readonly input: JobInput
  /** Plain data that is passed to that job's functions as `context.params`. Default: undefined. */
  readonly params?: ParamsOf<Name> | undefined
  /** The number of parts of that job's output. Each part is one task. Default: as for `mapReduce`. */
  readonly reducers?: number | undefined
}

/**
 * Chains two jobs: the output of another job, which runs first, becomes the input.
 *
 * Each of its pairs becomes a record with `key`, `value`, and the value as `text`. The task that reduced a pair also
 * maps it, so nothing is written to the store in between. The chain runs as a single job with one id and one result. It
 * takes all other options from the last job, and runs on the nodes that have registered all of its modules. A chain has
 * at most 32 jobs. A job whose `input` is `'lines'` or `'csv'` reads those records from the text of each value.
 *
 * @example
 * const matches = fromJob({ job: 'grep', params: { pattern: 'whale' }, input: fromFiles('texts') })
 * await store.mapReduce({ job: 'word-count', input: matches, output: toFolder('counts') }).result()
 */
export function fromJob<Name extends JobName = JobName>(options: FromJobOptions<Name> & NeededParams<Name>): JobInput {
  checkSurplus('fromJob', 1, arguments)
  const stage = takeOptions(jobShapes.fromJob, options as FromJobOptions<string>)
  return { ...stage, kind: 'job' }
}

/**
 * Reads files, directories, glob patterns or a stream. Each line is one record, unless the job's `input` says
 * otherwise.
 *
 * Directories are read recursively, in byte order of the paths. Files whose names start with `.` or `_` are skipped
 * unless they are named explicitly. A stream is read like a file. A node that does not have the same files fetches
 * their bytes from the node that coordinates the job.
 *
 * A pattern matches as in bash with `globstar` and `extglob`: `*`, `?`, `**`, `[a-f]`, `[!a]`, `[[:digit:]]`, `{a,b}`,
 * `{01..31}`, `{0..100..5}` and `@(a|b)`. A backslash escapes the next character, except on Windows.
 * - A path that exists is never treated as a pattern, and a file is read once for each pattern that matches it.
 * - Wildcards do not match pipes or devices, and `**` does not continue through a symbolic link. A link to a directory
 *   that is read anyway is left out.
 * - Every name that braces spell out must exist, so `day-{1..31}.log` fails if a day is missing. To allow gaps, add a
 *   wildcard, as in `day-{1..31}.log*`. Braces may have up to 100,000 alternatives.
 *
 * A path may be an `s3://` URL, also with a pattern. Each node reads its own ranges if its `jobStorage` allows them.
 *
 * Files may be compressed with gzip or zstd, also in several concatenated streams, as `pigz` and `pzstd` write them.
 * They are read as UTF-8, unless a byte order mark or `encoding` names another encoding.
 *
 * @throws InvalidArgumentError if a path is empty or an option is invalid. A file that cannot be read fails the job
 * with `INPUT_UNREADABLE`.
 * @example
 * const logs = fromFiles('logs/*.gz')
 * const sales = fromFiles(['2024.csv', '2025.csv'], { encoding: 'windows-1252', separator: ';' })
 */
export function fromFiles(
  paths: string | readonly string[] | ByteStream,
  options: FromFilesOptions = noOptions,
): JobInput {
  checkSurplus('fromFiles', 2, arguments)
  const { encoding, inputFormat, ...layout } = takeOptions(jobShapes.fromFiles, options)
  const csv = checkCsv(layout)
  if (encoding !== undefined) checkEncoding(encoding)
  checkChoice('inputFormat', inputFormat, inputFormats)
  if (csv !== undefined && (inputFormat ?? 'csv') !== 'csv')
    throw new InvalidArgumentError(`The options for CSV cannot be combined with \`inputFormat: '${inputFormat}'\``)
  const reading = { encoding, csv, ...(inputFormat && { inputFormat }) }
  if (isStream(paths)) return { kind: 'files', paths: [], stream: paths, ...reading }
  const list = typeof paths === 'string' ? [paths] : paths
  if (!Array.isArray(list))
    throw new InvalidArgumentError(`Expected \`paths\` to be a path or an array of paths, got ${describe(paths)}`)
  if (list.length === 0 || [...list].some((path) => typeof path !== 'string' || path === '' || path.includes('\0'))) {
    throw new InvalidArgumentError('fromFiles needs at least one path, and every path must be a non-empty string')
  }
  return { kind: 'files', paths: [...list], ...reading }
}

/** Validates the CSV options. Returns undefined if none is set. */
function checkCsv(options: CsvOptions): CsvOptions | undefined {
  const { separator, headerLine, columns, keepRows, ...dialect } = options
  const { quote, comment } = dialect
  for (const name of ['quote', 'escape', 'extraCells'] as const) checkChoice(name, options[name], csvChoices[name])
  for (const kind of keepRows ?? []) checkChoice('keepRows', kind, csvChoices.keepRows)
  if (comment !== undefined && !/^[!#-~]?$/.test(comment))
    throw new InvalidArgumentError(
      `Expected \`comment\` to be one printable ASCII character other than a quote, or empty, got ${describe(comment)}`,
    )
  if (
    separator !== undefined &&
    [quote, comment, (dialect.escape ?? '"') === '"' ? '' : '\\'].includes(separator) &&
    separator !== ''
  )
    throw new InvalidArgumentError('`separator` must differ from the characters of `quote`, `escape` and `comment`')
  if (separator !== undefined && !(separator.length === 1 && separator < '\x7f' && !'"\r\n'.includes(separator)))
    throw new InvalidArgumentError(
      `Expected \`separator\` to be one ASCII character other than a quote or a line break, got ${describe(separator)}`,
    )
  if (headerLine !== undefined && !(Number.isSafeInteger(headerLine) && headerLine >= 1))
    throw new InvalidArgumentError(
      `Expected \`headerLine\` to be an integer of at least 1, got ${describe(headerLine)}`,
    )
  if (columns !== undefined && !(columns.join('') !== '' && Buffer.byteLength(columns.join()) <= maxColumnsBytes))
    throw new InvalidArgumentError(
      `Expected \`columns\` to have at least one name, and at most ${maxColumnsBytes} bytes in total`,
    )
  if (Object.values(options).every((value) => value === undefined)) return undefined
  return {
    separator,
    headerLine,
    columns: columns && [...columns],
    ...dialect,
    ...(keepRows && { keepRows: [...new Set(keepRows)] }),
  }
}

function checkChoice(name: string, value: string | undefined, choices: readonly string[]): void {
  if (value === undefined || choices.includes(value)) return
  const expected = choices.map((choice) => (choice === "'" ? `"'"` : `'${choice}'`)).join(', ')
  throw new InvalidArgumentError(`Expected \`${name}\` to be one of ${expected}, got ${describe(value)}`)
}

function checkEncoding(encoding: string): void {
  try {
    new TextDecoder(encoding)
  } catch (cause) {
    throw new InvalidArgumentError(
      `Unknown encoding "${encoding}": use a name such as "utf-8" or "windows-1252"`,
      'INVALID_ARGUMENT',
      { cause },
    )
  }
}

function isStream(value: unknown): value is ByteStream {
  return typeof value === 'object' && value !== null && Symbol.asyncIterator in value
}

/**
 * Reads the items of an array, an iterable or an async iterable. Each item is one record, unless the job's `input` says
 * otherwise.
 *
 * The items are first written to a temporary file, so that a task can be retried. A byte stream is read as `fromFiles`
 * reads it, because its chunks can end anywhere.
 *
 * @throws InvalidArgumentError if `items` is not iterable.
 * @example
 * const input = fromItems(['first text', { key: 'second', value: 'second text' }])
 */
export function fromItems(items: Iterable<InputItem> | AsyncIterable<InputItem>): JobInput {
  checkSurplus('fromItems', 1, arguments)
  checkArgument('items', items, iterable)
  if (typeof items === 'string')
    throw new InvalidArgumentError(
      'Expected `items` to be an array or another iterable, got a string: put it in an array',
    )
  if (isByteStream(items)) return fromFiles(items)
  return { kind: 'items', items: isReadline(items) ? linesOf(items) : items }
}

function isByteStream(items: object): items is ByteStream {
  const { readableObjectMode, readableEncoding } = items as Partial<Readable>
  return readableObjectMode === false && readableEncoding !== undefined
}

/**
 * Protects an input stream until the job reads it, and returns a function that ends this. Node.js would discard the
 * output of a child process that exits, by resuming the stream, and would crash on an error without a listener.
 * @internal
 */
export function holdStream(input: JobInput): () => void {
  const stream = input.kind === 'files' ? input.stream : input.kind === 'items' ? input.items : undefined
  if (!(stream instanceof Readable)) return () => {}
  let wasResumed = false
  const pause = (): void => {
    // A pipe resumes the stream in order to read it.
    if (stream.listenerCount('data') > 0) return
    wasResumed = true
    stream.pause()
  }
  stream.on('resume', pause).on('error', () => {})
  return () => {
    stream.off('resume', pause)
    if (wasResumed) stream.resume()
  }
}

function isReadline(items: object): items is Interface {
  return 'getPrompt' in items && 'line' in items
}

/**
 * Subscribes to a `readline` interface immediately. It starts emitting lines in the next event loop tick, and does not
 * replay them to a later listener.
 */
function linesOf(lines: Interface): AsyncIterable<string> {
  if ((lines as { closed?: boolean }).closed)
    throw new InvalidArgumentError(
      'The readline interface is already closed: create it in the same event loop tick as the call to fromItems',
    )
  const iterator = lines[Symbol.asyncIterator]()
  return { [Symbol.asyncIterator]: () => iterator }
}
