/**
 * Level is an open LevelDB. It calls classic-level's addon directly, because classic-level's own JavaScript can load
 * only the stock binary. Errors are the addon's, with codes such as `LEVEL_CORRUPTION`.
 *
 * Invariants:
 * 1. No call is accepted once `close` has been called, because it would use freed memory.
 * 2. An iterator is closed exactly once, never during a read, and before its database. The addon aborts otherwise.
 */
import { copyOf } from '../../../base/bytes.js'
import { ClosedError } from '../../../base/errors.js'
import { systemRuntime } from '../../../base/runtime.js'
import { withPoolThread } from '../../../base/thread-pool.js'
import { type Binding, type Entry, type Handle, loadBinding } from './binding.js'
import { CompactionGuard } from './compaction-guard.js'
import type { DatabaseBatch, SmallPage } from './database.js'
import { isUnwritten } from './file-names.js'

export interface LevelOptions {
  readonly cacheSize: number
  readonly writeBufferSize: number
  readonly maxOpenFiles?: number
  readonly maxFileSize?: number
}

export interface IteratorOptions {
  readonly gte?: Uint8Array
  readonly lt?: Uint8Array
  readonly reverse?: boolean
  readonly limit?: number
  readonly values?: boolean
  /** A read stops after the entry that takes it above this many bytes. */
  readonly highWaterMarkBytes: number
}

/** An iterator over a database snapshot. It allows one read at a time. */
export interface LevelIterator {
  /** Reads up to `count` entries. LevelDB's errors are reported only by the read that reaches the end. */
  nextv(count: number): Promise<Entry[]>
  /** Ends the iterator early, and rejects if LevelDB has met an error so far. */
  end(): Promise<void>
  /** Frees the iterator. No read may be in flight. */
  close(): void
}

/** Flags of the addon's `get`: fill the block cache, and return the value as a buffer. */
const getFlags = 1 | 4
/** The addon marks the end of an iterator in this byte. It is never read, so all iterators share it. */
const iteratorState = new Uint8Array(new ArrayBuffer(1))
/** The most that the write buffer takes for an average record, beyond its key and value. */
const recordOverheadBytes = 48
const noKey = new Uint8Array(0)

/** Values of up to this size are copied into the pool of `Buffer`. */
const valueMemory = new ArrayBuffer(2048)
const valueBuffer = Buffer.from(valueMemory)
/** A small page ends after this many records, or before they exceed this size. Deleted and overwritten ones count. */
const maxPageSteps = 1024
const pageBuffer = Buffer.allocUnsafeSlow(256 * 1024)
/** Further pages of one event loop tick are left to the thread pool, so that a burst of scans cannot block the loop. */
const maxPagesPerTick = 64
const noPage: SmallPage = { bytes: Buffer.alloc(0), isLast: false }

export class Level {
  readonly location: string
  readonly #binding: Binding
  readonly #handle: Handle
  /** The open iterators, each with its last read. */
  readonly #iterators = new Map<Handle, Promise<unknown> | undefined>()
  /** The writes and compactions that are in flight or wait for a thread. */
  readonly #writes = new Set<Promise<void>>()
  readonly #compactions = new Set<Promise<void>>()
  readonly #guard: CompactionGuard | undefined
  #closing: Promise<void> | undefined
  #pagesInTick = 0

  private constructor(location: string, binding: Binding, handle: Handle, guard: CompactionGuard | undefined) {
    this.location = location
    this.#binding = binding
    this.#handle = handle
    this.#guard = guard
  }

  /** Opens the database in an existing directory, and creates it if the directory is empty. */
  static async open(location: string, options: LevelOptions): Promise<Level> {
    const { binding, leveldb } = await loadBinding()
    const handle = binding.db_init()
    try {
      await withPoolThread(() => binding.db_open(handle, location, options))
    } catch (error) {
      await binding.db_close(handle)
      throw error
    }
    const flush = () => withPoolThread(() => binding.db_compact_range(handle, noKey, noKey))
    const guard = leveldb.build === 'stock' ? new CompactionGuard(options.writeBufferSize, flush) : undefined
    return new Level(location, binding, handle, guard)
  }

  get #open(): Binding {
    if (this.#closing !== undefined) throw new ClosedError(`The database ${this.location} is closed`)
    return this.#binding
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    const binding = this.#open
    if (binding.db_get_into === undefined) return binding.db_get_sync(this.#handle, getFlags, key, undefined)
    const found = binding.db_get_into(this.#handle, key, valueBuffer)
    return typeof found === 'number' ? copyOf(new Uint8Array(valueMemory, 0, found)) : found
  }

  readSmallPage(gte: string, lt: string, reverse: boolean, count: number): SmallPage {
    const read = this.#open.db_read_page
    if (read === undefined || this.#pagesInTick === maxPagesPerTick) return noPage
    if (this.#pagesInTick++ === 0) systemRuntime.defer(this.#endTick)
    const result = read(this.#handle, gte, lt, reverse, count, maxPageSteps, pageBuffer)
    return { bytes: pageBuffer.subarray(0, result >>> 1), isLast: (result & 1) === 1 }
  }

  readonly #endTick = (): void => {
    this.#pagesInTick = 0
  }

  /** An option that is present must not be undefined, because the addon would take that for an empty key or for 0. */
  iterator(options: IteratorOptions): LevelIterator {
    const all = { keyEncoding: 'buffer', valueEncoding: 'buffer', ...options }
    const handle = this.#open.iterator_init(this.#handle, iteratorState, all, undefined)
    this.#iterators.set(handle, undefined)
    const nextv = (count: number) => {
      const read = this.#open.iterator_nextv(handle, count)
      this.#iterators.set(handle, read)
      return read.then(toEntries)
    }
    return {
      nextv,
      end: async () => {
        this.#open.iterator_abort(handle)
        await nextv(1).catch((error: { code?: unknown }) => error.code === 'LEVEL_ABORTED' || Promise.reject(error))
      },
      close: () => this.#closeIterator(handle),
    }
  }

  #closeIterator(handle: Handle): void {
    if (this.#iterators.delete(handle)) this.#binding.iterator_close(handle)
  }

  batch(): DatabaseBatch {
    const handle = this.#open.batch_init(this.#handle)
    let isWritten = false
    let bytes = 0
    // The thread pool reads the batch while it is written.
    const unwritten = () => {
      if (isWritten) throw new ClosedError('The batch has been written')
      return this.#open
    }
    return {
      put: (key, value) => {
        unwritten().batch_put(handle, key, value)
        bytes += key.length + value.length + recordOverheadBytes
      },
      del: (key) => {
        unwritten().batch_del(handle, key)
        bytes += key.length + recordOverheadBytes
      },
      write: async (options) => {
        const binding = unwritten()
        isWritten = true
        const write = () => withPoolThread(() => binding.batch_write(handle, options))
        await this.#track(this.#writes, this.#guard?.write(bytes, write) ?? write()).catch((error: unknown) => {
          isWritten = !isUnwritten(error)
          throw error
        })
      },
    }
  }

  async approximateSize(gte: Uint8Array, lt: Uint8Array): Promise<number> {
    return this.#open.db_approximate_size(this.#handle, gte, lt)
  }

  async compactRange(gte: Uint8Array, lt: Uint8Array): Promise<void> {
    const binding = this.#open
    const compact = () => withPoolThread(() => binding.db_compact_range(this.#handle, gte, lt))
    return this.#track(this.#compactions, this.#guard?.compact(compact) ?? compact())
  }

  #track(calls: Set<Promise<void>>, call: Promise<void>): Promise<void> {
    const done = call.finally(() => calls.delete(done))
    calls.add(done)
    return done
  }

  /** Waits for the reads and writes that were requested before. Only the stock binary also completes the compactions. */
  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    await Promise.allSettled([...this.#iterators.values(), ...this.#writes])
    for (const handle of this.#iterators.keys()) this.#closeIterator(handle)
    const { leveldb } = await loadBinding()
    if (leveldb.build === 'quorate') this.#binding.db_get_property(this.#handle, 'leveldb.abandon-compactions')
    await Promise.allSettled(this.#compactions)
    await withPoolThread(() => this.#binding.db_close(this.#handle))
  }
}

/** Splits the buffer of quorate's build (native/patches/07-addon-buffers.patch) into entries, which are views of it. */
function toEntries(page: Entry[] | Buffer): Entry[] {
  if (Array.isArray(page)) return page
  const entries: Entry[] = []
  for (let at = 0; at < page.length;) {
    const keyEnd = at + 8 + page.readUInt32LE(at)
    const end = keyEnd + page.readUInt32LE(at + 4)
    entries.push([page.subarray(at + 8, keyEnd), page.subarray(keyEnd, end)])
    at = end
  }
  return entries
}
