/**
 * StateStore: one group's applied state: a table of records in memory over the node's state database, written behind in
 * the background.
 *
 * Invariants:
 * 1. Reads see every applied change at once: the table in memory first (record-table.ts), then the database.
 * 2. A flush is one synced batch, and holds all changes since the flush before and the applied index. So the database
 *    is at any moment, power loss included, the state at exactly its applied index: the log before it is no longer
 *    needed.
 * 3. What a flush writes never changes while it is under way; afterwards it stays in memory as a cache, within its
 *    bound.
 * 4. A flush never holds an entry that is not yet durable in this node's own log: the leader applies on its followers'
 *    word, and a log that ends before the state would make the next start impossible.
 * 5. At most one flush or install is under way; the host stops applying while `congested` or while `awaitsLog`.
 * 6. A snapshot is staged in the other area (state-area.ts) and becomes the state in one synced batch, and only if it
 *    is ahead of the state: never back.
 */
import { fromLatin1 } from '../../../base/bytes.js'
import { Writer } from '../../../base/codec.js'
import { QuorateError, storageFailure } from '../../../base/errors.js'
import type { Runtime } from '../../../base/runtime.js'
import type { Database } from '../leveldb/database.js'
import { writeU64 } from '../leveldb/u64.js'
import { AreaPair } from './area-pair.js'
import { ChangedKeys } from './changed-keys.js'
import { type KeyedRecord, RecordTable, type Slot, type StateRecord } from './record-table.js'
import { appliedKey, readApplied } from './state-capture.js'
import { openView, type StateView, scanRecords } from './state-view.js'

export { ChangedKeys } from './changed-keys.js' // TEMP
export type { StateView } from './state-view.js' // TEMP

/** Records encoded at a time while a flush is put together. */
const recordsPerSlice = 256
/** … and bytes. */
const bytesPerSlice = 256 * 1024
/**
 * A flush of records that have so many bytes on average is due at a quarter of the bytes: LevelDB's batch copies itself
 * whole each time that it has grown twofold, and holds up the event loop meanwhile.
 */
const largeRecordBytes = 4096

/** Whose state it is: what the store asks of it, and what it tells it. */
export interface StateOwner {
  /** The last entry that is durable in this node's log. */
  readonly durableIndex: number
  /** Bytes of what `beforeFlush` will put in beside what was changed. */
  readonly heldBackBytes: number
  /** The last moment to put records into a flush. */
  beforeFlush(): void
  /** A flush is done: the log is needed only from `flushedIndex` on. */
  onFlushed(): void
  /** What is on disk is unknown: the group must stop. */
  onFailure(error: unknown): void
}

export interface StateStoreOptions {
  readonly database: Database
  /** The database is a frozen copy: what a crash left of an install is left there, and nothing is ever flushed. */
  readonly isFrozen?: boolean
  readonly group: number
  readonly runtime: Runtime
  /** Decodes a record of the database. */
  readonly decode: (key: string, bytes: Uint8Array) => StateRecord
  /** Bytes of records that are kept in memory though the database has them. */
  readonly cacheBytes: () => number
  /** Flushes when so many bytes are newer than the database … */
  readonly flushBytes: number
  /**
   * … or its oldest change is so old, or up to a quarter less: replicas of a group should not all flush at the same
   * time.
   */
  readonly flushAfterMs: number
  /** Resolves when the next portion of a flush may be put together. Default: in the next turn of the event loop. */
  readonly pace?: () => Promise<void>
  readonly owner: StateOwner
}

export class StateStore {
  readonly #options: StateStoreOptions
  readonly #areas: AreaPair
  #table: RecordTable
  #appliedIndex = 0
  /** Applied index of the newest flush that is done. */
  #flushedIndex = 0
  #flushing: Promise<void> | null = null
  #installing: Promise<void> | null = null
  #cancelTimer: (() => void) | null = null
  /** A flush is wanted, and starts as soon as it may. */
  #due = false
  #failed = false
  #closed = false
  /** Those who want to know what is changed; null for nobody. */
  #watched: ChangedKeys[] | null = null

  constructor(options: StateStoreOptions) {
    this.#options = options
    this.#areas = new AreaPair(options, (error) => this.#fail(error))
    this.#table = new RecordTable(options.cacheBytes)
  }

  /** Reads where the state stands. What a crash left of an install or of an old state is removed in the background. */
  async open(): Promise<void> {
    this.#areas.open()
    this.#appliedIndex = this.#flushedIndex = readApplied(this.#options.database, this.#areas.prefix)
    if (!this.#options.isFrozen) await this.#areas.clearLeftovers()
  }

  #fail(error: unknown): void {
    this.#failed = true
    this.#options.owner.onFailure(error instanceof QuorateError ? error : storageFailure('the state', error))
  }

  /** The index of the last log entry whose effect reads see. */
  get appliedIndex(): number {
    return this.#appliedIndex
  }

  /** The index up to which the state is durable without the log. */
  get flushedIndex(): number {
    return this.#flushedIndex
  }

  /**
   * True while applying more would let what is not flushed outgrow its bound, and while a snapshot takes the state's
   * place.
   */
  get congested(): boolean {
    return this.#installing !== null || (this.#flushing !== null && this.#unflushedBytes > 2 * this.#options.flushBytes)
  }

  get #unflushedBytes(): number {
    return Math.max(this.#table.dirtyBytes, this.#options.owner.heldBackBytes)
  }

  get #isFull(): boolean {
    const { flushBytes } = this.#options
    const { dirtyBytes, dirtyRecords } = this.#table
    return this.#unflushedBytes >= flushBytes || dirtyBytes >= Math.max(flushBytes / 4, dirtyRecords * largeRecordBytes)
  }

  /** True while a flush is due and waits for the log: the host goes on when its next log write is done. */
  get awaitsLog(): boolean {
    return (
      this.#due && this.#flushing === null && !this.#failed && this.#appliedIndex > this.#options.owner.durableIndex
    )
  }

  /** True while a snapshot takes the state's place: nothing may be applied. */
  get isInstalling(): boolean {
    return this.#installing !== null
  }

  /** Resolves when the flush or install under way is done. */
  async flushed(): Promise<void> {
    await (this.#installing ?? this.#flushing)
  }

  get(key: string): StateRecord | undefined {
    return this.slot(key).record ?? undefined
  }

  /** Where the record of a key is kept, for whoever goes on to change it. */
  slot(key: string): Slot {
    const known = this.#table.find(key)
    if (known !== undefined) return known
    const bytes = this.#options.database.getSync(this.#databaseKey(key))
    return this.#table.cache(key, bytes === undefined ? null : this.#options.decode(key, bytes))
  }

  /** True while a slot that was held on to has the key's newest record; asking is a use of it. */
  holds(slot: Slot): boolean {
    return this.#table.holds(slot)
  }

  /** True when the record may be changed in place: it was put since the last freeze. */
  owns(slot: Slot): boolean {
    return this.#table.owns(slot)
  }

  set(key: string, record: StateRecord | null): void {
    if (this.#watched !== null) this.#note(key)
    this.#table.set(key, record)
  }

  put(slot: Slot, record: StateRecord | null): void {
    if (this.#watched !== null) this.#note(slot.key)
    this.#table.put(slot, record)
  }

  /** The record of a slot was changed in place. */
  touch(slot: Slot): void {
    if (this.#watched !== null) this.#note(slot.key)
  }

  #note(key: string): void {
    for (const { prefix, keys } of this.#watched!) if (key.startsWith(prefix)) keys.add(key)
  }

  /** Notes all keys with this prefix that are changed from now on, until `unwatch`. */
  watch(prefix: string): ChangedKeys {
    const changed = new ChangedKeys(prefix)
    this.#watched = [...(this.#watched ?? []), changed]
    return changed
  }

  unwatch(changed: ChangedKeys): void {
    const left = (this.#watched ?? []).filter((each) => each !== changed)
    this.#watched = left.length === 0 ? null : left
  }

  /** All effects of the log up to this index are in; called between entries only. */
  advance(index: number): void {
    this.#appliedIndex = index
    if (this.#isFull) this.#due = true
    else if (index !== this.#flushedIndex && this.#cancelTimer === null && !this.#options.isFrozen) {
      const { runtime, flushAfterMs } = this.#options
      this.#cancelTimer = runtime.schedule(flushAfterMs * (1 - runtime.random() / 4), () => this.#onTimer())
    }
    this.flushIfDue()
  }

  #onTimer(): void {
    this.#cancelTimer = null
    this.flushSoon()
  }

  /** Asks for a flush without waiting for time or bytes; called between entries only. */
  flushSoon(): void {
    this.#due = true
    this.flushIfDue()
  }

  /** Starts the flush that is due, if it may start now; called between entries only. */
  flushIfDue(): void {
    if (
      !this.#due ||
      this.#flushing !== null ||
      this.#installing !== null ||
      this.#failed ||
      this.#appliedIndex > this.#options.owner.durableIndex
    )
      return
    this.#due = false
    this.#stopTimer()
    if (this.#appliedIndex !== this.#flushedIndex) this.#startFlush()
  }

  #startFlush(): void {
    this.#options.owner.beforeFlush()
    this.#flushing = this.#flush(this.#table.freeze(), this.#appliedIndex).then(
      () => {
        this.#flushing = null
        this.#options.owner.onFlushed()
        // What came in meanwhile starts its own wait.
        this.advance(this.#appliedIndex)
      },
      (error: unknown) => {
        this.#flushing = null
        this.#fail(error)
      },
    )
  }

  async #flush(slots: readonly Slot[], appliedIndex: number): Promise<void> {
    const { database, pace = () => this.#nextTurn() } = this.#options
    const batch = database.batch()
    const writer = new Writer(4096)
    let sliceRecords = 0
    let sliceBytes = 0
    for (const slot of slots) {
      const key = this.#databaseKey(slot.key)
      const record = this.#table.frozenRecord(slot)
      if (record === null) {
        batch.del(key)
      } else {
        writer.reset()
        record.encode(writer)
        batch.put(key, writer.view())
        sliceBytes += writer.length
      }
      if (++sliceRecords < recordsPerSlice && sliceBytes < bytesPerSlice) continue
      sliceRecords = sliceBytes = 0
      await (this.#hurries ? this.#nextTurn() : pace())
    }
    batch.put(this.#databaseKey(appliedKey), writeU64(new Writer(8), appliedIndex).finish())
    await batch.write({ sync: true })
    this.#flushedIndex = appliedIndex
    this.#table.thaw()
    for (let slice = 0; this.#table.shrink(); slice++)
      if (slice % recordsPerSlice === recordsPerSlice - 1) await this.#nextTurn()
  }

  /** Whoever closes the store waits for the flush, and soon whoever writes does when more comes in than goes out. */
  get #hurries(): boolean {
    return this.#closed || this.#unflushedBytes > this.#options.flushBytes / 2
  }

  #nextTurn(): Promise<void> {
    return new Promise((resolve) => this.#options.runtime.defer(resolve))
  }

  /** Makes the other area empty, so that a snapshot can be staged there. */
  beginStaging(): Promise<void> {
    return this.#areas.beginStaging()
  }

  /** Removes what was staged, in the background. */
  discardStaging(): void {
    this.#areas.dropUnwritten()
    if (!this.#closed && !this.#failed && this.#installing === null) this.#areas.startClearing()
  }

  /** Stages a part of a snapshot: invisible until `install`, and written by then. One sync serves several parts. */
  stage(records: readonly (readonly [Uint8Array, Uint8Array])[]): Promise<void> {
    return this.#areas.stage(records)
  }

  /**
   * Makes the staged snapshot of state at `index` the state, if that is ahead of what is here; resolves to false, and
   * removes what was staged, if it is not.
   *
   * `origin` is kept with it and comes back from `origin()`: it says what the snapshot was, for a start after a crash
   * before the log was reset. `onInstalled` runs in the turn in which the state is replaced, before anything is applied
   * to it or read from it.
   */
  async install(index: number, origin: Uint8Array, onInstalled: () => void): Promise<boolean> {
    if (this.#installing !== null) throw new Error('one install at a time')
    let done = () => {}
    this.#installing = new Promise((resolve) => {
      done = resolve
    })
    try {
      await this.#flushing
      const ahead = index > this.#appliedIndex && !this.#failed && !this.#closed
      if (ahead) {
        await this.#areas.commitStaged(index, origin)
        this.#areas.swap()
        this.#table = new RecordTable(this.#options.cacheBytes)
        for (const changed of this.#watched ?? []) changed.isLost = true
        this.#appliedIndex = this.#flushedIndex = index
        this.#due = false
        this.#stopTimer()
        onInstalled()
      }
      return ahead
    } finally {
      this.#installing = null
      this.discardStaging()
      done()
    }
  }

  /** What `install` kept; undefined when the state was not installed from a snapshot. */
  origin(): Uint8Array | undefined {
    return this.#areas.origin()
  }

  /** Writes all that is applied to the database, unless storage failed. */
  async close(): Promise<void> {
    this.#closed = true
    this.#areas.close()
    await this.#installing
    await this.#flushing
    while (
      !this.#failed &&
      this.#appliedIndex !== this.#flushedIndex &&
      this.#appliedIndex <= this.#options.owner.durableIndex
    ) {
      this.flushSoon()
      await this.#flushing
    }
    this.#stopTimer()
    await this.#areas.clearing
  }

  #stopTimer(): void {
    this.#cancelTimer?.()
    this.#cancelTimer = null
  }

  /** About so many bytes [gte, lt) takes on the disk; 0 when the database cannot tell. */
  async storedBytes(gte: string, lt: string): Promise<number> {
    const { database } = this.#options
    return (await database.storedBytes?.({ gte: this.#databaseKey(gte), lt: this.#databaseKey(lt) })) ?? 0
  }

  /**
   * The records in [gte, lt), in order. They are read a page at a time, each as of its own moment: between two of them
   * writes go on. `keysOnly`: what the database has comes without what its records hold.
   */
  records(gte: string, lt: string, keysOnly = false): AsyncGenerator<KeyedRecord, void> {
    return scanRecords(this, gte, lt, keysOnly)
  }

  /**
   * The state as of this moment, for who reads in several places and does not know yet in which. It holds up flushes:
   * close it soon.
   */
  view(): StateView {
    const { database, decode } = this.#options
    return openView(database, this.#areas.prefix, this.#table, decode)
  }

  #databaseKey(key: string): Buffer {
    return fromLatin1(this.#areas.prefix + key)
  }
}
