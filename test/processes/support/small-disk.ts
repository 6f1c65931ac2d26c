/**
 * SmallDisk is a tmpfs mount that simulates a full disk by shrinking to the size of its content. It needs permission to
 * mount.
 *
 * Invariant: the mount is removed by `close`, or by the reaper if this process dies first.
 */
import { execFile } from 'node:child_process'
import { mkdir, statfs } from 'node:fs/promises'
import { promisify } from 'node:util'
import type { Reaper } from '../../support/reaper.js'

const run = promisify(execFile)

export class SmallDisk {
  readonly location: string
  readonly #sizeBytes: number
  readonly #reaper: Reaper

  private constructor(location: string, sizeBytes: number, reaper: Reaper) {
    this.location = location
    this.#sizeBytes = sizeBytes
    this.#reaper = reaper
  }

  /** Mounts a disk, or returns null if this process may not mount. */
  static async mount(location: string, sizeBytes: number, reaper: Reaper): Promise<SmallDisk | null> {
    await mkdir(location, { recursive: true })
    reaper.add('mount', location)
    try {
      await run('mount', ['-t', 'tmpfs', '-o', `size=${sizeBytes}`, 'quorate-test', location])
    } catch {
      reaper.remove('mount', location)
      return null
    }
    return new SmallDisk(location, sizeBytes, reaper)
  }

  /** Shrinks the disk so that only `leftBytes` are free. */
  async fill(leftBytes: number): Promise<void> {
    for (let attempt = 1; ; attempt++) {
      const { bsize, blocks, bfree } = await statfs(this.location)
      try {
        await this.#resize((blocks - bfree) * bsize + leftBytes)
        return
      } catch (error) {
        // The resize fails if more data was written after `statfs`, so measure again.
        if (attempt === 20) throw error
      }
    }
  }

  async free(): Promise<void> {
    await this.#resize(this.#sizeBytes)
  }

  async #resize(bytes: number): Promise<void> {
    await run('mount', ['-o', `remount,size=${Math.ceil(bytes / 4096) * 4096}`, this.location])
  }

  async close(): Promise<void> {
    await run('umount', [this.location])
    this.#reaper.remove('mount', this.location)
  }
}
