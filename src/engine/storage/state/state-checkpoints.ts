/**
 * StateCopies: frozen copies of a node's state database, for all that must read one moment of it for long: snapshots
 * for followers.
 *
 * Invariants:
 * 1. One copy serves all who can use it: a new one is made only for who needs a later state than the newest copy has.
 * 2. Copies are bounded in number: each keeps on the disk what the database has long replaced. Beyond that the request
 *    is refused, to be made again later.
 * 3. A copy that nobody uses is removed a short while later: whoever fetches all groups of a node, one after the other,
 *    does with one.
 */
import { OverloadedError, UnavailableError } from '../../../base/errors.js'
import type { Cancel, Runtime } from '../../../base/runtime.js'
import type { Database, DatabaseCopy, DatabaseReader } from '../leveldb/database.js'

const maxCopies = 3
const lingerMs = 5000

export interface StateCopiesOptions {
  readonly database: Database
  /** The folder of a copy by its number. */
  readonly locationOf: (copy: number) => string
  readonly runtime: Runtime
}

interface Copy {
  readonly made: Promise<DatabaseCopy>
  users: number
  cancelRemoval: Cancel
}

/** The use of a copy. */
export interface CopyUse {
  readonly copy: DatabaseReader
  release(): void
}

export class StateCopies {
  readonly #options: StateCopiesOptions
  readonly #copies = new Set<Copy>()
  readonly #removals = new Set<Promise<void>>()
  #newest: Copy | null = null
  #made = 0
  #isClosed = false

  constructor(options: StateCopiesOptions) {
    this.#options = options
  }

  /**
   * The newest copy if it is good enough, else a new one. Throws OverloadedError when there are too many,
   * UnavailableError when there can be none.
   */
  async use(isGoodEnough: (copy: DatabaseReader) => boolean): Promise<CopyUse> {
    const newest = this.#newest
    if (newest !== null) {
      const use = await this.#use(newest)
      let isUsed = false
      try {
        isUsed = isGoodEnough(use.copy)
        if (isUsed) return use
      } finally {
        if (!isUsed) use.release()
      }
      // Somebody else may have begun a later one meanwhile.
      if (this.#newest !== null && this.#newest !== newest) return this.use(isGoodEnough)
    }
    return this.#use(this.#make())
  }

  #make(): Copy {
    const { database, locationOf } = this.#options
    if (this.#isClosed) throw new UnavailableError('this node is closing')
    if (database.copy === undefined) throw new UnavailableError('this database cannot be copied')
    // Nobody would get it again.
    if (this.#newest?.users === 0) this.#remove(this.#newest)
    if (this.#copies.size >= maxCopies)
      throw new OverloadedError(`${maxCopies} copies of the state are being read already`)
    const copy: Copy = { made: database.copy(locationOf(this.#made++)), users: 0, cancelRemoval: () => {} }
    this.#copies.add(copy)
    this.#newest = copy
    return copy
  }

  async #use(copy: Copy): Promise<CopyUse> {
    copy.users++
    copy.cancelRemoval()
    let isReleased = false
    const release = () => {
      if (isReleased) return
      isReleased = true
      copy.users--
      if (copy.users > 0) return
      if (this.#isClosed || copy !== this.#newest) this.#remove(copy)
      else copy.cancelRemoval = this.#options.runtime.schedule(lingerMs, () => this.#remove(copy))
    }
    try {
      return { copy: await copy.made, release }
    } catch (error) {
      this.#forget(copy)
      throw error
    }
  }

  #forget(copy: Copy): void {
    this.#copies.delete(copy)
    if (this.#newest === copy) this.#newest = null
  }

  #remove(copy: Copy): void {
    copy.cancelRemoval()
    this.#forget(copy)
    const removal = copy.made
      .then((made) => made.close())
      // What is left is removed when the node is opened next.
      .catch(() => {})
      .finally(() => this.#removals.delete(removal))
    this.#removals.add(removal)
  }

  /** Whoever comes from now on gets a copy that is yet to be made. */
  retire(): void {
    const newest = this.#newest
    this.#newest = null
    if (newest !== null && newest.users === 0) this.#remove(newest)
  }

  /** Removes all copies. Nobody may read them any more. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const copy of this.#copies) this.#remove(copy)
    await Promise.all(this.#removals)
  }
}
