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
import { join, resolve } from 'node:path'
import type { Writable } from 'node:stream'
import type { BackupOptions, BackupProgress } from '../backup/backup.js'
import { backupLocal, restoreLocal } from '../backup/local-backups.js'
import type { BackupInput, BackupSummary } from '../backup/restore.js'
import { UnavailableError } from '../base/errors.js'
import { checkOptions, noOptions, optionTable, takeOptions } from '../base/options/options.js'
import { keepProcessAlive, queueMicrotask, type Runtime, systemRuntime } from '../base/runtime.js'
import type { KV } from '../engine/kv/kv.js'
import { type Limits, limitsOf } from '../engine/kv/limits.js'
import type { Store } from '../engine/kv/store.js'
import { LocalEngine, type LocalIdentity } from '../engine/local/local-engine.js'
import { Expiry } from '../engine/service/expiry.js'
import { KvService } from '../engine/service/kv-service.js'
import type { OnUpgrade } from '../engine/storage/directory/upgrade.js'
import type { OpenDatabase } from '../engine/storage/leveldb/database.js'
import { defaultTuning } from '../engine/tuning.js'
import type { Locks, LocksOptions, NamedLock } from '../lock/index.js'
import { createOnlyLocks } from '../lock/locks.js'
import { clearPlaces, defaultPrefix } from '../lock/queue-entries.js'
import {
  type JobHandle,
  type JobName,
  type JobOptions,
  type JobOutput,
  JobRunner,
  type NeededParams,
} from '../mapreduce/index.js'
import { KvClient } from '../shard/client/kv-client.js'
import { checkTimeout } from '../shard/client/operations.js'
import { makeClusterMap } from '../shard/map/cluster-map.js'
import { Router } from '../shard/router.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'

export interface LocalOptions {
  /** The data folder; made when it is not there. It is one process's, and no node's of a cluster. */
  readonly location: string
  /**
   * How many shards a new folder gets: what is in one shard can be written atomically. Default 64, as a cluster has; 1
   * makes all of the store one shard.
   */
  readonly shards?: number
  /** Bounds of keys and values. */
  readonly limits?: Partial<Limits>
  /** Deadline of KV operations that name none. Default 10 000. */
  readonly requestTimeoutMs?: number
  /** Bytes of records that are kept in memory. Default 64 MiB. */
  readonly recordCacheBytes?: number
  /** Bytes of LevelDB's own cache. Default 64 MiB. */
  readonly cacheBytes?: number
  /** Lease and names of `locks`. */
  readonly locks?: Omit<LocksOptions, 'runtime'>
  /** The jobs that can be run here: modules by the names of their jobs. */
  readonly jobs?: Readonly<Record<string, URL>>
  /**
   * Worker threads for tasks of jobs. Default: the processors of the machine. Jobs with `engine: 'inline'` need none.
   */
  readonly workers?: number
  /**
   * Where tasks of jobs put what they do not keep in memory: a folder with room for it. Default: in the data folder.
   */
  readonly temporaryFolder?: string
  /** Memory of each worker thread for what its task groups, in bytes. Default 64 MiB. */
  readonly taskMemoryBytes?: number
  /** Clock, chance and event loop; for simulations. */
  readonly runtime?: Runtime
  /**
   * Told how far it is when the folder is upgraded before it is opened: once, at the first opening of a folder of an
   * earlier release, whose databases are copied. What it throws is ignored.
   *
   * @example
   * onUpgrade: ({ database, doneBytes, totalBytes }) =>
   *   console.log(`copying ${database}: ${doneBytes} of ${totalBytes} bytes`)
   */
  readonly onUpgrade?: OnUpgrade
  /** Opens a database; for simulations. */
  readonly openDatabase?: OpenDatabase
}

export interface LocalEvents {
  /** The store stopped serving: its disk failed. */
  failure: [unknown]
}

const nodeId = 'local'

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
export async function openLocal(given: LocalOptions): Promise<LocalStore> {
  const options = takeOptions(optionTable.local, given)
  const { location, shards, runtime = systemRuntime, openDatabase } = options
  checkTimeout('requestTimeoutMs', options.requestTimeoutMs ?? 0)
  // Checks the number of shards too.
  const router = (identity: LocalIdentity) =>
    new Router(
      makeClusterMap({
        nodes: [{ id: nodeId, address: nodeId }],
        groups: 1,
        shards: identity.shards,
        replicas: 1,
        name: identity.id,
      }),
    )
  if (shards !== undefined) router({ shards, id: '' })
  let store: LocalStore | null = null
  const { cacheBytes = defaultTuning.cacheBytes, recordCacheBytes = defaultTuning.recordCacheBytes } = options
  let earlyFailure: unknown = null
  const onFailure = (error: unknown) => {
    if (store === null) earlyFailure ??= error
    else store.fail(error)
  }
  const engine = await LocalEngine.open({
    location,
    openDatabase,
    runtime,
    shards,
    cacheBytes,
    recordCacheBytes,
    onFailure,
    onUpgrade: options.onUpgrade,
  })
  try {
    store = new LocalStore(options, engine, router(engine.identity), runtime)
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
  readonly #engine: LocalEngine
  readonly #runtime: Runtime
  readonly #runner: JobRunner
  readonly #expiry: Expiry
  readonly #newClient: () => KvClient
  readonly #clients: KvClient[] = []
  readonly #letGo: () => void
  #failure: unknown = null
  #closing: Promise<void> | null = null

  /** @internal */
  constructor(options: LocalOptions, engine: LocalEngine, router: Router, runtime: Runtime) {
    super()
    const { jobs = {}, workers, taskMemoryBytes, requestTimeoutMs = 10_000 } = options
    const limits = limitsOf(options.limits)
    this.#engine = engine
    this.#runtime = runtime
    const service = new KvService({ host: engine, messenger: noMessenger, ownership: router, limits, runtime })
    this.#expiry = new Expiry({ runtime, source: engine, ownership: router, sessionTtlMs: defaultTuning.sessionTtlMs })
    const bounds = { requestTimeoutMs, maxWaitingOperations: 100_000, maxWaitingBytes: 64 * 1024 * 1024 }
    // Nothing gets lost on the way: no attempt is ever repeated.
    const attemptTimeoutMs = Number.POSITIVE_INFINITY
    this.#newClient = () => {
      const client = new KvClient({
        ...bounds,
        attemptTimeoutMs,
        runtime,
        messenger: noMessenger,
        router,
        limits,
        local: { nodeId, service },
      })
      this.#clients.push(client)
      return client
    }
    this.kv = this.#newClient()
    this.locks = createOnlyLocks(this.kv, { ...options.locks, runtime })
    const peers = () => [{ id: nodeId, address: nodeId }]
    const threads = {
      ...(workers === undefined ? {} : { workers }),
      ...(taskMemoryBytes === undefined ? {} : { taskMemoryBytes }),
    }
    this.#runner = new JobRunner({
      ...{ messenger: noMessenger, kv: this.kv, nodeId, peers, jobs, runtime, ...threads },
      temporaryFolder: resolve(options.temporaryFolder ?? join(engine.location, 'temporary')),
    })
    this.#letGo = runtime === systemRuntime ? keepProcessAlive() : () => {}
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
    return this.#runner.run(options)
  }

  /** A job that runs here, or was `detached` before the store was last opened, by its `jobId`. See `Node.job`. */
  job(jobId: string): JobHandle {
    return this.#runner.job(jobId)
  }

  /**
   * Writes all keys, as they are at this moment, into a stream, and ends it. What it makes also goes into a cluster.
   * See `Administration.backup`.
   */
  async backup(writable: Writable, options: BackupOptions = noOptions): Promise<BackupProgress> {
    return backupLocal(this.#engine, writable, checkOptions(optionTable.backup, options), this.#runtime)
  }

  /** Fills this store, which must be new, from a backup of any store. See `Administration.restore`. */
  async restore(input: BackupInput, options: BackupOptions = noOptions): Promise<BackupSummary> {
    return restoreLocal(this.#engine, input, checkOptions(optionTable.backup, options), this.#runtime)
  }

  /** Why the store stopped serving; null while all is well. */
  get failure(): unknown {
    return this.#failure
  }

  /** @internal Another client, with a session of its own. */
  another(): KV {
    return this.#newClient()
  }

  /** @internal */
  fail(error: unknown): void {
    if (this.#failure !== null) return
    this.#failure = error
    this.#expiry.close()
    for (const client of this.#clients) client.close(error)
    // What a listener throws is the application's to see, and must not keep callers from their answers.
    queueMicrotask(() => this.emit('failure', error))
  }

  /** Closes the store; what waits rejects with ClosedError or OutcomeUnknownError. Idempotent. */
  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    try {
      await this.#runner.close()
      await this.locks.close()
    } finally {
      this.#expiry.close()
      for (const client of this.#clients) client.close()
      await this.#engine.close().finally(() => this.#letGo())
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

/** There is nobody else to talk to. */
const noMessenger: MessengerFace = {
  address: nodeId,
  send: () => {},
  onMessage: () => {},
  request: (to) => Promise.reject(new UnavailableError(`${to} cannot be reached from a store without replication`)),
  handle: () => {},
  flush: () => {},
  open: async () => {},
  close: async () => {},
}
