/**
 * The simulated log database of one replica, modelled at the level of LevelDB batches. It decides which persist work is
 * durable and what survives a crash.
 *
 * Invariants:
 * 1. At most one write is in flight.
 * 2. A write is atomic: the hard state, truncations and entries of all its work items are stored together or not at
 *    all.
 * 3. A write that was reported as complete survives every crash.
 * 4. A crash keeps either all or none of the write in flight.
 * 5. Work that was never passed to `write` is lost in a crash.
 * 6. Entries up to the base are dropped, and the base summarizes them. The base advances by compaction, which is part
 *    of a write, or by a reset.
 */
import { decodeConfiguration } from '../../src/raft/message-codec.js'
import {
  type Configuration,
  type ConfigurationRecord,
  type Entry,
  EntryKind,
  type HardState,
  type LogReset,
  type PersistWork,
  type TermRun,
} from '../../src/raft/types.js'
import type { SeededRandom } from '../../src/testing/seeded-random.js'
import type { EventQueue } from './event-queue.js'
import { LogShape } from './log-shape.js'

/** The latencies of a disk. */
export interface DiskModel {
  /** The mean duration of a synced write, in microseconds. */
  readonly writeMeanUs: number
  /** The mean duration of reading a range of entries, in microseconds. */
  readonly readMeanUs: number
}

/** Receives the disk's events, for the checker and the fault counters. */
export interface DiskObserver {
  /** Called when a work item has become durable. */
  stored(disk: SimulatedLogDisk, work: PersistWork): void
  /** Returns the committed prefix, which all logs share. */
  committedPrefix(): LogShape
  count(fault: string): void
}

interface Write {
  readonly works: readonly PersistWork[]
  /** The write also drops the entries up to this index, unless it is 0. */
  readonly compactTo: number
  readonly done: (failed: boolean) => void
}

const emptyConfiguration: Configuration = { voters: [], learners: [], votersOutgoing: [] }

/** A log store that survives crashes of its replica. */
export class SimulatedLogDisk {
  readonly id: string
  readonly shape = new LogShape()
  /** The factor by which writes are slowed down. */
  slowFactor = 1
  /** No write completes before this time. */
  hangUntilUs = 0
  /** If true, the next write fails. */
  failNext = false
  base: Omit<LogReset, 'keepsLater'>
  protected entries: Entry[] = []
  protected durableHardState: HardState = { term: 0, vote: null }
  readonly #queue: EventQueue
  readonly #random: SeededRandom
  readonly #observer: DiskObserver
  #model: DiskModel
  #inFlight: Write | null = null

  constructor(
    id: string,
    queue: EventQueue,
    random: SeededRandom,
    model: DiskModel,
    observer: DiskObserver,
    configuration: Configuration = emptyConfiguration,
  ) {
    this.base = { index: 0, term: 0, configuration }
    this.id = id
    this.#queue = queue
    this.#random = random
    this.#model = model
    this.#observer = observer
  }

  get hardState(): HardState {
    return this.durableHardState
  }

  get lastIndex(): number {
    return this.base.index + this.entries.length
  }

  get busy(): boolean {
    return this.#inFlight !== null
  }

  /** The current mean duration of a write, in microseconds. */
  get writeMeanUs(): number {
    return this.#model.writeMeanUs * this.slowFactor
  }

  /** Returns the run-length encoded terms, which the core needs at startup. */
  termRuns(): TermRun[] {
    const runs: TermRun[] = []
    for (const entry of this.entries) {
      if (runs.length === 0 || (runs[runs.length - 1] as TermRun).term !== entry.term)
        runs.push({ term: entry.term, firstIndex: entry.index })
    }
    return runs
  }

  /** Returns the configuration of the base, followed by those in log entries. */
  configurations(): ConfigurationRecord[] {
    const later = this.entries.filter(({ kind }) => kind === EntryKind.configuration)
    return [this.base, ...later.map(({ index, data }) => ({ index, configuration: decodeConfiguration(data) }))]
  }

  /** Starts a synced write, and calls `done` when the write is durable or has failed. */
  write(works: readonly PersistWork[], done: (failed: boolean) => void, compactTo = 0): void {
    if (this.#inFlight !== null) throw new Error('A write was started while another is in flight')
    const write = { works, compactTo, done }
    this.#inFlight = write
    const base = this.#model.writeMeanUs
    this.#complete(write, Math.floor((base / 2 + this.#random.exponential(base / 2)) * this.slowFactor))
  }

  #complete(write: Write, delayUs: number): void {
    this.#queue.schedule(delayUs, () => {
      if (this.#inFlight !== write) return
      if (this.hangUntilUs > this.#queue.nowUs) {
        this.#complete(write, this.hangUntilUs - this.#queue.nowUs)
        return
      }
      this.#inFlight = null
      if (this.failNext) {
        this.failNext = false
        this.#observer.count('disk-error')
        // After a failed sync, the data may or may not be on disk.
        if (this.#random.chance(0.5)) this.#storeAll(write)
        write.done(true)
        return
      }
      this.#storeAll(write)
      write.done(false)
    })
  }

  #storeAll({ works, compactTo }: Write): void {
    for (const work of works) {
      this.store(work)
      this.#observer.stored(this, work)
    }
    if (compactTo > this.base.index) this.compact(compactTo)
  }

  /** Drops the entries up to an index. */
  protected compact(index: number): void {
    const dropped = this.entries.slice(0, index - this.base.index)
    const last = dropped[dropped.length - 1] as Entry
    let { configuration } = this.base
    for (const entry of dropped)
      if (entry.kind === EntryKind.configuration) configuration = decodeConfiguration(entry.data)
    this.entries = this.entries.slice(dropped.length)
    this.base = { index: last.index, term: last.term, configuration }
  }

  /** Restarts the log at a snapshot's index. */
  restore({ index, term, configuration, keepsLater }: LogReset): void {
    this.entries = keepsLater ? this.entries.slice(index - this.base.index) : []
    this.base = { index, term, configuration }
    this.shape.restore(index, this.#observer.committedPrefix(), keepsLater)
  }

  /** Makes one work item durable. */
  protected store(work: PersistWork): void {
    if (work.hardState !== null) this.durableHardState = { term: work.hardState.term, vote: work.hardState.vote }
    if (work.reset !== null) this.restore(work.reset)
    if (work.truncateFrom !== null) this.truncateFrom(work.truncateFrom)
    for (const entry of work.entries) this.add(entry)
  }

  protected truncateFrom(index: number): void {
    if (index <= this.lastIndex) this.entries.length = index - 1 - this.base.index
    this.shape.truncateFrom(index)
  }

  protected add(entry: Entry): void {
    if (entry.index !== this.lastIndex + 1)
      throw new Error(`Persist work of ${this.id} has entry ${entry.index} after ${this.lastIndex}`)
    this.entries.push(entry)
    this.shape.append(entry)
  }

  /** Clears all faults. A hung or slow write completes soon afterwards. */
  clearFaults(model: DiskModel): void {
    this.#model = model
    this.slowFactor = 1
    this.hangUntilUs = 0
    this.failNext = false
    const write = this.#inFlight
    if (write === null) return
    const restarted = { ...write }
    this.#inFlight = restarted
    this.#complete(restarted, model.writeMeanUs)
  }

  /** Simulates a crash of the process or machine. The write in flight may or may not reach the disk. */
  crash(): void {
    const write = this.#inFlight
    this.#inFlight = null
    this.hangUntilUs = 0
    this.failNext = false
    if (write === null) return
    if (this.#random.chance(0.5)) {
      this.#storeAll(write)
      this.#observer.count('crash-in-write-kept')
    } else {
      this.#observer.count('crash-in-write-lost')
    }
  }

  /** How long a read takes, in microseconds. */
  readDelayUs(): number {
    const { readMeanUs } = this.#model
    return Math.floor(
      Math.min((readMeanUs / 2 + this.#random.exponential(readMeanUs / 2)) * this.slowFactor, readMeanUs * 10),
    )
  }

  /**
   * Returns the durable entries in a range, up to `maxBytes` but at least one. Returns fewer entries, or none, if the
   * log has since been truncated or compacted.
   */
  read(firstIndex: number, lastIndex: number, maxBytes: number): readonly Entry[] {
    const result: Entry[] = []
    let bytes = 0
    if (firstIndex <= this.base.index) return result
    for (let index = firstIndex; index <= Math.min(lastIndex, this.lastIndex); index++) {
      const entry = this.entries[index - this.base.index - 1] as Entry
      bytes += entry.data.length
      if (result.length > 0 && bytes > maxBytes) break
      result.push(entry)
    }
    return result
  }
}
