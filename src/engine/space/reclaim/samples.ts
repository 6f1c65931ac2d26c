/**
 * Samples of the entries that a LevelDB stores. Comparing them with the current values shows how much of a table or of
 * the write buffer is *garbage*: tombstones, and values that were deleted or overwritten.
 *
 * Invariants:
 * 1. An entry is chosen with a probability proportional to the space that it takes on disk.
 * 2. A live entry is never taken for garbage. An old value that resembles the current one is taken for live.
 */
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import type { DatabaseReader } from '../../storage/leveldb/database.js'
import { tableName } from '../../storage/leveldb/file-names.js'
import type { TableDescription } from '../../storage/leveldb/manifest.js'
import { type BlockPosition, chunkBytes, entriesOf, TableFile, userKeyOf } from '../../storage/leveldb/table-file.js'

export const samplesPerTable = 32
const samplesPerWriteBuffer = 256
/** The approximate size of an entry without its key and value. */
const entryOverheadBytes = 11
/** A record ends with its checksum, so its last bytes identify it. */
const tailBytes = 8
/** Most blocks fit into one read of this size. */
const readBytes = 16 * 1024

export class Sample {
  readonly key: Uint8Array
  readonly #length: number
  /** Null for a tombstone. */
  readonly #tail: Uint8Array | null
  #isGarbage: boolean

  constructor(key: Uint8Array, value: Uint8Array | null) {
    this.key = new Uint8Array(key)
    this.#length = value?.length ?? 0
    this.#tail = value && new Uint8Array(value.subarray(-tailBytes))
    this.#isGarbage = value === null
  }

  get isTombstone(): boolean {
    return this.#tail === null
  }

  /** The result of the last `check`. Garbage stays garbage. */
  get isGarbage(): boolean {
    return this.#isGarbage
  }

  check(database: Pick<DatabaseReader, 'getSync'>): void {
    if (this.#isGarbage) return
    const value = database.getSync(this.key)
    this.#isGarbage = value?.length !== this.#length || Buffer.compare(value.subarray(-tailBytes), this.#tail!) !== 0
  }
}

/** The `index`-th number of a sequence that covers [0, 1) evenly at every length, and follows no period in the data. */
export const spread = (index: number): number => (index * 0.6180339887498949) % 1

/** The samples of one table. Each is read when it is first needed. */
export class TableSamples {
  readonly #path: string
  readonly #table: TableDescription
  readonly #samples: Sample[] = []
  #positions: BlockPosition[] | undefined

  constructor(location: string, table: TableDescription) {
    this.#path = join(location, tableName(table.number))
    this.#table = table
  }

  /** Returns the first `count` samples. Rejects with CorruptionError, or if a compaction has deleted the table. */
  async take(count: number): Promise<Sample[]> {
    if (this.#samples.length < count) {
      const isDense = this.#table.bytes / (count - this.#samples.length) < chunkBytes / 4
      const file = await open(this.#path)
      const table = new TableFile(file, this.#table.bytes, undefined, isDense ? chunkBytes : readBytes)
      await this.#read(table, count).finally(() => file.close())
    }
    return this.#samples.slice(0, count)
  }

  async #read(file: TableFile, count: number): Promise<void> {
    const first = this.#table.number * samplesPerTable
    this.#positions ??= await file.locate(Array.from({ length: samplesPerTable }, (_, at) => spread(first + at)))
    const positions = this.#positions.slice(this.#samples.length, count)
    const samples: Sample[] = []
    // In the order of the file, neighbors share a read.
    const sorted = [...positions.entries()].sort(([, one], [, other]) => one.block.offset - other.block.offset)
    // With large values, a table has a few large blocks, and many samples fall into each.
    for (const [next, { block }] of sorted) {
      if (samples[next] !== undefined) continue
      const sampleAt = samplerOf(await file.readBlock(block, 'data'))
      for (const [at, each] of positions.entries())
        if (each.block.offset === block.offset) samples[at] = sampleAt(each.fraction)
    }
    this.#samples.push(...samples)
  }
}

/** An entry that is chosen several times has one sample, because each check of a sample reads the whole value. */
function samplerOf(block: Buffer): (fraction: number) => Sample {
  const entries = [...entriesOf(block)]
  const samples = new Map<Uint8Array, Sample>()
  return (fraction) => {
    const end = block.byteOffset + fraction * block.length
    const [stored, value] = entries.find(([, value]) => value.byteOffset + value.length > end) ?? entries.at(-1)!
    const key = userKeyOf(stored)
    // The entry's type follows its key.
    return samples.getOrInsertComputed(value, () => new Sample(key, stored[key.length] === 0 ? null : value))
  }
}

/** Samples the writes as they pass, because the write buffer cannot be read. Opening a database empties the buffer. */
export class WriteSamples {
  /** The bytes of all puts and deletes so far. */
  writtenBytes = 0
  /** The part of `writtenBytes` that came from puts. */
  putBytes = 0
  readonly #spacingBytes: number
  readonly #samples: Sample[] = []
  #count = 0
  #nextBytes = 0

  constructor(writeBufferBytes: number) {
    this.#spacingBytes = writeBufferBytes / samplesPerWriteBuffer
  }

  /** Counts an entry of a batch. If it is chosen, it is appended to `chosen`, which the caller passes to `add`. */
  count(key: Uint8Array, value: Uint8Array | null, chosen: Sample[]): void {
    const bytes = key.length + (value?.length ?? 0) + entryOverheadBytes
    this.writtenBytes += bytes
    if (value !== null) this.putBytes += bytes
    for (let sample: Sample | undefined; this.#nextBytes < this.writtenBytes;) {
      sample ??= new Sample(key, value)
      chosen.push(sample)
      this.#count++
      this.#nextBytes = (this.#count + spread(this.#count)) * this.#spacingBytes
    }
  }

  /** Adds the samples of a batch once it has been written. Before that, they would look like garbage. */
  add(chosen: readonly Sample[]): void {
    for (const sample of chosen) if (this.#samples.push(sample) > 4 * samplesPerWriteBuffer) this.#samples.shift()
  }

  /** Returns the samples of the last `bytes` that were written. */
  latest(bytes: number): Sample[] {
    return this.#samples.slice(Math.max(0, this.#samples.length - Math.round(bytes / this.#spacingBytes)))
  }
}
