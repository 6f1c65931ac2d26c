/**
 * Converts text files as people save them to UTF-8 without a byte order mark. A file may be compressed with gzip or
 * zstd, start with a byte order mark, or be in UTF-16 or a legacy code page.
 *
 * Invariants:
 * 1. The encoding that a file's first bytes indicate takes precedence over the caller's. The default is UTF-8.
 * 2. UTF-8 without a byte order mark is neither copied nor changed.
 */
import { Buffer } from 'node:buffer'
import { PassThrough, Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import * as zlib from 'node:zlib'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { limits } from '../api/limits.js'

/** These functions were added in Node.js 22.15 and 23.8. */
const { createZstdDecompress, zstdDecompressSync } = zlib as Partial<{
  createZstdDecompress: typeof zlib.createGunzip
  zstdDecompressSync: typeof zlib.gunzipSync
}>

/** This many leading bytes are enough to identify a file's compression and encoding. */
const headBytes = 64

function startsWith(bytes: Uint8Array, ...start: readonly number[]): boolean {
  return start.every((byte, index) => bytes[index] === byte)
}

function compressionOf(head: Uint8Array): 'gzip' | 'zstd' | undefined {
  if (startsWith(head, 0x1f, 0x8b, 8)) return 'gzip'
  return startsWith(head, 0x28, 0xb5, 0x2f, 0xfd) ? 'zstd' : undefined
}

/** The signatures of binary formats that are often mistaken for text. No text file starts with any of them. */
const binaryFormats: readonly (readonly [start: RegExp, advice: string])[] = [
  [/^504b0304/, 'a ZIP archive or a workbook: extract it, or save it as CSV'],
  [/^d0cf11e0a1b11ae1/, 'an Excel or Word document: save it as CSV or text'],
  [/^425a683.314159265359/, 'compressed with bzip2: pass the output of `bzcat` to the job'],
  [/^fd377a585a00/, 'compressed with xz: pass the output of `xzcat` to the job'],
  [/^377abcaf271c/, 'a 7-Zip archive: extract it first'],
]

/** Throws for a file in a known binary format, whose lines would be meaningless. */
export function rejectBinaryFormats(file: Buffer): void {
  const head = file.toString('hex', 0, 10)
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

function noZstd(): never {
  throw new InvalidArgumentError('it is compressed with zstd, which needs Node.js 22.15 or later', 'INPUT_UNREADABLE')
}

/** Converts a whole file to UTF-8. `start` is the offset in the file at which the text begins. */
export function toUtf8(file: Buffer): { readonly text: Buffer; readonly start: number } {
  const compression = compressionOf(file)
  if (compression !== undefined) {
    const decompress = compression === 'gzip' ? zlib.gunzipSync : (zstdDecompressSync ?? noZstd)
    try {
      return toUtf8(decompress(file, { maxOutputLength: limits.maxSplitBytes }))
    } catch (cause) {
      throw new InvalidArgumentError(`the file cannot be decompressed: ${messageOf(cause)}`, 'INVALID_RECORD', {
        cause,
      })
    }
  }
  const detected = detectEncoding(file)
  if (detected === undefined) return { text: file, start: 0 }
  const content = file.subarray(detected.length)
  if (detected.encoding === 'utf-8') return { text: content, start: detected.length }
  return { text: Buffer.from(new TextDecoder(detected.encoding).decode(content)), start: 0 }
}

/** The streaming form of `toUtf8`. `encoding` applies if the first bytes do not indicate one. */
export async function* utf8Chunks(
  source: AsyncIterable<Uint8Array | string>,
  encoding = 'utf-8',
): AsyncGenerator<Uint8Array> {
  const chunks = source[Symbol.asyncIterator]()
  let head: Uint8Array = new Uint8Array(0)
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
  if (compression !== undefined) {
    const decompress = compression === 'gzip' ? zlib.createGunzip() : (createZstdDecompress ?? noZstd)()
    const decompressed = new PassThrough()
    const done = pipeline(Readable.from(all(0)), decompress, decompressed)
    done.catch(() => {})
    yield* utf8Chunks(decompressed, encoding)
    return await done
  }
  const detected = detectEncoding(head) ?? { encoding: isText ? 'utf-8' : encoding, length: 0 }
  if (/^utf-?8$/i.test(detected.encoding)) return yield* all(detected.length)
  const decoder = new TextDecoder(detected.encoding)
  // Always decode as a stream: in a single call, some releases of Node.js treat windows-1252 as latin1.
  for await (const chunk of all(detected.length)) yield Buffer.from(decoder.decode(chunk, { stream: true }))
  yield Buffer.from(decoder.decode())
}
