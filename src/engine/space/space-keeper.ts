/**
 * SpaceKeeper makes the writes of a data directory wait while they do not fit, and looks after the ballast
 * (docs/internals/full-disk.md).
 *
 * Invariants:
 * 1. The ballast is released before any write waits.
 * 2. A write is repeated only if its failure proves that it had no effect.
 * 3. Writes wait only while the store runs. During opening and closing they are rejected, so that neither hangs.
 */
import { warnOfFailure } from '../../base/background.js'
import { ClosedError, messageOf, QuorateError } from '../../base/errors.js'
import { isDiskFull, isOverQuota } from '../../base/file-system-space.js'
import type { Cancel } from '../../base/runtime.js'
import { pause } from '../../base/waiting.js'
import { Ballast, measureNeeds, minWorkingBytes, type SpaceNeeds } from './ballast.js'
import type { Volume } from './volume.js'

const mebibyte = 1024 * 1024
/** Data leaves this much for the node's metadata and for LevelDB's own records. */
export const lastBytes = 256 * 1024
export const spacePollMs = 100
/** A withdrawn write is repeated at this interval if the file system refuses it although the figures show room. */
const blindRetryMs = 1000
/** The needs are measured again whenever the store has written this share of them. */
const upkeepShare = 1 / 8
/** They are also measured at this interval, which replaces a released ballast and shrinks that of an idle store. */
const upkeepMs = 5000

export class SpaceKeeper {
  readonly volume: Volume
  readonly #location: string
  readonly #databases: readonly string[]
  readonly #ballast: Ballast | undefined
  #needs: SpaceNeeds = { openingBytes: 0, workingBytes: minWorkingBytes }
  #phase: 'opening' | 'running' | 'closing' = 'opening'
  /** The writes that wait for space. */
  readonly #held = new Set<object>()
  readonly #holders: (() => boolean)[] = []
  /** The free space that the most recent of them needs. */
  #awaitedBytes = 0
  #hasRun = false
  #bytesSinceUpkeep = 0
  #upkeep: Promise<void> | null = null
  #cancelUpkeep: Cancel = () => {}
  #releasedMs = Number.NEGATIVE_INFINITY

  /** `databases` are their directories, with the one for the data last. A simulated disk has none. */
  constructor(volume: Volume, location: string, databases: readonly string[]) {
    this.volume = volume
    this.#location = location
    this.#databases = databases
    this.#ballast = databases.length > 0 ? new Ballast(databases.at(-1)!, volume) : undefined
  }

  /** Whether any work is held back for lack of space. */
  get isOutOfSpace(): boolean {
    return this.hasWaitingWrites || this.#holders.some((isHolding) => isHolding())
  }

  get hasWaitingWrites(): boolean {
    return this.#held.size > 0
  }

  /** Registers a component that holds work back by itself. */
  watch(isHolding: () => boolean): void {
    this.#holders.push(isHolding)
  }

  /** The Raft log leaves this much, so that what it holds can still be flushed and compacted. */
  get floorBytes(): number {
    return this.openingBytes + this.#needs.workingBytes / 2
  }

  /** The space that turning LevelDB's log files into tables takes. */
  get openingBytes(): number {
    return this.#needs.openingBytes
  }

  get #neededBytes(): number {
    return this.#needs.openingBytes + this.#needs.workingBytes
  }

  /** Without a reserve, the figures of the file system are not trusted, and only a failed write means a full disk. */
  hasRoom(bytes: number): boolean {
    return bytes === 0 || this.volume.reserve === false || this.volume.writableBytes >= bytes
  }

  /** Measures the volume, releases the ballast if `bytes` do not fit, and resolves to whether they fit then. */
  async makeRoom(bytes: number): Promise<boolean> {
    await this.volume.refresh()
    if (!this.hasRoom(bytes)) await this.#release(bytes - this.volume.writableBytes)
    return this.hasRoom(bytes)
  }

  /** The volume as it will be after `beforeCompaction`. */
  get forCompactions(): Pick<Volume, 'freeBytes' | 'reserveBytes' | 'refresh'> {
    const { volume } = this
    const releasedBytes = () => (this.#isTight ? (this.#ballast?.bytes ?? 0) : 0)
    return {
      get freeBytes() {
        return Math.max(0, volume.writableBytes + releasedBytes())
      },
      // Beyond a quota, garbage is as urgent as below the reserve.
      get reserveBytes() {
        return volume.isOverQuota ? Number.MAX_SAFE_INTEGER : volume.reserveBytes
      },
      refresh: () => volume.refresh(),
    }
  }

  get #isTight(): boolean {
    return this.volume.isOverQuota || this.volume.writableBytes < 2 * this.#neededBytes
  }

  /** Releases the ballast if space is tight. A compaction writes its result before it frees anything. */
  async beforeCompaction(): Promise<void> {
    await this.volume.refresh()
    if (this.#isTight) await this.#release()
  }

  async #release(bytes = Number.POSITIVE_INFINITY): Promise<void> {
    this.#releasedMs = this.volume.runtime.nowMs()
    await this.#ballast?.release(bytes)
    await this.volume.refreshAfterDeleting()
  }

  /** Runs `write` once the needed bytes are free, and again while it fails with an error that `isUnwritten` accepts. */
  async whenRoom(
    neededBytes: () => number,
    write: () => Promise<void>,
    isUnwritten: (error: unknown) => boolean,
    whileWaiting?: () => void,
  ): Promise<void> {
    try {
      for (let attempt = 1; ; attempt++) {
        const bytes = neededBytes()
        if (this.volume.isStale || !this.hasRoom(bytes)) await this.volume.refresh()
        try {
          // Opening fails only if a write does, because some file systems report wrong figures.
          if (this.hasRoom(bytes) || (attempt > 2 && this.#phase === 'opening')) return await write()
        } catch (error) {
          if (!isUnwritten(error)) throw error
          if (isOverQuota(error)) this.volume.isOverQuota = true
        }
        // The first failure releases as much ballast as the write needs, and the second releases all of it.
        if (attempt > 2) {
          if (this.#phase === 'opening') throw this.#fullDiskError(bytes)
          if (this.#phase === 'closing') throw new ClosedError('The store was closed while its disk was full')
          this.#awaitedBytes = bytes
          whileWaiting?.()
          this.#held.add(write)
          await pause(this.volume.runtime, spacePollMs)
        }
        await this.#release(attempt > 1 ? undefined : bytes - Math.min(0, this.volume.writableBytes))
      }
    } finally {
      this.#held.delete(write)
    }
  }

  /** Resolves when a write that was withdrawn while it waited may fit. It rejects if the signal aborts. */
  async untilRoom(signal: AbortSignal): Promise<void> {
    const bytes = this.#awaitedBytes
    do await pause(this.volume.runtime, this.hasRoom(bytes) ? blindRetryMs : spacePollMs, signal)
    while (!(await this.makeRoom(bytes)))
  }

  /** Reports bytes that the store has added to the volume. */
  consume(bytes: number): void {
    this.volume.consume(bytes)
    this.#bytesSinceUpkeep += bytes
    if (this.#bytesSinceUpkeep >= upkeepShare * this.#neededBytes) this.#startUpkeep(false)
  }

  /** Makes room for opening the databases. They may open even if that fails, because the needs are an upper bound. */
  async beforeOpening(): Promise<void> {
    this.#needs = await measureNeeds(this.#databases, this.volume.totalBytes)
    await this.makeRoom(this.#neededBytes)
  }

  /** Turns a failure to open that a full disk has caused into an error that says how much to free. */
  async explain(error: unknown): Promise<unknown> {
    if (!isDiskFull(error)) return error
    // An upgrade needs more space than opening does, and has an error of its own.
    if (/ upgrade/.test(messageOf(error))) return error
    await this.#release()
    return this.#fullDiskError(0, error)
  }

  #fullDiskError(bytes: number, cause?: unknown): QuorateError {
    const missing = this.#neededBytes + bytes - this.volume.writableBytes
    const remedy =
      missing > 0
        ? `free ${Math.ceil(missing / mebibyte) + 1} MiB outside this directory, or enlarge the volume or its quota`
        : 'the file system reports enough free bytes, so check its inodes and quotas, or enlarge the volume'
    return new QuorateError(
      'OPEN_FAILED',
      `${this.#location} cannot be opened, because its disk has no space left for the files that opening writes: ${remedy}`,
      false,
      { cause },
    )
  }

  /** Call it when the store has opened. From then on, writes wait for space and the ballast is kept. */
  start(): void {
    this.#phase = 'running'
    this.#hasRun = true
    this.#startUpkeep(false)
  }

  #startUpkeep(isIdle: boolean): void {
    if (this.#phase !== 'running' || this.#upkeep !== null || this.#ballast === undefined) return
    this.#cancelUpkeep()
    this.#bytesSinceUpkeep = 0
    this.#upkeep = this.#resize(this.#ballast, isIdle)
      .then(() => {
        this.#upkeep = null
        if (this.#phase !== 'running') return
        this.#cancelUpkeep = this.volume.runtime.schedule(upkeepMs, () => this.#startUpkeep(true))
        this.consume(0)
      })
      .catch(warnOfFailure)
  }

  async #resize(ballast: Ballast, isIdle: boolean): Promise<void> {
    this.#needs = await measureNeeds(this.#databases, this.volume.totalBytes)
    // The tables that compactions have deleted may be what ends a shortage.
    if (isIdle && this.volume.freeBytes < 2 * this.volume.reserveBytes) await this.volume.refreshAfterDeleting()
    // Under load, the needs rise and fall with LevelDB's log file, and the ballast stays at their peak.
    if (isIdle) await ballast.shrink(this.#neededBytes)
    if (this.volume.runtime.nowMs() - this.#releasedMs >= upkeepMs) await ballast.grow(this.#neededBytes)
  }

  /** Call it when the store begins to close. Writes that do not fit are then rejected with ClosedError. */
  stopWaiting(): void {
    this.#phase = 'closing'
    this.#cancelUpkeep()
  }

  /** Whether this is the error of a write that `stopWaiting` has ended. It is no failure of the disk. */
  isAbandoned(error: unknown): boolean {
    return this.#phase === 'closing' && error instanceof ClosedError
  }

  /** Leaves a ballast that suits the closed databases. */
  async close(): Promise<void> {
    this.stopWaiting()
    await this.#upkeep
    if (!this.#hasRun || this.#ballast === undefined) return
    // A second call comes after the directory was unlocked.
    this.#hasRun = false
    this.#upkeep = this.#resize(this.#ballast, true)
    await this.#upkeep
  }
}
