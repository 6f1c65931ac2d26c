/**
 * Converts text files as people save them to UTF-8 without a byte order mark. A file may be compressed with gzip or
 * zstd, start with a byte order mark, or be in UTF-16 or a legacy code page.
 *
 * Invariants:
 * 1. The encoding that a file's first bytes indicate takes precedence over the caller's. The default is UTF-8.
 * 2. UTF-8 without a byte order mark is neither copied nor changed.
 * 3. Bytes that are invalid in any other encoding are an error. They never become replacement characters.
 */
import { Buffer } from 'node:buffer'
import { InvalidArgumentError } from '../../base/errors.js'
import { compressionOf, decompress, decompressChunks } from './compression.js'
import { isParquet } from './detect-format.js'

/** This many leading bytes are enough to identify a file's compression and encoding. */
const headBytes = 64

function startsWith(bytes: Uint8Array, ...start: readonly number[]): boolean {
  return start.every((byte, index) => bytes[index] === byte)
}

/** The signatures of binary formats that are often mistaken for text. No text file starts with any of them. */
const binaryFormats: readonly (readonly [start: RegExp, advice: string])[] = [
  [/^504b0304/, 'a ZIP archive or a workbook: extract it, or save it as CSV'],
  [/^d0cf11e0a1b11ae1/, 'an Excel or Word document: save it as CSV or text'],
  [/^425a683.314159265359/, 'compressed with bzip2: pass the output of `bzcat` to the job'],
  [/^fd377a585a00/, 'compressed with xz: pass the output of `xzcat` to the job'],
  [/^377abcaf271c/, 'a 7-Zip archive: extract it first'],
  [/^526172211a07/, 'a RAR archive: extract it first'],
  [/^(?:04224d|02214c)18/, 'compressed with LZ4: pass the output of `lz4cat` to the job'],
  [/^(?:ff060000734e61507059|82534e4150505900)/, 'compressed with Snappy: decompress it first'],
  [/^894c5a4f00/, 'compressed with LZO: pass the output of `lzop -dc` to the job'],
  [/^1f9d/, 'compressed with compress: pass the output of `zcat` to the job'],
  [/^789c/, 'compressed with zlib: pass the output of `pigz -dzc` to the job'],
  [/^(?:fffe0000|0000feff|(?:(?!00)..000000){2}|(?:000000(?!00)..){3})/, 'in UTF-32: convert it to UTF-8'],
  // Hadoop's block codecs have no signature. They start with the size of a block before and after compression.
  [/^(?:(?!00000000)000[0-4]....){2}/, 'compressed with Snappy or LZ4 by Hadoop or Spark: write it with gzip instead'],
  [/^5041523115/, "in Parquet format: read it with a job that has `input: 'parquet'`"],
  [/^50415245(?:15|(?:..){1,3}00)/, 'an encrypted Parquet file: decrypt it first'],
  [/^4f5243(?:..)*0[0-8]/, 'in ORC format: convert it to Parquet, CSV or JSON'],
  [/^4f626a01/, 'in Avro format: convert it to Parquet, CSV or JSON'],
  [/^4152524f57310000/, 'in Arrow (Feather) format: convert it to Parquet, CSV or JSON'],
  [/^53455106/, 'a Hadoop SequenceFile: pass the output of `hadoop fs -text` to the job'],
  [/^53514c69746520666f726d6174203300/, 'an SQLite database: export a table as CSV or JSON'],
]

/** Throws for a file in a known binary format, whose lines would be meaningless. */
export function rejectBinaryFormats(file: Buffer): void {
  const head = file.toString('hex', 0, 16)
  const isTar = ['ustar\x0000', 'ustar  \0'].includes(file.toString('latin1', 257, 265))
  const advice = isTar ? 'a tar archive: extract it first' : binaryFormats.find(([start]) => start.test(head))?.[1]
  if (advice !== undefined) throw new InvalidArgumentError(`the file is ${advice}`, 'INVALID_RECORD')
}

/** Detects the encoding from the first bytes. `length` is the size of the byte order mark. */
function detectEncoding(head: Uint8Array): { readonly encoding: string; readonly length: number } | undefined {
  const [first, second] = head
  // This is the fast path for most text.
  if (first !== 0xef && first !== 0xff && first !== 0xfe && first !== 0 && second !== 0) return undefined
  if (startsWith(head, 0xef, 0xbb, 0xbf)) return { encoding: 'utf-8', length: 3 }
  // The byte order mark of UTF-32 starts with that of UTF-16.
  if (startsWith(head, 0xff, 0xfe, 0, 0)) return undefined
  if (startsWith(head, 0xff, 0xfe)) return { encoding: 'utf-16le', length: 2 }
  if (startsWith(head, 0xfe, 0xff)) return { encoding: 'utf-16be', length: 2 }
  // In UTF-16 without a byte order mark, every second byte of Latin text is zero, and no other byte is.
  const start = head.subarray(0, headBytes)
  const zeros = (from: number): number => start.filter((byte, index) => index % 2 === from && byte === 0).length
  const [even, odd] = [zeros(0), zeros(1)]
  if (Math.max(even, odd) * 4 <= start.length || Math.min(even, odd) > 0) return undefined
  return { encoding: odd > 0 ? 'utf-16le' : 'utf-16be', length: 0 }
}

/** Whether a file that starts with these bytes is uncompressed UTF-8, with or without a byte order mark. */
export function isPlain(head: Uint8Array): boolean {
  return compressionOf(head) === undefined && (detectEncoding(head)?.encoding ?? 'utf-8') === 'utf-8'
}

/** Returns a function that converts consecutive chunks to UTF-8. Calling it without a chunk ends the text. */
function transcoder(encoding: string): (chunk?: Uint8Array) => Buffer {
  // The strict decoder detects invalid bytes, and the lenient one shows where they are.
  const strict = new TextDecoder(encoding, { fatal: true })
  const lenient = new TextDecoder(encoding)
  let line = 1
  const countLines = (text: string): void => {
    for (let at = text.indexOf('\n'); at >= 0; at = text.indexOf('\n', at + 1)) line++
  }
  return (chunk) => {
    // Always decode as a stream: in a single call, some releases of Node.js treat windows-1252 as latin1.
    const options = { stream: chunk !== undefined }
    const text = lenient.decode(chunk, options)
    try {
      strict.decode(chunk, options)
    } catch (cause) {
      countLines(text.slice(0, text.indexOf('\ufffd')))
      throw new InvalidArgumentError(
        `line ${line} is not valid ${strict.encoding}: the file is truncated, corrupt or in another encoding`,
        'INVALID_RECORD',
        { cause },
      )
    }
    countLines(text)
    return Buffer.from(text)
  }
}

/** Converts a whole file to UTF-8. `start` is the offset in the file at which the text begins. */
export function toUtf8(file: Buffer): { readonly text: Buffer; readonly start: number } {
  const compression = compressionOf(file)
  if (compression !== undefined) return toUtf8(decompress(file, compression))
  const detected = detectEncoding(file)
  if (detected === undefined) return { text: file, start: 0 }
  const content = file.subarray(detected.length)
  if (detected.encoding === 'utf-8') return { text: content, start: detected.length }
  const transcode = transcoder(detected.encoding)
  return { text: Buffer.concat([transcode(content), transcode()]), start: 0 }
}

/**
 * The streaming form of `toUtf8`. `encoding` applies if the first bytes do not indicate one. A Parquet file is only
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
    const detected = detectEncoding(head) ?? { encoding: isText || isParquet(head) ? 'utf-8' : encoding, length: 0 }
    if (/^utf-?8$/i.test(detected.encoding)) return yield* all(detected.length)
    // The signature would not survive the conversion.
    rejectBinaryFormats(head)
    const transcode = transcoder(detected.encoding)
    for await (const chunk of all(detected.length)) yield transcode(chunk)
    yield transcode()
  } finally {
    // This closes the source after an error. It is not awaited, because a read from a pipe may still be pending.
    chunks.return?.().catch(() => {})
  }
}
