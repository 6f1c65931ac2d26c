/**
 * JournaledDatabase: a database for many small writes, each of which must be durable at once: a journal in front makes
 * them so, and the database behind gets them in large batches.
 *
 * Invariants:
 * 1. A batch is durable, and can be read, when its `write` resolves, `sync` or not. Batches are stored in the order of
 *    their writes.
 * 2. A batch of the database behind holds whole writes, and with them the sequence of the last journal record that it
 *    covers. So the database is at any moment the state after one record, and with the journal's later ones whole: that
 *    is what opening does.
 * 3. What the database may not have yet is in memory, at most about two halves of the journal.
 * 4. After a failure nothing is written any more: what is on disk is unknown.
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
import {
  type Change,
  extensionBytes,
  Journal,
  type JournalFile,
  recordBytes,
  recoverChanges,
  saltBytes,
} from './wal.js'

/** Where the database says which part of the journal it has. */
const coveredKey = Buffer.from([0xff])

export interface JournaledDatabaseOptions {
  /** The database behind. */
  readonly database: Database
  readonly file: JournalFile
  readonly randomBytes: (count: number) => Uint8Array
  /** Bytes of the journal after which its records go into the database. The file has twice as many. */
  readonly halfBytes?: number
}

/** What is newer than the database, by key; null for what was deleted. */
type Changes = Map<string, Uint8Array | null>

interface Waiting {
  readonly changes: readonly Change[]
  readonly resolve: () => void
  readonly reject: (error: unknown) => void
}

export class JournaledDatabase implements Database {
  readonly #database: Database
  readonly #file: JournalFile
  readonly #journal: Journal
  readonly #salt: Uint8Array
  /** Writes larger than this go to the database at once: the journal would gain nothing. */
  readonly #maxRecordBytes: number
  /** What is being stored in the database, and what came since. */
  #storing: Changes = new Map()
  #changes: Changes = new Map()
  /** The next batch of the database: holds `#changes`. */
  #batch: DatabaseBatch
  #stored: Promise<void> = Promise.resolve()
  #waiting: Waiting[] = []
  #writing: Promise<void> | null = null
  #failure: { readonly error: unknown } | null = null
  #isClosed = false

  private constructor(database: Database, file: JournalFile, journal: Journal, salt: Uint8Array, halfBytes: number) {
    this.#database = database
    this.#file = file
    this.#journal = journal
    this.#salt = salt
    this.#maxRecordBytes = halfBytes / 4
    this.#batch = database.batch()
  }

  /**
   * Brings the database up to date with what an earlier life left in the journal. Throws CorruptionError when a part of
   * that is damaged or missing.
   */
  static async open({
    database,
    file,
    randomBytes,
    halfBytes = 4 * 1024 * 1024,
  }: JournaledDatabaseOptions): Promise<JournaledDatabase> {
    const bytes = await file.read()
    const covered = database.getSync(coveredKey)
    const batch = database.batch()
    if (covered !== undefined) {
      if (bytes.length === 0) throw new CorruptionError('the journal is missing')
      for (const { key, value } of recoverChanges(
        bytes,
        covered.subarray(0, saltBytes),
        new Reader(covered, saltBytes).varint(),
      )) {
        if (value === null) batch.del(key)
        else batch.put(key, value)
      }
    }
    // An empty file is a lost one from here on.
    if (bytes.length === 0) await file.write(new Uint8Array(extensionBytes), 0)
    const salt = randomBytes(saltBytes)
    batch.put(coveredKey, encodeCovered(salt, 0))
    await batch.write({ sync: true })
    const journal = new Journal({ file, fileBytes: Math.max(bytes.length, extensionBytes), halfBytes, salt })
    return new JournaledDatabase(database, file, journal, salt, halfBytes)
  }

  // Functions of its own, as every Database has them: whoever wraps one copies them.

  getSync = (key: Uint8Array): Uint8Array | undefined => {
    const text = toLatin1(key)
    const value = this.#changes.has(text) ? this.#changes.get(text) : this.#storing.get(text)
    return value === undefined ? this.#database.getSync(key) : (value ?? undefined)
  }

  iterate = (range: DatabaseRange): DatabaseIterator =>
    iterateThrough(this.#database, range, this.#changes, this.#storing)

  snapshot = (): DatabaseSnapshot => {
    const snapshot = this.#database.snapshot()
    const newest = new Map(this.#changes)
    const newer = this.#storing
    return { iterate: (range) => iterateThrough(snapshot, range, newest, newer), close: () => snapshot.close() }
  }

  batch = (): DatabaseBatch => {
    const changes: Change[] = []
    return {
      put: (key, value) => changes.push({ key: Buffer.from(key), value: Buffer.from(value) }),
      del: (key) => changes.push({ key: Buffer.from(key), value: null }),
      write: () =>
        new Promise((resolve, reject) => {
          if (this.#isClosed) return reject(new ClosedError('the database is closed'))
          this.#waiting.push({ changes, resolve, reject })
          this.#writing ??= this.#write()
        }),
    }
  }

  /** Writes what waits, all that came during a write in the next one. */
  async #write(): Promise<void> {
    while (this.#waiting.length > 0) {
      const writes = this.#waiting
      this.#waiting = []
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
    this.#check()
    const isLarge = recordBytes(changes) > this.#maxRecordBytes
    if (isLarge) {
      this.#journal.skip()
    } else {
      if (!this.#journal.fits(changes)) await this.#store()
      await this.#journal.append(changes)
    }
    for (const { key, value } of changes) {
      // Of a large write the database itself says when it can be read.
      if (!isLarge) this.#changes.set(toLatin1(key), value)
      if (value === null) this.#batch.del(key)
      else this.#batch.put(key, value)
    }
    if (!isLarge) return
    await this.#store()
    await this.#stored
    this.#check()
  }

  #check(): void {
    if (this.#failure !== null) throw this.#failure.error
  }

  /**
   * Begins to store in the database what is new, and goes on in the other half of the journal once all of that is
   * stored.
   */
  async #store(): Promise<void> {
    await this.#stored
    this.#check()
    const batch = this.#batch
    batch.put(coveredKey, encodeCovered(this.#salt, this.#journal.sequence))
    this.#batch = this.#database.batch()
    this.#storing = this.#changes
    this.#changes = new Map()
    this.#journal.turnOver()
    this.#stored = batch.write({ sync: true }).then(
      () => {
        this.#storing = new Map()
      },
      (error: unknown) => {
        this.#failure ??= { error }
      },
    )
  }

  /**
   * Refuses what comes, and waits for what came; the database has all of it then, and the journal nothing that is
   * needed.
   */
  close = async (): Promise<void> => {
    this.#isClosed = true
    await this.#writing
    // Nothing is lost when that fails: the journal has it.
    if (this.#changes.size > 0) await this.#store().catch(() => {})
    await this.#stored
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

/** Reads a range of a database through what is newer than it. */
function iterateThrough(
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
