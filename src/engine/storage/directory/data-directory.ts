/**
 * DataDirectory opens and checks the two databases in a node's data directory, and stores the node's metadata.
 *
 * Invariants:
 * 1. The log database's identity is written before the state database's. A state without a log therefore means that
 *    part of the directory was lost, and it is refused.
 * 2. Each replica in the directory has one record, which is synced before the replica participates in its group.
 */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { ClosedError, RefusedError } from '../../../base/errors.js'
import type { NodeId } from '../../../base/node-id.js'
import type { Database, DatabaseBatch, OpenDatabase } from '../leveldb/database.js'
import {
  type AdvertisedAddressRecord,
  type BootstrapRecord,
  putAdvertisedAddress,
  putBootstrapRecord,
  readAdvertisedAddress,
  readBootstrapRecord,
} from './bootstrap-records.js'
import { checkpointsDirectory, type OwnedDirectory, openDirectory } from './directory.js'
import {
  checkIdentity,
  deleteReplica,
  type Identity,
  type PendingAdmission,
  putBinding,
  putIdentity,
  putMap,
  putPendingAdmission,
  putReplica,
  type ReplicaRecord,
  readBinding,
  readIdentity,
  readMap,
  readPendingAdmission,
  readReplicas,
} from './identity.js'
import { directoryKinds, type OnUpgrade } from './upgrade.js'

/**
 * The name of the only database in the data directory of a store without replication (local-engine.ts). A node's
 * databases are `log` and `state`.
 */
export const localDatabaseName = 'local'

export class DataDirectory {
  readonly log: Database
  readonly state: Database
  readonly #directory: OwnedDirectory
  #isClosed = false

  private constructor(directory: OwnedDirectory, log: Database, state: Database) {
    this.#directory = directory
    this.log = log
    this.state = state
  }

  /** Locks the directory and opens its databases. Simulations pass their own `customOpenDatabase`. */
  static async open(
    requestedLocation: string,
    customOpenDatabase: OpenDatabase | undefined,
    cacheBytes: number,
    onUpgrade?: OnUpgrade,
  ): Promise<DataDirectory> {
    const directory = await openDirectory({
      location: requestedLocation,
      kind: directoryKinds.node,
      openDatabase: customOpenDatabase,
      onUpgrade,
    })
    const { location, openDatabase } = directory
    let log: Database | undefined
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
      const state = await openDatabase(join(location, 'state'), { cacheBytes, writeBufferBytes: 16 * 1024 * 1024 })
      return new DataDirectory(directory, log, state)
    } catch (error) {
      await log?.close().catch(() => {})
      await directory.close()
      throw error
    }
  }

  /** The absolute path of the directory, with symbolic links resolved. */
  get location(): string {
    return this.#directory.location
  }

  /** Returns the directory for the state checkpoint with this number. */
  checkpointLocation(number: number): string {
    return join(this.location, checkpointsDirectory, String(number))
  }

  /**
   * Returns the directory's identity, or undefined if it is new. Throws RefusedError if the two databases do not belong
   * together.
   */
  identity(): Identity | undefined {
    const log = readIdentity(this.log)
    const state = readIdentity(this.state)
    if (log !== undefined && state !== undefined)
      checkIdentity(join(this.location, 'state'), state, { nodeId: log.nodeId, clusterId: log.originId })
    // The state's identity is written second, so it cannot legitimately exist without the log's.
    if (log === undefined && state !== undefined)
      throw new RefusedError(
        'WRONG_FOLDER',
        `The data directory is incomplete: ${this.location}/state exists, but ${this.location}/log is missing`,
      )
    return log
  }

  /** Called when a write fails. The contents of the disk are unknown from then on, so the node must stop. */
  onFailure: (error: unknown) => void = () => {}

  async #write(batch: DatabaseBatch): Promise<void> {
    // A write that races with `close` is not a disk failure, so it must not reach `onFailure`.
    if (this.#isClosed) throw new ClosedError('The node is closed')
    try {
      await batch.write({ sync: true })
    } catch (error) {
      this.onFailure(error)
      throw error
    }
  }

  /**
   * Assigns the directory to a node, and stores its initial cluster map and replicas. `admission` is what the node must
   * wait for before it participates. `bootstrap` is set for an initial member that participates from now on.
   */
  async claim(
    identity: Identity,
    map: Uint8Array,
    replicas: readonly ReplicaRecord[],
    admission: PendingAdmission | null = null,
    bootstrap: BootstrapRecord | null = null,
  ): Promise<void> {
    const batch = this.log.batch()
    if (bootstrap !== null) putBootstrapRecord(batch, bootstrap)
    putIdentity(batch, identity)
    putMap(batch, map)
    putPendingAdmission(batch, admission)
    for (const replica of replicas) putReplica(batch, replica)
    await this.#write(batch)
    const stateBatch = this.state.batch()
    putIdentity(stateBatch, identity)
    await this.#write(stateBatch)
  }

  /** Returns what the node is still waiting for, or undefined if it has been admitted. */
  pendingAdmission(): PendingAdmission | undefined {
    return readPendingAdmission(this.log)
  }

  /** Switches an initial member that does not participate yet to another list of initial members. */
  async switchBootstrapList(admission: PendingAdmission, map: Uint8Array): Promise<void> {
    const batch = this.log.batch()
    putPendingAdmission(batch, admission)
    putMap(batch, map)
    await this.#write(batch)
  }

  /**
   * Returns the list with which this node bootstrapped. It is undefined for a node that joined, and in directories from
   * earlier versions.
   */
  bootstrapRecord(): BootstrapRecord | undefined {
    return readBootstrapRecord(this.log)
  }

  /** Returns the address that the node advertised at its last start. */
  advertisedAddress(): AdvertisedAddressRecord | undefined {
    return readAdvertisedAddress(this.log)
  }

  async storeAdvertisedAddress(record: AdvertisedAddressRecord): Promise<void> {
    const batch = this.log.batch()
    putAdvertisedAddress(batch, record)
    await this.#write(batch)
  }

  /** Records that the node is now in the cluster map. */
  async markAdmitted(): Promise<void> {
    const batch = this.log.batch()
    putPendingAdmission(batch, null)
    await this.#write(batch)
  }

  binding(nodeId: NodeId): number | undefined {
    return readBinding(this.log, nodeId)
  }

  async bind(nodeId: NodeId, directoryId: number): Promise<void> {
    const batch = this.log.batch()
    putBinding(batch, nodeId, directoryId)
    await this.#write(batch)
  }

  /** Returns the encoded cluster map that was stored last. */
  map(): Uint8Array | undefined {
    return readMap(this.log)
  }

  async storeMap(map: Uint8Array): Promise<void> {
    const batch = this.log.batch()
    putMap(batch, map)
    await this.#write(batch)
  }

  replicas(): Promise<ReplicaRecord[]> {
    return readReplicas(this.log)
  }

  async storeReplica(record: ReplicaRecord): Promise<void> {
    const batch = this.log.batch()
    putReplica(batch, record)
    await this.#write(batch)
  }

  async removeReplica(group: number): Promise<void> {
    const batch = this.log.batch()
    deleteReplica(batch, group)
    await this.#write(batch)
  }

  async close(): Promise<void> {
    this.#isClosed = true
    const closed = await Promise.allSettled([this.log.close(), this.state.close()])
    await this.#directory.close()
    for (const result of closed) if (result.status === 'rejected') throw result.reason
  }
}
