/**
 * Ballast is a file that holds disk space for the day on which another program fills the disk. It grows with the store,
 * because opening LevelDB turns its log files into tables, and deleting data needs room before it frees any.
 *
 * Invariants:
 * 1. Nothing depends on the file. It is never read or synced, may be deleted at any time, and no failure is reported.
 * 2. Its bytes are random, so a file system that compresses or deduplicates stores all of them.
 * 3. It never takes the volume near its reserve, nor more than a quarter of the free space.
 * 4. A quota counts as used up for as long as it keeps the file from growing.
 */
import { randomFill } from 'node:crypto'
import { appendFile, readdir, rm, stat, truncate } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { isOverQuota } from '../../base/file-system-space.js'
import { ballastName } from '../../base/owned-paths.js'
import { withPoolThread } from '../../base/thread-pool.js'
import type { Volume } from './volume.js'

const mebibyte = 1024 * 1024
const chunkBytes = mebibyte / 2

/** The free space that a closed store needs to be usable again. */
export interface SpaceNeeds {
  /** For the files that opening writes. */
  readonly openingBytes: number
  /** For logging, flushing and compacting deletions. */
  readonly workingBytes: number
}

export const minWorkingBytes = mebibyte

const sizeOf = async (path: string) => (await withPoolThread(() => stat(path)).catch(() => undefined))?.size ?? 0

/** Derives the needs from the files of the databases in these directories. */
export async function measureNeeds(directories: readonly string[], totalBytes: number): Promise<SpaceNeeds> {
  const maxWorkingBytes = Math.max(minWorkingBytes, Math.min(totalBytes / 12, 32 * mebibyte))
  let openingBytes = 0
  let workingBytes = minWorkingBytes
  for (const directory of directories)
    for (const name of await withPoolThread(() => readdir(directory)).catch(() => [])) {
      const path = join(directory, name)
      // A table of small records is larger than their log, because of its index, filter and sequence numbers.
      if (/^\d+\.log$|^MANIFEST-/.test(name)) openingBytes += 1.25 * (await sizeOf(path))
      else if (workingBytes < maxWorkingBytes && /\.ldb$|^segment-/.test(name)) workingBytes += await sizeOf(path)
    }
  return { openingBytes, workingBytes: Math.min(workingBytes, maxWorkingBytes) }
}

export class Ballast {
  /** The size of the file after the last change. */
  bytes = 0
  readonly #path: string
  readonly #volume: Volume
  /** Changes of the file run one after the other. This promise never rejects. */
  #changing: Promise<void> = Promise.resolve()
  #wantedBytes = 0

  /** `directory` is that of a database, so the file is on the data's file system and is deleted with the data. */
  constructor(directory: string, volume: Volume) {
    this.#path = join(directory, ballastName)
    this.#volume = volume
  }

  /** Grows the file towards `bytes`, as far as there is room. */
  grow(bytes: number): Promise<void> {
    const volume = this.#volume
    this.#wantedBytes = bytes
    return this.#change(async () => {
      for (let size = this.bytes; size + chunkBytes / 2 < this.#wantedBytes; size += chunkBytes) {
        await volume.refresh()
        if (volume.freeBytes - chunkBytes < Math.max(1.25 * volume.reserveBytes, 3 * (size + chunkBytes))) break
        const chunk = Buffer.allocUnsafe(chunkBytes)
        await promisify(randomFill)(chunk)
        try {
          await withPoolThread(() => appendFile(this.#path, chunk))
        } catch (error) {
          if (!isOverQuota(error)) throw error
          volume.isOverQuota = true
          // Deletes and compactions need what is left of the quota.
          return withPoolThread(() => truncate(this.#path, this.bytes))
        }
        volume.consume(chunkBytes)
      }
      if (this.#wantedBytes > 0) volume.isOverQuota = false
    })
  }

  /** Cuts the file to `bytes` if it is much larger. */
  shrink(bytes: number): Promise<void> {
    return this.#change(async () => {
      if (this.bytes > 1.5 * bytes) await withPoolThread(() => truncate(this.#path, Math.ceil(bytes)))
    })
  }

  /** Frees `bytes`, and some more. The rest is kept, because whatever fills the disk would take that too. */
  release(bytes: number): Promise<void> {
    this.#wantedBytes = 0
    return this.#change(async () => {
      const keptBytes = Math.floor(this.bytes - bytes - chunkBytes / 2)
      await withPoolThread(() => (keptBytes > 0 ? truncate(this.#path, keptBytes) : rm(this.#path, { force: true })))
    })
  }

  #change(run: () => Promise<void>): Promise<void> {
    const measure = async () => {
      this.bytes = await sizeOf(this.#path)
    }
    this.#changing = this.#changing.then(measure).then(run).then(measure, measure)
    return this.#changing
  }
}
