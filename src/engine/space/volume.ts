/**
 * Volume knows how much space is free on the file system of a data directory, and how much of it is in reserve.
 *
 * Invariants:
 * 1. Reading a figure makes no system call. Measurements run in the background, one at a time, so a hung mount
 *    occupies one thread of the pool and never blocks the engine.
 * 2. The store's own writes count from the moment they are reported, so a fast writer cannot outrun the measurements.
 */

import { stat } from 'node:fs/promises'
import { inBackground } from '../../base/background.js'
import { spaceOf } from '../../base/file-system-space.js'
import { type Runtime, systemRuntime } from '../../base/runtime.js'
import { withPoolThread } from '../../base/thread-pool.js'
import { loadBinding } from '../storage/leveldb/binding.js'

export interface DiskSpace {
  readonly totalBytes: number
  /** The bytes that a process without privileges can still write. */
  readonly freeBytes: number
  /** What this process can probably write, if that differs. It is negative if space must be freed first. */
  readonly writableBytes?: number
}

/** The reserve is `fraction` of the volume, but at most `maxBytes`. */
export interface Reserve {
  readonly fraction: number
  readonly maxBytes: number
}

/** The fraction lets LevelDB compact on a volume of 60 MB. The cap keeps a large, nearly full disk usable. */
export const defaultReserve: Reserve = { fraction: 0.3, maxBytes: 256 * 1024 * 1024 }

/**
 * Reading `freeBytes` starts a measurement once another program, writing this fast, could have reached the reserve.
 * Measuring a spacious volume as often as a tight one would add noticeably to the processor time of writes.
 */
const maxBytesPerMs = 10_000_000
const minAgeMs = 20
const maxAgeMs = 2000

export interface VolumeOptions {
  readonly runtime: Runtime
  /** The first measurement. */
  readonly space: DiskSpace
  readonly measure: () => Promise<DiskSpace>
  /** Makes the space of deleted files show in the measurements, where the file system delays that. */
  readonly commit?: () => Promise<void>
}

export class Volume {
  /** False switches the reserve off. */
  reserve: Reserve | false = defaultReserve
  /** Whether a quota, which no measurement shows, has refused a write, and the ballast has not fitted since. */
  isOverQuota = false
  readonly #options: VolumeOptions
  #space: DiskSpace
  #measuredMs: number
  /** The bytes that were reported since the last completed measurement began. */
  #consumedBytes = 0
  #measuring: Promise<void> | null = null

  constructor(options: VolumeOptions) {
    this.#options = options
    this.#space = options.space
    this.#measuredMs = options.runtime.nowMs()
  }

  /**
   * Resolves to the volume of these directories, or to undefined if no size is reported. If they are on several file
   * systems, the one with the least free space counts.
   */
  static async of(...directories: string[]): Promise<Volume | undefined> {
    const byDevice = new Map<number, string>()
    for (const directory of directories) byDevice.set((await stat(directory)).dev, directory)
    const measure = async () => {
      const spaces: DiskSpace[] = []
      for (const directory of byDevice.values()) spaces.push(await measureSpace(directory))
      return spaces
        .filter(({ totalBytes }) => totalBytes > 0)
        .reduce((least, each) => (each.freeBytes < least.freeBytes ? each : least))
    }
    const space = await measure().catch(() => undefined)
    const commit = async () => {
      for (const directory of byDevice.values()) await commitDeletions(directory)
    }
    return space && new Volume({ runtime: systemRuntime, space, measure, commit })
  }

  get runtime(): Runtime {
    return this.#options.runtime
  }

  get totalBytes(): number {
    return this.#space.totalBytes
  }

  /** The last measurement, less what the store has written since. After a pause, call `refresh` first. */
  get freeBytes(): number {
    if (this.isStale) inBackground(this.refresh())
    return Math.max(0, this.#space.freeBytes - this.#consumedBytes)
  }

  /** Like `freeBytes`, but corrected for the blocks that only root may use. It decides whether a write is attempted. */
  get writableBytes(): number {
    const { freeBytes, writableBytes = freeBytes } = this.#space
    if (this.isStale) inBackground(this.refresh())
    return writableBytes - this.#consumedBytes
  }

  /** Whether the last measurement is old enough for another program to have changed the free space much. */
  get isStale(): boolean {
    const safeMs = (this.#space.freeBytes - this.reserveBytes) / maxBytesPerMs
    return this.#options.runtime.nowMs() - this.#measuredMs >= Math.min(Math.max(safeMs, minAgeMs), maxAgeMs)
  }

  /** It is 0 if the reserve is switched off. */
  get reserveBytes(): number {
    return this.reserve ? Math.floor(Math.min(this.reserve.fraction * this.totalBytes, this.reserve.maxBytes)) : 0
  }

  /** The free bytes that are compared with the reserve. Beyond a quota there are none. */
  get usableBytes(): number {
    return this.isOverQuota ? 0 : this.freeBytes
  }

  get isBelowReserve(): boolean {
    return this.usableBytes < this.reserveBytes
  }

  /** Reports bytes that the store has added to the volume. */
  consume(bytes: number): void {
    this.#consumedBytes += bytes
  }

  /** Measures the volume, or joins the measurement in flight. If that fails, the figures stay. It never rejects. */
  refresh(): Promise<void> {
    this.#measuring ??= this.#measure()
    return this.#measuring
  }

  /** Like `refresh`, but the figures include the space of every file that was deleted before the call. */
  async refreshAfterDeleting(): Promise<void> {
    await this.#options.commit?.().catch(() => {})
    // The measurement in flight may have begun earlier.
    await this.refresh()
    await this.refresh()
  }

  async #measure(): Promise<void> {
    const consumedBytes = this.#consumedBytes
    this.#space = await this.#options.measure().catch(() => this.#space)
    this.#consumedBytes -= consumedBytes
    this.#measuredMs = this.#options.runtime.nowMs()
    this.#measuring = null
  }
}

const ext4Type = 0xef53
const btrfsType = 0x9123683e

/** btrfs frees the blocks of a deleted file with its next commit, which is up to 30 seconds away by default. */
async function commitDeletions(location: string): Promise<void> {
  if ((await withPoolThread(() => spaceOf(location))).type !== btrfsType) return
  const { binding } = await loadBinding()
  await withPoolThread(async () => binding.sync_file_system?.(location))
}

async function measureSpace(location: string): Promise<DiskSpace> {
  const { bavail, bfree, blocks, frsize, type, freeBytes, totalBytes } = await withPoolThread(() => spaceOf(location))
  const space = { freeBytes, totalBytes }
  if (type !== ext4Type) return space
  // ext4 keeps some blocks for itself, and by default 5% for root. Once root has used those, freeing space does not
  // show in `bavail`. The shares are rounded up, because `blocks` excludes the journal and the inode tables.
  const forRoot = bfree - Math.min(0.025 * blocks, 4096)
  if (process.geteuid?.() === 0) return { ...space, writableBytes: Math.max(bavail, forRoot) * frsize }
  return bavail > 0 ? space : { ...space, writableBytes: Math.min(0, forRoot - 0.06 * blocks) * frsize }
}
