/**
 * openLocal(): the same store, locks and jobs as a node's, on one LevelDB, without replication: for tests, tools and
 * small applications.
 *
 * Invariants:
 * 1. What a caller sees differs from a cluster of one node in nothing but speed: the same client, protocol, service and
 *    state machine serve it.
 * 2. A failed write is final: what is under way and all that comes later is rejected, with the failure as its cause.
 * 3. `close` releases every timer, file and thread, whatever failed before.
 * 4. Nobody has a lock when the folder is opened: whoever took it is gone, since a folder has one owner.
 */

import { EventEmitter } from 'node:events'
import type { Writable } from 'node:stream'
import type { BackupOptions, BackupProgress } from '../backup/backup.js'
import { backupLocal, restoreLocal } from '../backup/local-backups.js'
import type { BackupInput, BackupSummary } from '../backup/restore.js'
import { checkOptions, noOptions, optionTable, takeOptions } from '../base/options/options.js'
import { queueMicrotask } from '../base/runtime.js'
import type { KV } from '../engine/kv/kv.js'
import type { Store } from '../engine/kv/store.js'
import type { Locks, NamedLock } from '../lock/index.js'
import { clearPlaces, defaultPrefix } from '../lock/queue-entries.js'
import type { JobHandle, JobName, JobOptions, JobOutput, NeededParams } from '../mapreduce/index.js'
import { checkTimeout } from '../shard/client/operations.js'
import { assembleLocal, type LocalParts, openLocalEngine } from './assemble-local.js'
import type { LocalOptions } from './options.js'

export interface LocalEvents {
  /** The store stopped serving: its disk failed. */
  failure: [unknown]
}

/**
 * Opens a store without replication: the interface of a node's `kv`, with all its promises but that of more than one
 * disk. A write resolves when it is fsynced; writes of the same moment share one fsync.
 *
 * Rejects with InvalidArgumentError for wrong options, RefusedError `FOLDER_IN_USE` or `WRONG_FOLDER` (it is a
 * cluster's, or has another number of shards), CorruptionError when it is damaged, QuorateError `OPEN_FAILED` when it
 * cannot be made, read or written.
 *
 * @example
 * const store = await openLocal({ location: './data' })
 * await store.kv.put('greeting', 'hello')
 * await store.close()
 */
export async function openLocal(rawOptions: LocalOptions): Promise<LocalStore> {
  const options = takeOptions(optionTable.local, rawOptions)
  checkTimeout('requestTimeoutMs', options.requestTimeoutMs ?? 0)
  let store: LocalStore | null = null
  let earlyFailure: unknown = null
  const engine = await openLocalEngine(options, (error) => {
    if (store === null) earlyFailure ??= error
    else store.fail(error)
  })
  try {
    store = new LocalStore(assembleLocal(options, engine))
    if (earlyFailure !== null) store.fail(earlyFailure)
    // A disk that fails is told to callers, and by the event.
    await clearPlaces(store.kv, options.locks?.prefix ?? defaultPrefix).catch(() => {})
    return store
  } catch (error) {
    await engine.close()
    throw error
  }
}

/** An open store without replication. Made by `openLocal`. */
export class LocalStore extends EventEmitter<LocalEvents> {
  /** The key-value store: what a node calls `kv`. */
  readonly kv: Store
  /** Locks on that store; `lock(name)` is the short way. */
  readonly locks: Locks
  readonly #parts: LocalParts
  #failure: unknown = null
  #closing: Promise<void> | null = null

  /** @internal */
  constructor(parts: LocalParts) {
    super()
    this.#parts = parts
    this.kv = parts.kv
    this.locks = parts.locks
  }

  /** A lock by its name, for all that use this store. See `Node.lock`. */
  lock(name: string): NamedLock {
    return this.locks.lock(name)
  }

  /**
   * Runs a MapReduce job in this process: in worker threads, or with `engine: 'inline'` in this one. See
   * `Node.mapReduce`.
   */
  mapReduce<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    return this.#parts.runner.run(options)
  }

  /** A job that runs here, or was `detached` before the store was last opened, by its `jobId`. See `Node.job`. */
  job(jobId: string): JobHandle {
    return this.#parts.runner.job(jobId)
  }

  /**
   * Writes all keys, as they are at this moment, into a stream, and ends it. What it makes also goes into a cluster.
   * See `Administration.backup`.
   */
  async backup(writable: Writable, options: BackupOptions = noOptions): Promise<BackupProgress> {
    return backupLocal(this.#parts.engine, writable, checkOptions(optionTable.backup, options), this.#parts.runtime)
  }

  /** Fills this store, which must be new, from a backup of any store. See `Administration.restore`. */
  async restore(input: BackupInput, options: BackupOptions = noOptions): Promise<BackupSummary> {
    return restoreLocal(this.#parts.engine, input, checkOptions(optionTable.backup, options), this.#parts.runtime)
  }

  /** Why the store stopped serving; null while all is well. */
  get failure(): unknown {
    return this.#failure
  }

  /** @internal Another client, with a session of its own. */
  another(): KV {
    return this.#parts.createClient()
  }

  /** @internal */
  fail(error: unknown): void {
    if (this.#failure !== null) return
    this.#failure = error
    this.#parts.stopServing(error)
    // What a listener throws is the application's to see, and must not keep callers from their answers.
    queueMicrotask(() => this.emit('failure', error))
  }

  /** Closes the store; what waits rejects with ClosedError or OutcomeUnknownError. Idempotent. */
  close(): Promise<void> {
    this.#closing ??= this.#parts.close()
    return this.#closing
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}
