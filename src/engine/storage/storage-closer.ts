/**
 * StorageCloser runs the steps of closing that need the disk, and stops waiting for them if the disk hangs.
 *
 * Invariant: every step runs, and only after the previous one has settled, whether or not its caller still waits. The
 * last step unlocks the directory, which therefore stays locked for as long as a write is outstanding.
 */

import { readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { inBackground } from '../../base/background.js'
import { unlessStalled } from '../../base/disk-wait.js'
import { storeEntries } from '../../base/owned-paths.js'
import type { Runtime } from '../../base/runtime.js'
import type { LevelDbBuild } from './leveldb/binding.js'
import type { StallClock } from './stall-clock.js'

/** A table that is being written is among this many with the highest numbers. */
const growingTables = 4

export interface ClosingDirectory {
  readonly location: string
  readonly stalls: StallClock
  /** Absent if the databases are not on disk. */
  readonly leveldb?: LevelDbBuild | undefined
}

export class StorageCloser {
  /** Resolves when all steps so far have settled. */
  settled: Promise<void> = Promise.resolve()
  readonly #runtime: Runtime
  readonly #directory: ClosingDirectory
  #isStepPending = false

  constructor(runtime: Runtime, directory: ClosingDirectory) {
    this.#runtime = runtime
    this.#directory = directory
  }

  /**
   * Settles as the step does, or rejects with `DISK_STALLED`. If an earlier step still hangs, it queues the step and
   * resolves. Stop whatever starts new writes first, because their progress would hide a write that hangs.
   */
  async run(step: () => Promise<void>): Promise<void> {
    const work = this.settled.then(step)
    this.settled = work.catch(() => {})
    if (this.#isStepPending) return
    this.#isStepPending = true
    inBackground(
      this.settled.then(() => {
        this.#isStepPending = false
      }),
    )
    const { location, stalls } = this.#directory
    const { stalledForMs } = stalls
    stalls.close()
    await unlessStalled(work, { runtime: this.#runtime, location, stalledForMs, checkProgress: this.#watchProgress() })
  }

  /** LevelDB does not report the progress of a compaction, for which a write or `close` may wait. Its files show it. */
  #watchProgress(): () => Promise<boolean> {
    const { location, stalls, leveldb } = this.#directory
    let { completed } = stalls
    let files: string | undefined
    return async () => {
      const before = { completed, files }
      if (leveldb !== undefined) files = await describeFiles(location)
      completed = stalls.completed
      return completed !== before.completed || files !== (before.files ?? files)
    }
  }
}

/** Returns a string that changes when a file of the store appears or disappears, or a table or a MANIFEST grows. */
async function describeFiles(location: string): Promise<string> {
  const found: unknown[] = []
  for (const entry of storeEntries) {
    const directory = join(location, entry)
    const names = await readdir(directory, { recursive: true }).catch(() => [])
    names.sort((one, other) => one.length - other.length || (one < other ? -1 : 1))
    found.push(names)
    const tables = names.filter((name) => name.endsWith('.ldb')).slice(-growingTables)
    for (const name of [...tables, ...names.filter((name) => name.includes('MANIFEST'))])
      found.push((await stat(join(directory, name)).catch(() => undefined))?.size)
  }
  return found.join()
}
