/**
 * WalDatabase is a database for many small writes that must each be durable immediately. A write-ahead log (WAL) makes
 * them durable, and the underlying database receives them in large batches.
 *
 * Invariants:
 * 1. A batch is durable and readable when its `write` resolves, with or without `sync`. Batches are stored in the order
 *    of their `write` calls.
 * 2. Each batch of the underlying database contains whole writes, and the sequence number of the last WAL record that
 *    it covers. The database therefore always holds the state after some record, and `open` completes it by replaying
 *    the later records.
 * 3. Changes that the database may not have yet are kept in memory: at most about two halves of the WAL.
 * 4. After a failure nothing more is written, because the contents of the disk are unknown.
 */
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import { Reader, Writer } from '../../../base/codec.js'
import { ClosedError, CorruptionError } from '../../../base/errors.js'
import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  DatabaseRange,
  DatabaseReader,
  DatabaseSnapshot,
} from './database.js'
import { MergedCursor } from './merged-cursor.js'
import { type Change, extensionBytes, recordBytes, recoverChanges, saltBytes, Wal, type WalFile } from './wal.js'

/** The key under which the database stores the WAL's salt and the sequence number of the last record it covers. */
const coveredKey = Buffer.from([0xff])

export interface WalDatabaseOptions {
  /** The underlying database. */
  readonly database: Database
  readonly file: WalFile
  readonly randomBytes: (count: number) => Uint8Array
  /** The WAL is flushed to the database after this many bytes. The file is twice as large. Default: 4 MiB. */
  readonly halfBytes?: number
}

/** Changes that are newer than the database, by key. Null marks a deletion. */
type Changes = Map<string, Uint8Array | null>

interface PendingWrite {
  readonly changes: readonly Change[]
  readonly resolve: () => void
  readonly reject: (error: unknown) => void
}

export class WalDatabase implements Database {
  readonly #database: Database
  readonly #file: WalFile
  readonly #wal: Wal
  readonly #salt: Uint8Array
  /** Larger writes go straight to the database, because the WAL would not speed them up. */
  readonly #maxRecordBytes: number
  /** The changes that are being flushed to the database. `#changes` holds the later ones. */
  #flushingChanges: Changes = new Map()
  #changes: Changes = new Map()
  /** The next batch for the database. It contains `#changes`. */
  #batch: DatabaseBatch
  #flushed: Promise<void> = Promise.resolve()
  #pendingWrites: PendingWrite[] = []
  #writing: Promise<void> | null = null
  #failure: { readonly error: unknown } | null = null
  #isClosed = false

  private constructor(database: Database, file: WalFile, wal: Wal, salt: Uint8Array, halfBytes: number) {
    this.#database = database
    this.#file = file
    this.#wal = wal
    this.#salt = salt
    this.#maxRecordBytes = halfBytes / 4
    this.#batch = database.batch()
  }

  /**
   * Opens the database and replays the records that the previous run left in the WAL. Throws CorruptionError if a
   * record is corrupt or missing.
   */
  static async open({
    database,
    file,
    randomBytes,
    halfBytes = 4 * 1024 * 1024,
  }: WalDatabaseOptions): Promise<WalDatabase> {
    const bytes = await file.read()
    const covered = database.getSync(coveredKey)
    const batch = database.batch()
    if (covered !== undefined) {
      if (bytes.length === 0) throw new CorruptionError('The write-ahead log (the file "journal") is missing or empty')
      for (const { key, value } of recoverChanges(
        bytes,
        covered.subarray(0, saltBytes),
        new Reader(covered, saltBytes).varint(),
      )) {
        if (value === null) batch.del(key)
        else batch.put(key, value)
      }
    }
    // Extend a new file now, so that from here on an empty file means that the WAL was lost.
    if (bytes.length === 0) await file.write(new Uint8Array(extensionBytes), 0)
    const salt = randomBytes(saltBytes)
    batch.put(coveredKey, encodeCovered(salt, 0))
    await batch.write({ sync: true })
    const wal = new Wal({ file, fileBytes: Math.max(bytes.length, extensionBytes), halfBytes, salt })
    return new WalDatabase(database, file, wal, salt, halfBytes)
  }

  // The `Database` methods are own properties, as in every implementation, because wrappers copy them by spreading.

  getSync = (key: Uint8Array): Uint8Array | undefined => {
    const text = toLatin1(key)
    const value = this.#changes.has(text) ? this.#changes.get(text) : this.#flushingChanges.get(text)
    return value === undefined ? this.#database.getSync(key) : (value ?? undefined)
  }

  iterate = (range: DatabaseRange): DatabaseIterator =>
    iterateMerged(this.#database, range, this.#changes, this.#flushingChanges)

  snapshot = (): DatabaseSnapshot => {
    const snapshot = this.#database.snapshot()
    const newest = new Map(this.#changes)
    const newer = this.#flushingChanges
    return { iterate: (range) => iterateMerged(snapshot, range, newest, newer), close: () => snapshot.close() }
  }

  batch = (): DatabaseBatch => {
    const changes: Change[] = []
    return {
      put: (key, value) => changes.push({ key: Buffer.from(key), value: Buffer.from(value) }),
      del: (key) => changes.push({ key: Buffer.from(key), value: null }),
      write: () =>
        new Promise((resolve, reject) => {
          if (this.#isClosed) return reject(new ClosedError('The database is closed'))
          this.#pendingWrites.push({ changes, resolve, reject })
          this.#writing ??= this.#write()
        }),
    }
  }

  /** Drains the queue with group commit: all writes that arrive during one append are combined into the next. */
  async #write(): Promise<void> {
    while (this.#pendingWrites.length > 0) {
      const writes = this.#pendingWrites
      this.#pendingWrites = []
      try {
        await this.#append(writes.length === 1 ? writes[0]!.changes : writes.flatMap(({ changes }) => changes))
        for (const { resolve } of writes) resolve()
      } catch (error) {
        this.#failure ??= { error }
        for (const { reject } of writes) reject(error)
      }
    }
    this.#writing = null
  }

  async #append(changes: readonly Change[]): Promise<void> {
    this.#throwIfFailed()
    const isLarge = recordBytes(changes) > this.#maxRecordBytes
    if (isLarge) {
      this.#wal.skip()
    } else {
      if (!this.#wal.fits(changes)) await this.#startFlush()
      await this.#wal.append(changes)
    }
    for (const { key, value } of changes) {
      // A large write bypasses the in-memory changes. It becomes readable when the database has stored it.
      if (!isLarge) this.#changes.set(toLatin1(key), value)
      if (value === null) this.#batch.del(key)
      else this.#batch.put(key, value)
    }
    if (!isLarge) return
    await this.#startFlush()
    await this.#flushed
    this.#throwIfFailed()
  }

  #throwIfFailed(): void {
    if (this.#failure !== null) throw this.#failure.error
  }

  /**
   * Waits for the previous flush, starts flushing the new changes to the database, and switches to the other half of
   * the WAL, whose records the previous flush has stored.
   */
  async #startFlush(): Promise<void> {
    await this.#flushed
    this.#throwIfFailed()
    const batch = this.#batch
    batch.put(coveredKey, encodeCovered(this.#salt, this.#wal.sequence))
    this.#batch = this.#database.batch()
    this.#flushingChanges = this.#changes
    this.#changes = new Map()
    this.#wal.switchHalf()
    this.#flushed = batch.write({ sync: true }).then(
      () => {
        this.#flushingChanges = new Map()
      },
      (error: unknown) => {
        this.#failure ??= { error }
      },
    )
  }

  /**
   * Rejects new writes and waits for pending ones. Afterwards the database holds all data, and the WAL is not needed.
   */
  close = async (): Promise<void> => {
    this.#isClosed = true
    await this.#writing
    // If this fails, nothing is lost: the WAL still has the changes.
    if (this.#changes.size > 0) await this.#startFlush().catch(() => {})
    await this.#flushed
    try {
      await this.#file.close()
    } finally {
      await this.#database.close()
    }
  }
}

function encodeCovered(salt: Uint8Array, sequence: number): Uint8Array {
  return new Writer(saltBytes + 8).raw(salt).varint(sequence).finish()
}

/** Iterates over a range of the database, merged with two layers of newer changes. */
function iterateMerged(
  database: Pick<DatabaseReader, 'iterate'>,
  range: DatabaseRange,
  newest: Changes,
  newer: Changes,
): DatabaseIterator {
  const gte = toLatin1(range.gte)
  const lt = toLatin1(range.lt)
  const inRange: Changes = new Map()
  for (const layer of [newer, newest])
    for (const [key, value] of layer) if (key >= gte && key < lt) inRange.set(key, value)
  const iterator = database.iterate(range)
  if (inRange.size === 0) return iterator
  const { reverse = false } = range
  const changes = [...inRange].sort(([left], [right]) => (left < right !== reverse ? -1 : 1))
  return pagesOf(new MergedCursor(iterator, changes, { reverse, prefixLength: 0 }, (_, value) => value))
}

function pagesOf(cursor: MergedCursor<Uint8Array>): DatabaseIterator {
  return {
    nextv: async (count) => {
      const page: [Uint8Array, Uint8Array][] = []
      while (page.length < count) {
        const next = await cursor.next()
        if (next === undefined) break
        page.push([fromLatin1(next.key), next.record])
      }
      return page
    },
    close: () => cursor.close(),
  }
}
