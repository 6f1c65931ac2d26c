/**
 * Files as they are found: which of them are data, and which have to be written to a temporary file before they can be
 * cut into pieces: pipes and streams, as they can be read once, and large files that are packed or in another encoding.
 *
 * Invariant: a temporary file has the text as UTF-8 with \\n, or the very bytes when records are whole files.
 */
import { createReadStream, createWriteStream } from 'node:fs'
import { lstat, mkdir, open, stat } from 'node:fs/promises'
import { join, resolve, sep } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { InvalidArgumentError } from '../../base/errors.js'
import { isPlain, utf8Pieces } from '../formats/text-files.js'
import { compareTextByBytes } from '../util/key-order.js'
import type { PlanOptions } from './splits.js'

export interface FileSource {
  /** As the caller knows it. */
  readonly path: string
  /** The temporary file that is read in its place. */
  readonly copy?: string
  /** A pipe, a device or a stream. */
  readonly isReadOnce?: boolean
  /** What is read in its place. */
  readonly stream?: AsyncIterable<Uint8Array | string> | undefined
}

/** Hidden files, and those by which jobs and tools keep books: `_SUCCESS`, `_temporary`. */
export function isLeftOut(name: string): boolean {
  return name.startsWith('.') || name.startsWith('_')
}

/** The files that a pattern stands for, in byte order; a path that is there stands for itself. */
export async function expandPattern(path: string): Promise<readonly string[]> {
  if (!/[*?[{]/.test(path)) return [path]
  const isThere = await lstat(path).then(
    () => true,
    () => false,
  )
  if (isThere) return [path]
  const { glob } = await import('tinyglobby')
  // The folders before the first wildcard are named, whatever they are called.
  const pattern = path.replaceAll(sep, '/')
  const folder = pattern.slice(0, pattern.lastIndexOf('/', pattern.search(/[*?[{]/)) + 1)
  const rest = pattern.slice(folder.length)
  const hasUnderscore = (names: string) => /(?:^|\/)_/.test(names)
  const found = (await glob(rest, { cwd: resolve(folder), expandDirectories: true }))
    .filter((each) => hasUnderscore(rest) || !hasUnderscore(each))
    .map((each) => join(folder, each))
  if (found.length === 0) throw new InvalidArgumentError(`no file matches ${path}`, 'INPUT_UNREADABLE')
  return found.sort(compareTextByBytes)
}

export async function readHead(path: string): Promise<Buffer> {
  const file = await open(path, 'r')
  try {
    const head = Buffer.alloc(64 * 1024)
    const { bytesRead } = await file.read(head, 0, head.length, 0)
    return head.subarray(0, bytesRead)
  } finally {
    await file.close()
  }
}

/** How much larger the text of a packed file is, about. */
const unpackedRatio = 16

export async function needsSpool(
  file: FileSource & { readonly size: number },
  { records, splitBytes }: PlanOptions,
  { encoding, csv }: { readonly encoding?: string | undefined; readonly csv?: object | undefined },
): Promise<boolean> {
  if (file.isReadOnce) return true
  // Those of /proc say that they are empty, and are not.
  if (file.size === 0) return (await readHead(file.path)).length > 0 && (await stat(file.path)).size === 0
  if (encoding !== undefined) return true
  const size = /\.(?:gz|zst)$/i.test(file.path) ? file.size * unpackedRatio : file.size
  // A layout that the caller names is put before the text, whatever its size.
  if (records === 'whole' || (size <= splitBytes && csv === undefined)) return false
  return !isPlain(await readHead(file.path)) || (await hasCarriageReturnsAlone(file.path))
}

async function hasCarriageReturnsAlone(path: string): Promise<boolean> {
  let found = false
  for await (const piece of createReadStream(path) as AsyncIterable<Buffer>) {
    if (piece.includes(10)) return false
    found ||= piece.includes(13)
  }
  return found
}

let copies = 0

/** Writes a file's text to a temporary file, and gives the path of that. */
export async function spool(
  { path, stream, size }: FileSource & { readonly size: number },
  { records, signal }: PlanOptions,
  { folder, encoding }: { readonly folder: string; readonly encoding?: string | undefined },
): Promise<string> {
  await mkdir(folder, { recursive: true })
  const copy = join(folder, `input-${copies++}`)
  const source = stream ?? createReadStream(path, size > 0 ? { end: size - 1 } : {})
  const isText = records !== 'whole' || encoding !== undefined
  await pipeline(isText ? utf8Pieces(source, encoding) : source, createWriteStream(copy, { flags: 'wx' }), { signal })
  if (isText && (await hasCarriageReturnsAlone(copy))) {
    const replaced = `${copy}-lines`
    await pipeline(createReadStream(copy), withLineFeeds, createWriteStream(replaced, { flags: 'wx' }), { signal })
    return replaced
  }
  return copy
}

async function* withLineFeeds(pieces: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  for await (const piece of pieces) yield piece.map((byte) => (byte === 13 ? 10 : byte)) as Buffer
}
