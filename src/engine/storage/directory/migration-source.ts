/**
 * DatabaseCopy: an old database that is read once, from its first record to its last, into a new one.
 *
 * LevelDB 1.20 may give an old record to `get` (docs/formats.md); an iterator finds the latest. So nothing here reads
 * by key.
 *
 * Invariants:
 * 1. The iterator is made as soon as the database is open: what LevelDB compacts afterwards, and may lose by the same
 *    fault, is still there for it.
 * 2. Memory is bounded, whatever the size: a batch is written while the next one is read.
 * 3. The event loop gets its turn after each page.
 */
import { ClassicLevel } from 'classic-level'
import type { DatabaseIterator } from '../leveldb/database.js'
import { checkNotLost, describeReadFailure, openLevel } from '../leveldb/open-level.js'
import { identityKey } from './format-version.js'

export const cacheBytes = 8 * 1024 * 1024
/** As large as the databases have it later on. */
export const writeBufferBytes = 16 * 1024 * 1024
const pageBytes = 256 * 1024
/** Small records cost by their number. */
const pageRecords = 1000
const batchBytes = 1024 * 1024
/** After every key that a group or a node's own records have. */
const afterAll = Buffer.alloc(16, 0xff)

type Level = ClassicLevel<Uint8Array, Uint8Array>
type Page = [Uint8Array, Uint8Array][]

export class DatabaseSource {
  readonly #location: string
  readonly #level: Level
  readonly #records: DatabaseIterator
  /** What comes next, read already. */
  #ahead: Page | null = null

  private constructor(location: string, level: Level) {
    this.#location = location
    this.#level = level
    this.#records = level.iterator({ fillCache: false, highWaterMarkBytes: pageBytes })
  }

  /** Opens a database that is there. Rejects as `openLevel` does. */
  static async open(location: string): Promise<DatabaseSource> {
    await checkNotLost(location)
    const level: Level = new ClassicLevel(location, {
      ...{ keyEncoding: 'buffer', valueEncoding: 'buffer' },
      ...{ cacheSize: cacheBytes, writeBufferSize: writeBufferBytes },
    })
    try {
      await level.open()
    } catch (error) {
      // It says in the words of every other opening what is wrong.
      await (await openLevel(location, { cacheBytes, writeBufferBytes })).close()
      throw error
    }
    return new DatabaseSource(location, level)
  }

  /** The first record, unless there is none; it is copied all the same. */
  async first(): Promise<[Uint8Array, Uint8Array] | undefined> {
    this.#ahead ??= await this.#read()
    return this.#ahead[0]
  }

  /** The database's identity; undefined when it has none. */
  async identity(): Promise<Uint8Array | undefined> {
    const first = await this.first()
    return first !== undefined && Buffer.compare(first[0], identityKey) === 0 ? first[1] : undefined
  }

  /**
   * Copies all records into a new database, which is closed again afterwards, but not durable yet. `onProgress` gets
   * bytes as the old database stores them.
   */
  async copyTo(location: string, onProgress: (doneBytes: number, totalBytes: number) => void): Promise<void> {
    const target = await openLevel(location, { cacheBytes, writeBufferBytes })
    let writing = Promise.resolve()
    try {
      const start = new Uint8Array(0)
      const totalBytes = await this.#level.approximateSize(start, afterAll)
      onProgress(0, totalBytes)
      for (let isOver = false; !isOver; ) {
        const batch = target.batch()
        let last: Uint8Array | undefined
        for (let bytes = 0; bytes < batchBytes && !isOver; ) {
          const page = this.#ahead ?? (await this.#read())
          this.#ahead = null
          for (const [key, value] of page) {
            batch.put(key, value)
            bytes += key.length + value.length
          }
          last = page.at(-1)?.[0] ?? last
          isOver = page.length === 0
        }
        await writing
        writing = batch.write({ sync: false })
        // It is waited for after the next batch was read.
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

  async #read(): Promise<Page> {
    try {
      return await this.#records.nextv(pageRecords)
    } catch (cause) {
      throw describeReadFailure(this.#location, cause)
    }
  }

  async close(): Promise<void> {
    await this.#records.close()
    await this.#level.close()
  }
}
