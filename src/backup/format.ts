/**
 * The backup file format (docs/internals/formats.md): a line that identifies the format, followed by blocks. Each block
 * has a checksum over itself and all earlier blocks, and the last block marks the file as complete.
 *
 * Invariants:
 * 1. Any defect in a file is reported as a CorruptionError `BAD_BACKUP` that says what is wrong and where. A file from
 *    a later release is reported as a RefusedError `WRONG_PROTOCOL`.
 * 2. The reader buffers at most one block, and never allocates more than the bytes that have arrived.
 */
import { crc32 } from 'node:zlib'
import { Reader, Writer } from '../base/codec.js'
import { CorruptionError, messageOf, RefusedError } from '../base/errors.js'
import { backupIdBytes } from '../protocol/entries/restore-entry.js'
import { minSavedEntryBytes, readSavedEntry, type SavedEntry } from '../protocol/entries/saved-entry.js'

const title = 'quorate backup '
const version = 2
const firstLine = `${title}${version}\n`
/** How the encrypted form begins (encrypted-backup.ts). No block is long enough to begin with these letters. */
export const encryptedStart = `${firstLine}key `
/** The maximum length of the first line, which contains the title and the version, in any release. */
const maxFirstLine = title.length + 8
/** The size of the length and the checksum that precede each block's content. */
const headBytes = 8
/** Enough for the largest value that any store accepts, its key, and the other entries of a block. */
export const maxBlockBytes = 18 * 1024 * 1024
const BlockKind = { head: 1, entries: 2, end: 3 } as const

/** Identifies a backup and the store that it was taken from. */
export interface BackupHead {
  readonly id: Uint8Array
  /** The id of the cluster or of the local store. */
  readonly clusterId: string
  readonly shards: number
  /** The wall clock at the time from which the remaining TTLs count. Undefined if it is unknown, as in version 1. */
  readonly takenAtMs?: number | undefined
}

/** The totals in the last block. */
export interface BackupEnd {
  readonly entries: number
  /** The highest revision of any shard. */
  readonly revision: number
}

export type BackupBlock =
  | { readonly kind: 'head'; readonly head: BackupHead }
  | { readonly kind: 'entries'; readonly entries: readonly SavedEntry[] }
  | { readonly kind: 'end'; readonly end: BackupEnd }

/** Encodes the blocks of a file. The methods must be called in file order, because the checksums are chained. */
export class BackupEncoder {
  #checksum = 0

  head({ id, clusterId, shards, takenAtMs = 0 }: BackupHead): Uint8Array {
    const content = new Writer().u8(BlockKind.head).raw(id).text(clusterId).varint(shards)
    const block = this.#block(content.varint(Math.max(Math.ceil(takenAtMs), 0)).view())
    return Buffer.concat([Buffer.from(firstLine), block])
  }

  /** Encodes a block from entries that `writeSavedEntry` has encoded. */
  entries(entries: readonly Uint8Array[]): Uint8Array {
    const content = new Writer(1024).u8(BlockKind.entries).varint(entries.length)
    for (const entry of entries) content.raw(entry)
    return this.#block(content.view())
  }

  end({ entries, revision }: BackupEnd): Uint8Array {
    return this.#block(new Writer().u8(BlockKind.end).varint(entries).varint(revision).view())
  }

  #block(content: Uint8Array): Uint8Array {
    this.#checksum = crc32(content, this.#checksum)
    return new Writer(content.length + headBytes).u32(content.length).u32(this.#checksum).raw(content).finish()
  }
}

/** Reads and verifies a whole backup: one head block, any number of entry blocks, one end block, and nothing else. */
export async function* readBackup(input: AsyncIterable<Uint8Array>): AsyncGenerator<BackupBlock, void> {
  const bytes = new ByteQueue(input)
  const fileVersion = await readFirstLine(bytes)
  let checksum = 0
  let previous: BackupBlock['kind'] | null = null
  let entries = 0
  while (previous !== 'end') {
    const at = bytes.position
    const head = new Reader(await bytes.take(headBytes))
    const length = head.u32()
    if (length > maxBlockBytes)
      throw badBackup(`a block of ${length} bytes begins at byte ${at}, but the maximum is ${maxBlockBytes}`)
    const expected = head.u32()
    const content = await bytes.take(length)
    checksum = crc32(content, checksum)
    if (checksum !== expected) throw badBackup(`the block at byte ${at} does not match its checksum`)
    const block = decodeBlock(content, at, fileVersion)
    if ((block.kind === 'head') !== (previous === null)) throw badBackup(`the block at byte ${at} is out of order`)
    if (block.kind === 'entries') entries += block.entries.length
    if (block.kind === 'end' && block.end.entries !== entries)
      throw badBackup(`it has ${entries} entries, but its end block declares ${block.end.entries}`)
    previous = block.kind
    yield block
  }
  if (!(await bytes.isAtEnd())) throw badBackup(`unexpected data follows after its end, at byte ${bytes.position}`)
}

/** Resolves to the file's version. */
async function readFirstLine(bytes: ByteQueue): Promise<number> {
  let line = ''
  while (!line.endsWith('\n') && line.length < maxFirstLine && !(await bytes.isAtEnd()))
    line += String.fromCharCode((await bytes.take(1))[0]!)
  const found = /^quorate backup ([1-9][0-9]*)\n$/.exec(line)?.[1]
  if (line === '') throw badBackup('it is empty')
  if (found === undefined) throw badBackup('it does not begin with a backup header')
  if (Number(found) > version)
    throw new RefusedError(
      'WRONG_PROTOCOL',
      `The backup has format ${found}, but this release reads formats up to ${version}; use a later release of quorate`,
    )
  return Number(found)
}

function decodeBlock(content: Uint8Array, at: number, fileVersion: number): BackupBlock {
  try {
    const reader = new Reader(content)
    const block = readBlock(reader, fileVersion)
    reader.end()
    return block
  } catch (cause) {
    if (!(cause instanceof CorruptionError)) throw cause
    throw badBackup(`the block at byte ${at} cannot be read: ${messageOf(cause)}`, cause)
  }
}

function readBlock(reader: Reader, fileVersion: number): BackupBlock {
  const kind = reader.u8()
  switch (kind) {
    case BlockKind.head: {
      const head = { id: reader.raw(backupIdBytes), clusterId: reader.text(), shards: reader.varint() }
      const takenAtMs = fileVersion === 1 ? 0 : reader.varint()
      return { kind: 'head', head: takenAtMs === 0 ? head : { ...head, takenAtMs } }
    }
    case BlockKind.entries: {
      const entries: SavedEntry[] = []
      for (let left = reader.count(minSavedEntryBytes); left > 0; left--) entries.push(readSavedEntry(reader))
      return { kind: 'entries', entries }
    }
    case BlockKind.end:
      return { kind: 'end', end: { entries: reader.varint(), revision: reader.varint() } }
    default:
      throw new CorruptionError(`unknown block kind ${kind}`, 'MALFORMED')
  }
}

export function badBackup(problem: string, cause?: unknown): CorruptionError {
  return new CorruptionError(`The backup is corrupt or incomplete: ${problem}`, 'BAD_BACKUP', { cause })
}

/** Buffers a byte stream, so that it can be read in pieces of any size. */
export class ByteQueue {
  readonly #input: AsyncIterator<Uint8Array>
  #pieces: Uint8Array[] = []
  #bufferedBytes = 0
  /** The offset of the next byte to be read. */
  position = 0

  constructor(input: AsyncIterable<Uint8Array>) {
    this.#input = input[Symbol.asyncIterator]()
  }

  async isAtEnd(): Promise<boolean> {
    while (this.#bufferedBytes === 0) if (!(await this.#fill())) return true
    return false
  }

  async #fill(): Promise<boolean> {
    const { done, value } = await this.#input.next()
    if (done) return false
    this.#pieces.push(value)
    this.#bufferedBytes += value.length
    return true
  }

  async take(length: number): Promise<Uint8Array> {
    while (this.#bufferedBytes < length)
      if (!(await this.#fill())) throw badBackup(`it ends early, after ${this.position + this.#bufferedBytes} bytes`)
    const all = this.#pieces.length === 1 ? this.#pieces[0]! : Buffer.concat(this.#pieces)
    this.#pieces = [all.subarray(length)]
    this.#bufferedBytes -= length
    this.position += length
    return all.subarray(0, length)
  }
}
