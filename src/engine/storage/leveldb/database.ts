/**
 * The `Database` interface: the subset of LevelDB that the engine uses, so that a simulated disk can replace it.
 * open-level.ts implements it on a real disk.
 *
 * Invariants:
 * 1. A batch is atomic. If it was written with `sync`, it is durable when its promise resolves.
 * 2. Batches become visible in the order in which `write` was called.
 * 3. Iterators and writes exclude each other (locked-database.ts), so an open iterator blocks writes. Read a page,
 *    close the iterator, write, and resume after the last key. A caller that awaits a write while it has an iterator
 *    open deadlocks.
 * 4. An iterator sees every write that had completed when `iterate` was called, and no write that was requested later.
 */

import { CorruptionError } from '../../../base/errors.js'
import type { PauseWrites } from './checkpoint-files.js'

/** A set of puts and deletes that is written atomically. */
export interface DatabaseBatch {
  /** Adds a put to the batch. The batch copies `key` and `value`, so the caller may reuse them. */
  put(key: Uint8Array, value: Uint8Array): unknown
  /** Adds a delete to the batch. */
  del(key: Uint8Array): unknown
  /**
   * Writes the batch. With `sync`, it is durable when the promise resolves. `whileWaiting` is called repeatedly while
   * the batch waits for disk space, and may throw to withdraw it. Later batches may overtake a batch that has it.
   */
  write(options: { sync: boolean; whileWaiting?: () => void }): Promise<void>
}

/** The keys from `gte` (inclusive) to `lt` (exclusive), in byte order. */
export interface DatabaseRange {
  /** The first key of the range. */
  readonly gte: Uint8Array
  /** The key after the range. */
  readonly lt: Uint8Array
  /** Reads in descending order. Default: false. */
  readonly reverse?: boolean
  /** Omits the values, which are then returned as undefined. Default: false. */
  readonly keysOnly?: boolean
  /** `nextv` stops after the entry that takes the page above this many bytes. Default: 256 KiB. */
  readonly pageBytes?: number
}

/** @internal The first entries of a range. There may be none although the range has some. */
export interface SmallPage {
  /**
   * For each entry, the sizes of its key and its value as 32-bit little-endian integers, and then their bytes. The next
   * small page of any database overwrites them.
   */
  readonly bytes: Buffer
  /** Whether the range is known to have no further entry. */
  readonly isLast: boolean
}

/** Reads a range of keys. An open iterator blocks writes to its database, so close it promptly. */
export interface DatabaseIterator {
  /** Reads up to `count` entries. Resolves to an empty array at the end of the range. */
  nextv(count: number): Promise<[Uint8Array, Uint8Array][]>
  /** Closes the iterator, so that writes can continue. */
  close(): Promise<void>
}

/**
 * A function that limits the rate of background work. It is awaited after each chunk of at most 256 KiB, with the
 * chunk's size in bytes. If it rejects, the work ends.
 */
export type Pace = (bytes: number) => Promise<void>

/** A file of a database that is missing or corrupt. */
export interface CorruptFile {
  /** The file's name, such as `000123.ldb`. */
  readonly file: string
  /** What is wrong with the file. */
  readonly reason: string
  /**
   * The keys that reads may get wrong, with both ends included. Null if the file matters only to checkpoints and to the
   * next opening of the database.
   */
  readonly keys: { readonly first: Uint8Array; readonly last: Uint8Array } | null
  /** Set for a log file that the verification could not replace, for example on a full disk. */
  readonly remains?: true
}

/** The read operations of a database. */
export interface DatabaseReader {
  /** Returns the value of a key, or undefined if the key is absent. */
  getSync(key: Uint8Array): Uint8Array | undefined
  /**
   * @internal Reads as many of the first `count` entries as it can without blocking. The keys are latin1 strings. Like
   * `getSync`, it may run during a write, and then sees all of that batch or nothing.
   */
  readSmallPage?(gte: string, lt: string, reverse: boolean, count: number): SmallPage
  /** Opens an iterator over a range of keys. */
  iterate(range: DatabaseRange): DatabaseIterator
  /**
   * Verifies the checksums of the database's files, and returns the corrupt files. It does not block writes. With a
   * `range`, it verifies only the tables that overlap the range, and reports only damage that overlaps it too.
   */
  verifyFiles?(pace?: Pace, range?: Pick<DatabaseRange, 'gte' | 'lt'>): Promise<CorruptFile[]>
}

/** A consistent view for several iterators. It blocks writes as an open iterator does, so close it promptly. */
export interface DatabaseSnapshot {
  /** Reads one key. An implementation may omit it, because quorate does not call it. */
  getSync?(key: Uint8Array): Uint8Array | undefined
  /** Opens an iterator over a range of keys, as of the time of the database snapshot. */
  iterate(range: DatabaseRange): DatabaseIterator
  /** Closes the database snapshot and all its iterators. */
  close(): Promise<void>
}

/** A checkpoint: a separate, read-only copy of a database. Reading it does not block writes, however long it takes. */
export interface DatabaseCopy extends DatabaseReader {
  /** The free and the total space of the file system that holds the checkpoint. */
  diskSpace?(): Promise<{ readonly freeBytes: number; readonly totalBytes: number }>
  /** Closes the checkpoint and deletes its files. */
  close(): Promise<void>
}

/** An ordered key-value database with atomic batches: the storage on which a node runs. */
export interface Database extends DatabaseReader {
  /** Starts an empty batch of writes. */
  batch(): DatabaseBatch
  /** Takes a database snapshot of the current contents. */
  snapshot(): DatabaseSnapshot
  /** Estimates the number of bytes that a range occupies on disk. */
  storedBytes?(range: Pick<DatabaseRange, 'gte' | 'lt'>): Promise<number>
  /** Frees the disk space of the deleted records in a range. */
  compact?(range: Pick<DatabaseRange, 'gte' | 'lt'>): Promise<void>
  /** Creates a checkpoint in the directory `location`, as of a point in time between the call and its resolution. */
  copy?(location: string): Promise<DatabaseCopy>
  /** Closes the database and releases its files. */
  close(): Promise<void>
}

/** A database without the read-write lock. Its callers must ensure that no iterator is open during a write. */
export interface UnlockedDatabase extends DatabaseReader {
  batch(): DatabaseBatch
  storedBytes?(range: Pick<DatabaseRange, 'gte' | 'lt'>): Promise<number>
  compact?(range: Pick<DatabaseRange, 'gte' | 'lt'>): Promise<void>
  /** Creates a checkpoint. `pauseWrites` must run its argument while no write is in flight. */
  copy(location: string, pauseWrites: PauseWrites): Promise<DatabaseCopy>
  close(): Promise<void>
}

/** The options with which a node opens a database. */
export interface DatabaseOptions {
  /** The size of the block cache, in bytes. */
  readonly cacheBytes: number
  /** The size in bytes at which the in-memory write buffer is converted to a table. */
  readonly writeBufferBytes: number
  /**
   * Set for the log database, which receives many small synced writes. An implementation may put a write-ahead log
   * ("journal") in front of it. The built-in one only replays the journal of an older format. Default: false.
   */
  readonly isJournaled?: boolean
  /** The most files that the database keeps open. Default: one for each MiB of memory, from 1,000 to 50,000. */
  readonly maxOpenFiles?: number
  /** The size in bytes at which a compaction ends a table. At least 1 MiB. Default: 8 MiB. */
  readonly tableBytes?: number
}

/** Reads up to `count` entries of a range, and closes the iterator before it resolves. */
export async function readPage(
  reader: Pick<DatabaseReader, 'iterate'>,
  range: DatabaseRange,
  count: number,
): Promise<[Uint8Array, Uint8Array][]> {
  const iterator = reader.iterate(range)
  try {
    return await iterator.nextv(count)
  } finally {
    await iterator.close()
  }
}

/**
 * Opens the database in the directory `location`, and creates it if it does not exist. Nodes use LevelDB by default;
 * the simulator supplies its own implementation.
 */
export type OpenDatabase = (location: string, options: DatabaseOptions) => Promise<Database>

/**
 * LevelDB cannot read one of its files. Unlike a record with a wrong checksum, this can affect every group: after a
 * compaction has failed on the file, LevelDB refuses all writes.
 */
export class CorruptFileError extends CorruptionError {
  override name = 'CorruptionError'
}
