/**
 * `DatabaseParts` models the tables and log files of a simulated database. `PartsCopy` lets the real checkpoint
 * algorithm (engine/storage/leveldb/checkpoint-files.ts) copy them.
 *
 * Invariants:
 * 1. Together, the parts make up the database, and the latest write of a key wins. Each part holds a contiguous run of
 *    writes, except that the oldest table omits deletes.
 * 2. Tables are immutable, and log files only grow. Compactions replace tables and full log files with new tables at
 *    any time, even between two steps of a copy.
 * 3. A copy consists only of the files that were linked or copied.
 */
import type { CheckpointDisk } from '../../../src/engine/storage/leveldb/checkpoint-files.js'
import type { SimulatedProcess } from '../world.js'
import type { DiskDevice } from './device.js'
import type { BatchOperation, RecordView } from './sorted-records.js'

interface Part {
  readonly number: number
  /** The operations, in write order. */
  readonly operations: readonly BatchOperation[]
  /** The number of the last write in this part. */
  readonly lastWrite: number
}

interface LogPart extends Part {
  readonly operations: BatchOperation[]
  lastWrite: number
}

/** If there are more tables than this, they are merged immediately. */
const maxTables = 8
/** The probability of a compaction between two steps of a copy. It is high because a copy has few steps. */
const compactionRate = 0.3

export class DatabaseParts {
  /** The tables, oldest first. All of them are older than every log file. */
  tables: Part[] = []
  /** The log files, oldest first. The last one is being written. */
  logs: LogPart[] = []
  #parts = 0
  #writes = 0

  constructor({ keys, values }: RecordView) {
    if (keys.length > 0) this.#addTable(keys.map((key, at) => ({ key, value: values[at]! })))
    this.rotate()
  }

  #addTable(operations: readonly BatchOperation[], lastWrite = 0): void {
    this.tables.push({ number: ++this.#parts, operations, lastWrite })
  }

  write(operations: readonly BatchOperation[]): void {
    const log = this.logs[this.logs.length - 1]!
    for (const operation of operations) log.operations.push(operation)
    log.lastWrite = ++this.#writes
  }

  /** Starts a new log file. */
  rotate(): void {
    this.logs.push({ number: ++this.#parts, operations: [], lastWrite: this.#writes })
  }

  /** Converts the oldest `count` log files to tables. */
  compactLogs(count: number): void {
    for (const { operations, lastWrite } of this.logs.splice(0, count)) this.#addTable(operations, lastWrite)
    if (this.tables.length > maxTables) this.mergeTables(0, this.tables.length)
  }

  /** Merges a range of adjacent tables into one. */
  mergeTables(start: number, end: number): void {
    const latest = new Map<string, BatchOperation>()
    const merged = this.tables.slice(start, end)
    for (const { operations } of merged) for (const operation of operations) latest.set(operation.key, operation)
    // A tombstone is needed only while an older table may still hold the key.
    const operations = [...latest.values()].filter(({ value }) => value !== null || start > 0)
    this.tables.splice(start, merged.length, {
      number: ++this.#parts,
      operations,
      lastWrite: merged[merged.length - 1]!.lastWrite,
    })
  }
}

/** An open database, which may compact its parts while they are being copied. */
interface CopySource {
  readonly parts: DatabaseParts
  compactSomething(): void
}

export class PartsCopy implements CheckpointDisk {
  readonly #disk: DiskDevice
  readonly #file: CopySource
  readonly #process: SimulatedProcess
  readonly #copied = new Map<number, Part>()
  /** The files that the database had at the last listing. The copy consists of these files. */
  listed: { readonly tables: readonly number[]; readonly logs: readonly number[] } = { tables: [], logs: [] }
  /** The contents of the copy, once it is finished. */
  view: RecordView = { keys: [], values: [] }

  constructor(disk: DiskDevice, file: CopySource, process: SimulatedProcess) {
    this.#disk = disk
    this.#file = file
    this.#process = process
  }

  /** Returns the parts for the next step, after a delay during which the node may crash and the database may change. */
  async #next(): Promise<DatabaseParts> {
    const { observer, random, model } = this.#disk
    observer.onOperation()
    await new Promise<void>((resolve) => this.#process.complete(this.#disk.latency(model.readMeanUs), resolve))
    if (random.chance(compactionRate)) this.#file.compactSomething()
    return this.#file.parts
  }

  async listFiles(): Promise<PartsCopy['listed']> {
    const { tables, logs } = await this.#next()
    this.listed = { tables: tables.map(({ number }) => number), logs: logs.map(({ number }) => number) }
    return this.listed
  }

  async linkTable(table: number): Promise<boolean> {
    return this.#copy((await this.#next()).tables, table)
  }

  async copyLog(log: number): Promise<boolean> {
    return this.#copy((await this.#next()).logs, log)
  }

  #copy(parts: readonly Part[], wanted: number): boolean {
    const part = parts.find(({ number }) => number === wanted)
    if (part !== undefined) this.#copied.set(wanted, { ...part, operations: part.operations.slice() })
    return part !== undefined
  }

  async finish(): Promise<void> {
    await this.#next()
    const records = new Map<string, Uint8Array>()
    // As in LevelDB, the later write wins, whichever part holds it.
    const parts = [...this.listed.tables, ...this.listed.logs].flatMap((number) => this.#copied.get(number) ?? [])
    for (const { operations } of parts.sort((one, other) => one.lastWrite - other.lastWrite)) {
      for (const { key, value } of operations) {
        if (value === null) records.delete(key)
        else records.set(key, value)
      }
    }
    const keys = [...records.keys()].sort()
    this.view = { keys, values: keys.map((key) => records.get(key)!) }
  }
}
