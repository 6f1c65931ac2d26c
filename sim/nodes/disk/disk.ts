/**
 * One node's simulated disk and its databases, modelled at the level of LevelDB batches. The disk survives restarts of
 * the node's process.
 *
 * Invariants:
 * 1. A batch is stored completely or not at all. Batches become visible in the order in which they were written.
 * 2. A batch written with `sync` survives any crash once it is reported as complete. Unsynced batches can be lost in a
 *    power failure, which keeps only a prefix of the current log file and of each earlier file that LevelDB closed
 *    without fsync. A range in the middle can therefore be lost while later writes survive.
 * 3. Killing the process loses no completed write. Each write in flight is kept completely or not at all.
 * 4. After a write fails, every later write to that database fails until it is reopened, like LevelDB's background
 *    error.
 * 5. A read that overlaps a write to the same database is detected.
 */
import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { CorruptionError, RefusedError } from '../../../src/base/errors.js'
import type { LogDatabase } from '../../../src/engine/directory/raft-log.js'
import { copyDatabaseFiles, type PauseWrites } from '../../../src/engine/storage/leveldb/checkpoint-files.js'
import type {
  DatabaseBatch,
  DatabaseCopy,
  DatabaseIterator,
  DatabaseRange,
  OpenDatabase,
  UnlockedDatabase,
} from '../../../src/engine/storage/leveldb/database.js'
import { withReadWriteLock } from '../../../src/engine/storage/leveldb/locked-database.js'
import type { SimulatedProcess } from '../world.js'
import { DatabaseParts, PartsCopy } from './database-parts.js'
import { DiskDevice, DiskOperation } from './device.js'
import { SimulatedFiles } from './simulated-files.js'
import { type BatchOperation, lowerBoundOf, type RecordView, SortedRecords, valueIn } from './sorted-records.js'

export interface StoredBatch {
  readonly operations: readonly BatchOperation[]
  readonly sync: boolean
}

interface PendingWrite {
  readonly batch: StoredBatch
  readonly bytes: number
  readonly process: SimulatedProcess
  readonly resolve: () => void
  readonly reject: (error: unknown) => void
}

interface LogFile {
  batches: StoredBatch[]
  bytes: number
}

export class SimulatedDisk extends DiskDevice {
  readonly #databases = new Map<string, DatabaseFile>()
  /** The segment files of the Raft log. */
  logFiles: SimulatedFiles = new SimulatedFiles(this)

  /** Returns the function with which a process opens databases on this disk. */
  opener(process: SimulatedProcess): OpenDatabase {
    return async (location): Promise<LogDatabase> => {
      const database = withReadWriteLock(await this.#open(location, process))
      if (!location.endsWith('/log')) return database
      const { segmentBytes = 64 * 1024 } = this.model
      const randomBytes = (count: number) => this.random.bytes(count)
      return { ...database, logEnvironment: { files: this.logFiles.open(process), segmentBytes, randomBytes } }
    }
  }

  #open(location: string, process: SimulatedProcess): Promise<UnlockedDatabase> {
    return new Promise((resolve, reject) => {
      this.observer.onOperation()
      process.complete(this.latency(this.model.readMeanUs), () => {
        const file = this.file(location)
        if (file.owner?.alive)
          reject(new RefusedError('FOLDER_IN_USE', `${location} is open in another process or node`))
        else if (file.unreadable) reject(new CorruptionError(`${location} is corrupt`))
        else resolve(file.open(process))
      })
    })
  }

  file(location: string): DatabaseFile {
    let file = this.#databases.get(location)
    if (file === undefined) {
      file = new DatabaseFile(this, location)
      this.#databases.set(location, file)
    }
    return file
  }

  get files(): readonly DatabaseFile[] {
    return [...this.#databases.values()]
  }

  /** Simulates a crash of the node's process. With `power`, unsynced writes may be lost too. */
  crash(power: boolean): void {
    this.failed = false
    for (const file of this.#databases.values()) file.crash(power)
    this.logFiles.crash(power)
  }

  /** Clears all disk faults. */
  clearFaults(): void {
    this.slowFactor = 1
    this.hangUntilUs = 0
    this.failNext = null
    this.reschedule()
  }

  /** Applies a change of the disk's speed to the operations in flight. */
  reschedule(): void {
    for (const file of this.#databases.values()) file.operation.reschedule()
    this.logFiles.reschedule()
  }

  /** Erases the disk. */
  wipe(): void {
    this.#databases.clear()
    this.logFiles = new SimulatedFiles(this)
  }
}

export class DatabaseFile {
  readonly location: string
  readonly #disk: SimulatedDisk
  #visible = new SortedRecords()
  /** The records that survive any crash. This is the same object as `#visible` while all records are durable. */
  #durable = this.#visible
  /** The log files whose batches may not be durable yet, oldest first. The last one is being written. */
  #files: LogFile[] = [{ batches: [], bytes: 0 }]
  #queue: PendingWrite[] = []
  readonly operation: DiskOperation
  /** The same records, organized into tables and log files, while the database is open. */
  parts = new DatabaseParts(this.view)
  /** Batches whose write failed. */
  #uncertain: StoredBatch[] = []
  #broken: Error | null = null
  #incarnation = 0
  owner: SimulatedProcess | null = null
  /** If true, opening fails as if LevelDB had detected corruption. */
  unreadable = false

  constructor(disk: SimulatedDisk, location: string) {
    this.#disk = disk
    this.location = location
    this.operation = new DiskOperation(disk)
  }

  get view(): RecordView {
    return this.#visible.view()
  }

  /** The records that survive any crash. */
  get durable(): Pick<SortedRecords, 'get'> {
    return this.#durable
  }

  /** Replaces all records from outside the node. Call this only after a crash. */
  rewrite(change: (records: Map<string, Uint8Array>) => ReadonlyMap<string, Uint8Array>): void {
    const { keys, values } = this.view
    this.#durable = this.#visible = new SortedRecords()
    for (const [key, value] of change(new Map(keys.map((key, at) => [key, values[at]!])))) this.#visible.put(key, value)
  }

  /** Changes records durably from outside the node, which may be running. */
  overwrite(operations: readonly BatchOperation[]): void {
    this.#store({ operations, sync: true }, 0)
  }

  open(process: SimulatedProcess): UnlockedDatabase {
    this.owner = process
    this.#broken = null
    // LevelDB converts its log files to fsynced tables while it opens.
    for (const file of this.#files) this.#makeDurable(file)
    const kept = this.#disk.random.integer(0, this.#uncertain.length)
    for (const batch of this.#uncertain.slice(0, kept)) {
      apply(this.#durable, batch)
      if (this.#visible !== this.#durable) apply(this.#visible, batch)
    }
    this.#uncertain = []
    this.#files = [{ batches: [], bytes: 0 }]
    this.#durable = this.#visible
    this.parts = new DatabaseParts(this.view)
    return new SimulatedDatabase(this.#disk, this, process)
  }

  get(key: string): Uint8Array | undefined {
    return this.#visible.get(key)
  }

  write(batch: StoredBatch, process: SimulatedProcess): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#disk.observer.onOperation()
      if (!process.alive || this.owner !== process) return
      let bytes = 0
      for (const { key, value } of batch.operations) bytes += key.length + (value?.length ?? 0)
      this.#queue.push({ batch, bytes, process, resolve, reject })
      this.#startWrite()
    })
  }

  #startWrite(): void {
    const next = this.#queue[0]
    if (next === undefined || this.operation.isInFlight) return
    const { syncMeanUs, writeMeanUs } = this.#disk.model
    this.operation.start(next.batch.sync ? syncMeanUs : writeMeanUs, () => {
      this.#queue.shift()
      this.#finishWrite(next)
      this.#startWrite()
    })
  }

  #finishWrite({ batch, bytes, process, resolve, reject }: PendingWrite): void {
    const disk = this.#disk
    if (this.#broken === null) {
      this.#broken = disk.takeFault()
      // A failed batch may still be present after a restart, but never partially.
      if (this.#broken !== null) this.#uncertain.push(batch)
    }
    if (this.#broken !== null) {
      const error = this.#broken
      process.complete(0, () => reject(error))
      return
    }
    this.#store(batch, bytes)
    process.complete(0, resolve)
    disk.observer.onOperation()
  }

  #store(batch: StoredBatch, bytes: number): void {
    if (!batch.sync && this.#durable === this.#visible) this.#durable = this.#visible.clone()
    apply(this.#visible, batch)
    this.parts.write(batch.operations)
    const current = this.#files[this.#files.length - 1]!
    current.batches.push(batch)
    current.bytes += bytes
    if (batch.sync) {
      this.#makeDurable(current)
      if (this.#files.length === 1) this.#durable = this.#visible
    }
    if (current.bytes >= this.#disk.model.rotateBytes) this.#rotate(current)
  }

  /** Makes all batches in this log file durable. */
  #makeDurable(file: LogFile): void {
    if (this.#durable !== this.#visible) for (const batch of file.batches) apply(this.#durable, batch)
    file.batches = []
  }

  #rotate(file: LogFile): void {
    this.#files.push({ batches: [], bytes: 0 })
    this.parts.rotate()
    const incarnation = this.#incarnation
    this.#disk.world.schedule(this.#disk.random.exponential(this.#disk.model.compactMeanUs), () => {
      if (this.#incarnation !== incarnation) return
      this.#compact(file)
    })
  }

  /** Compacts this log file into an fsynced table, after all earlier log files. */
  #compact(file: LogFile): void {
    const position = this.#files.indexOf(file)
    if (position < 0) return
    for (const earlier of this.#files.splice(0, position + 1)) this.#makeDurable(earlier)
    this.parts.compactLogs(position + 1)
  }

  /** Runs an unscheduled compaction, either of the oldest full log file or of some tables. */
  compactSomething(): void {
    const { random } = this.#disk
    const { length } = this.parts.tables
    if (this.#files.length > 1 && random.chance(0.5)) this.#compact(this.#files[0]!)
    else if (length > 1) this.parts.mergeTables(random.pick([0, random.integer(0, length - 2)]), length)
  }

  crash(power: boolean): void {
    const { random, observer } = this.#disk
    this.#incarnation++
    this.operation.cancel()
    this.owner = null
    const records = this.#durable
    // A prefix of the failed and in-flight writes may have reached the disk. They are at the end of the current log
    // file.
    const inFlight = [...this.#uncertain, ...this.#queue.map(({ batch }) => batch)]
    let lost = 0
    let keptAfterLoss = 0
    for (const [number, { batches }] of this.#files.entries()) {
      const isLast = number === this.#files.length - 1
      const all = isLast ? [...batches, ...inFlight] : batches
      const kept = random.integer(power ? 0 : batches.length, all.length)
      for (const batch of all.slice(0, kept)) apply(records, batch)
      if (lost > 0) keptAfterLoss += kept
      lost += Math.max(0, batches.length - kept)
      if (isLast && kept > batches.length) observer.count('write-under-way-kept')
      if (isLast && kept < all.length && inFlight.length > 0) observer.count('write-under-way-lost')
    }
    if (lost > 0) observer.count('unsynced-lost')
    if (keptAfterLoss > 0) observer.count('middle-range-lost')
    this.#uncertain = []
    this.#queue = []
    this.#broken = null
    this.#visible = records
    this.#durable = records
    this.#files = [{ batches: [], bytes: 0 }]
  }

  /** Waits for the writes in flight, and then releases the database. */
  async close(process: SimulatedProcess): Promise<void> {
    while (this.#queue.length > 0) await new Promise<void>((resolve) => process.complete(100, resolve))
    if (this.owner === process) this.owner = null
  }
}

function apply(records: SortedRecords, { operations }: StoredBatch): void {
  for (const { key, value } of operations) {
    if (value === null) records.delete(key)
    else records.put(key, value)
  }
}

/** One process's handle to an open database. */
export class SimulatedDatabase implements UnlockedDatabase {
  readonly #disk: SimulatedDisk
  readonly #file: DatabaseFile
  readonly #process: SimulatedProcess
  readonly #iterators = new Set<DatabaseIterator>()
  #writes = 0

  constructor(disk: SimulatedDisk, file: DatabaseFile, process: SimulatedProcess) {
    this.#disk = disk
    this.#file = file
    this.#process = process
  }

  #checkOverlap(): void {
    if (this.#iterators.size > 0 && this.#writes > 0 && this.#process.alive)
      this.#disk.observer.onOverlap(this.location)
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    return copyOf(this.#file.get(toLatin1(key)))
  }

  get location(): string {
    return this.#file.location
  }

  batch(): DatabaseBatch {
    const operations: BatchOperation[] = []
    return {
      put: (key, value) => operations.push({ key: toLatin1(key), value: Buffer.from(value) }),
      del: (key) => operations.push({ key: toLatin1(key), value: null }),
      write: async ({ sync }) => {
        this.#writes++
        this.#checkOverlap()
        try {
          await this.#file.write({ operations, sync }, this.#process)
        } finally {
          this.#writes--
        }
      },
    }
  }

  iterate(range: DatabaseRange): DatabaseIterator {
    const iterator = new ViewIterator(this.#file.view, range, this.#disk, this.#process, () =>
      this.#iterators.delete(iterator),
    )
    this.#iterators.add(iterator)
    this.#checkOverlap()
    return iterator
  }

  async copy(_location: string, hold: PauseWrites): Promise<DatabaseCopy> {
    const copy = new PartsCopy(this.#disk, this.#file, this.#process)
    await copyDatabaseFiles(copy, hold)
    const { view } = copy
    return {
      getSync: (key) => copyOf(valueIn(view, toLatin1(key))),
      iterate: (range) => new ViewIterator(view, range, this.#disk, this.#process),
      close: async () => {},
    }
  }

  close(): Promise<void> {
    return this.#file.close(this.#process)
  }
}

/** Copies a value, as LevelDB does, so that a caller cannot modify the stored record. */
function copyOf(value: Uint8Array | undefined): Uint8Array | undefined {
  return value && Buffer.from(value)
}

class ViewIterator implements DatabaseIterator {
  readonly #view: RecordView
  readonly #disk: SimulatedDisk
  readonly #process: SimulatedProcess
  readonly #reverse: boolean
  readonly #keysOnly: boolean
  readonly #pageBytes: number
  readonly #start: number
  readonly #end: number
  readonly #onClose: () => void
  #at: number

  constructor(
    view: RecordView,
    range: DatabaseRange,
    disk: SimulatedDisk,
    process: SimulatedProcess,
    onClose: () => void = () => {},
  ) {
    this.#onClose = onClose
    this.#view = view
    this.#disk = disk
    this.#process = process
    this.#reverse = range.reverse ?? false
    this.#keysOnly = range.keysOnly ?? false
    this.#pageBytes = range.pageBytes ?? 256 * 1024
    this.#start = lowerBoundOf(view.keys, toLatin1(range.gte))
    this.#end = Math.max(this.#start, lowerBoundOf(view.keys, toLatin1(range.lt)))
    this.#at = this.#reverse ? this.#end - 1 : this.#start
  }

  nextv(count: number): Promise<[Uint8Array, Uint8Array][]> {
    const page: [Uint8Array, Uint8Array][] = []
    for (
      let bytes = 0;
      page.length < count && bytes <= this.#pageBytes && this.#at >= this.#start && this.#at < this.#end;
    ) {
      const key = fromLatin1(this.#view.keys[this.#at]!)
      // LevelDB omits the values too, despite its declared type.
      const value = this.#keysOnly ? (undefined as unknown as Uint8Array) : Buffer.from(this.#view.values[this.#at]!)
      page.push([key, value])
      bytes += key.length + (value?.length ?? 0)
      this.#at += this.#reverse ? -1 : 1
    }
    return new Promise((resolve) =>
      this.#process.complete(this.#disk.latency(this.#disk.model.readMeanUs), () => resolve(page)),
    )
  }

  async close(): Promise<void> {
    this.#onClose()
  }
}
