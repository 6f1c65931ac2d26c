/**
 * DataDirectory opens and checks the two databases and the Raft log in a node's data directory, and stores the node's
 * metadata.
 *
 * Invariants:
 * 1. The log database's identity is written before the state database's. A state without a log therefore means that
 *    part of the directory was lost, and it is refused.
 * 2. Each replica in the directory has one record, which is synced before the replica participates in its group.
 */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { keyAfter } from '../../base/bytes.js'
import { ClosedError, CorruptionError, RefusedError, storageFailure } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { type Runtime, systemRuntime } from '../../base/runtime.js'
import { migrateState, migrationWriteBufferBytes } from '../migrations/migrate-state.js'
import { directoryKinds } from '../migrations/upgrade.js'
import type { OnUpgrade } from '../migrations/upgrade-progress.js'
import type { Database, DatabaseBatch, OpenDatabase } from '../storage/leveldb/database.js'
import { diskFiles } from '../storage/log/disk-files.js'
import { type FileCalls, pooledCalls } from '../storage/log/file-calls.js'
import type { LogStore } from '../storage/log/log-store.js'
import { currentIdentity, identityKey } from '../storage/metadata/format-version.js'
import {
  type AdvertisedAddressRecord,
  type BootstrapRecord,
  type CloneMark,
  checkIdentity,
  decodeIdentity,
  deleteReplica,
  type Identity,
  type LoneStart,
  type PendingAdmission,
  putAdvertisedAddress,
  putBinding,
  putBootstrapRecord,
  putCloneMark,
  putIdentity,
  putLoneStart,
  putMap,
  putPendingAdmission,
  putReplica,
  type ReplicaRecord,
  readAdvertisedAddress,
  readBinding,
  readBootstrapRecord,
  readCloneMark,
  readIdentity,
  readLoneStart,
  readMap,
  readPendingAdmission,
  readReplicas,
} from '../storage/metadata/identity.js'
import { StallClock, watchDatabase, watchFileCalls } from '../storage/stall-clock.js'
import { checkpointsDirectory, type OwnedDirectory, openDirectory, removeInitFile, toOpenError } from './directory.js'
import { openRaftLog } from './raft-log.js'
import { finishRejoin, listSetAside, removeReplacedState, type SetAsideData, setStateAside } from './set-aside.js'

/**
 * Point reads make LevelDB compact each new table down to the last level, which rewrites much of the database. A large
 * write buffer makes that rare (docs/internals/storage.md).
 */
const stateWriteBufferBytes = 64 * 1024 * 1024

/**
 * The name of the only database in the data directory of a store without replication (local-engine.ts). A node's
 * databases are `log` and `state`.
 */
export const localDatabaseName = 'local'

/** What `DataDirectory.open` has opened. */
interface Parts {
  readonly directory: OwnedDirectory
  readonly stalls: StallClock
  readonly log: Database
  readonly raftLog: LogStore
  readonly state: Database
  readonly setAside: readonly SetAsideData[]
  /** Opens the state database. Undefined if the databases are not on disk. */
  readonly reopenState: (() => Promise<Database>) | undefined
}

export class DataDirectory {
  /** The log database, which holds the node's metadata. */
  readonly log: Database
  readonly raftLog: LogStore
  /** The state database. `replaceState` changes it. */
  state: Database
  /** The old data that was set aside and still existed when the directory was opened, oldest first. */
  readonly setAside: readonly SetAsideData[]
  /** Absent if the databases are not LevelDBs. */
  readonly leveldb: OwnedDirectory['leveldb']
  readonly stalls: StallClock
  readonly #directory: OwnedDirectory
  readonly #reopenState: Parts['reopenState']
  /** The metadata writes in flight, for which `close` waits. */
  readonly #writes = new Set<Promise<void>>()
  #isClosed = false

  private constructor({ directory, stalls, log, raftLog, state, setAside, reopenState }: Parts) {
    this.#directory = directory
    this.stalls = stalls
    this.log = log
    this.raftLog = raftLog
    this.state = state
    this.setAside = setAside
    this.leveldb = directory.leveldb
    this.#reopenState = reopenState
  }

  /**
   * Locks the directory and opens its databases. Simulations pass their own `customOpenDatabase`. A directory of
   * another node than `nodeId`, or one whose databases do not belong together, is refused before it is migrated.
   */
  static async open(
    requestedLocation: string,
    customOpenDatabase: OpenDatabase | undefined,
    cacheBytes: number,
    onUpgrade?: OnUpgrade,
    nodeId?: string,
    logCalls: FileCalls = pooledCalls,
    runtime: Runtime = systemRuntime,
  ): Promise<DataDirectory> {
    const directory = await openDirectory({
      location: requestedLocation,
      kind: directoryKinds.node,
      openDatabase: customOpenDatabase,
      onUpgrade,
      checkIdentity: (found, location) => checkIdentity(location, decodeIdentity(found), { nodeId }),
    })
    const { location, openDatabase } = directory
    const isOnDisk = customOpenDatabase === undefined
    const stalls = new StallClock(runtime)
    const openState = async (writeBufferBytes = stateWriteBufferBytes) =>
      watchDatabase(await openDatabase(join(location, 'state'), { cacheBytes, writeBufferBytes }), stalls, 'state')
    let log: Database | undefined
    let state: Database | undefined
    try {
      if (existsSync(join(location, localDatabaseName)))
        throw new RefusedError(
          'WRONG_FOLDER',
          `${location} belongs to a store without replication; open it with openLocal, or use another directory`,
        )
      log = await openDatabase(join(location, 'log'), {
        cacheBytes: 8 * 1024 * 1024,
        writeBufferBytes: 16 * 1024 * 1024,
        isJournaled: true,
      })
      log = watchDatabase(log, stalls, 'metadata')
      if (isOnDisk) await storeRejoin(location, log)
      const logIdentity = log.getSync(identityKey)
      const usesMigrationBuffer = isOnDisk && logIdentity !== undefined && currentIdentity(logIdentity) !== undefined
      state = await openState(usesMigrationBuffer ? migrationWriteBufferBytes : undefined)
      const identity = readIdentity(log)
      if (identity !== undefined) checkIdentity(location, identity, { nodeId })
      if ((await checkStateIdentity(location, log, state)) === 'intact' && identity !== undefined)
        await migrateState({
          database: state,
          name: 'state',
          location: join(location, 'state'),
          isOnDisk,
          log,
          onUpgrade,
          logIdentity,
        })
      if (usesMigrationBuffer) {
        await state.close()
        state = await openState()
      }
      const setAside = isOnDisk ? await listSetAside(location) : []
      const raftLog = await openRaftLog({
        database: log,
        location: join(location, 'log'),
        isOnDisk,
        onUpgrade,
        calls: watchFileCalls(logCalls, stalls),
        space: directory.space,
      })
      const reopenState = isOnDisk ? openState : undefined
      return new DataDirectory({ directory, stalls, log, raftLog, state, setAside, reopenState })
    } catch (error) {
      await Promise.allSettled([log?.close(), state?.close()])
      const explained = await directory.space?.explain(error)
      await directory.close()
      throw explained ?? error
    }
  }

  /** The absolute path of the directory, with symbolic links resolved. */
  get location(): string {
    return this.#directory.location
  }

  get volume(): OwnedDirectory['volume'] {
    return this.#directory.volume
  }

  /** For how long writes of the log, the state or the metadata have been outstanding without any completing, or 0. */
  get stalledForMs(): number {
    return this.stalls.stalledForMs
  }

  get space(): OwnedDirectory['space'] {
    return this.#directory.space
  }

  /** Returns the directory for the state checkpoint with this number. */
  checkpointLocation(number: number): string {
    return join(this.location, checkpointsDirectory, String(number))
  }

  /** Returns the directory's identity, or undefined if it is new. */
  identity(): Identity | undefined {
    return readIdentity(this.log)
  }

  /** False with a custom `openDatabase`. */
  get canReplaceState(): boolean {
    return this.#reopenState !== undefined
  }

  /**
   * Closes the state database, moves its files to `state.corrupt`, and opens an empty one. Nothing may use the old
   * database any more. After a crash, the directory has either the old state or an empty one.
   */
  async replaceState(): Promise<void> {
    if (this.#isClosed) throw new ClosedError('The node is closed')
    const replace = async () => {
      await this.state.close().catch(() => {})
      await setStateAside(this.location)
      this.state = await this.#reopenState!()
      const batch = this.state.batch()
      putIdentity(batch, this.identity()!)
      await batch.write({ sync: true })
    }
    await this.#track(replace())
  }

  /** Deletes the files that `replaceState` kept, if there are any. */
  async removeReplacedState(): Promise<void> {
    if (this.canReplaceState) await removeReplacedState(this.location)
  }

  /** Called when a write fails. The contents of the disk are unknown from then on, so the node must stop. */
  onFailure: (error: unknown) => void = () => {}

  #batch(database: Database): DatabaseBatch {
    // A write that races with `close` is not a disk failure, so it must not reach `onFailure`.
    if (this.#isClosed) throw new ClosedError('The node is closed')
    return database.batch()
  }

  #write(batch: DatabaseBatch): Promise<void> {
    return this.#track(batch.write({ sync: true }))
  }

  async #track(written: Promise<void>): Promise<void> {
    this.#writes.add(written)
    try {
      await written
    } catch (error) {
      if (!this.space?.isAbandoned(error)) this.onFailure(storageFailure('The data directory', error))
      throw error
    } finally {
      this.#writes.delete(written)
    }
  }

  /**
   * Assigns the directory to a node, and stores its initial cluster map and replicas. `admission` is what the node must
   * wait for before it participates. `bootstrap` is set for an initial member that participates from now on.
   */
  async assign(
    identity: Identity,
    map: Uint8Array,
    replicas: readonly ReplicaRecord[],
    admission: PendingAdmission | null = null,
    bootstrap: BootstrapRecord | null = null,
  ): Promise<void> {
    const batch = this.#batch(this.log)
    if (bootstrap !== null) putBootstrapRecord(batch, bootstrap)
    putIdentity(batch, identity)
    putMap(batch, map)
    putPendingAdmission(batch, admission)
    for (const replica of replicas) putReplica(batch, replica)
    await this.#write(batch)
    const stateBatch = this.#batch(this.state)
    putIdentity(stateBatch, identity)
    await this.#write(stateBatch)
    if (admission?.kind !== 'founding') await this.removeInitFile()
  }

  removeInitFile(): Promise<void> {
    return removeInitFile(this.location)
  }

  /** Returns what the node is still waiting for, or undefined if it has been admitted. */
  pendingAdmission(): PendingAdmission | undefined {
    return readPendingAdmission(this.log)
  }

  /** Switches an initial member that does not participate yet to another list of initial members. */
  async switchBootstrapList(admission: PendingAdmission, map: Uint8Array): Promise<void> {
    const batch = this.#batch(this.log)
    putPendingAdmission(batch, admission)
    putMap(batch, map)
    await this.#write(batch)
  }

  /**
   * Returns the list with which this node bootstrapped. It is undefined for a node that joined, and in directories of
   * 0.1.0-preview.
   */
  bootstrapRecord(): BootstrapRecord | undefined {
    return readBootstrapRecord(this.log)
  }

  /** Returns the address that the node advertised at its last start. */
  advertisedAddress(): AdvertisedAddressRecord | undefined {
    return readAdvertisedAddress(this.log)
  }

  async storeAdvertisedAddress(record: AdvertisedAddressRecord): Promise<void> {
    const batch = this.#batch(this.log)
    putAdvertisedAddress(batch, record)
    await this.#write(batch)
  }

  /** Returns the record that this node has created its current cluster alone and from nothing. */
  loneStart(): LoneStart | undefined {
    const start = readLoneStart(this.log)
    return start?.clusterId === this.identity()?.clusterId ? start : undefined
  }

  async storeLoneStart(start: LoneStart | null): Promise<void> {
    const batch = this.#batch(this.log)
    putLoneStart(batch, start)
    await this.#write(batch)
  }

  /** Returns the record that this directory was refused as a clone in its current cluster. */
  cloneMark(): CloneMark | undefined {
    const mark = readCloneMark(this.log)
    return mark?.clusterId === this.identity()?.clusterId ? mark : undefined
  }

  async storeCloneMark(mark: CloneMark | null): Promise<void> {
    const batch = this.#batch(this.log)
    putCloneMark(batch, mark)
    await this.#write(batch)
  }

  /** Records that the node is now in the cluster map. */
  async markAdmitted(): Promise<void> {
    const batch = this.#batch(this.log)
    putPendingAdmission(batch, null)
    await this.#write(batch)
  }

  binding(nodeId: NodeId): number | undefined {
    return readBinding(this.log, nodeId)
  }

  async bind(nodeId: NodeId, directoryId: number): Promise<void> {
    const batch = this.#batch(this.log)
    putBinding(batch, nodeId, directoryId)
    await this.#write(batch)
  }

  /** Returns the encoded cluster map that was stored last. */
  map(): Uint8Array | undefined {
    return readMap(this.log)
  }

  async storeMap(map: Uint8Array): Promise<void> {
    const batch = this.#batch(this.log)
    putMap(batch, map)
    await this.#write(batch)
  }

  /** Stores a record of the log database whose key and format belong to the caller. */
  async storeRecord(key: Uint8Array, value: Uint8Array): Promise<void> {
    const batch = this.#batch(this.log)
    batch.put(key, value)
    await this.#write(batch)
  }

  replicas(): Promise<ReplicaRecord[]> {
    return readReplicas(this.log)
  }

  async storeReplica(record: ReplicaRecord): Promise<void> {
    const batch = this.#batch(this.log)
    putReplica(batch, record)
    await this.#write(batch)
  }

  async removeReplica(group: number): Promise<void> {
    const batch = this.#batch(this.log)
    deleteReplica(batch, group)
    await this.#write(batch)
  }

  async close(): Promise<void> {
    this.#isClosed = true
    this.space?.stopWaiting()
    // If the anchor cannot be moved, nothing is lost: the next start treats the log as after a crash.
    await Promise.allSettled([this.raftLog.close(), ...this.#writes])
    const closed = await Promise.allSettled([this.log.close(), this.state.close()])
    await this.#directory.close()
    for (const result of closed) if (result.status === 'rejected') throw result.reason
  }
}

/** Gives the empty log database of a directory that was set aside its new identity, as a node that joins. */
function storeRejoin(location: string, log: Database): Promise<void> {
  const stored = finishRejoin(location, async ({ identity, map }) => {
    const batch = log.batch()
    putIdentity(batch, identity)
    putMap(batch, map)
    putPendingAdmission(batch, { kind: 'joining', directoryId: identity.directoryId })
    await batch.write({ sync: true })
  })
  return stored.catch((error: unknown) => Promise.reject(toOpenError(location, error)))
}

/**
 * Throws unless the two databases belong together. A state whose identity is in a corrupt table is accepted if it needs
 * no migration, because its replicas are rebuilt like those of any other corrupt state.
 */
async function checkStateIdentity(location: string, log: Database, state: Database): Promise<'intact' | 'corrupt'> {
  const expected = readIdentity(log)
  try {
    const found = readIdentity(state)
    // The state's identity is written second, so it cannot legitimately exist without the log's.
    if (found !== undefined && expected === undefined) throw await lostLogError(location)
    if (found !== undefined)
      checkIdentity(join(location, 'state'), found, { nodeId: expected!.nodeId, clusterId: expected!.originId })
    return 'intact'
  } catch (error) {
    if (expected === undefined || currentIdentity(log.getSync(identityKey)!) !== undefined) throw error
    const corrupt = await state.verifyFiles?.(undefined, { gte: identityKey, lt: keyAfter(identityKey) })
    if (!corrupt?.length) throw error
    return 'corrupt'
  }
}

/** Without segment files, the log may be intact on a volume that is not mounted, so that is not called corruption. */
async function lostLogError(location: string): Promise<Error> {
  const log = join(location, 'log')
  const segments = await diskFiles(log)
    .list()
    .catch(() => [])
  if (segments.length > 0) return new CorruptionError(`${log} is corrupt: it has a Raft log, but no identity`)
  return new RefusedError(
    'WRONG_FOLDER',
    `The data directory is incomplete: ${location}/state exists, but ${log} is missing`,
  )
}
