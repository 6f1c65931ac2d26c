/**
 * Prepares the standard input of `quorate map` for the planner. The planner reads whole files, and standard input may
 * be any part of a file that was cut at a line ending.
 *
 * Invariant: the flags settle how a part is read, or the part is refused. Only CSV that is known to start its file, and
 * whose columns are not given, has its layout detected.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import { quote } from '../../base/values/raw-text.js'
import type { RecordKind } from '../../mapreduce/api/data-formats.js'
import type { CsvOptions, JobInput } from '../../mapreduce/api/input.js'
import { chooseFormat, detectFormat } from '../../mapreduce/formats/detect-format.js'
import { arrayStart, endOfValue, skipSpace } from '../../mapreduce/formats/json-scan.js'
import { utf8Chunks } from '../../mapreduce/formats/text-files.js'
import { unreadable } from '../../mapreduce/plan/file-access.js'

export type Files = Extract<JobInput, { readonly kind: 'files' }>

/** What is known about the origin of standard input. */
export interface Part {
  /** The name of the file, which is the `key` of its records. */
  readonly path: string
  /** The byte offset of the part in that file. */
  readonly offset: number | undefined
}

/** The start of a part that is examined for its format and its header. */
const headBytes = 512 * 1024

/** Returns the input that reads `input.stream` as a part of a file. */
export async function partInput(input: Files, part: Part, records: RecordKind): Promise<Files> {
  const { path } = part
  if (records === 'lines' || records === 'whole') return { ...input, stream: Object.assign(input.stream!, { path }) }
  const chunks = utf8Chunks(input.stream!, input.encoding)
  const head = await readHead(chunks).catch((cause) => unreadable(path, cause))
  const isBlank = skipSpace(head, 0) === head.length && head.length < headBytes
  const format = isBlank ? undefined : chooseFormat(detectFormat(head, path), records, input)
  if (format === 'json' && input.inputFormat === undefined && mayBeOneArray(head))
    throw new InvalidArgumentError(
      `${path} is one JSON array, which may be a list of records or a single record: ` +
        'set --input-format json to read its items, or --input-format jsonl for a part of JSON Lines',
    )
  const csv = format === 'csv' && records === 'csv' ? csvOptionsOf(input.csv ?? {}, part, head) : input.csv
  async function* all(): AsyncGenerator<Uint8Array> {
    if (isBlank) return
    yield head
    yield* chunks
  }
  return { ...input, csv, encoding: undefined, stream: Object.assign(all(), { path }) }
}

/** Takes the chunks that hold the first `headBytes`, and leaves the rest in the iterator. */
async function readHead(chunks: AsyncIterator<Uint8Array>): Promise<Buffer> {
  const taken: Uint8Array[] = []
  for (let length = 0; length < headBytes;) {
    const { value, done } = await chunks.next()
    if (done) break
    taken.push(value)
    length += value.length
  }
  return Buffer.concat(taken)
}

function mayBeOneArray(head: Buffer): boolean {
  const start = skipSpace(head, 0)
  if (head[start] !== arrayStart) return false
  const end = endOfValue(head, start)
  return end < 0 || skipSpace(head, end) === head.length
}

/** Completes the options, so that every part of a file is read in the same way. */
function csvOptionsOf(given: CsvOptions, { path, offset }: Part, head: Buffer): CsvOptions {
  const { columns, separator } = given
  const refusal = (problem: string) => new InvalidArgumentError(`${path}: ${problem}`)
  if (columns === undefined && offset === 0) return given
  if (columns === undefined)
    throw refusal(
      'a part of a CSV file may have no header: set --columns and --separator, or --file-offset 0 for a whole file; ' +
        'if it is JSON Lines, set --input-format jsonl',
    )
  if (separator === undefined)
    throw refusal('a part of a CSV file does not show its separator: set --separator, as in --separator ,')
  if (given.headerLine !== undefined && offset === undefined)
    throw refusal(
      '--header-line applies only to the start of a file: set --file-offset, or omit --header-line and give --columns the names in the header',
    )
  const options = {
    ...given,
    quote: given.quote ?? '"',
    escape: given.escape ?? '"',
    comment: given.comment ?? '',
    extraCells: given.extraCells ?? 'fail',
  }
  if ((offset ?? 0) > 0) return { ...options, headerLine: undefined }
  if (given.headerLine !== undefined || !startsWithNames(head, columns, separator)) return options
  if (columns.length === 1 && offset === undefined)
    throw refusal(
      `the first row, ${quote(columns[0]!)}, may be the header or a value: set --file-offset, or remove the header before the file is divided`,
    )
  return { ...options, headerLine: 1 }
}

/** Whether the first row starts with these names, in any letter case, and with or without quotes. */
function startsWithNames(head: Buffer, names: readonly string[], separator: string): boolean {
  const between = RegExp.escape(separator)
  const cells = names.map((name) => ` *["']? *${RegExp.escape(name)} *["']? *`)
  return new RegExp(`^${cells.join(between)}(?:${between}|[\r\n]|$)`, 'i').test(head.toString())
}
