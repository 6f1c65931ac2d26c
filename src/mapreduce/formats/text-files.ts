/**
 * The text of files as people save them: packed by gzip or zstd, with a byte-order mark, in UTF-16 or an old code page.
 * Here they become UTF-8 without a mark.
 *
 * Invariants:
 * 1. What a file says of itself is believed first, then the caller, and else it is UTF-8.
 * 2. Bytes that are UTF-8 without a mark are neither copied nor changed.
 */
import { Buffer } from 'node:buffer'
import { PassThrough, Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import * as zlib from 'node:zlib'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { limits } from '../api/limits.js'

/** Added to Node.js by 22.15 and 23.8. */
const { createZstdDecompress, zstdDecompressSync } = zlib as Partial<{
  createZstdDecompress: typeof zlib.createGunzip
  zstdDecompressSync: typeof zlib.gunzipSync
}>

/** Bytes that are enough to see what a file is. */
const headBytes = 64

function startsWith(bytes: Uint8Array, ...start: readonly number[]): boolean {
  return start.every((byte, index) => bytes[index] === byte)
}

function packingOf(head: Uint8Array): 'gzip' | 'zstd' | undefined {
  if (startsWith(head, 0x1f, 0x8b, 8)) return 'gzip'
  return startsWith(head, 0x28, 0xb5, 0x2f, 0xfd) ? 'zstd' : undefined
}

/** What people take for text files, by its first bytes. None of them begins a text. */
const otherFormats: readonly (readonly [start: RegExp, advice: string])[] = [
  [/^504b0304/, 'a ZIP archive or a workbook: unpack it, or save it as CSV'],
  [/^d0cf11e0a1b11ae1/, 'a file of Excel or Word: save it as CSV or text'],
  [/^425a683.314159265359/, 'packed by bzip2: give the job what `bzcat` prints'],
  [/^fd377a585a00/, 'packed by xz: give the job what `xzcat` prints'],
  [/^377abcaf271c/, 'an archive of 7-Zip: unpack it'],
]

/** Throws for a file whose lines would be nonsense. */
export function refuseOtherFormats(file: Buffer): void {
  const head = file.toString('hex', 0, 10)
  const isTar = ['ustar\x0000', 'ustar  \0'].includes(file.toString('latin1', 257, 265))
  const advice = isTar ? 'a tar archive: unpack it' : otherFormats.find(([start]) => start.test(head))?.[1]
  if (advice !== undefined) throw new InvalidArgumentError(`the file is ${advice}`, 'INVALID_RECORD')
}

/** What the first bytes say of the encoding. */
function markOf(head: Uint8Array): { readonly encoding: string; readonly length: number } | undefined {
  const [first, second] = head
  // Most text ends here, at once.
  if (first !== 0xef && first !== 0xff && first !== 0xfe && first !== 0 && second !== 0) return undefined
  if (startsWith(head, 0xef, 0xbb, 0xbf)) return { encoding: 'utf-8', length: 3 }
  if (startsWith(head, 0xff, 0xfe)) return { encoding: 'utf-16le', length: 2 }
  if (startsWith(head, 0xfe, 0xff)) return { encoding: 'utf-16be', length: 2 }
  // UTF-16 that lost its mark: each second byte of Latin text is zero, and no other.
  const start = head.subarray(0, headBytes)
  const zeros = (from: number): number => start.filter((byte, index) => index % 2 === from && byte === 0).length
  const [even, odd] = [zeros(0), zeros(1)]
  if (Math.max(even, odd) * 4 <= start.length || Math.min(even, odd) > 0) return undefined
  return { encoding: odd > 0 ? 'utf-16le' : 'utf-16be', length: 0 }
}

/** Whether a file with these first bytes is UTF-8 as it lies there, but for a mark. */
export function isPlain(head: Uint8Array): boolean {
  return packingOf(head) === undefined && (markOf(head)?.encoding ?? 'utf-8') === 'utf-8'
}

function noZstd(): never {
  throw new InvalidArgumentError('it is packed by zstd, which Node.js reads from 22.15 on', 'INPUT_UNREADABLE')
}

/** The text of a whole file as UTF-8, and where in the file it begins. */
export function toUtf8(file: Buffer): { readonly text: Buffer; readonly start: number } {
  const packing = packingOf(file)
  if (packing !== undefined) {
    const unpack = packing === 'gzip' ? zlib.gunzipSync : (zstdDecompressSync ?? noZstd)
    try {
      return toUtf8(unpack(file, { maxOutputLength: limits.maxSplitBytes }))
    } catch (cause) {
      throw new InvalidArgumentError(`the file cannot be unpacked: ${messageOf(cause)}`, 'INVALID_RECORD', { cause })
    }
  }
  const mark = markOf(file)
  if (mark === undefined) return { text: file, start: 0 }
  const content = file.subarray(mark.length)
  if (mark.encoding === 'utf-8') return { text: content, start: mark.length }
  return { text: Buffer.from(new TextDecoder(mark.encoding).decode(content)), start: 0 }
}

/** The same of what comes in pieces. `encoding`: of what says nothing of itself. */
export async function* utf8Pieces(
  source: AsyncIterable<Uint8Array | string>,
  encoding = 'utf-8',
): AsyncGenerator<Uint8Array> {
  const pieces = source[Symbol.asyncIterator]()
  let head: Uint8Array = new Uint8Array(0)
  let isText = false
  while (head.length < headBytes) {
    const { value, done } = await pieces.next()
    if (done) break
    isText ||= typeof value === 'string'
    head = Buffer.concat([head, Buffer.from(value as Uint8Array)])
  }
  async function* all(start: number): AsyncGenerator<Uint8Array> {
    yield head.subarray(start)
    for await (const piece of { [Symbol.asyncIterator]: () => pieces }) yield Buffer.from(piece as Uint8Array)
  }
  const packing = packingOf(head)
  if (packing !== undefined) {
    const unpack = packing === 'gzip' ? zlib.createGunzip() : (createZstdDecompress ?? noZstd)()
    const unpacked = new PassThrough()
    const done = pipeline(Readable.from(all(0)), unpack, unpacked)
    done.catch(() => {})
    yield* utf8Pieces(unpacked, encoding)
    return await done
  }
  const mark = markOf(head) ?? { encoding: isText ? 'utf-8' : encoding, length: 0 }
  if (/^utf-?8$/i.test(mark.encoding)) return yield* all(mark.length)
  const decoder = new TextDecoder(mark.encoding)
  // Always as a stream: in one piece, some releases of Node.js take windows-1252 for latin1.
  for await (const piece of all(mark.length)) yield Buffer.from(decoder.decode(piece, { stream: true }))
  yield Buffer.from(decoder.decode())
}
