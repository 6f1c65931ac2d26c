/**
 * MigrationSource reads an old database once, from its first record to its last, and copies it into a new one.
 *
 * In LevelDB 1.20, `get` may return an overwritten record (docs/internals/data-directory.md), whereas an iterator
 * finds the latest one. This module therefore never reads by key.
 *
 * Invariants:
 * 1. The iterator is created as soon as the database is open. It still sees the records that later compactions may lose
 *    through the same bug.
 * 2. Memory use is limited regardless of the database's size: one batch is written while the next is read.
 * 3. The copy yields to the event loop after each page.
 */
import { checkBeforeOpen } from '../storage/leveldb/corruption/before-open.js'
import { Level, type LevelIterator } from '../storage/leveldb/level.js'
import { openLevel, toOpenError, toReadError } from '../storage/leveldb/open-level.js'
import { identityKey } from '../storage/metadata/format-version.js'

export const cacheBytes = 8 * 1024 * 1024
/** The same size that the databases use in normal operation. */
export const writeBufferBytes = 16 * 1024 * 1024
const pageBytes = 256 * 1024
/** Pages are also limited by count, which dominates the cost for small records. */
const pageRecords = 1000
const batchBytes = 1024 * 1024
/** Sorts after every key of a group and of a node's own records. */
const afterAllKeys = Buffer.alloc(16, 0xff)

type Page = [Uint8Array, Uint8Array][]

export class MigrationSource {
  readonly #location: string
  readonly #level: Level
  readonly #records: LevelIterator
  /** The next page, if it has already been read. */
  #nextPage: Page | null = null

  private constructor(location: string, level: Level) {
    this.#location = location
    this.#level = level
    this.#records = level.iterator({ highWaterMarkBytes: pageBytes })
  }

  /** Opens an existing database. Rejects with the same errors as `openLevel`. */
  static async open(location: string): Promise<MigrationSource> {
    await checkBeforeOpen(location)
    const level = await Level.open(location, { cacheSize: cacheBytes, writeBufferSize: writeBufferBytes }).catch(
      (cause: unknown) => Promise.reject(toOpenError(location, cause)),
    )
    return new MigrationSource(location, level)
  }

  /** Returns the first record, if there is one, without consuming it. */
  async first(): Promise<[Uint8Array, Uint8Array] | undefined> {
    this.#nextPage ??= await this.#read(1)
    return this.#nextPage[0]
  }

  /** Returns the database's identity record, or undefined if it has none. */
  async identity(): Promise<Uint8Array | undefined> {
    const first = await this.first()
    return first !== undefined && Buffer.compare(first[0], identityKey) === 0 ? first[1] : undefined
  }

  /**
   * Copies all records into a new database. Afterwards that database is closed, but not yet durable. `onProgress`
   * receives sizes as stored in the old database.
   */
  async copyTo(location: string, onProgress: (doneBytes: number, totalBytes: number) => void): Promise<void> {
    const target = await openLevel(location, { cacheBytes, writeBufferBytes })
    let writing = Promise.resolve()
    try {
      const start = new Uint8Array(0)
      const totalBytes = await this.#level.approximateSize(start, afterAllKeys)
      onProgress(0, totalBytes)
      for (let isDone = false; !isDone;) {
        const batch = target.batch()
        let last: Uint8Array | undefined
        for (let bytes = 0; bytes < batchBytes && !isDone;) {
          const page = this.#nextPage ?? (await this.#read())
          this.#nextPage = null
          for (const [key, value] of page) {
            batch.put(key, value)
            bytes += key.length + value.length
          }
          last = page.at(-1)?.[0] ?? last
          isDone = page.length === 0
        }
        await writing
        writing = batch.write({ sync: false })
        // The write is awaited after the next batch has been read. Until then, a rejection must not be unhandled.
        writing.catch(() => {})
        if (last !== undefined)
          onProgress(Math.min(totalBytes, await this.#level.approximateSize(start, last)), totalBytes)
      }
      await writing
      onProgress(totalBytes, totalBytes)
    } finally {
      await writing.catch(() => {})
      await target.close()
    }
  }

  async #read(count = pageRecords): Promise<Page> {
    try {
      return await this.#records.nextv(count)
    } catch (cause) {
      throw toReadError(this.#location, cause)
    }
  }

  close(): Promise<void> {
    return this.#level.close()
  }
}
