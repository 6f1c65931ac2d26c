/**
 * AreaWriter fills an empty state area with records in the transfer form (state-layout.ts), for a Raft snapshot or a
 * migration. It derives the index entries, the size records and the checksums.
 *
 * Invariant: the area is complete and durable once `finish` has resolved, provided that each key was added only once.
 */
import { toLatin1 } from '../../../base/bytes.js'
import type { Database } from '../leveldb/database.js'
import {
  indexEntry,
  isIndexKey,
  recordPrefixLength,
  SizeRecord,
  shardOfRecord,
  sizeKey,
  valueKeyOf,
  valueLengthOf,
} from './state-layout.js'
import { RecordBatch } from './stored-record.js'

/** Records are written in batches of about this size, with one sync for each. */
const batchBytes = 2 * 1024 * 1024

export class AreaWriter {
  readonly #database: Database
  readonly #prefix: string
  readonly #sizes = new Map<number, { keys: number; bytes: number }>()
  #batch: RecordBatch | null = null

  constructor(database: Database, prefix: string) {
    this.#database = database
    this.#prefix = prefix
  }

  /** Adds records whose keys exclude the area's prefix. They are buffered until a batch is full. */
  async add(records: readonly (readonly [Uint8Array, Uint8Array])[]): Promise<void> {
    this.#batch ??= new RecordBatch(this.#database.batch())
    const batch = this.#batch
    for (const [keyBytes, value] of records) {
      const key = toLatin1(keyBytes)
      if (isIndexKey(key)) this.addValue(batch, key, value)
      else batch.put(this.#prefix + key, value)
    }
    if (batch.bytes < batchBytes) return
    this.#batch = null
    await batch.write()
  }

  /** Adds a value and its index entry to a batch, and counts it. */
  addValue(batch: RecordBatch, key: string, value: Uint8Array): void {
    batch.put(this.#prefix + key, indexEntry)
    batch.put(this.#prefix + valueKeyOf(key), value)
    const shard = shardOfRecord(key)
    const size = this.#sizes.get(shard) ?? { keys: 0, bytes: 0 }
    if (size.keys++ === 0) this.#sizes.set(shard, size)
    size.bytes += key.length - recordPrefixLength + valueLengthOf(value)
  }

  async finish(): Promise<void> {
    const batch = this.#batch ?? new RecordBatch(this.#database.batch())
    this.#batch = null
    for (const [shard, size] of this.#sizes) batch.put(this.#prefix + sizeKey(shard), new SizeRecord(size))
    await batch.write()
  }
}
