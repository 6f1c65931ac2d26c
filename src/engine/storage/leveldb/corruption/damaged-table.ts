/**
 * DamagedTable reads a LevelDB table without LevelDB, whatever has happened to the file.
 *
 * Invariants:
 * 1. Every entry of the table is either yielded from a block that matches its checksum, or lies in a gap.
 * 2. Items are yielded in order. An entry from any other block is yielded only inside its gap, and only if the record
 *    matches its own checksum.
 * 3. No file stays open. A reader holds one block, and shares the table's index with the other readers.
 */
import { closeSync, fstatSync, openSync, readSync } from 'node:fs'
import { basename } from 'node:path'
import { fromLatin1, toLatin1 } from '../../../../base/bytes.js'
import { Reader } from '../../../../base/codec.js'
import { CorruptionError } from '../../../../base/errors.js'
import { checkOrRepair, extendCrc, maskCrc } from '../checksum.js'
import { isMissing } from '../file-names.js'
import { type BlockHandle, entriesOf, footerBytes, trailerBytes, unpackBlock, userKeyOf } from '../table-file.js'
import {
  afterAllKeys,
  compare,
  type Gap,
  type Item,
  lowerBound,
  type Position,
  type SalvageContext,
  type Version,
} from './items.js'

/** A data block. Its position is at or after its last entry, and before the first entry of the next block. */
interface Block extends BlockHandle, Position {}

interface TableIndex {
  readonly blocks: readonly Block[]
  /** Why the table's entries after these blocks cannot be read, if there may be any. */
  readonly tailCause?: string
}

export interface TablePlace {
  readonly path: string
  readonly rank: number
  /** The table's first and last key according to MANIFEST. */
  readonly keys?: { readonly first: string; readonly last: string }
}

export class DamagedTable {
  /** No key of the table is outside these bounds. */
  readonly first: string
  readonly last: string
  readonly #path: string
  readonly #rank: number
  readonly #isListed: boolean
  readonly #context: SalvageContext
  readonly #reported = new Set<string>()
  /** Holds the index while it is among the most recently loaded ones. */
  readonly #indexes: Map<DamagedTable, TableIndex>

  /** All tables of a database share `indexes`. */
  constructor({ path, rank, keys }: TablePlace, context: SalvageContext, indexes: IndexCache) {
    this.#path = path
    this.#rank = rank
    this.#isListed = keys !== undefined
    this.#context = context
    this.#indexes = indexes
    this.first = keys?.first ?? ''
    this.last = keys?.last ?? afterAllKeys
    if (keys !== undefined) return
    const { blocks, tailCause } = this.#index()
    if (tailCause === undefined) this.last = blocks.at(-1)?.key ?? ''
    this.first = this.items('').next().value?.key ?? ''
  }

  /** Yields the items from the block that may contain `gte` on. */
  *items(gte: string): Generator<Item, undefined> {
    const { blocks, tailCause } = this.#index()
    const endOf = (number: number): Position =>
      blocks[number] ?? { key: this.first, sequence: Number.POSITIVE_INFINITY }
    for (let number = lowerBound(blocks, gte); number < blocks.length; number++)
      yield* this.#readBlock(blocks[number]!, endOf(number - 1))
    if (tailCause !== undefined) yield this.#gap(endOf(blocks.length - 1), this.last, tailCause)
  }

  #gap({ key, sequence }: Position, last: string, cause: string): Gap {
    // The last block's position may be far beyond its last key.
    return { key, sequence: sequence - 0.5, last: last < this.last ? last : this.last, rank: this.#rank, cause }
  }

  /** `after` is the position of the previous block. */
  #readBlock(block: Block, after: Position): Item[] {
    const name = `the block at offset ${block.offset} of ${basename(this.#path)}`
    const stored = this.#read(block.offset, block.bytes + trailerBytes)
    const state = checkBlock(stored)
    if (state === 'repaired') this.#report(`a flipped bit in ${name} was corrected`)
    const versions: Version[] = []
    const isParsed = succeeds(() => {
      for (const version of versionsOf(stored.subarray(0, -4), this.#rank)) versions.push(version)
    })
    const isOrdered = [...versions, block].every((each, at) => compare(versions[at - 1] ?? after, each) <= 0)
    if (state !== 'corrupt' && isParsed && isOrdered) return versions
    // A compaction copies a damaged key into a new block with a valid checksum, and displaces the keys that follow it.
    const cause = `${name} ${state === 'corrupt' ? 'does not match its checksum' : 'has keys that are out of order'}`
    if (this.#report(cause) && state !== 'corrupt') this.#context.onDisorder(cause)
    const gap = this.#gap(after, block.key, cause)
    const isUsable = ({ key, value }: Version) =>
      key > gap.key && key <= gap.last && value !== null && this.#context.isIntact(fromLatin1(key), value)
    return [gap, ...versions.filter(isUsable).sort(compare)]
  }

  /** Returns whether the damage is new. */
  #report(clause: string): boolean {
    if (this.#reported.has(clause)) return false
    this.#reported.add(clause)
    this.#context.onDamage(clause)
    return true
  }

  #index(): TableIndex {
    let index = this.#indexes.get(this)
    if (index !== undefined) return index
    index = this.#loadIndex()
    if (this.#indexes.size >= maxCachedIndexes) this.#indexes.delete(this.#indexes.keys().next().value!)
    this.#indexes.set(this, index)
    return index
  }

  #loadIndex(): TableIndex {
    const name = basename(this.#path)
    let size: number
    try {
      size = this.#withFile((descriptor) => fstatSync(descriptor).size)
    } catch (error) {
      if (!isMissing(error)) throw error
      const tailCause = `the table ${name} is missing`
      this.#report(tailCause)
      return { blocks: [], tailCause }
    }
    let blocks: Block[] = []
    let isWhole = succeeds(() => {
      blocks = this.#readIndex(size)
    })
    if (!isWhole) {
      isWhole = findBlocks(this.#read(0, size), blocks)
      const last = blocks.at(-1)
      // An interrupted compaction leaves a table that ends after a block. The files that it was reading still exist.
      if (!this.#isListed && last !== undefined && last.offset + last.bytes + trailerBytes === size) isWhole = true
      else this.#report(`the index of ${name} is corrupt or missing, so its blocks were found by their checksums`)
    }
    // Positions must ascend even if a block ends with a damaged key.
    for (const [at, block] of blocks.entries()) {
      const previous = blocks[at - 1]
      if (previous && compare(previous, block) > 0)
        blocks[at] = { ...block, key: previous.key, sequence: previous.sequence }
    }
    return isWhole ? { blocks } : { blocks, tailCause: `the end of the table ${name} cannot be read` }
  }

  /** Throws CorruptionError unless the footer leads to an intact index. */
  #readIndex(size: number): Block[] {
    const end = size - footerBytes
    const footer = new Reader(this.#read(Math.max(end, 0), footerBytes))
    const [, index] = [readHandle(footer), readHandle(footer)]
    const isLast = index.offset + index.bytes + trailerBytes === end
    const stored = isLast ? this.#read(index.offset, end - index.offset) : Buffer.alloc(0)
    const state = checkBlock(stored)
    if (state === 'corrupt') throw new CorruptionError('the index is corrupt')
    if (state === 'repaired') this.#report(`a flipped bit in the index of ${basename(this.#path)} was corrected`)
    return Array.from(entriesOf(unpackBlock(stored.subarray(0, -4))), ([key, handle]) => ({
      ...positionOf(key),
      ...readHandle(new Reader(handle)),
    }))
  }

  #read(offset: number, length: number): Buffer {
    return this.#withFile((descriptor) => readTolerantly(descriptor, offset, length))
  }

  #withFile<Result>(use: (descriptor: number) => Result): Result {
    const descriptor = openSync(this.#path, 'r')
    try {
      return use(descriptor)
    } finally {
      closeSync(descriptor)
    }
  }
}

export type IndexCache = Map<DamagedTable, TableIndex>
const maxCachedIndexes = 32
const pageBytes = 4096

/** Reads a range of a file. Bytes beyond its end, and pages that the disk cannot read, are returned as zeros. */
export function readTolerantly(descriptor: number, offset: number, length: number): Buffer {
  const bytes = Buffer.alloc(length)
  for (let done = 0, step = length; done < length;) {
    try {
      const read = readSync(descriptor, bytes, done, Math.min(step, length - done), offset + done)
      if (read === 0) break
      done += read
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EIO') throw error
      if (step <= pageBytes) done += pageBytes - ((offset + done) % pageBytes)
      step = pageBytes
    }
  }
  return bytes
}

const readHandle = (reader: Reader): BlockHandle => ({ offset: reader.varint(), bytes: reader.varint() })

/** `stored` includes the block's trailer. */
function checkBlock(stored: Buffer): ReturnType<typeof checkOrRepair> {
  if (stored.length < trailerBytes) return 'corrupt'
  return checkOrRepair(stored.subarray(0, -4), stored.readUInt32LE(stored.length - 4))
}

function positionOf(storedKey: Buffer): Position {
  const key = userKeyOf(storedKey)
  return { key: toLatin1(key), sequence: storedKey.readUIntLE(key.length + 1, 6) + storedKey.at(-1)! * 2 ** 48 }
}

/** `stored` is a block followed by its compression type. */
function* versionsOf(stored: Buffer, rank: number): Generator<Version> {
  for (const [storedKey, value] of entriesOf(unpackBlock(stored))) {
    const { key, sequence } = positionOf(storedKey)
    yield { key, sequence, rank, value: storedKey[key.length] === 0 ? null : value }
  }
}

/**
 * Adds the data blocks of a table to `blocks`, from the start of the file up to the first corrupt block. The end of
 * each is found by its checksum. Returns whether the search reached the filter, which follows the last data block.
 */
function findBlocks(file: Buffer, blocks: Block[]): boolean {
  for (let offset = 0, at = 0, crc = 0; at + trailerBytes <= file.length; at++) {
    crc = extendCrc(crc, file, at, at + 1)
    if (file[at]! > 1 || maskCrc(crc) !== file.readUInt32LE(at + 1)) continue
    // A filter is never compressed, and ends with the byte 11. An uncompressed data block ends with a zero.
    if (file[at] === 0 && file[at - 1] === 11) return true
    let last: Version | undefined
    const isParsed = succeeds(() => {
      for (last of versionsOf(file.subarray(offset, at + 1), 0));
    })
    // The checksum of a longer block's beginning may match by chance.
    if (!isParsed || last === undefined) continue
    blocks.push({ key: last.key, sequence: last.sequence, offset, bytes: at - offset })
    offset = at + trailerBytes
    at = offset - 1
    crc = 0
  }
  return false
}

/** Returns false if the function throws CorruptionError. */
export function succeeds(run: () => void): boolean {
  try {
    run()
    return true
  } catch (error) {
    if (error instanceof CorruptionError) return false
    throw error
  }
}
