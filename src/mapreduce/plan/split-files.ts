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
import { closeSync, constants, fstatSync, openSync, readSync } from 'node:fs'
import { entryHeader } from '../formats/entries.js'
import type { sourceReply } from '../protocol/task-messages.js'
import type { Shaped } from '../util/schema.js'
import type { HeldSplit } from './splits.js'

export type SplitFiles = NonNullable<Shaped<typeof sourceReply>['files']>

interface FileState {
  readonly size: number
  readonly modifiedMs: number
  /** Tells a file that has grown from another one in its place. */
  readonly inode: number
}

/** Whether a file can still be read as it was. One that has only grown is read up to the size that it had. */
export function isAsPlanned(planned: FileState, found: { size: number; mtimeMs: number; ino: number }): boolean {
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
export function headerOf({ path, start, length, header }: PieceName): Uint8Array {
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
