/**
 * AreaPair tracks which of a group's two state areas (state-area.ts) is current, and manages the other one, the standby
 * area: it stages a Raft snapshot there, switches to it, and deletes obsolete records from it.
 *
 * Invariants:
 * 1. The standby area is empty when staging begins.
 * 2. The pointer moves only after the whole Raft snapshot is durable, and only if it has the expected applied index.
 * 3. The area that the stored pointer names is never cleared.
 */

import { fromLatin1 } from '../../../base/bytes.js'
import { ClosedError, CorruptionError } from '../../../base/errors.js'
import type { Runtime } from '../../../base/runtime.js'
import { pause } from '../../../base/waiting.js'
import { invariant } from '../../../raft/invariant.js'
import { type Database, readPage } from '../leveldb/database.js'
import { AreaWriter } from './area-writer.js'
import { type Area, areaPrefix, clearArea, readCurrentArea, setCurrentArea } from './state-area.js'
import { readApplied } from './state-capture.js'
import { RecordBatch, readRecord } from './stored-record.js'

/** The key of the record that describes the Raft snapshot from which an area was installed. */
export const originKey = '\xff\xffo'
/** The pause between two batches of background deletions, so that they do not delay other writes. */
const clearingPauseMs = 10

export interface AreaPairOptions {
  readonly database: Database
  readonly group: number
  readonly runtime: Runtime
}

export class AreaPair {
  readonly #options: AreaPairOptions
  readonly #onFailure: (error: unknown) => void
  #current: Area = 0
  #prefix: string
  #clearing: Promise<void> | null = null
  #staging: AreaWriter | null = null
  /** What the standby area holds. Once it is `committed`, the stored pointer names it, although reads do not yet. */
  #contents: 'garbage' | 'staged' | 'committed' = 'garbage'
  #isClosed = false

  /**
   * `onFailure` is called when staging or a background deletion fails to write. The disk's contents are then unknown.
   */
  constructor(options: AreaPairOptions, onFailure: (error: unknown) => void) {
    this.#options = options
    this.#onFailure = onFailure
    this.#prefix = areaPrefix(options.group, 0)
  }

  /** The prefix of all database keys in the current area. */
  get prefix(): string {
    return this.#prefix
  }

  get #standby(): Area {
    return 1 - this.#current
  }

  get #standbyPrefix(): string {
    return areaPrefix(this.#options.group, this.#standby)
  }

  /** The background deletion in progress, if any. It never rejects. */
  get clearing(): Promise<void> | null {
    return this.#clearing
  }

  /** Reads from the database which area is current. */
  open(): void {
    this.#use(readCurrentArea(this.#options.database, this.#options.group))
  }

  #use(area: Area): void {
    this.#current = area
    this.#prefix = areaPrefix(this.#options.group, area)
  }

  /** Starts clearing the standby area if a crash left part of a Raft snapshot or of an old state in it. */
  async clearLeftovers(): Promise<void> {
    const { database, group } = this.#options
    const range = {
      gte: fromLatin1(this.#standbyPrefix),
      lt: fromLatin1(areaPrefix(group, this.#standby + 1)),
      keysOnly: true,
    }
    if ((await readPage(database, range, 1)).length > 0) this.startClearing()
  }

  /** Starts deleting the standby area's records in the background, unless that is already in progress. */
  startClearing(): void {
    this.#clearing ??= this.#clear(clearingPauseMs).then(
      () => {
        this.#clearing = null
      },
      (error: unknown) => {
        this.#clearing = null
        this.#onFailure(error)
      },
    )
  }

  async #clear(pauseMs: number): Promise<void> {
    invariant(this.#contents !== 'committed', 'The area that holds the state must not be cleared')
    this.#contents = 'garbage'
    const { database, group, runtime } = this.#options
    const pace = () => pause(runtime, pauseMs).then(() => !this.#isClosed)
    await clearArea(database, group, this.#standby, pace)
  }

  /** Clears the standby area for a new Raft snapshot. Rejects with ClosedError after `close`. */
  async beginStaging(): Promise<void> {
    this.#staging = null
    await this.#clearing
    await this.#reportFailure(this.#clear(0))
    if (this.#isClosed) throw new ClosedError('The state store is closed')
    this.#contents = 'staged'
  }

  /** Adds records in the transfer form to the standby area. Some stay buffered until `commitStaged`. */
  stage(records: readonly (readonly [Uint8Array, Uint8Array])[]): Promise<void> {
    this.#assertStaging()
    this.#staging ??= new AreaWriter(this.#options.database, this.#standbyPrefix)
    return this.#reportFailure(this.#staging.add(records))
  }

  #assertStaging(): void {
    invariant(this.#contents === 'staged', 'A Raft snapshot needs an area that was cleared for it, and not since')
  }

  /** Discards the staged records that are still buffered. */
  dropUnwritten(): void {
    this.#staging = null
  }

  /**
   * Durably makes the staged Raft snapshot the group's state. Reads use the old area until the caller calls `swap`.
   * Rejects with CorruptionError if the staged state's applied index is not `index`.
   */
  async commitStaged(index: number, origin: Uint8Array): Promise<void> {
    const { database, group } = this.#options
    if (this.#staging !== null) await this.#reportFailure(this.#staging.finish())
    this.#staging = null
    if (readApplied(database, this.#standbyPrefix) !== index)
      throw new CorruptionError(`The staged Raft snapshot of group ${group} is not a state at index ${index}`)
    this.#assertStaging()
    this.#contents = 'committed'
    const batch = new RecordBatch(database.batch())
    batch.put(this.#standbyPrefix + originKey, origin)
    setCurrentArea(batch, group, this.#standby)
    await this.#reportFailure(batch.write())
  }

  /**
   * Switches reads to the committed Raft snapshot. It is synchronous so that the store can drop its cache in the same
   * step.
   */
  swap(): void {
    invariant(this.#contents === 'committed', 'Reads must not switch to an area before its Raft snapshot is committed')
    this.#contents = 'garbage'
    this.#use(this.#standby)
  }

  /** Returns the `origin` with which the current area was committed, or undefined if it is not from a Raft snapshot. */
  origin(): Uint8Array | undefined {
    return readRecord(this.#options.database, this.#prefix + originKey)
  }

  async #reportFailure(writing: Promise<void>): Promise<void> {
    try {
      await writing
    } catch (error) {
      this.#onFailure(error)
      throw error
    }
  }

  /** Makes a running deletion stop after its current batch. Await `clearing` before closing the database. */
  close(): void {
    this.#isClosed = true
  }
}
