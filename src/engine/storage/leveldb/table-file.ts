/**
 * TableFile reads the blocks of one LevelDB table (`table/format.h`), and verifies their checksums. A table consists of
 * data blocks, a filter block, a meta-index block that locates the filter, an index block that locates the data blocks,
 * and a footer that locates both indexes.
 *
 * Invariants:
 * 1. No byte of a block is interpreted before its checksum has been verified.
 * 2. Invalid contents and unreadable sectors cause CorruptionError. Other errors of the file system pass through.
 * 3. The file is read in chunks, so the event loop runs after each chunk. Memory holds one chunk and the current block.
 */
import type { FileHandle } from 'node:fs/promises'
import { Reader } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import { extendCrc, maskCrc } from './checksum.js'
import type { Pace } from './database.js'
import { decompress } from './snappy.js'

/** Verifying this many bytes takes under a millisecond. */
export const chunkBytes = 256 * 1024
/** Each block is followed by its compression type and its checksum. */
export const trailerBytes = 5
export const footerBytes = 48
const magic = Buffer.from('57fb808b247547db', 'hex')
/** LevelDB appends a sequence number and a type to each key that it stores. */
const keySuffixBytes = 8

export interface BlockHandle {
  readonly offset: number
  /** The block's length without its trailer. */
  readonly bytes: number
}

/** A data block, as the index describes it. */
export interface DataBlock extends BlockHandle {
  /** At least the block's last key, and at most the next block's first key. */
  readonly upTo: Uint8Array
}

/** A position in a block, as a fraction of the block's length. */
export interface BlockPosition {
  readonly block: BlockHandle
  readonly fraction: number
}

/** Reads a chunk of a file, which is shorter than `chunkBytes` only at the end of the file. */
export async function readChunk(file: FileHandle, offset: number, bytes = chunkBytes): Promise<Buffer> {
  try {
    const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(bytes), 0, bytes, offset)
    return buffer.subarray(0, bytesRead)
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code !== 'EIO') throw cause
    throw new CorruptionError(`the disk cannot read the bytes from offset ${offset}`, 'CORRUPTION', { cause })
  }
}

export class TableFile {
  /** Called for a block that does not match its checksum, before the error is thrown. */
  onMismatch: (block: BlockHandle) => void = () => {}
  readonly #file: FileHandle
  readonly #bytes: number
  readonly #pace: Pace | undefined
  readonly #readAheadBytes: number
  #chunk: Buffer = Buffer.alloc(0)
  #chunkOffset = 0

  /** `bytes` is the size of the file, which the caller keeps open. */
  constructor(file: FileHandle, bytes: number, pace?: Pace, readAheadBytes = chunkBytes) {
    this.#file = file
    this.#bytes = bytes
    this.#pace = pace
    this.#readAheadBytes = readAheadBytes
  }

  /** Reads the index, and returns the data blocks in key order. */
  async dataBlocks(): Promise<Iterable<DataBlock>> {
    const { index } = await this.#readFooter()
    return dataBlocksOf(await this.readBlock(index, 'index'))
  }

  /** Finds the positions at these fractions of the table's data, by binary search in the index. */
  async locate(fractions: readonly number[]): Promise<BlockPosition[]> {
    const index = await this.readBlock((await this.#readFooter()).index, 'index')
    // An index ends with the offsets of all its entries, and their number.
    const count = index.readUInt32LE(index.length - 4)
    const blockAt = (at: number) => {
      const reader = new Reader(index, index.readUInt32LE(index.length - 4 * (1 + count - at)))
      const [, keyBytes] = [reader.varint(), reader.varint(), reader.varint()]
      reader.raw(keyBytes)
      return readHandle(reader)
    }
    return fractions.map((fraction) => {
      const offset = fraction * endOf(blockAt(count - 1))
      let low = 0
      for (let high = count - 1; low < high;) {
        const middle = (low + high) >> 1
        if (endOf(blockAt(middle)) > offset) high = middle
        else low = middle + 1
      }
      const block = blockAt(low)
      return { block, fraction: (offset - block.offset) / (block.bytes + trailerBytes) }
    })
  }

  /** Verifies the meta-index and the filter. */
  async verifyFilter(): Promise<void> {
    const { metaIndex } = await this.#readFooter()
    for (const [, handle] of entriesOf(await this.readBlock(metaIndex, 'meta-index')))
      await this.verifyBlock(readHandle(new Reader(handle)), 'filter')
  }

  /** The footer has no checksum, but the layout determines each of its bytes. */
  async #readFooter(): Promise<{ metaIndex: BlockHandle; index: BlockHandle }> {
    const offset = this.#bytes - footerBytes
    if (offset < 0) throw new CorruptionError('the file is too short to be a table')
    const footer = Buffer.concat(await this.#read(offset, this.#bytes))
    try {
      const reader = new Reader(footer, 0, footerBytes - magic.length)
      const [metaIndex, index] = [readHandle(reader), readHandle(reader)]
      const isPadded = reader.raw(reader.remaining).every((byte) => byte === 0)
      const isAdjacent = endOf(metaIndex) === index.offset && endOf(index) === offset
      if (isPadded && isAdjacent && magic.equals(footer.subarray(-magic.length))) return { metaIndex, index }
    } catch {
      // A handle is malformed.
    }
    throw new CorruptionError('the footer is invalid')
  }

  /** Returns the verified and decompressed contents of a block. `kind` names the block in errors. */
  async readBlock(handle: BlockHandle, kind: string): Promise<Buffer> {
    return unpackBlock(Buffer.concat(await this.verifyBlock(handle, kind)))
  }

  /** Verifies a block's checksum, and returns its stored bytes and its compression type, in pieces. */
  async verifyBlock(handle: BlockHandle, kind: string): Promise<Buffer[]> {
    const end = endOf(handle)
    if (end > this.#bytes) throw new CorruptionError(`the ${kind} block at offset ${handle.offset} is outside the file`)
    let crc = 0
    const pieces = await this.#read(handle.offset, end - 4, (piece) => {
      crc = extendCrc(crc, piece)
    })
    if (maskCrc(crc) === Buffer.concat(await this.#read(end - 4, end)).readUInt32LE()) return pieces
    this.onMismatch(handle)
    throw new CorruptionError(`the ${kind} block at offset ${handle.offset} does not match its checksum`)
  }

  async #read(start: number, end: number, onPiece?: (piece: Buffer) => void): Promise<Buffer[]> {
    const pieces: Buffer[] = []
    for (let at = start; at < end; at += pieces.at(-1)!.length) {
      if (at < this.#chunkOffset || at >= this.#chunkOffset + this.#chunk.length) {
        const wantedBytes = Math.max(this.#readAheadBytes, end - at)
        this.#chunk = await readChunk(this.#file, at, Math.min(wantedBytes, chunkBytes, this.#bytes - at))
        this.#chunkOffset = at
        if (this.#chunk.length === 0) throw new CorruptionError('the file is truncated')
        await this.#pace?.(this.#chunk.length)
      }
      pieces.push(this.#chunk.subarray(at - this.#chunkOffset, end - this.#chunkOffset))
      onPiece?.(pieces.at(-1)!)
    }
    return pieces
  }
}

const readHandle = (reader: Reader): BlockHandle => ({ offset: reader.varint(), bytes: reader.varint() })

const endOf = ({ offset, bytes }: BlockHandle) => offset + bytes + trailerBytes

function* dataBlocksOf(index: Buffer): Generator<DataBlock> {
  let offset = 0
  for (const [key, value] of entriesOf(index)) {
    const handle = readHandle(new Reader(value))
    if (handle.offset !== offset) throw new CorruptionError('the index block is malformed')
    offset = endOf(handle)
    yield { ...handle, upTo: userKeyOf(key) }
  }
}

/** Returns the contents of a block, given its stored bytes followed by its compression type. */
export function unpackBlock(stored: Buffer): Buffer {
  const type = stored.at(-1)
  if (type !== 0 && type !== 1) throw new CorruptionError(`a block has the unknown compression type ${type}`)
  return type === 0 ? stored.subarray(0, -1) : decompress(stored.subarray(0, -1))
}

/** Yields the keys and values of a block. Each key is stored as its difference from the previous one. */
export function* entriesOf(block: Buffer): Generator<[key: Buffer, value: Uint8Array]> {
  // The block ends with a list of offsets, which only seeking needs, and their number.
  const end = block.length < 4 ? -1 : block.length - 4 * (1 + block.readUInt32LE(block.length - 4))
  if (end < 0) throw new CorruptionError('a block is malformed')
  const reader = new Reader(block, 0, end)
  let key = Buffer.alloc(0)
  while (reader.remaining > 0) {
    const [sharedBytes, addedBytes, valueBytes] = [reader.varint(), reader.varint(), reader.varint()]
    if (sharedBytes > key.length) throw new CorruptionError('a block is malformed')
    key = Buffer.concat([key.subarray(0, sharedBytes), reader.raw(addedBytes)])
    yield [key, reader.raw(valueBytes)]
  }
}

/** Removes the sequence number and the type from a stored key. */
export function userKeyOf(storedKey: Uint8Array): Uint8Array {
  if (storedKey.length < keySuffixBytes) throw new CorruptionError('a stored key is too short')
  return storedKey.subarray(0, -keySuffixBytes)
}
