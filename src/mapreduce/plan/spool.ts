/**
 * Spooling copies an input to a temporary file so that it can be split. Pipes and streams need it because they can be
 * read only once, and large files need it when they are compressed or not in UTF-8.
 *
 * Invariant: a temporary file holds the text as UTF-8 with \n line endings, or the original bytes when each record is a
 * whole file. A Parquet file is only decompressed.
 */
import { createWriteStream } from 'node:fs'
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { addAbortSignal } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { openPipe } from '../../base/pipes.js'
import { isParquet } from '../formats/detect-format.js'
import { isPlain, rejectBinaryFormats, utf8Chunks } from '../formats/text-files.js'
import type { FileSource } from './file-sources.js'
import { chunksOf, type FileLocation, statFile } from './file-system.js'
import type { PlanOptions } from './splits.js'

async function readHead(file: FileLocation): Promise<Buffer> {
  for await (const chunk of chunksOf(file)) return chunk
  return Buffer.alloc(0)
}

/** The assumed compression ratio of a compressed text file. */
const compressionRatio = 16

export async function needsSpool(
  file: FileSource & { readonly size: number },
  { records, splitBytes }: PlanOptions,
  { encoding, needsPreamble }: { readonly encoding: string | undefined; readonly needsPreamble: boolean },
): Promise<boolean> {
  if (file.isReadOnce) return true
  // Files in /proc report a size of 0 although they have content.
  if (file.size === 0) return (await readHead(file)).length > 0 && (await statFile(file)).size === 0
  if (encoding !== undefined) return true
  const size = /\.(?:gz|zst)$/i.test(file.path) ? file.size * compressionRatio : file.size
  // The text after a preamble must be plain UTF-8, even in a small file.
  if (records === 'whole' || (size <= splitBytes && !needsPreamble)) return false
  const head = await readHead(file)
  if (!isPlain(head)) return true
  rejectUnknownFormat(head, records)
  return !head.includes(10) && hasCarriageReturnsAlone(file)
}

/** Rejects a binary file before the planner looks for rows or values in it. A task that reads lines checks by itself. */
function rejectUnknownFormat(head: Buffer, records: PlanOptions['records']): void {
  if (records !== 'lines' && records !== 'whole' && !isParquet(head)) rejectBinaryFormats(head)
}

async function hasCarriageReturnsAlone(file: FileLocation): Promise<boolean> {
  let found = false
  let isFirst = true
  for await (const chunk of chunksOf(file)) {
    if (chunk.includes(10) || (isFirst && isParquet(chunk))) return false
    isFirst = false
    found ||= chunk.includes(13)
  }
  return found
}

let copies = 0

/** Copies a file's text to a temporary file, and returns the path of the copy. */
export async function spool(
  file: FileSource & { readonly size: number },
  { records, signal }: PlanOptions,
  directory: string,
  encoding: string | undefined,
): Promise<string> {
  const { path, stream, size, isReadOnce } = file
  await mkdir(directory, { recursive: true })
  const copy = join(directory, `input-${copies++}`)
  const source =
    stream ?? (isReadOnce ? addAbortSignal(signal, await openPipe(path)) : chunksOf(file, size > 0 ? size : undefined))
  const isText = records !== 'whole' || encoding !== undefined
  await pipeline(isText ? utf8Chunks(source, encoding) : source, createWriteStream(copy, { flags: 'wx' }), { signal })
  rejectUnknownFormat(await readHead({ path: copy }), records)
  if (isText && (await hasCarriageReturnsAlone({ path: copy }))) {
    const replaced = `${copy}-lines`
    await pipeline(chunksOf({ path: copy }), withLineFeeds, createWriteStream(replaced, { flags: 'wx' }), { signal })
    return replaced
  }
  return copy
}

async function* withLineFeeds(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  for await (const chunk of chunks) yield chunk.map((byte) => (byte === 13 ? 10 : byte)) as Buffer
}
