/**
 * Reclaimer returns the space of deleted and overwritten records to the file system. LevelDB compacts only as more is
 * written, so it would keep that space for ever. The reclaimer estimates the garbage in the files (survey.ts), and
 * removes it (sweep.ts) when there is too much (policy.ts). It need not know what made the garbage, or when.
 *
 * Invariants:
 * 1. No compaction starts while a checkpoint exists. Its hard links keep the old tables, so the disk would only fill.
 * 2. No failure reaches the store. The next check tries again, and the store's own reads and writes report a bad disk.
 * 3. The files are read again only after a write, a change of the tolerance, or a sweep that left work undone.
 * 4. The reclaimers of a JavaScript thread compact one at a time. Each compaction holds a thread of the pool, which
 *    commits need too, and the databases may share their free space.
 * 5. While space is plentiful and the store is busy reading, a sweep works for about a tenth of the time.
 */
import { ControlLoop } from '../../../base/control-loop.js'
import { keepProcessAlive, type Runtime, systemRuntime } from '../../../base/runtime.js'
import { pause, waitAtMost, yieldTick } from '../../../base/waiting.js'
import { loadBinding } from '../../storage/leveldb/binding.js'
import type { Database, DatabaseBatch, DatabaseCopy } from '../../storage/leveldb/database.js'
import { bytesOf, type Span } from './forecast.js'
import { minGarbageBytes, type Tolerance, toleranceOf } from './policy.js'
import { type Sample, WriteSamples } from './samples.js'
import { Survey } from './survey.js'
import { Sweep } from './sweep.js'

const intervalMs = 1000
/** While puts continue and this much space is left above the reserve, garbage is no reason to hurry. */
const plentifulBytes = 4 * 2 ** 30
const relaxedIntervalMs = 8000
/**
 * A check that frees nothing delays the next in proportion to its work. Its duration would be the wrong measure, because
 * on a busy machine that is mostly waiting.
 */
const restMsPerUnit = 2
const maxRestMs = 30_000
const maxOpeningMs = 3000
/** The rate of puts is averaged over this time. It is longer than the interval of a replica's flushes. */
const rateWindowMs = 20_000
/** The tolerated garbage corresponds to this many samples. */
const samplesPerTolerance = 32
const turnPollMs = 10
/** A sweep gives way in slices of this length, for as long as the store makes this many reads in each. */
const restSliceMs = 100
const busyReads = 20
const restPerWork = 9
const verifiedBytesPerMs = 128 * 1024

let isAnyCompacting = false

export interface ReclaimOptions {
  readonly location: string
  readonly writeBufferBytes: number
  /** The size at which LevelDB ends a table. */
  readonly tableBytes: number
  /** Undefined if the file system reports no size. Space then counts as plentiful. */
  readonly volume: { readonly freeBytes: number; readonly reserveBytes: number; refresh(): Promise<void> } | undefined
  readonly runtime?: Runtime
}

/** Takes over an open LevelDB, and returns one that frees the space of its garbage in the background. */
export async function withReclaim(database: Database, options: ReclaimOptions): Promise<Database> {
  const reclaimer = new Reclaimer(database, options)
  await reclaimer.start()
  return reclaimer.database
}

export class Reclaimer {
  /** The database that the store must use, so that the reclaimer sees its writes and checkpoints. */
  readonly database: Database
  readonly #inner: Database
  readonly #options: ReclaimOptions
  readonly #runtime: Runtime
  readonly #loop: ControlLoop
  readonly #writes: WriteSamples
  readonly #survey: Survey
  /** The total of the puts at recent checks, oldest first. */
  readonly #putTotals: { readonly atMs: number; readonly bytes: number }[] = []
  /** The figures of the last check, if it left nothing to do. */
  #settled: { readonly batches: number; readonly storedBytes: number; readonly toleratedBytes: number } | null = null
  /** The tables that the current check has listed, and the samples and chunks that it has read. */
  #workUnits = 0
  #batches = 0
  /** The store's reads since the last slice of rest began. */
  #reads = 0
  #owedRestMs = 0
  #checkpoints = 0
  #running: Promise<void> | undefined

  constructor(database: Database, options: ReclaimOptions) {
    this.#inner = database
    this.#options = options
    this.#runtime = options.runtime ?? systemRuntime
    this.#loop = new ControlLoop(this.#runtime, () => {
      this.#running = this.#run()
    })
    this.#writes = new WriteSamples(options.writeBufferBytes)
    this.#survey = new Survey({
      location: options.location,
      database,
      writes: this.#writes,
      pace: (bytes) => this.#pace(bytes),
    })
    this.#putTotals.push({ atMs: this.#runtime.nowMs(), bytes: 0 })
    this.database = {
      ...database,
      getSync: (key) => this.#counted(database.getSync(key)),
      iterate: (range) => this.#counted(database.iterate(range)),
      ...(database.readSmallPage && { readSmallPage: (...page) => this.#counted(database.readSmallPage!(...page)) }),
      batch: () => this.#batch(),
      copy: (location) => this.#copy(location),
      close: () => this.#close(),
    }
  }

  /** Below the reserve, it waits for the first check. A program that runs only briefly could otherwise never write. */
  async start(): Promise<void> {
    const { volume } = this.#options
    if (volume === undefined || volume.freeBytes >= volume.reserveBytes) return this.#loop.wakeWithin(intervalMs)
    this.#loop.runNow()
    await waitAtMost(this.#runtime, maxOpeningMs, this.#running!).finally(keepProcessAlive())
  }

  async #run(): Promise<void> {
    this.#workUnits = 0
    const hasPuts = this.#writes.putBytes > this.#putTotals.at(-1)!.bytes
    if (await this.check().catch(() => false)) return this.#loop.wakeWithin(intervalMs)
    const isRelaxed = hasPuts && this.#isPlentiful
    const restMs = Math.min(maxRestMs, this.#workUnits * restMsPerUnit)
    this.#loop.wakeWithin(restMs + (isRelaxed ? relaxedIntervalMs : intervalMs))
  }

  /** Sweeps the database if it has too much garbage, and resolves to whether it shrank. One check may run at a time. */
  async check(): Promise<boolean> {
    const survey = this.#survey
    const batches = this.#batches
    this.#recordPuts()
    const settled = this.#settled?.batches === batches ? this.#settled : null
    if (this.#checkpoints > 0 || (settled !== null && settled.storedBytes < minGarbageBytes)) return false
    await this.#options.volume?.refresh()
    if (settled !== null && this.#tolerance(settled.storedBytes).bytes > 0.9 * settled.toleratedBytes) return false
    this.#settled = null
    survey.renew()
    const layout = await survey.layout()
    this.#workUnits += layout.tables.length
    const storedBytes = bytesOf(layout.tables) + layout.logBytes
    const { bytes, share } = this.#tolerance(storedBytes)
    if (storedBytes >= bytes && (await survey.garbageBytes(layout, bytes / samplesPerTolerance)) >= bytes) {
      const isComplete = await this.#sweep(share)
      const after = await survey.layout()
      const hasFreed = bytesOf(after.tables) + after.logBytes <= storedBytes - minGarbageBytes
      if (hasFreed || !isComplete) return hasFreed
    }
    this.#settled = { batches, storedBytes, toleratedBytes: bytes }
    return false
  }

  #recordPuts(): void {
    const atMs = this.#runtime.nowMs()
    this.#putTotals.push({ atMs, bytes: this.#writes.putBytes })
    while (this.#putTotals[1]!.atMs <= atMs - rateWindowMs) this.#putTotals.shift()
  }

  #tolerance(storedBytes: number): Tolerance {
    const { writeBufferBytes, volume } = this.#options
    return toleranceOf({
      storedBytes,
      writeBufferBytes,
      putBytesPerSecond: (this.#writes.putBytes - this.#putTotals[0]!.bytes) / (rateWindowMs / 1000),
      freeBytes: volume?.freeBytes ?? Number.POSITIVE_INFINITY,
      reserveBytes: volume?.reserveBytes ?? 0,
    })
  }

  async #sweep(share: number): Promise<boolean> {
    return new Sweep({
      database: this.#inner,
      survey: this.#survey,
      runtime: this.#runtime,
      tableBytes: this.#options.tableBytes,
      isCautious: (await loadBinding()).leveldb.build === 'stock',
      share,
      roomBytes: () => this.#roomBytes(),
      compact: (span, fits) => this.#compact(span, fits),
    }).run()
  }

  async #roomBytes(): Promise<number> {
    const { volume } = this.#options
    await volume?.refresh()
    this.#loop.signal.throwIfAborted()
    return this.#checkpoints > 0 ? 0 : (volume?.freeBytes ?? Number.POSITIVE_INFINITY)
  }

  async #compact({ firstKey, lastKey }: Span, fits: () => Promise<boolean>): Promise<boolean> {
    while (isAnyCompacting) await pause(this.#runtime, turnPollMs, this.#loop.signal)
    isAnyCompacting = true
    const startMs = this.#runtime.nowMs()
    try {
      if (!(await fits())) return false
      // LevelDB includes the end of the range.
      await this.#inner.compact!({ gte: firstKey, lt: lastKey })
    } finally {
      isAnyCompacting = false
    }
    const workMs = this.#runtime.nowMs() - startMs
    // Requested compactions take precedence on the process's only compaction thread, so leave time for the others.
    await pause(this.#runtime, workMs / 2, this.#loop.signal)
    await this.#giveWay(workMs)
    return true
  }

  get #isPlentiful(): boolean {
    const { volume } = this.#options
    return volume !== undefined && volume.freeBytes - volume.reserveBytes > plentifulBytes
  }

  #counted<Result>(read: Result): Result {
    this.#reads++
    return read
  }

  async #giveWay(workMs: number): Promise<void> {
    for (this.#owedRestMs += restPerWork * workMs; this.#owedRestMs >= restSliceMs; this.#owedRestMs -= restSliceMs) {
      if (this.#reads < busyReads || !this.#isPlentiful) continue
      this.#reads = 0
      await pause(this.#runtime, restSliceMs, this.#loop.signal)
    }
  }

  async #pace(verifiedBytes = 0): Promise<void> {
    this.#workUnits++
    await this.#giveWay(verifiedBytes / verifiedBytesPerMs)
    await yieldTick(this.#runtime)
    this.#loop.signal.throwIfAborted()
  }

  #batch(): DatabaseBatch {
    const batch = this.#inner.batch()
    const chosen: Sample[] = []
    return {
      put: (key, value) => {
        batch.put(key, value)
        this.#writes.count(key, value, chosen)
      },
      del: (key) => {
        batch.del(key)
        this.#writes.count(key, null, chosen)
      },
      write: async (options) => {
        await batch.write(options)
        this.#writes.add(chosen)
        this.#batches++
      },
    }
  }

  async #copy(location: string): Promise<DatabaseCopy> {
    this.#checkpoints++
    try {
      const checkpoint = await this.#inner.copy!(location)
      let closing: Promise<void> | undefined
      return { ...checkpoint, close: () => (closing ??= checkpoint.close().finally(() => this.#checkpoints--)) }
    } catch (error) {
      this.#checkpoints--
      throw error
    }
  }

  async #close(): Promise<void> {
    this.#loop.close()
    await this.#inner.close().finally(() => this.#running)
  }
}
