/**
 * StateCheckpoints manages the checkpoints of a node's state database. They serve readers that need one point in time
 * for a long while, such as Raft snapshot transfers to followers.
 *
 * Invariants:
 * 1. Readers share a checkpoint. A new one is created only for a reader that needs a later state than the newest has.
 * 2. The number of checkpoints is limited, because each keeps data on disk that the database has already replaced. A
 *    request beyond the limit is refused, and can be retried later.
 * 3. An unused checkpoint is removed only after a short delay, so a peer that fetches all of a node's groups in
 *    sequence needs only one.
 */
import { OverloadedError, UnavailableError } from '../../../base/errors.js'
import type { Cancel, Runtime } from '../../../base/runtime.js'
import type { Database, DatabaseCopy, DatabaseReader } from '../leveldb/database.js'

const maxCheckpoints = 3
const lingerMs = 5000

export interface StateCheckpointsOptions {
  readonly database: Database
  /** Returns the directory for the checkpoint with this number. */
  readonly locationOf: (checkpoint: number) => string
  readonly runtime: Runtime
}

interface Checkpoint {
  readonly created: Promise<DatabaseCopy>
  users: number
  cancelRemoval: Cancel
}

/** A reference that keeps a checkpoint alive until it is released. */
export interface CheckpointHandle {
  readonly reader: Omit<DatabaseCopy, 'close'>
  release(): void
}

export class StateCheckpoints {
  readonly #options: StateCheckpointsOptions
  readonly #checkpoints = new Set<Checkpoint>()
  readonly #removals = new Set<Promise<void>>()
  #newest: Checkpoint | null = null
  #nextNumber = 0
  #isClosed = false

  constructor(options: StateCheckpointsOptions) {
    this.#options = options
  }

  /**
   * Returns the newest checkpoint if it is recent enough, and otherwise creates one. Throws OverloadedError if there
   * are too many, and UnavailableError if none can be created.
   */
  async acquire(isRecentEnough: (checkpoint: DatabaseReader) => boolean): Promise<CheckpointHandle> {
    const newest = this.#newest
    if (newest !== null) {
      const handle = await this.#acquire(newest)
      let isUsed = false
      try {
        isUsed = isRecentEnough(handle.reader)
        if (isUsed) return handle
      } finally {
        if (!isUsed) handle.release()
      }
      // Another caller may have started a newer checkpoint in the meantime.
      if (this.#newest !== null && this.#newest !== newest) return this.acquire(isRecentEnough)
    }
    return this.#acquire(this.#create())
  }

  #create(): Checkpoint {
    const { database, locationOf } = this.#options
    if (this.#isClosed) throw new UnavailableError('This node is closing')
    if (database.copy === undefined)
      throw new UnavailableError('This database does not support checkpoints: it has no `copy` method')
    // The new checkpoint supersedes this one, which would never be handed out again.
    if (this.#newest?.users === 0) this.#remove(this.#newest)
    if (this.#checkpoints.size >= maxCheckpoints)
      throw new OverloadedError(`${maxCheckpoints} checkpoints of the state are already being read; try again later`)
    const checkpoint: Checkpoint = {
      created: database.copy(locationOf(this.#nextNumber++)),
      users: 0,
      cancelRemoval: () => {},
    }
    this.#checkpoints.add(checkpoint)
    this.#newest = checkpoint
    return checkpoint
  }

  async #acquire(checkpoint: Checkpoint): Promise<CheckpointHandle> {
    checkpoint.users++
    checkpoint.cancelRemoval()
    let isReleased = false
    const release = () => {
      if (isReleased) return
      isReleased = true
      checkpoint.users--
      if (checkpoint.users > 0) return
      if (this.#isClosed || checkpoint !== this.#newest) this.#remove(checkpoint)
      else checkpoint.cancelRemoval = this.#options.runtime.schedule(lingerMs, () => this.#remove(checkpoint))
    }
    try {
      return { reader: await checkpoint.created, release }
    } catch (error) {
      this.#unlist(checkpoint)
      throw error
    }
  }

  #unlist(checkpoint: Checkpoint): void {
    this.#checkpoints.delete(checkpoint)
    if (this.#newest === checkpoint) this.#newest = null
  }

  #remove(checkpoint: Checkpoint): void {
    checkpoint.cancelRemoval()
    this.#unlist(checkpoint)
    const removal = checkpoint.created
      .then((database) => database.close())
      // Any leftover files are removed the next time the node is opened.
      .catch(() => {})
      .finally(() => this.#removals.delete(removal))
    this.#removals.add(removal)
  }

  /** Stops handing out the existing checkpoints, so that the next caller gets a new one. */
  retire(): void {
    const newest = this.#newest
    this.#newest = null
    if (newest !== null && newest.users === 0) this.#remove(newest)
  }

  /** Removes all checkpoints. All readers must have finished. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const checkpoint of this.#checkpoints) this.#remove(checkpoint)
    await Promise.all(this.#removals)
  }
}
