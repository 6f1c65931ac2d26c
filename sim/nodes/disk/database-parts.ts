/**
 * DatabaseParts: the tables and log files of which a simulated database consists; PartsCopy: the disk on which the real
 * algorithm (engine/storage/leveldb/checkpoint-files.ts) copies them.
 *
 * Invariants:
 * 1. The parts together are the database: of what they say about a key the latest counts. Each holds an unbroken run of
 *    the writes, but the oldest table lacks what was deleted.
 * 2. Tables never change, and log files only grow. Compactions put new tables in the place of tables and of log files
 *    that are full, at any time, also between two steps of a copy.
 * 3. A copy consists of what was linked and copied, and of nothing else.
 */
import type { CopyDisk } from '../../../src/engine/storage/leveldb/checkpoint-files.js'
import type { SimulatedProcess } from '../world.js'
import type { BatchOperation, DatabaseFile, SimulatedDisk } from './disk.js'
import type { RecordView } from './sorted-records.js'

interface Part {
  readonly number: number
  /** In the order of their writes. */
  readonly operations: readonly BatchOperation[]
  /** The number of the last write in it. */
  readonly lastWrite: number
}

interface LogPart extends Part {
  readonly operations: BatchOperation[]
  lastWrite: number
}

/** More are merged at once. */
const mostTables = 8
/** How often LevelDB compacts something between two steps of a copy: often, since a copy has few steps. */
const compactionRate = 0.3

export class DatabaseParts {
  /** Oldest first, and older than all log files. */
  tables: Part[] = []
  /** Oldest first; the last one is being written. */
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

  /** A new log file is begun. */
  rotate(): void {
    this.logs.push({ number: ++this.#parts, operations: [], lastWrite: this.#writes })
  }

  /** So many full log files become tables. */
  compactLogs(count: number): void {
    for (const { operations, lastWrite } of this.logs.splice(0, count)) this.#addTable(operations, lastWrite)
    if (this.tables.length > mostTables) this.mergeTables(0, this.tables.length)
  }

  /** Tables that follow one another become one. */
  mergeTables(start: number, end: number): void {
    const latest = new Map<string, BatchOperation>()
    const merged = this.tables.slice(start, end)
    for (const { operations } of merged) for (const operation of operations) latest.set(operation.key, operation)
    // That a key was deleted must be known only while an older table may have it.
    const operations = [...latest.values()].filter(({ value }) => value !== null || start > 0)
    this.tables.splice(start, merged.length, {
      number: ++this.#parts,
      operations,
      lastWrite: merged[merged.length - 1]!.lastWrite,
    })
  }
}

export class PartsCopy implements CopyDisk {
  readonly #disk: SimulatedDisk
  readonly #file: DatabaseFile
  readonly #process: SimulatedProcess
  readonly #copied = new Map<number, Part>()
  /** What the database consisted of when `look` was last asked: the copy is made of these. */
  named: { readonly tables: readonly number[]; readonly logs: readonly number[] } = { tables: [], logs: [] }
  /** What the copy holds, once it is finished. */
  view: RecordView = { keys: [], values: [] }

  constructor(disk: SimulatedDisk, file: DatabaseFile, process: SimulatedProcess) {
    this.#disk = disk
    this.#file = file
    this.#process = process
  }

  /** What the next step finds: time passes before it, in which the node may crash and the database go on. */
  async #next(): Promise<DatabaseParts> {
    const { observer, random, model } = this.#disk
    observer.onOperation()
    await new Promise<void>((resolve) => this.#process.complete(this.#disk.latency(model.readMeanUs), resolve))
    if (random.chance(compactionRate)) this.#file.compactSomething()
    return this.#file.parts
  }

  async look(): Promise<PartsCopy['named']> {
    const { tables, logs } = await this.#next()
    this.named = { tables: tables.map(({ number }) => number), logs: logs.map(({ number }) => number) }
    return this.named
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
    // As in LevelDB the later write counts, whatever part has it.
    const parts = [...this.named.tables, ...this.named.logs].flatMap((number) => this.#copied.get(number) ?? [])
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
