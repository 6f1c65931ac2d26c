/** The device below a simulated disk's databases and log files: its latency, its faults and its I/O operations. */
import { QuorateError } from '../../../src/base/errors.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import type { World } from '../world.js'

export interface DiskModel {
  /** The mean durations of a synced write, an unsynced write, and reading one page from an iterator. */
  readonly syncMeanUs: number
  readonly writeMeanUs: number
  readonly readMeanUs: number
  /** The size at which LevelDB starts a new log file. */
  readonly rotateBytes: number
  /** The mean time until a closed log file is compacted into a table, which makes it durable. */
  readonly compactMeanUs: number
  /** The size of a full-grown segment file of the Raft log. Default: 64 KiB. */
  readonly segmentBytes?: number
}

export interface DiskObserver {
  /** Called when a write to the Raft log that has a note has become durable. */
  onDurable(note: unknown): void
  /** Called before a disk operation. This is a crash point for the node. */
  onOperation(): void
  /** Called when a read overlaps a write. engine/storage/leveldb/locked-database.ts explains why this is forbidden. */
  onOverlap(location: string): void
  count(fault: string): void
}

/** The cause of a failed write. */
export type WriteFault = 'io-error' | 'disk-full'

export class DiskDevice {
  readonly node: string
  readonly world: World
  readonly model: DiskModel
  readonly observer: DiskObserver
  readonly random: SeededRandom
  /** The factor by which operations are slowed down. */
  slowFactor = 1
  /** Nothing is written before this time. */
  hangUntilUs = 0
  /** If set, the next write to any database fails with this fault. */
  failNext: WriteFault | null = null
  /** True if a write has failed since the last crash. */
  failed = false

  constructor(world: World, node: string, model: DiskModel, observer: DiskObserver) {
    this.world = world
    this.node = node
    this.model = model
    this.observer = observer
    this.random = world.stream(`disk ${node}`)
  }

  latency(meanUs: number): number {
    return Math.floor((this.random.exponential(meanUs) + 1) * this.slowFactor)
  }

  /** Consumes the pending write fault and returns its error, or returns null if there is none. */
  takeFault(): Error | null {
    const code = this.failNext
    if (code === null) return null
    this.failNext = null
    this.observer.count(code)
    this.failed = true
    return new QuorateError(
      'WRITE_FAILED',
      code === 'disk-full' ? 'no space left on device' : 'input/output error',
      false,
    )
  }
}

/**
 * The current I/O operation on one simulated file, which has at most one at a time. An operation has a random latency,
 * takes longer while the disk is slow, and waits while the disk hangs.
 */
export class DiskOperation {
  readonly #disk: DiskDevice
  #current: { readonly meanUs: number; readonly done: () => void } | null = null
  /** Identifies the current attempt, so that a completion scheduled for an earlier attempt is ignored. */
  #attempt = 0

  constructor(disk: DiskDevice) {
    this.#disk = disk
  }

  get isInFlight(): boolean {
    return this.#current !== null
  }

  start(meanUs: number, done: () => void): void {
    this.#current = { meanUs, done }
    this.reschedule()
  }

  /** Picks a new latency for the operation in flight, for example after a slowdown has ended. */
  reschedule(): void {
    if (this.#current === null) return
    const { meanUs, done } = this.#current
    const disk = this.#disk
    const { world } = disk
    const attempt = ++this.#attempt
    world.schedule(Math.max(0, disk.hangUntilUs - world.nowUs) + disk.latency(meanUs), () => {
      if (this.#attempt !== attempt) return
      // The disk started to hang in the meantime.
      if (disk.hangUntilUs > world.nowUs) return this.reschedule()
      this.#current = null
      done()
    })
  }

  cancel(): void {
    this.#attempt++
    this.#current = null
  }
}
