/**
 * LocalStore puts the facade on a single LevelDB database, without replication, and adds its backups. It is meant for
 * tests, tools and small applications.
 *
 * Invariants:
 * 1. Callers see no difference from a cluster of one node except speed: the same client, protocol, service and state
 *    machine serve both.
 * 2. A failed disk write is final: calls in flight and all later calls reject, with the failure as their cause. So is
 *    corruption that a write finds in an internal record. Other corruption rejects only the call that met it.
 * 3. When the store has opened, no lock is held, except as lock/sole-owner.ts describes.
 */

import type { Writable } from 'node:stream'
import type { BackupEnvironment, BackupOptions, BackupProgress } from '../backup/backup.js'
import { backupLocal, checkNoRestoreAwaited, restoreLocal, restoreLocalOnce } from '../backup/local-backups.js'
import { backupShapes } from '../backup/option-shapes.js'
import type { RestoreInput, RestoreOptions, RestoreSummary } from '../backup/restore.js'
import type { ArchiveStatus } from '../base/archive-types.js'
import { checkOptions } from '../base/options/options.js'
import { hasDatabase } from '../base/owned-paths.js'
import { publicMethods } from '../base/public-calls.js'
import { queueMicrotask, systemRuntime } from '../base/runtime.js'
import { type LocalEngine, localGroup } from '../engine/local/local-engine.js'
import type { DowntimeService } from '../engine/service/downtime.js'
import type { DiskSpaceStatus } from '../engine/space/space-monitor.js'
import type { KV } from '../kv/kv.js'
import { defaultPrefix } from '../lock/queue-entries.js'
import { clearEarlierLocks } from '../lock/sole-owner.js'
import type { LocalStatus } from '../status/store-status.js'
import { guardStoredViews } from '../view/indexes/stored-indexes.js'
import { checkEmptyStart, checkRestoreOfOwnArchive, prepareArchiver } from './archiving.js'
import { assembleLocal, countDowntime, type LocalParts, openLocalEngine } from './assemble-local.js'
import { checkLocalValues, checkPermissionModel } from './check-values.js'
import { Facade } from './facade.js'
import type { LocalOptions } from './options.js'
import { whenFree } from './when-free.js'

/** The events of a `LocalStore`. */
export interface LocalEvents {
  /** The store stopped serving because its disk failed or an internal record is corrupt. The argument is the cause. */
  failure: [unknown]
}

/**
 * Implements `openLocal`, which has checked the names and types of the options. `isRestoring` says that a restore
 * follows, without which a new directory will not open again.
 */
export async function openLocalStore(
  options: LocalOptions,
  { countsDowntime = true, isRestoring = false } = {},
): Promise<LocalStore> {
  checkPermissionModel(options)
  checkLocalValues(options)
  const createArchiver = options.archive && (await prepareArchiver(options.archive))
  let store: LocalStore | null = null
  let earlyFailure: unknown = null
  const onFailure = (error: unknown) => {
    if (store === null) earlyFailure ??= error
    else store.fail(error)
  }
  let checked: Promise<void> | undefined
  const checkStart = isRestoring ? undefined : () => (checked ??= checkEmptyStart(options.location, options))
  // A refusal must leave no database behind, which a command such as `get --local` would turn into a store.
  if (!hasDatabase(options.location)) await checkStart?.()
  const engine = await whenFree(options, () => openLocalEngine(options, isRestoring, onFailure, checkStart))
  let downtime: DowntimeService | undefined
  try {
    if (!isRestoring) checkNoRestoreAwaited(engine)
    const { restoreFrom, runtime = systemRuntime } = options
    if (engine.replica(localGroup)!.machine.restoration.backupId === undefined)
      await checkRestoreOfOwnArchive(restoreFrom, options.archive)
    // The keys that expire below need no point of their own, because a restore of the last one omits them too.
    const { revisions } = engine
    // This comes first, because the TTLs that a restore writes must not be charged with earlier downtime.
    if (countsDowntime) downtime = await countDowntime(options, engine)
    else for (const replica of engine.replicas) replica.resume()
    const restored = restoreFrom === undefined ? undefined : await restoreLocalOnce(engine, restoreFrom, runtime)
    const opened = { revisions: restored ? engine.revisions : revisions, atMs: Math.floor(runtime.wallClockMs()) }
    const parts = assembleLocal(options, engine, downtime, createArchiver && { create: createArchiver, opened })
    store = new LocalStore(parts, restored)
    if (earlyFailure !== null) store.fail(earlyFailure)
    // A disk failure here is reported through later calls and the `failure` event.
    await clearEarlierLocks(store.kv, options.locks?.prefix ?? defaultPrefix).catch(() => {})
    if (engine.identity.lacksGuards) await guardEarlierIndexes(store, engine).catch(() => {})
    await parts.archiver?.catchUp()
    return store
  } catch (error) {
    downtime?.close()
    await engine.close()
    throw error
  }
}

/** A store that cannot do this still opens, so that its data can be read. It tries again when it is next opened. */
async function guardEarlierIndexes(store: LocalStore, engine: LocalEngine): Promise<void> {
  // A restore guards what it loads, and the store serves nothing before it has ended.
  if (engine.replica(localGroup)!.machine.restoration.isOpen) return
  await guardStoredViews(store.kv, {})
  // On a full disk this write would keep the store from opening.
  engine.markGuarded().catch(() => {})
}

/** An open store without replication. Create one with `openLocal`. It is an `EventEmitter` of {@link LocalEvents}. */
export class LocalStore extends Facade<LocalStatus, LocalEvents> {
  /** What `restoreFrom` has restored while the store was opened, with the time of an archive's restore point. */
  readonly restored: RestoreSummary | undefined
  readonly #parts: LocalParts
  #environment: BackupEnvironment | undefined

  /** @internal */
  constructor(parts: LocalParts, restored?: RestoreSummary) {
    super({ ...parts, noun: 'store', isReady: () => true })
    this.restored = restored
    this.#parts = parts
  }

  /**
   * Writes a point-in-time backup of all keys to a stream, and ends the stream. The backup can also be restored into a
   * cluster. See `Administration.backup`.
   *
   * @example
   * import { createWriteStream } from 'node:fs'
   *
   * await store.backup(createWriteStream('./backup', { flush: true, mode: 0o600 }))
   */
  async backup(writable: Writable, options?: BackupOptions): Promise<BackupProgress> {
    const { engine, runtime } = this.#parts
    const { readKey } = this.#environment ?? this.#parts
    return backupLocal(engine, writable, checkOptions(backupShapes.backup, options), runtime, readKey)
  }

  /** @internal Replaces the default key of `backup`, and the variables of `restore`. */
  useEnvironment(environment: BackupEnvironment): void {
    this.#environment = environment
  }

  /**
   * Restores a backup of any cluster or local store into this store, which must be new. See `Administration.restore`.
   *
   * @example
   * await store.restore('./backup')
   */
  async restore(input: RestoreInput, options?: RestoreOptions): Promise<RestoreSummary> {
    const source = this.#environment?.completeInput(input) ?? input
    return restoreLocal(this.#parts.engine, source, checkOptions(backupShapes.restore, options), this.#parts.runtime)
  }

  /** Whether disk space is low, or so low that writes are refused. Undefined if the file system reports no size. */
  get diskSpace(): DiskSpaceStatus | undefined {
    return this.status().diskSpace
  }

  /** The state of continuous backup. Undefined without the option `archive`. */
  get archive(): ArchiveStatus | undefined {
    return this.status().archive
  }

  /** The error that stopped the store, or null while it is healthy. */
  get failure(): unknown {
    return this.#parts.health.failure
  }

  /** @internal Creates another client, with its own session. */
  another(): KV {
    return this.#parts.createClient().kv
  }

  /** @internal */
  fail(error: unknown): void {
    const { health, stopServing } = this.#parts
    if (health.failure !== null) return
    health.failure = error
    stopServing(error)
    // The event is emitted later, so that a listener that throws cannot keep callers from getting their responses.
    queueMicrotask(() => this.emit('failure', error))
  }
}

publicMethods(LocalStore.prototype)
