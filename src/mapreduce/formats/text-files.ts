/**
 * Converts text files as people save them to UTF-8 without a byte order mark. A file may be compressed with gzip or
 * zstd, start with a byte order mark, or be in UTF-16 or a legacy code page.
 *
 * Invariants:
 * 1. A byte order mark takes precedence over the caller's encoding. The default is UTF-8, and nothing is guessed.
 * 2. UTF-8 without a byte order mark is neither copied nor changed.
 * 3. Bytes that are invalid in any other encoding are an error. They never become replacement characters.
 */
import { Buffer, isUtf8 } from 'node:buffer'
import { InvalidArgumentError } from '../../base/errors.js'
import { compressionOf, decompress, decompressChunks } from './compression.js'
import { isParquet } from './detect-format.js'

/** This many leading bytes are enough to identify a file's compression and encoding. */
const headBytes = 64

/** Binary data has a zero byte within this many bytes. */
const binarySampleBytes = 8 * 1024

const byteOrderMarks = [
  { encoding: 'utf-8', bytes: [0xef, 0xbb, 0xbf] },
  { encoding: 'utf-16le', bytes: [0xff, 0xfe] },
  { encoding: 'utf-16be', bytes: [0xfe, 0xff] },
] as const

function markOf(head: Uint8Array): (typeof byteOrderMarks)[number] | undefined {
  return byteOrderMarks.find(({ bytes }) => bytes.every((byte, index) => head[index] === byte))
}

/**
 * Throws for a file that is not text, whose lines would be meaningless. Invalid UTF-8 alone does not show that: UTF-16
 * and tar archives are often valid UTF-8, and `sort` and `grep` accept any code page. Neither does a zero byte alone,
 * which a crash may leave in a log.
 */
export function rejectBinaryFormats(file: Buffer): void {
  const reject = (what: string): never => {
    throw new InvalidArgumentError(`the file is ${what}`, 'INVALID_RECORD')
  }
  if (/^(?:504b0304|d0cf11e0)/.test(file.toString('hex', 0, 4)))
    reject('a ZIP archive or a workbook: extract it, or save it as CSV')
  if (isParquet(file)) reject("in Parquet format: read it with a job that has `input: 'parquet'`")
  const head = file.subarray(0, binarySampleBytes)
  const zero = head.indexOf(0)
  if (zero < 0) return
  if (!head.subarray(0, zero).includes(10) || !isUtf8(head.subarray(0, head.lastIndexOf(10))))
    reject(
      "not text, because it has zero bytes: extract or convert it first; if it is UTF-16 without a byte order mark, set `encoding: 'utf-16le'`",
    )
}

/** Whether a file that starts with these bytes is uncompressed UTF-8, with or without a byte order mark. */
export function isPlain(head: Uint8Array): boolean {
  return compressionOf(head) === undefined && (markOf(head)?.encoding ?? 'utf-8') === 'utf-8'
}

/** Returns a function that converts consecutive chunks to UTF-8. Calling it without a chunk ends the text. */
function transcoder(encoding: string): (chunk?: Uint8Array) => Buffer {
  const decoder = new TextDecoder(encoding, { fatal: true })
  // In little-endian UTF-16, a line ends one byte after its 0x0a.
  const afterLine = (bytes: Uint8Array, from: number): number =>
    (bytes.indexOf(10, from) + 1 || bytes.length) + Number(decoder.encoding === 'utf-16le')
  let line = 1
  const decode = (bytes: Uint8Array | undefined, by = decoder): string => {
    let text: string
    try {
      text = by.decode(bytes, { stream: bytes !== undefined })
    } catch (cause) {
      const message = `line ${line} is not valid ${by.encoding}: the file is truncated or corrupt, or needs another \`encoding\``
      throw new InvalidArgumentError(message, 'INVALID_RECORD', { cause })
    }
    for (let at = text.indexOf('\n'); at >= 0; at = text.indexOf('\n', at + 1)) line++
    return text
  }
  return (chunk) => {
    if (chunk === undefined) return Buffer.from(decode(undefined))
    // The first byte may complete a line ending of the previous chunk, and the first line a character.
    const rest = afterLine(chunk, 0)
    const first = decode(chunk.subarray(0, 1)) + decode(chunk.subarray(1, rest))
    try {
      return Buffer.from(first + decode(chunk.subarray(rest)))
    } catch (error) {
      // A decoder does not say where it has failed, so the lines are decoded again one by one.
      const again = new TextDecoder(encoding, { fatal: true })
      for (let at = rest; at < chunk.length; at = afterLine(chunk, at))
        decode(chunk.subarray(at, afterLine(chunk, at)), again)
      throw error
    }
  }
}

/** Converts a whole file to UTF-8. `start` is the offset in the file at which the text begins. */
export function toUtf8(file: Buffer): { readonly text: Buffer; readonly start: number } {
  const compression = compressionOf(file)
  if (compression !== undefined) return toUtf8(decompress(file, compression))
  const mark = markOf(file)
  if (mark === undefined) return { text: file, start: 0 }
  const content = file.subarray(mark.bytes.length)
  if (mark.encoding === 'utf-8') return { text: content, start: mark.bytes.length }
  const transcode = transcoder(mark.encoding)
  return { text: Buffer.concat([transcode(content), transcode()]), start: 0 }
}

/**
 * The streaming form of `toUtf8`. `encoding` applies if there is no byte order mark. A Parquet file is only
 * decompressed.
 */
export async function* utf8Chunks(
  source: AsyncIterable<Uint8Array | string>,
  encoding = 'utf-8',
): AsyncGenerator<Uint8Array> {
  const chunks = source[Symbol.asyncIterator]()
  let head = Buffer.alloc(0)
  let isText = false
  while (head.length < headBytes) {
    const { value, done } = await chunks.next()
    if (done) break
    isText ||= typeof value === 'string'
    head = Buffer.concat([head, Buffer.from(value as Uint8Array)])
  }
  async function* all(start: number): AsyncGenerator<Uint8Array> {
    yield head.subarray(start)
    for await (const chunk of { [Symbol.asyncIterator]: () => chunks }) yield Buffer.from(chunk as Uint8Array)
  }
  const compression = compressionOf(head)
  try {
    if (compression !== undefined) return yield* utf8Chunks(decompressChunks(all(0), compression), encoding)
    const from = markOf(head) ?? { encoding: isText || isParquet(head) ? 'utf-8' : encoding, bytes: [] }
    if (/^utf-?8$/i.test(from.encoding)) return yield* all(from.bytes.length)
    const transcode = transcoder(from.encoding)
    for await (const chunk of all(from.bytes.length)) yield transcode(chunk)
    yield transcode()
  } finally {
    // This closes the source after an error. It is not awaited, because a read from a pipe may still be pending.
    chunks.return?.().catch(() => {})
  }
}
