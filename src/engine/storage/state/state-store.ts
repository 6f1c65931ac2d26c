/**
 * StateStore holds one group's applied state: an in-memory table of records, written behind to the node's state
 * database in the background.
 *
 * Invariants:
 * 1. Reads see every applied change immediately. They check the table (record-table.ts) first, then the database.
 * 2. A flush is one synced batch that contains the applied index and all changes since the previous flush. The database
 *    therefore always holds the state at exactly its applied index, even after a power loss, and the log up to that
 *    index is no longer needed.
 * 3. The records of a flush never change while it is in flight. Afterwards they stay cached, within the cache's limit.
 * 4. A flush never includes an entry that is not yet durable in this node's own log. A leader can apply an entry that
 *    only its followers have stored, and a node whose log ends before its state could not restart.
 * 5. At most one flush or install is in flight. The host stops applying while `congested` or `awaitsLog` is true.
 *    Only a flush that waits for disk space is overtaken by an install, which frees space, and is then withdrawn.
 *    Such a flush causes no backpressure on a leader, because reads would wait for the entries that are not applied.
 * 6. A Raft snapshot is staged in the standby area (area-pair.ts) and becomes the state in one synced batch, but only
 *    if it is ahead of the state. The state never moves backwards, except to repair it.
 */
import { Writer } from '../../../base/codec.js'
import { CorruptionError, QuorateError, storageFailure } from '../../../base/errors.js'
import { jitter } from '../../../base/retry.js'
import type { Runtime } from '../../../base/runtime.js'
import { yieldTick } from '../../../base/waiting.js'
import { InvariantError, invariant } from '../../../raft/invariant.js'
import type { Database } from '../leveldb/database.js'
import { writeU64 } from '../leveldb/u64.js'
import { AreaPair } from './area-pair.js'
import { type KeyedRecord, type PendingEntry, RecordTable, type Slot, type StateRecord } from './record-table.js'
import { appliedKey, readApplied } from './state-capture.js'
import { type FoundRecord, type RangeRead, type RecordVisitor, scanRecords, visitRange } from './state-scan.js'
import { RecordBatch, readRecord } from './stored-record.js'

/** A flush encodes at most this many records per time slice. */
const recordsPerSlice = 256
/** A time slice also ends after this many encoded bytes. */
const bytesPerSlice = 256 * 1024
/**
 * If records average at least this size, a flush is due at a quarter of `flushBytes`. LevelDB's batch copies its whole
 * buffer each time it doubles, which blocks the event loop.
 */
const largeRecordBytes = 4096

/** Ends a flush that has written nothing. */
class FlushWithdrawn extends Error {}

/** The owner of a state store. It provides the store's inputs and receives its events. */
export interface StateOwner {
  /** The index of the last entry that is durable in this node's log. */
  readonly durableIndex: number
  /** The size of the records that `beforeFlush` will add to the flush. */
  readonly bufferedBytes: number
  /** Called right before a flush. It is the last opportunity to add records to it. */
  beforeFlush(): void
  /** Called after a flush. The log up to `flushedIndex` is no longer needed. */
  onFlushed(): void
  /**
   * If this is present, a flush never waits for disk space. The state returns to the previous flush instead, and this
   * is called before anything is read from it.
   */
  onReverted?(): void
  /** Called when a flush or another write fails. The contents of the disk are unknown, so the group must stop. */
  onFailure(error: unknown): void
  /** Called when a read finds the database corrupt, before the reader gets the error. */
  onCorruption?(error: CorruptionError): void
}

export interface StateStoreOptions {
  readonly database: Database
  /** The database is a checkpoint. The store never flushes, and does not clear the leftovers of an install. */
  readonly isReadOnly?: boolean
  readonly group: number
  readonly runtime: Runtime
  /** Decodes a record that was read from the database. */
  readonly decode: (key: string, bytes: Uint8Array) => StateRecord
  /** Returns the size limit for cached records that the database already has. */
  readonly cacheBytes: () => number
  /** A flush is due when the unflushed changes reach this size. */
  readonly flushBytes: number
  /**
   * A flush is also due when the oldest unflushed change reaches this age. Each wait is randomly shortened by up to a
   * quarter, so that a group's replicas do not all flush at once.
   */
  readonly flushAfterMs: number
  /** Resolves when the next slice of a flush may be encoded. Default: on the next event loop tick. */
  readonly pace?: () => Promise<void>
  readonly owner: StateOwner
}

export class StateStore {
  readonly #options: StateStoreOptions
  readonly #areas: AreaPair
  #table: RecordTable
  #appliedIndex = 0
  /** The applied index of the last completed flush. */
  #flushedIndex = 0
  #flushing: Promise<void> | null = null
  #installing: Promise<void> | null = null
  /** Set by an install, and called repeatedly while the flush in flight waits for disk space. */
  #onFlushWaiting: (() => void) | null = null
  /** Resolves when the flush in flight ends or begins to wait for disk space, and is null from then on. */
  #progress: PromiseWithResolvers<void> | null = null
  #cancelTimer: (() => void) | null = null
  /** A flush is due, and starts as soon as it is allowed to. */
  #due = false
  /** Records have changed since the last flush, although no entry may have been applied. */
  #hasLocalChanges = false
  #failed = false
  #closed = false
  /** The registered change trackers, or null if there are none. */
  #trackers: ChangedKeys[] | null = null

  constructor(options: StateStoreOptions) {
    this.#options = options
    this.#areas = new AreaPair(options, (error) => this.#fail(error))
    this.#table = new RecordTable(options.cacheBytes)
  }

  /** Reads the applied index. Anything that a crash left of an install or an old state is deleted in the background. */
  async open(): Promise<void> {
    this.#areas.open()
    this.#appliedIndex = this.#flushedIndex = readApplied(this.#options.database, this.#areas.prefix)
    if (!this.#options.isReadOnly) await this.#areas.clearLeftovers()
  }

  #fail(error: unknown): void {
    this.#failed = true
    this.#options.owner.onFailure(error instanceof QuorateError ? error : storageFailure('The state', error))
  }

  /** The prefix of the state's keys in the database. */
  get prefix(): string {
    return this.#areas.prefix
  }

  /** The index of the last log entry whose effects are visible to reads. */
  get appliedIndex(): number {
    return this.#appliedIndex
  }

  /** The index up to which the state is durable without the log. */
  get flushedIndex(): number {
    return this.#flushedIndex
  }

  /**
   * Backpressure: true while applying more entries would take the unflushed changes over their limit, and while a
   * Raft snapshot is being installed.
   */
  get congested(): boolean {
    return this.#installing !== null || (this.#progress !== null && this.hasTooManyChanges)
  }

  /** Whether the changes behind the flush in flight exceed their limit, even if that flush waits for disk space. */
  get hasTooManyChanges(): boolean {
    return this.#flushing !== null && this.#unflushedBytes() > 2 * this.#options.flushBytes
  }

  /** Resolves when `congested` may have ended. */
  async relieved(): Promise<void> {
    await (this.#installing ?? this.#progress?.promise)
  }

  #unflushedBytes(): number {
    return Math.max(this.#table.dirtyBytes, this.#options.owner.bufferedBytes)
  }

  #isFull(): boolean {
    const { flushBytes } = this.#options
    const { dirtyBytes, dirtyRecords } = this.#table
    return (
      this.#unflushedBytes() >= flushBytes || dirtyBytes >= Math.max(flushBytes / 4, dirtyRecords * largeRecordBytes)
    )
  }

  /** True while a due flush waits for the log. The host resumes when its next log write completes. */
  get awaitsLog(): boolean {
    return (
      this.#due && this.#flushing === null && !this.#failed && this.#appliedIndex > this.#options.owner.durableIndex
    )
  }

  /** True while a Raft snapshot is being installed. No entry may be applied in that time. */
  get isInstalling(): boolean {
    return this.#installing !== null
  }

  /** Resolves when the flush or install in flight has completed. */
  async flushed(): Promise<void> {
    await (this.#installing ?? this.#flushing)
  }

  get(key: string): StateRecord | undefined {
    return this.slot(key).record ?? undefined
  }

  /** Returns the key's slot, for a caller that will go on to write the record. */
  slot(key: string): Slot {
    const cached = this.#table.find(key)
    if (cached !== undefined) return cached
    return this.#table.cache(key, this.#load(key) ?? null)
  }

  #load(key: string): StateRecord | undefined {
    const bytes = this.#read(key)
    try {
      return bytes && this.#options.decode(key, bytes)
    } catch (error) {
      return this.#rethrow(error)
    }
  }

  #read(key: string): Uint8Array | undefined {
    try {
      return readRecord(this.#options.database, this.#areas.prefix + key)
    } catch (error) {
      return this.#rethrow(error)
    }
  }

  readonly #rethrow = (error: unknown): never => {
    if (error instanceof CorruptionError) this.#options.owner.onCorruption?.(error)
    throw error
  }

  /** Like `get`, for a caller that will not write the record, which therefore need not be cached. */
  read(key: string): StateRecord | undefined {
    const cached = this.#table.find(key)
    if (cached !== undefined) return cached.record ?? undefined
    const record = this.#load(key)
    if (this.#table.admitsRead()) this.#table.cache(key, record ?? null)
    return record
  }

  /** Like `get`, for a record that is read once: one from the database is neither decoded nor cached. */
  peek(key: string): FoundRecord | undefined {
    const cached = this.#table.find(key)
    return cached === undefined ? this.#read(key) : (cached.record ?? undefined)
  }

  /** Whether a slot that the caller kept is still in the table. This counts as a use of the slot. */
  isLive(slot: Slot): boolean {
    return this.#table.isLive(slot)
  }

  /** Whether the record may be mutated in place, because it was written since the last freeze. */
  isMutable(slot: Slot): boolean {
    return this.#table.isMutable(slot)
  }

  set(key: string, record: StateRecord | null): void {
    if (this.#trackers !== null) this.#trackChange(key)
    this.#table.set(key, record)
  }

  /** Like `set`, for a key that the caller knows to be absent. */
  create(key: string, record: StateRecord): void {
    if (this.#trackers !== null) this.#trackChange(key)
    this.#table.create(key, record)
  }

  put(slot: Slot, record: StateRecord | null): void {
    if (this.#trackers !== null) this.#trackChange(slot.key)
    this.#table.put(slot, record)
  }

  /** Reports that the slot's record was mutated in place. */
  touch(slot: Pick<Slot, 'key'>): void {
    if (this.#trackers !== null) this.#trackChange(slot.key)
  }

  get isTracking(): boolean {
    return this.#trackers !== null
  }

  #trackChange(key: string): void {
    for (const { prefix, keys } of this.#trackers!) if (key.startsWith(prefix)) keys.add(key)
  }

  /** Collects all keys with this prefix that change from now on, until `untrackChanges` is called. */
  trackChanges(prefix: string): ChangedKeys {
    const changed = new ChangedKeys(prefix)
    this.#trackers = [...(this.#trackers ?? []), changed]
    return changed
  }

  untrackChanges(changed: ChangedKeys): void {
    const remaining = (this.#trackers ?? []).filter((each) => each !== changed)
    this.#trackers = remaining.length === 0 ? null : remaining
  }

  /** Records that all entries up to `index` have been applied. Call it only between entries. */
  advance(index: number): void {
    if (index < this.#appliedIndex)
      throw new InvariantError(`The applied index must not fall from ${this.#appliedIndex} to ${index}`)
    invariant(this.#installing === null, 'No entry may be applied while a Raft snapshot is being installed')
    this.#appliedIndex = index
    this.#scheduleFlush()
  }

  /** Throws InvariantError unless the state is durable up to `index`. `action` names what depends on that. */
  assertFlushed(index: number, action: string): void {
    if (index > this.#flushedIndex)
      throw new InvariantError(
        `${action} needs a state that is flushed up to index ${index}, not ${this.#flushedIndex}`,
      )
  }

  /** Throws InvariantError unless this node's log is durable up to `index`, which is about to be flushed. */
  assertLogged(index: number): void {
    const { durableIndex } = this.#options.owner
    if (index > durableIndex)
      throw new InvariantError(`A flush needs a log that is durable up to index ${index}, not ${durableIndex}`)
  }

  /** Has changes that belong to no log entry flushed like any others. Call it only between entries. */
  flushEventually(): void {
    this.#hasLocalChanges = true
    this.#scheduleFlush()
  }

  #hasChanges(): boolean {
    return this.#appliedIndex !== this.#flushedIndex || this.#hasLocalChanges
  }

  #scheduleFlush(): void {
    if (this.#isFull()) this.#due = true
    else if (this.#hasChanges() && this.#cancelTimer === null && !this.#options.isReadOnly) {
      const { runtime, flushAfterMs } = this.#options
      this.#cancelTimer = runtime.schedule(jitter(runtime, flushAfterMs, 1, 0.75), () => this.#onTimer())
    }
    this.flushIfDue()
  }

  #onTimer(): void {
    this.#cancelTimer = null
    this.flushSoon()
  }

  /** Requests a flush regardless of the age and size thresholds. Call it only between entries. */
  flushSoon(): void {
    this.#due = true
    this.flushIfDue()
  }

  /** Starts a flush if one is due and allowed. Call it only between entries. */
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
    if (this.#hasChanges()) this.#startFlush()
  }

  #startFlush(): void {
    this.#hasLocalChanges = false
    let slots: readonly Slot[]
    try {
      this.#options.owner.beforeFlush()
      slots = this.#table.freeze()
    } catch (error) {
      return this.#fail(error)
    }
    this.#progress = Promise.withResolvers()
    this.#flushing = this.#flush(slots, this.#appliedIndex).then(
      () => this.#finishFlush(),
      (error: unknown) => {
        this.#flushing = null
        this.#endProgress()
        if (!(error instanceof FlushWithdrawn)) this.#fail(error)
        else if (this.#options.owner.onReverted !== undefined && !this.#failed) this.#revert()
      },
    )
  }

  #endProgress(): void {
    this.#progress?.resolve()
    this.#progress = null
  }

  #whileFlushWaits(): void {
    if (this.#options.owner.onReverted !== undefined) throw new FlushWithdrawn('The disk has no space for the flush')
    this.#endProgress()
    this.#onFlushWaiting?.()
  }

  #revert(): void {
    this.#restartAt(this.#flushedIndex)
    try {
      this.#options.owner.onReverted!()
    } catch (error) {
      this.#fail(error)
    }
  }

  /** Forgets everything in memory. The database holds the state at `index`. */
  #restartAt(index: number): void {
    this.#table = new RecordTable(this.#options.cacheBytes)
    for (const changed of this.#trackers ?? []) changed.isInvalidated = true
    this.#appliedIndex = this.#flushedIndex = index
    this.#due = false
    this.#stopTimer()
  }

  /** Nothing awaits a background flush, so an error must reach the owner instead of rejecting the flush's promise. */
  #finishFlush(): void {
    this.#flushing = null
    this.#endProgress()
    try {
      this.#options.owner.onFlushed()
    } catch (error) {
      return this.#fail(error)
    }
    // Changes may have arrived during the flush.
    this.#scheduleFlush()
  }

  async #flush(slots: readonly Slot[], appliedIndex: number): Promise<void> {
    const { database, pace = () => yieldTick(this.#options.runtime) } = this.#options
    const { prefix } = this.#areas
    const batch = new RecordBatch(database.batch())
    let sliceRecords = 0
    let sliceStart = 0
    for (const slot of slots) {
      const record = this.#table.takeFrozen(slot)
      if (record === undefined) continue
      if (record === null) batch.del(prefix + slot.key)
      else batch.put(prefix + slot.key, record)
      if (++sliceRecords < recordsPerSlice && batch.bytes - sliceStart < bytesPerSlice) continue
      sliceRecords = 0
      sliceStart = batch.bytes
      await (this.#isUrgent ? yieldTick(this.#options.runtime) : pace())
    }
    batch.put(prefix + appliedKey, writeU64(new Writer(8), appliedIndex).finish())
    // The failure may have changed a frozen record before it was encoded.
    if (this.#failed) throw new FlushWithdrawn('The changes have been discarded')
    this.assertLogged(appliedIndex)
    invariant(prefix === this.#areas.prefix, 'A flush must go to the area that holds the state')
    await batch.write(() => this.#whileFlushWaits())
    this.#flushedIndex = appliedIndex
    this.#table.thaw()
    for (let slice = 0; this.#table.shrink(); slice++)
      if (slice % recordsPerSlice === recordsPerSlice - 1) await yieldTick(this.#options.runtime)
  }

  /**
   * Whether to skip pacing. `close` is waiting for the flush, or writers soon will be, because changes arrive faster
   * than they are flushed.
   */
  get #isUrgent(): boolean {
    return this.#closed || this.#unflushedBytes() > this.#options.flushBytes / 2
  }

  /** Prevents all flushes that are not being written yet, because the changes in memory must not be stored. */
  discardChanges(): void {
    this.#failed = true
  }

  /** Clears the standby area, so that a Raft snapshot can be staged there. */
  beginStaging(): Promise<void> {
    return this.#areas.beginStaging()
  }

  /** Deletes the staged records in the background. */
  discardStaging(): void {
    this.#areas.dropUnwritten()
    if (!this.#closed && !this.#failed && this.#installing === null) this.#areas.startClearing()
  }

  /**
   * Stages part of a Raft snapshot. The records are invisible until `install`, and durable by then. Parts share syncs.
   */
  stage(records: readonly (readonly [Uint8Array, Uint8Array])[]): Promise<void> {
    return this.#areas.stage(records)
  }

  /**
   * Replaces the state with the staged Raft snapshot, whose applied index must be `index`. If the Raft snapshot is not
   * ahead of the current state, it is discarded, and the result is false. `isRepair` lifts that condition.
   *
   * `origin` describes the Raft snapshot and is returned by `origin()`. Startup needs it after a crash that happened
   * before the log was reset. `onInstalled` runs synchronously with the replacement, before anything is applied to the
   * new state or read from it.
   */
  async install(index: number, origin: Uint8Array, onInstalled: () => void, isRepair = false): Promise<boolean> {
    invariant(this.#installing === null, 'Only one Raft snapshot may be installed at a time')
    let done = () => {}
    this.#installing = new Promise((resolve) => {
      done = resolve
    })
    try {
      await (this.#flushing && this.#untilFlushEndsOrWaits())
      const isAhead = (isRepair || index > this.#appliedIndex) && !this.#failed && !this.#closed
      if (isAhead) {
        await this.#areas.commitStaged(index, origin)
        if (this.#flushing !== null) await this.#withdrawFlush()
        this.#areas.swap()
        this.#restartAt(index)
        onInstalled()
      }
      return isAhead
    } finally {
      this.#installing = this.#onFlushWaiting = null
      this.discardStaging()
      done()
    }
  }

  #untilFlushEndsOrWaits(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#onFlushWaiting = resolve
      this.#flushing!.then(resolve, reject)
    })
  }

  /** The flush may still find room. It then goes to the old area, which must not be cleared before that. */
  async #withdrawFlush(): Promise<void> {
    this.#onFlushWaiting = () => {
      throw new FlushWithdrawn('A Raft snapshot has replaced the state')
    }
    await this.#flushing
  }

  /** Returns the `origin` that was passed to `install`, or undefined if the state is not from a Raft snapshot. */
  origin(): Uint8Array | undefined {
    return this.#areas.origin()
  }

  /** Flushes all applied changes to the database, unless storage has failed. */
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

  /**
   * Yields the records in [gte, lt) in key order. Each page is read at its own point in time, and writes continue
   * between pages. With `keysOnly`, records from the database are verified but not decoded, and appear empty.
   */
  records(gte: string, lt: string, keysOnly = false): AsyncGenerator<KeyedRecord, void> {
    return scanRecords(this, { gte, lt }, keysOnly ? null : this.#options.decode)
  }

  /**
   * Visits the records of a range as they are at the time of the call, and resolves to whether it reached the end of
   * the range. Flushes wait for it, so the visitor must stop after a page.
   */
  visit(read: RangeRead, visit: RecordVisitor): Promise<boolean> {
    return visitRange(this.#options.database, this.#areas.prefix, this.#table, read, visit).catch(this.#rethrow)
  }

  /** Returns the unflushed changes in [gte, lt), in key order. A deletion has a null record. */
  changesIn(gte: string, lt: string): readonly PendingEntry[] {
    return this.#table.changesIn(gte, lt)
  }
}

/**
 * Collects the keys with a prefix that change while it is registered with `StateStore.trackChanges`. A shard move uses
 * it to resend the records that changed during the copy.
 */
export class ChangedKeys {
  readonly prefix: string
  keys = new Set<string>()
  /** A Raft snapshot has replaced the tracked state, so `keys` is incomplete. */
  isInvalidated = false

  constructor(prefix: string) {
    this.prefix = prefix
  }

  /** Returns the keys that changed since the previous call. */
  take(): ReadonlySet<string> {
    const { keys } = this
    this.keys = new Set()
    return keys
  }
}
