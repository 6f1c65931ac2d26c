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
import { mkdir, readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { ClassicLevel } from 'classic-level'
import { CorruptionError, isError, messageOf, QuorateError, RefusedError } from '../../../base/errors.js'
import { systemRuntime } from '../../../base/runtime.js'
import { copyLevel, removeCopy } from './checkpoint.js'
import type { Hold } from './checkpoint-files.js'
import { takeTurns } from './locked-database.js'
import type { JournalFile } from './wal.js'
import { JournaledDatabase } from './wal-database.js'
import { openJournalFile } from './wal-file.js'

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

/** A copy is read once, from one end to the other. Its log files go into one table when it is opened. */
const copyOptions: DatabaseOptions = { cacheBytes: 1024 * 1024, writeBufferBytes: 64 * 1024 * 1024, maxOpenFiles: 100 }

/**
 * Opens databases by folder, which is made when it is not there. The node uses `openLevel`; the simulator brings its
 * own.
 */
export type OpenDatabase = (location: string, options: DatabaseOptions) => Promise<Database>

/**
 * Opens a LevelDB folder, made when it is not there. Rejects with RefusedError `FOLDER_IN_USE` when another process has
 * it open, CorruptionError when it is damaged.
 */
export const openLevel: OpenDatabase = async (location, options) => {
  await mkdir(location, { recursive: true })
  await checkNotLost(location)
  const database = takeTurns(await openPlain(location, options))
  if (!options.isJournaled) return database
  let file: JournalFile | undefined
  try {
    file = await openJournalFile(join(location, 'journal'))
    return await JournaledDatabase.open({ database, file, randomBytes: systemRuntime.randomBytes })
  } catch (error) {
    await Promise.allSettled([file?.close(), database.close()])
    throw error
  }
}

/**
 * Throws CorruptionError when a folder has records, but no file CURRENT. LevelDB would take it for a new database,
 * delete its tables, and go on with what its log files hold.
 */
export async function checkNotLost(location: string): Promise<void> {
  const names = await readdir(location)
  if (names.includes('CURRENT')) return
  for (const name of names)
    if (/^\d+\.(?:ldb|log)$/.test(name) && (await stat(join(location, name))).size > 0)
      throw new CorruptionError(`${location} is damaged: its file CURRENT is missing`)
}

async function openPlain(location: string, options: DatabaseOptions): Promise<PlainDatabase> {
  const level = new ClassicLevel<Uint8Array, Uint8Array>(location, {
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
    cacheSize: options.cacheBytes,
    writeBufferSize: options.writeBufferBytes,
    maxOpenFiles: options.maxOpenFiles ?? 1000,
    compression: true,
  })
  try {
    await level.open()
  } catch (cause) {
    throw describeOpenFailure(location, cause)
  }
  return {
    getSync: (key) => {
      try {
        return level.getSync(key)
      } catch (cause) {
        throw describeReadFailure(location, cause)
      }
    },
    iterate: ({ keysOnly = false, pageBytes = 256 * 1024, ...range }) => {
      const iterator = level.iterator({ ...range, values: !keysOnly, highWaterMarkBytes: pageBytes, fillCache: false })
      return {
        nextv: (count) =>
          iterator.nextv(count).catch((cause: unknown) => {
            throw describeReadFailure(location, cause)
          }),
        close: () => iterator.close(),
      }
    },
    batch: () => level.batch(),
    storedBytes: ({ gte, lt }) => level.approximateSize(gte, lt),
    copy: async (to, hold) => {
      await copyLevel({ from: location, to, hold })
      const copy = await openPlain(to, copyOptions).catch(async (error: unknown) => {
        // Opening writes a table. On a full disk each attempt would leave one more copy.
        await removeCopy(to)
        throw error
      })
      return {
        getSync: copy.getSync,
        iterate: copy.iterate,
        close: async () => {
          await copy.close()
          await removeCopy(to)
        },
      }
    },
    close: () => level.close(),
  }
}

function describeOpenFailure(location: string, cause: unknown): QuorateError {
  const inner = isError(cause) && isError(cause.cause) ? cause.cause : cause
  const code = (inner as { code?: unknown }).code
  const text = messageOf(inner)
  if (code === 'LEVEL_LOCKED')
    return new RefusedError('FOLDER_IN_USE', `${location} is open in another process or node`, { cause })
  if (code === 'LEVEL_CORRUPTION')
    return new CorruptionError(`${location} is damaged: ${text}`, 'CORRUPTION', { cause })
  return new QuorateError('OPEN_FAILED', `${location} cannot be opened: ${text}`, false, { cause })
}

/** Damage that is met when reading, which callers tell from a database that is closed, and the like. */
export function describeReadFailure(location: string, cause: unknown): unknown {
  if (!isError(cause) || (cause as { code?: unknown }).code !== 'LEVEL_CORRUPTION') return cause
  return new CorruptionError(`${location} is damaged: ${cause.message}`, 'CORRUPTION', { cause })
}
