/**
 * Reads a split that consists of file ranges, in three ways. FilesSplit reads it on the coordinator. To avoid fetching
 * the bytes from there, `readSplitFiles` reads it in a task process, and `readSplitObjects` reads it from S3.
 *
 * Invariants:
 * 1. A worker reads exactly what the coordinator would have read, or nothing. On the coordinator's node, the files must
 *    be as they were when the job was planned. On other nodes, the bytes must match the coordinator's digest.
 * 2. A job therefore cannot reveal the contents of another node's files: a coordinator that knows the digest already
 *    has the bytes. An object is read in its planned version, and only if the node allows jobs to use it.
 */

import { createHash } from 'node:crypto'
import { closeSync, fstatSync, openSync, readSync } from 'node:fs'
import { isAbsolute, resolve } from 'node:path'
import { UnavailableError } from '../../base/errors.js'
import { entryHeader } from '../formats/entries.js'
import { countLineEnds } from '../formats/record-position.js'
import type { ObjectAccess } from '../objects/object-access.js'
import { changed, isMissing, unreadable } from './file-access.js'
import type { FileState } from './file-sources.js'
import { chunksOf, openFile, readOnly } from './file-system.js'
import { checkPieceSize } from './open-file.js'
import type { HeldSplit, SplitFiles } from './splits.js'

/** A range of a file, which becomes one entry of a split. */
export interface Piece {
  readonly file: FileState
  readonly start: number
  readonly length: number
  /** The preamble that precedes the range: the layout and header of a CSV file that was split. */
  readonly header?: Uint8Array | undefined
}

/** Whether a file can still be read as planned. A file that has only grown is read up to its planned size. */
export function isAsPlanned(
  planned: Pick<FileState, 'size' | 'modifiedMs' | 'inode'>,
  found: { size: number; mtimeMs: number; ino: number },
): boolean {
  const hasGrown = found.size > planned.size && found.ino === planned.inode
  return hasGrown || (found.size === planned.size && found.mtimeMs === planned.modifiedMs)
}

const digestPieceBytes = 1024 * 1024

interface PieceRange {
  readonly path: string
  readonly start: number
  readonly length: number
  readonly header?: Uint8Array | undefined
}

/** Returns the bytes that precede a piece in its split: the entry header, and the preamble if there is one. */
function headerOf({ path, start, length, header }: PieceRange): Uint8Array {
  const entry = entryHeader(Buffer.from(path), start, length + (header?.length ?? 0))
  return header === undefined ? entry : Buffer.concat([entry, header])
}

/** Computes the SHA-256 of a split. */
export async function digestOf(split: HeldSplit): Promise<Uint8Array> {
  const hash = createHash('sha256')
  for (let offset = 0; offset < split.length; offset += digestPieceBytes)
    hash.update(await split.read(offset, Math.min(digestPieceBytes, split.length - offset)))
  return hash.digest()
}

/** Allocates a split and writes its headers. Returns it with the space for the content of each piece. */
function layOut(pieces: SplitFiles['pieces']) {
  const headers = pieces.map(headerOf)
  const bytes = Buffer.allocUnsafeSlow(
    pieces.reduce((sum, { length }, index) => sum + headers[index]!.length + length, 0),
  )
  let end = 0
  const spaces = pieces.map((piece, index) => {
    bytes.set(headers[index]!, end)
    end += headers[index]!.length + piece.length
    return { piece, into: bytes.subarray(end - piece.length, end) }
  })
  return { bytes, spaces }
}

export async function readSplitObjects(
  { pieces }: SplitFiles,
  access: ObjectAccess,
  signal: AbortSignal,
): Promise<Uint8Array<ArrayBuffer>> {
  const { bytes, spaces } = layOut(pieces)
  const read = async ({ piece: { path, etag = '', start }, into }: (typeof spaces)[number]) => {
    const { bucket, key } = await access.locate(path)
    if (!(await bucket.read(key, etag, into, start, signal))) changed(path)
  }
  for (let at = 0; at < spaces.length; at += readConcurrency)
    await Promise.all(spaces.slice(at, at + readConcurrency).map(read))
  return bytes
}

/** Reads a split from local files. Returns undefined if they are missing or differ from the coordinator's. */
export function readSplitFiles({ pieces, digest }: SplitFiles): Uint8Array | undefined {
  const { bytes, spaces } = layOut(pieces)
  try {
    for (const { piece, into } of spaces) {
      const file = openSync(piece.at ?? piece.path, readOnly)
      try {
        const found = fstatSync(file)
        if (!found.isFile() || (digest === undefined && !isAsPlanned(piece, found))) return undefined
        for (let done = 0; done < piece.length;) {
          const read = readSync(file, into, done, piece.length - done, piece.start + done)
          if (read === 0) return undefined
          done += read
        }
      } finally {
        closeSync(file)
      }
    }
  } catch {
    return undefined
  }
  return digest === undefined || createHash('sha256').update(bytes).digest().equals(digest) ? bytes : undefined
}

/** The number of files that are read concurrently. */
const readConcurrency = 16

export class FilesSplit implements HeldSplit {
  readonly kind = 'held'
  readonly length: number
  readonly #pieces: readonly Piece[]
  readonly #headers: readonly Uint8Array[]
  /** The byte offset of each piece's entry in the split. */
  readonly #starts: readonly number[]

  /** @throws InvalidArgumentError `RECORD_TOO_LARGE` */
  constructor(pieces: readonly Piece[]) {
    for (const { file, length } of pieces) checkPieceSize(file.path, length)
    this.#pieces = pieces
    this.#headers = pieces.map(({ file, start, length, header }) =>
      headerOf({ path: file.path, start, length, header }),
    )
    let length = 0
    this.#starts = pieces.map((piece, index) => {
      const start = length
      length += (this.#headers[index] as Uint8Array).length + piece.length
      return start
    })
    this.length = length
  }

  async read(offset: number, length: number, spare?: Uint8Array): Promise<Uint8Array> {
    const result = spare !== undefined && spare.length >= length ? spare.subarray(0, length) : new Uint8Array(length)
    const end = offset + length
    const reads: (() => Promise<void>)[] = []
    for (let index = this.#pieceAt(offset); index < this.#pieces.length; index++) {
      const piece = this.#pieces[index] as Piece
      const at = this.#starts[index] as number
      if (at >= end) break
      const header = this.#headers[index] as Uint8Array
      const contentAt = at + header.length
      const pieceEnd = contentAt + piece.length
      if (offset < contentAt) {
        const from = Math.max(offset, at)
        result.set(header.subarray(from - at, Math.min(end, contentAt) - at), from - offset)
      }
      if (offset < pieceEnd && end > contentAt) {
        const from = Math.max(offset, contentAt)
        const into = result.subarray(from - offset, Math.min(end, pieceEnd) - offset)
        reads.push(() => readPiece(piece, into, piece.start + from - contentAt))
      }
    }
    for (let at = 0; at < reads.length; at += readConcurrency)
      await Promise.all(reads.slice(at, at + readConcurrency).map((read) => read()))
    return result
  }

  /** Returns the index of the last piece that starts at or before an offset. */
  #pieceAt(offset: number): number {
    let low = 0
    for (let high = this.#starts.length; high - low > 1;) {
      const middle = (low + high) >> 1
      if ((this.#starts[middle] as number) <= offset) low = middle
      else high = middle
    }
    return low
  }

  get isInObjects(): boolean {
    return this.#pieces.every(({ file }) => file.etag !== undefined)
  }

  files(): SplitFiles['pieces'] | undefined {
    if (!this.isInObjects && this.#pieces.some(({ file }) => file.etag !== undefined)) return undefined
    return this.#pieces.map(({ file, start, length, header }) => {
      const { path, copy, size, modifiedMs, inode, etag } = file
      if (etag !== undefined) return { path, at: undefined, header, start, length, size, modifiedMs, inode: 0, etag }
      const at = copy === undefined && isAbsolute(path) ? undefined : resolve(copy ?? path)
      return { path, at, header, start, length, size, modifiedMs, inode }
    })
  }

  async linesBefore(path: string, offset: number): Promise<number> {
    const file = this.#pieces.find((piece) => piece.file.path === path)?.file
    if (file === undefined) throw new Error(`${path} is not in this split`)
    let lines = 0
    for await (const chunk of chunksOf(file, offset)) lines += countLineEnds(chunk)
    return lines
  }
}

async function readPiece({ file }: Piece, into: Uint8Array, position: number): Promise<void> {
  if (into.length === 0) return
  const failed = (cause: unknown): never => {
    // After an outage of S3, another attempt may succeed.
    if (cause instanceof UnavailableError) throw cause
    // A file that was there when the job was planned, and is gone now, has changed.
    return isMissing(file.path, cause) ? changed(file.path, cause) : unreadable(file.path, cause)
  }
  await using handle = await openFile(file).catch(failed)
  const found = await handle.stat().catch(failed)
  if (!found.isFile() || !isAsPlanned(file, found)) changed(file.path)
  for (let done = 0; done < into.length;) {
    const { bytesRead } = await handle.read(into, done, into.length - done, position + done).catch(failed)
    if (bytesRead === 0) changed(file.path)
    done += bytesRead
  }
}
