/**
 * The file of a backup (docs/formats.md): a line that says what it is, then blocks, each with a checksum over itself
 * and all before it; the last one says that it is whole.
 *
 * Invariants:
 * 1. Whatever is wrong with a file is told as a CorruptionError `BAD_BACKUP` that says what and where, or a
 *    RefusedError `WRONG_PROTOCOL` for one of a later release.
 * 2. Reading holds one block at most, and never more than the bytes that have come.
 */
import { crc32 } from 'node:zlib'
import { Reader, Writer } from '../base/codec.js'
import { CorruptionError, messageOf, RefusedError } from '../base/errors.js'
import { backupIdBytes } from '../engine/kv/codec/restore-entry.js'
import { leastEntryBytes, readSavedEntry, type SavedEntry } from '../engine/kv/codec/saved-entry.js'

const title = 'quorate backup '
const version = 1
const firstLine = `${title}${version}\n`
/** Title and version: no file of any release has a longer first line. */
const maxFirstLine = title.length + 8
/** Length and checksum before the content of each block. */
const headBytes = 8
/** The largest value that any store takes, its key, and as much again as a block has beside. */
const maxBlockBytes = 18 * 1024 * 1024
const BlockKind = { head: 1, entries: 2, end: 3 } as const

/** What a backup is of. */
export interface BackupHead {
  readonly id: Uint8Array
  /** Of the cluster, or of the store without replication. */
  readonly clusterId: string
  readonly shards: number
}

/** What the last block says of the whole. */
export interface BackupEnd {
  readonly entries: number
  /** No shard had a higher revision. */
  readonly revision: number
}

export type BackupBlock =
  | { readonly kind: 'head'; readonly head: BackupHead }
  | { readonly kind: 'entries'; readonly entries: readonly SavedEntry[] }
  | { readonly kind: 'end'; readonly end: BackupEnd }

/** Makes the blocks of a file, in their order. */
export class BackupEncoder {
  #checksum = 0

  head({ id, clusterId, shards }: BackupHead): Uint8Array {
    const block = this.#block(new Writer().u8(BlockKind.head).raw(id).text(clusterId).varint(shards).view())
    return Buffer.concat([Buffer.from(firstLine), block])
  }

  /** Entries as `writeSavedEntry` makes them. */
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

/** Reads a backup from its first byte to its last: a head, entries, an end, and nothing else. */
export async function* readBackup(input: AsyncIterable<Uint8Array>): AsyncGenerator<BackupBlock, void> {
  const bytes = new ByteQueue(input)
  await readFirstLine(bytes)
  let checksum = 0
  let before: BackupBlock['kind'] | null = null
  let entries = 0
  while (before !== 'end') {
    const at = bytes.position
    const head = new Reader(await bytes.take(headBytes))
    const length = head.u32()
    if (length > maxBlockBytes) throw damaged(`a block of ${length} bytes begins at byte ${at}`)
    const expected = head.u32()
    const content = await bytes.take(length)
    checksum = crc32(content, checksum)
    if (checksum !== expected) throw damaged(`the block at byte ${at} does not match its checksum`)
    const block = decodeBlock(content, at)
    if ((block.kind === 'head') !== (before === null)) throw damaged(`the block at byte ${at} is out of place`)
    if (block.kind === 'entries') entries += block.entries.length
    if (block.kind === 'end' && block.end.entries !== entries)
      throw damaged(`it has ${entries} entries, and should have ${block.end.entries}`)
    before = block.kind
    yield block
  }
  if (!(await bytes.isOver())) throw damaged(`something follows after its end, at byte ${bytes.position}`)
}

async function readFirstLine(bytes: ByteQueue): Promise<void> {
  let line = ''
  while (!line.endsWith('\n') && line.length < maxFirstLine && !(await bytes.isOver()))
    line += String.fromCharCode((await bytes.take(1))[0]!)
  const found = /^quorate backup ([1-9][0-9]*)\n$/.exec(line)?.[1]
  if (found === undefined) throw damaged('it does not begin as a backup does')
  if (Number(found) !== version)
    throw new RefusedError(
      'WRONG_PROTOCOL',
      `a backup of format ${found}, and this release reads format ${version}: use a later one`,
    )
}

function decodeBlock(content: Uint8Array, at: number): BackupBlock {
  try {
    const reader = new Reader(content)
    const block = readBlock(reader)
    reader.end()
    return block
  } catch (cause) {
    if (!(cause instanceof CorruptionError)) throw cause
    throw damaged(`the block at byte ${at} cannot be read: ${messageOf(cause)}`, cause)
  }
}

function readBlock(reader: Reader): BackupBlock {
  const kind = reader.u8()
  switch (kind) {
    case BlockKind.head: {
      const head = { id: reader.raw(backupIdBytes), clusterId: reader.text(), shards: reader.varint() }
      return { kind: 'head', head }
    }
    case BlockKind.entries: {
      const entries: SavedEntry[] = []
      for (let left = reader.count(leastEntryBytes); left > 0; left--) entries.push(readSavedEntry(reader))
      return { kind: 'entries', entries }
    }
    case BlockKind.end:
      return { kind: 'end', end: { entries: reader.varint(), revision: reader.varint() } }
    default:
      throw new CorruptionError(`unknown kind ${kind}`, 'MALFORMED')
  }
}

function damaged(what: string, cause?: unknown): CorruptionError {
  return new CorruptionError(`this is no whole backup: ${what}`, 'BAD_BACKUP', { cause })
}

/** Bytes as they come, taken in pieces of any size. */
class ByteQueue {
  readonly #input: AsyncIterator<Uint8Array>
  #pieces: Uint8Array[] = []
  #waiting = 0
  /** Of the next byte to be taken. */
  position = 0

  constructor(input: AsyncIterable<Uint8Array>) {
    this.#input = input[Symbol.asyncIterator]()
  }

  async isOver(): Promise<boolean> {
    while (this.#waiting === 0) if (!(await this.#fill())) return true
    return false
  }

  async #fill(): Promise<boolean> {
    const { done, value } = await this.#input.next()
    if (done) return false
    this.#pieces.push(value)
    this.#waiting += value.length
    return true
  }

  async take(length: number): Promise<Uint8Array> {
    while (this.#waiting < length)
      if (!(await this.#fill())) throw damaged(`it ends early, after ${this.position + this.#waiting} bytes`)
    const all = this.#pieces.length === 1 ? this.#pieces[0]! : Buffer.concat(this.#pieces)
    this.#pieces = [all.subarray(length)]
    this.#waiting -= length
    this.position += length
    return all.subarray(0, length)
  }
}
