/**
 * Prepares the standard input of `quorate map` for the planner. The planner reads whole files, and standard input may
 * be any part of a file.
 *
 * Invariant: where a part may be read differently from the same bytes within their file, there is a warning.
 */
import { asBuffer } from '../../base/bytes.js'
import type { JobInput } from '../../mapreduce/api/input.js'
import { recordsOf } from '../../mapreduce/api/job.js'
import { headBytes } from '../../mapreduce/formats/csv-layout.js'
import { CsvPart } from '../../mapreduce/formats/csv-part.js'
import { chooseFormat, detectFormat } from '../../mapreduce/formats/detect-format.js'
import { type ReadOptions, withLineFeeds } from '../../mapreduce/formats/entry.js'
import { arrayStart, skipSpace } from '../../mapreduce/formats/json-scan.js'
import { utf8Chunks } from '../../mapreduce/formats/text-files.js'
import { unreadable } from '../../mapreduce/plan/file-access.js'
import { failureAt } from './filter.js'

export type Files = Extract<JobInput, { readonly kind: 'files' }>

/** What is known about the origin of standard input. */
export interface Part {
  /** The name of the file, which is the `key` of its records. */
  readonly path: string
  /** The byte offset of the part in that file. */
  readonly offset: number | undefined
}

/** Returns the input that reads `input.stream` as a part of a file. */
export async function partInput(
  input: Files,
  { path, offset }: Part,
  { input: jobInput, fields }: ReadOptions,
  onWarning: (text: string) => void,
): Promise<Files> {
  const records = recordsOf(jobInput, 'files')
  if (records === 'lines' || records === 'whole') return { ...input, stream: Object.assign(input.stream!, { path }) }
  const warn = (text: string): void => onWarning(`${path}: ${text}`)
  const chunks = utf8Chunks(input.stream!, input.encoding)
  const head = await readHead(chunks).catch((cause) => unreadable(path, cause))
  const format = chooseFormat(detectFormat(head, path), records, input)
  if (format === 'json' && input.inputFormat === undefined && isArrayOnOneLine(head))
    warn(
      "the items of the array in the only line are read as records: confirm with `inputFormat: 'json'`; for parts of JSON Lines, set `inputFormat: 'jsonl'`",
    )
  let csvPart: CsvPart | undefined
  const isBlank = skipSpace(head, 0) === head.length && head.length < headBytes
  try {
    if (format === 'csv' && records === 'csv' && !isBlank)
      csvPart = new CsvPart(withLineFeeds(head), { csv: input.csv ?? {}, offset, fields, warn })
  } catch (cause) {
    throw failureAt(path, cause)
  }
  async function* all(): AsyncGenerator<Uint8Array> {
    if (isBlank) return
    csvPart?.inspect(head)
    yield head
    for await (const chunk of chunks) {
      csvPart?.inspect(asBuffer(chunk))
      yield chunk
    }
  }
  const csv = input.csv && (csvPart?.csv ?? input.csv)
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

function isArrayOnOneLine(head: Buffer): boolean {
  const start = skipSpace(head, 0)
  const end = head.indexOf(10, start)
  return head[start] === arrayStart && (end < 0 || skipSpace(head, end) === head.length) && head.includes(']')
}
