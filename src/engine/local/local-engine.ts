/**
 * LocalEngine is the storage half of a store without replication. It opens and verifies one LevelDB database, and runs
 * a replica on it.
 *
 * Invariants:
 * 1. Every write is synced.
 * 2. A data directory is opened only by the kind of store that created it: a local store refuses the directory of a
 *    cluster node, and vice versa (data-directory.ts).
 * 3. A directory's number of shards is fixed when it is created, because it determines where every key is stored.
 */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { CorruptionError, RefusedError, storageFailure } from '../../base/errors.js'
import type { ReportNotice } from '../../base/notice-fields.js'
import type { Runtime } from '../../base/runtime.js'
import { newRun } from '../../protocol/entries/history-entries.js'
import { explainViolation, InvariantError } from '../../raft/invariant.js'
import { localDatabaseName } from '../directory/data-directory.js'
import { checkpointsDirectory, type OwnedDirectory, openDirectory, removeInitFile } from '../directory/directory.js'
import { KvMachine } from '../machine/kv-machine.js'
import { decodeRecord } from '../machine/records/records.js'
import { migrateState } from '../migrations/migrate-state.js'
import { directoryKinds } from '../migrations/upgrade.js'
import type { OnUpgrade } from '../migrations/upgrade-progress.js'
import type { ReplicaSource } from '../served-replica.js'
import { LocalSpace } from '../space/local-space.js'
import type { DiskReserve } from '../space/space-monitor.js'
import { disableCorruptBlocks } from '../storage/leveldb/corruption/before-open.js'
import type { Database, OpenDatabase } from '../storage/leveldb/database.js'
import { identityKey, localVersion } from '../storage/metadata/format-version.js'
import {
  decodeIdentity,
  defaultShards,
  encodeIdentity,
  idBytes,
  type LocalIdentity,
} from '../storage/metadata/local-identity.js'
import { StallClock, watchDatabase } from '../storage/stall-clock.js'
import { decodeLink, FlushChain, isLink } from '../storage/state/flush-chain.js'
import { captureState } from '../storage/state/state-capture.js'
import { type CheckpointHandle, StateCheckpoints } from '../storage/state/state-checkpoints.js'
import { StateStore } from '../storage/state/state-store.js'
import { RecordBatch, readRecord } from '../storage/state/stored-record.js'
import { StorageCloser } from '../storage/storage-closer.js'
import { fitBacklog, fitToVolume } from '../tuning.js'
import { explainCorruption, withRemedy } from './corruption.js'
import { LocalReplica } from './local-replica.js'

/** The group that owns all shards. */
export const localGroup = 1

/** This matches the bytes that a client may have in flight, so that active watches receive every event of a burst. */
const historyBytes = 64 * 1024 * 1024
const backlogBytes = 256 * 1024 * 1024
/** As much as the two groups of a small cluster keep for snapshots. */
const oldVersionBytes = 128 * 1024 * 1024

/** The records that a local store keeps beside its state. */
type OwnRecord = 'archive' | 'restore'

/** While such a record waits for disk space, it must not hold back a flush, because reads wait for that. */
const letFlushesPass = () => {}

export interface LocalEngineOptions {
  readonly location: string
  /** Replaces LevelDB, for simulations. */
  readonly openDatabase: OpenDatabase | undefined
  readonly onUpgrade?: OnUpgrade | undefined
  readonly runtime: Runtime
  /** The number of shards. If undefined, a new directory gets 64 and an existing one keeps its own. */
  readonly shards: number | undefined
  /** Marks a new directory as one that a restore must fill. */
  readonly awaitsRestore?: boolean
  /** Runs before the directory gets an identity, and rejects to refuse that. */
  readonly beforeCreating?: (() => Promise<void>) | undefined
  readonly diskReserve?: boolean | DiskReserve | undefined
  readonly cacheBytes: number
  readonly recordCacheBytes: number
  readonly historyBytes?: number | undefined
  readonly oldVersionBytes?: number | undefined
  readonly onNotice?: ReportNotice
  /** Called when a write fails. The contents of the disk are then unknown, and the store stops serving. */
  readonly onFailure: (error: unknown) => void
}

export class LocalEngine implements ReplicaSource {
  /** Undefined if the size of the volume is unknown. */
  readonly space: LocalSpace | undefined
  readonly #options: LocalEngineOptions
  readonly #directory: OwnedDirectory
  readonly #database: Database
  readonly #closer: StorageCloser
  readonly #store: StateStore
  readonly #chain: FlushChain
  readonly #checkpoints: StateCheckpoints
  readonly #replica: LocalReplica
  readonly #closing = new AbortController()
  #identity: LocalIdentity = { shards: 0, id: '' }

  static open(options: LocalEngineOptions): Promise<LocalEngine> {
    return LocalEngine.#openDirectory(options).catch((error: unknown) => {
      throw explainCorruption(error, options.location)
    })
  }

  static async #openDirectory(options: LocalEngineOptions): Promise<LocalEngine> {
    const checkIdentity = (bytes: Uint8Array, location: string) =>
      checkShards(location, decodeIdentity(location, bytes), options.shards)
    const directory = await openDirectory({ ...options, kind: directoryKinds.local, checkIdentity })
    const { location, openDatabase } = directory
    let database: Database
    try {
      if (existsSync(join(location, 'log')) || existsSync(join(location, 'state')))
        throw new RefusedError(
          'WRONG_FOLDER',
          `${location} belongs to a node of a cluster; open it with openNode(), or use another directory`,
        )
      // With a corrupt index or filter, the stock LevelDB would silently miss the newest version of a key.
      if (directory.leveldb?.build === 'stock') await disableCorruptBlocks(join(location, localDatabaseName), 'indexes')
      database = await openDatabase(join(location, localDatabaseName), {
        cacheBytes: options.cacheBytes,
        writeBufferBytes: 16 * 1024 * 1024,
      })
    } catch (error) {
      await directory.close()
      throw error
    }
    const engine = new LocalEngine(options, directory, database)
    try {
      await engine.#open()
      directory.space?.start()
      return engine
    } catch (error) {
      await engine.close().catch(() => {})
      throw error
    }
  }

  private constructor(options: LocalEngineOptions, directory: OwnedDirectory, unwatched: Database) {
    const { runtime, recordCacheBytes, diskReserve } = options
    const { volume } = directory
    this.space = volume && new LocalSpace(directory.location, { runtime, volume, diskReserve }, options.onNotice)
    this.#options = options
    this.#directory = directory
    const stalls = new StallClock(runtime)
    const database = watchDatabase(unwatched, stalls, 'state')
    this.#database = database
    this.#closer = new StorageCloser(runtime, { ...directory, stalls })
    const onFailure = (error: unknown) => {
      this.#store.discardChanges()
      if (directory.space?.isAbandoned(error)) return
      const { location } = directory
      const isViolation = error instanceof InvariantError
      // Report the error first, so that callers know the cause when the replica fails their requests.
      options.onFailure(
        isViolation ? explainViolation(error, `The store in ${location}`) : explainCorruption(error, location),
      )
      this.#replica.stop()
    }
    this.#store = new StateStore({
      database,
      runtime,
      group: localGroup,
      decode: (key, bytes) => (isLink(key) ? decodeLink() : decodeRecord(key, bytes)),
      cacheBytes: () => recordCacheBytes,
      // The replica flushes after every round, so these thresholds are never reached.
      flushBytes: Number.POSITIVE_INFINITY,
      flushAfterMs: 60_000,
      owner: {
        durableIndex: Number.POSITIVE_INFINITY,
        bufferedBytes: 0,
        beforeFlush: () => {
          this.#replica.beforeFlush()
          this.#chain.extend()
        },
        onFlushed: () => this.#replica.flushed(),
        // Only a directory with a `space` has flushes that wait.
        onReverted: () => this.#replica.reverted(directory.space!.untilRoom(this.#closing.signal)),
        onFailure,
      },
    })
    this.#chain = new FlushChain(this.#store)
    const locationOf = (checkpoint: number) => join(directory.location, checkpointsDirectory, String(checkpoint))
    this.#checkpoints = new StateCheckpoints({ database, locationOf, runtime })
    const explain = (error: CorruptionError) => withRemedy(error, directory.location)
    // Every round is a flush, so large history blocks would be rewritten again and again.
    const machine = new KvMachine(this.#store, {
      historyBytes: fitToVolume(options.historyBytes ?? historyBytes, directory.volume),
      maxBacklogBytes: () => fitBacklog(backlogBytes, directory.volume, 1),
      historyJoinBytes: 1024,
      recordsExpiry: () => true,
      oldVersionBytes: options.oldVersionBytes ?? oldVersionBytes,
      run: newRun(runtime),
    })
    this.#replica = new LocalReplica({ group: localGroup, store: this.#store, machine, runtime, onFailure, explain })
  }

  /** The resolved path of the data directory. */
  get location(): string {
    return this.#directory.location
  }

  get identity(): LocalIdentity {
    return this.#identity
  }

  /** The current revision of each shard. */
  get revisions(): number[] {
    return Array.from({ length: this.#identity.shards }, (_, shard) => this.#replica.machine.revisionOf(shard))
  }

  async #open(): Promise<void> {
    const { location } = this
    const { shards: requested } = this.#options
    const found = decodeIdentity(location, this.#database.getSync(identityKey))
    checkShards(location, found, requested)
    const { openDatabase, onUpgrade } = this.#options
    await migrateState({
      database: this.#database,
      name: localDatabaseName,
      location: join(location, localDatabaseName),
      isOnDisk: openDatabase === undefined,
      onUpgrade,
    })
    await this.#store.open()
    await this.#chain.verify()
    if (found === undefined && this.#store.appliedIndex > 0)
      throw new CorruptionError(`${location} has lost its identity record, but contains data`)
    if (found === undefined) await this.#options.beforeCreating?.()
    this.#identity = found ?? {
      shards: requested ?? defaultShards,
      id: Buffer.from(this.#options.runtime.randomBytes(idBytes)).toString('hex'),
      awaitsRestore: this.#options.awaitsRestore ?? false,
    }
    if (found?.version !== localVersion)
      await this.#storeIdentity().catch((error: unknown) => {
        throw storageFailure(location, error)
      })
    await removeInitFile(location)
    this.#loadMetadata()
  }

  /** Reads the records that every request and timer depends on, so that opening fails if one of them is corrupt. */
  #loadMetadata(): void {
    const { machine } = this.#replica
    void [machine.timeMs, machine.restoration.isOpen, machine.barriers.isOpen, machine.clocks, machine.guards.size]
    void this.revisions
  }

  /** Records that all indexes have their guards. */
  markGuarded(): Promise<void> {
    this.#identity = { ...this.#identity, lacksGuards: false }
    return this.#stopUnless(this.#storeIdentity())
  }

  async #storeIdentity(): Promise<void> {
    const batch = this.#database.batch()
    batch.put(identityKey, encodeIdentity(this.#identity))
    await batch.write({ sync: true, whileWaiting: letFlushesPass })
  }

  /** A corrupt record counts as absent, which loses no data: an archive starts a new timeline. */
  readRecord(name: OwnRecord): Uint8Array | undefined {
    try {
      return readRecord(this.#database, `\0\0${name}`)
    } catch (error) {
      if (error instanceof CorruptionError) return undefined
      throw error
    }
  }

  async writeRecord(name: OwnRecord, record: Uint8Array): Promise<void> {
    const batch = new RecordBatch(this.#database.batch())
    batch.put(`\0\0${name}`, record)
    await this.#stopUnless(batch.write(letFlushesPass))
  }

  /** After a failed write, LevelDB's log may end in a torn record, behind which later writes would be lost. */
  #stopUnless(written: Promise<void>): Promise<void> {
    return written.catch((cause: unknown) => {
      if (!this.#replica.stopped) this.#options.onFailure(storageFailure(this.location, cause))
      this.#replica.stop()
      throw cause
    })
  }

  get replicas(): readonly LocalReplica[] {
    return [this.#replica]
  }

  replica(group: number): LocalReplica | undefined {
    return group === localGroup ? this.#replica : undefined
  }

  /** Returns a checkpoint of the database that contains every write acknowledged before this call. */
  checkpoint(): Promise<CheckpointHandle> {
    const { appliedIndex } = this.#store
    return this.#checkpoints.acquire((checkpoint) => captureState(checkpoint, localGroup).index >= appliedIndex)
  }

  /** Flushes the applied state and closes the database. Rejects with `DISK_STALLED` if the disk hangs. */
  async close(): Promise<void> {
    this.space?.monitor.close()
    this.#replica.stop()
    this.#closing.abort()
    this.#directory.space?.stopWaiting()
    await this.#closer.run(() => this.#closeStorage())
  }

  async #closeStorage(): Promise<void> {
    try {
      await this.#checkpoints.close()
      await this.#store.close()
    } finally {
      await this.#database.close().finally(() => this.#directory.close())
    }
  }
}

function checkShards(location: string, found: LocalIdentity | undefined, requested: number | undefined): void {
  if (found !== undefined && requested !== undefined && requested !== found.shards)
    throw new RefusedError(
      'WRONG_FOLDER',
      `${location} has ${found.shards} shards, not ${requested}; the number cannot be changed, so omit \`shards\``,
    )
}
