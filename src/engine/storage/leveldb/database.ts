/**
 * Database: the few operations of a LevelDB that the engine uses, so that a simulated disk can stand in for it.
 *
 * Invariants:
 * 1. A batch is atomic, and durable when its promise resolves if it was written with `sync`.
 * 2. Batches become visible in the order in which `write` was called.
 * 3. Reads and writes take turns (locked-database.ts): while LevelDB writes, no iterator of that database is open. So who
 *    holds one holds up writes: read a page, close it, write, and go on after the last key. A write that waits for an
 *    iterator of the same caller waits for ever.
 * 4. An iterator sees all that was written when `iterate` was called, and nothing of which the write was asked for
 *    later.
 */
import type { Hold } from './checkpoint-files.js'

export { openLevel } from './open-level.js' // TEMP

export interface DatabaseBatch {
  /** Copies what it is given. */
  put(key: Uint8Array, value: Uint8Array): unknown
  del(key: Uint8Array): unknown
  write(options: { sync: boolean }): Promise<void>
}

export interface DatabaseRange {
  readonly gte: Uint8Array
  readonly lt: Uint8Array
  readonly reverse?: boolean
  /** Leave the values out: they come as undefined. */
  readonly keysOnly?: boolean
  /** `nextv` ends with the entry that brings it over so many bytes. Default 256 KiB. */
  readonly pageBytes?: number
}

export interface DatabaseIterator {
  /** Up to `count` entries; empty at the end. */
  nextv(count: number): Promise<[Uint8Array, Uint8Array][]>
  close(): Promise<void>
}

export interface DatabaseReader {
  getSync(key: Uint8Array): Uint8Array | undefined
  iterate(range: DatabaseRange): DatabaseIterator
}

/** Several iterators that see the same. Holds up writes as one iterator does: close it soon. */
export interface DatabaseSnapshot {
  iterate(range: DatabaseRange): DatabaseIterator
  /** Closes its iterators too. */
  close(): Promise<void>
}

/** A database of its own that nothing changes: it can be read for as long as it takes. */
export interface DatabaseCopy extends DatabaseReader {
  /** Removes it. */
  close(): Promise<void>
}

export interface Database extends DatabaseReader {
  batch(): DatabaseBatch
  snapshot(): DatabaseSnapshot
  /** About so many bytes a range takes on the disk. */
  storedBytes?(range: Pick<DatabaseRange, 'gte' | 'lt'>): Promise<number>
  /** Copies the database into a folder, as it is at one moment between the call and the answer. */
  copy?(location: string): Promise<DatabaseCopy>
  close(): Promise<void>
}

/** A database whose callers must see to it that nobody reads while it is written to. */
export interface PlainDatabase extends DatabaseReader {
  batch(): DatabaseBatch
  storedBytes?(range: Pick<DatabaseRange, 'gte' | 'lt'>): Promise<number>
  /** `hold` runs something while nobody writes. */
  copy(location: string, hold: Hold): Promise<DatabaseCopy>
  close(): Promise<void>
}

export interface DatabaseOptions {
  readonly cacheBytes: number
  readonly writeBufferBytes: number
  /**
   * For many small synced writes: they go to a journal first, where an fsync costs a third, and every batch is durable.
   */
  readonly isJournaled?: boolean
  /** Default 1000. */
  readonly maxOpenFiles?: number
}

/** Up to `count` entries of a range: the iterator is closed when they are there. */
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

/** The first key that comes after a key. */
export function keyAfter(key: Uint8Array): Buffer {
  return Buffer.concat([key, Buffer.alloc(1)])
}

/**
 * Opens databases by folder, which is made when it is not there. The node uses `openLevel`; the simulator brings its
 * own.
 */
export type OpenDatabase = (location: string, options: DatabaseOptions) => Promise<Database>
