/**
 * SplitFiles: a split as the files that it consists of, so that whoever maps it reads them itself, in the worker
 * thread, instead of getting the bytes through the node that runs the job.
 *
 * Invariants:
 * 1. What is read is what the coordinator would have read, or nothing: on its own node the files are as they were when
 *    the job was planned, on others the bytes have the checksum that it names.
 * 2. So nobody learns by a job what is in another node's files: whoever names the checksum has the bytes.
 */
import { createHash } from 'node:crypto'
import { closeSync, constants, createReadStream, fstatSync, openSync, readSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { isAbsolute, resolve } from 'node:path'
import { InvalidArgumentError } from '../../base/errors.js'
import { entryHeader } from '../formats/entries.js'
import type { FileState } from './file-sources.js'
import type { HeldSplit, SplitFiles } from './splits.js'

export type { SplitFiles } from './splits.js' // TEMP

/** Part of a file, as one entry of a split. */
export interface Piece {
  readonly file: FileState
  readonly start: number
  readonly length: number
  /** What is to stand before it: the header of a CSV file that was cut. */
  readonly header?: Uint8Array | undefined
}

/** Whether a file can still be read as it was. One that has only grown is read up to the size that it had. */
function isAsPlanned(
  planned: Pick<FileState, 'size' | 'modifiedMs' | 'inode'>,
  found: { size: number; mtimeMs: number; ino: number },
): boolean {
  const hasGrown = found.size > planned.size && found.ino === planned.inode
  return hasGrown || (found.size === planned.size && found.mtimeMs === planned.modifiedMs)
}

/** What is a pipe here must not hold the thread. */
const readOnly = constants.O_RDONLY | (constants.O_NONBLOCK ?? 0)
const digestPieceBytes = 1024 * 1024

interface PieceName {
  readonly path: string
  readonly start: number
  readonly length: number
  readonly header?: Uint8Array | undefined
}

/** What stands before a piece: its entry's header, and maybe one of its own. */
function headerOf({ path, start, length, header }: PieceName): Uint8Array {
  const entry = entryHeader(Buffer.from(path), start, length + (header?.length ?? 0))
  return header === undefined ? entry : Buffer.concat([entry, header])
}

/** The SHA-256 of a split. */
export async function digestOf(split: HeldSplit): Promise<Uint8Array> {
  const hash = createHash('sha256')
  for (let offset = 0; offset < split.length; offset += digestPieceBytes)
    hash.update(await split.read(offset, Math.min(digestPieceBytes, split.length - offset)))
  return hash.digest()
}

/** Reads a split; undefined when its files are not here, or not the same. */
export function readSplitFiles({ pieces, digest }: SplitFiles): Uint8Array | undefined {
  const heads = pieces.map(headerOf)
  const length = pieces.reduce((sum, piece, index) => sum + (heads[index] as Uint8Array).length + piece.length, 0)
  const bytes = Buffer.allocUnsafeSlow(length)
  let at = 0
  try {
    for (const [index, piece] of pieces.entries()) {
      const head = heads[index] as Uint8Array
      bytes.set(head, at)
      at += head.length
      const file = openSync(piece.at ?? piece.path, readOnly)
      try {
        const found = fstatSync(file)
        if (!found.isFile() || (digest === undefined && !isAsPlanned(piece, found))) return undefined
        for (let done = 0; done < piece.length; ) {
          const read = readSync(file, bytes, at + done, piece.length - done, piece.start + done)
          if (read === 0) return undefined
          done += read
        }
      } finally {
        closeSync(file)
      }
      at += piece.length
    }
  } catch {
    return undefined
  }
  return digest === undefined || createHash('sha256').update(bytes).digest().equals(digest) ? bytes : undefined
}

/** Files that are read at a time. */
const filesAtOnce = 16

export class FilesSplit implements HeldSplit {
  readonly kind = 'held'
  readonly length: number
  readonly #pieces: readonly Piece[]
  readonly #heads: readonly Uint8Array[]
  /** Where each piece's entry begins, in bytes of the split. */
  readonly #starts: readonly number[]

  constructor(pieces: readonly Piece[]) {
    this.#pieces = pieces
    this.#heads = pieces.map(({ file, start, length, header }) => headerOf({ path: file.path, start, length, header }))
    let length = 0
    this.#starts = pieces.map((piece, index) => {
      const start = length
      length += (this.#heads[index] as Uint8Array).length + piece.length
      return start
    })
    this.length = length
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    const result = new Uint8Array(length)
    const end = offset + length
    const reads: (() => Promise<void>)[] = []
    for (let index = this.#pieceAt(offset); index < this.#pieces.length; index++) {
      const piece = this.#pieces[index] as Piece
      const at = this.#starts[index] as number
      if (at >= end) break
      const header = this.#heads[index] as Uint8Array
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
    for (let at = 0; at < reads.length; at += filesAtOnce)
      await Promise.all(reads.slice(at, at + filesAtOnce).map((read) => read()))
    return result
  }

  /** The last piece that begins at or before a place. */
  #pieceAt(offset: number): number {
    let low = 0
    for (let high = this.#starts.length; high - low > 1; ) {
      const middle = (low + high) >> 1
      if ((this.#starts[middle] as number) <= offset) low = middle
      else high = middle
    }
    return low
  }

  files(): SplitFiles['pieces'] {
    return this.#pieces.map(({ file, start, length, header }) => {
      const { path, copy, size, modifiedMs, inode } = file
      const at = copy === undefined && isAbsolute(path) ? undefined : resolve(copy ?? path)
      return { path, at, header, start, length, size, modifiedMs, inode }
    })
  }

  async linesBefore(path: string, offset: number): Promise<number> {
    const file = this.#pieces.find((piece) => piece.file.path === path)?.file
    if (file === undefined) throw new Error(`${path} is not in this split`)
    let lines = 0
    const bytes = createReadStream(file.copy ?? path, { end: offset - 1 })
    for await (const piece of bytes as AsyncIterable<Buffer>)
      for (let at = piece.indexOf(10); at >= 0; at = piece.indexOf(10, at + 1)) lines++
    return lines
  }
}

async function readPiece({ file }: Piece, into: Uint8Array, position: number): Promise<void> {
  if (into.length === 0) return
  const changed = (cause?: unknown): never => {
    throw new InvalidArgumentError(`the input ${file.path} changed while the job was running`, 'INPUT_CHANGED', {
      cause,
    })
  }
  const handle = await open(file.copy ?? file.path, 'r').catch(changed)
  try {
    if (!isAsPlanned(file, await handle.stat())) changed()
    for (let done = 0; done < into.length; ) {
      const { bytesRead } = await handle.read(into, done, into.length - done, position + done)
      if (bytesRead === 0) changed()
      done += bytesRead
    }
  } finally {
    await handle.close()
  }
}
