/**
 * Engine: the storage half of a node: its two databases, its replicas, and the host that drives them.
 *
 * Invariants:
 * 1. Both databases are written with `sync` only (LevelDB closes a rotated log file without fsync, so a mixture could
 *    lose a middle range); they are two, because small log records that live for seconds and a state that lives for
 *    years would be compacted together otherwise.
 * 2. A folder is opened for exactly the node and cluster that it belongs to.
 * 3. A replica that is damaged takes part in nothing, after a restart neither, until it is replaced. The others of the
 *    node go on.
 */

import { CorruptionError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import type { Address } from '../transport/transport.js'
import { type GroupStatus, statusOf } from './group-status.js'
import { Host } from './host.js'
import { Lives } from './incarnations.js'
import { NodeAddresses } from './node-addresses.js'
import type { Replica } from './replica.js'
import { ReplicaLoader } from './replica-loader.js'
import { Snapshots } from './snapshots.js'
import type { DataFolder } from './storage/directory/data-directory.js'
import type { ReplicaRecord } from './storage/directory/identity.js'
import { LogStore } from './storage/log/log-store.js'
import { deleteState } from './storage/state/state-area.js'
import { StateCopies } from './storage/state/state-checkpoints.js'
import type { EngineBounds, EngineTimers } from './tuning.js'

/** Between two batches of deletions. */
const deletionPauseMs = 10

export interface EngineOptions {
  readonly nodeId: NodeId
  readonly folder: DataFolder
  readonly runtime: Runtime
  readonly messenger: MessengerFace
  readonly tuning: EngineBounds
  readonly timers: EngineTimers
  readonly addressOf: (nodeId: NodeId) => Address | undefined
  readonly onFailure: (error: unknown) => void
  readonly onStatus: (status: GroupStatus) => void
}

export class Engine {
  readonly host: Host
  readonly snapshots: Snapshots
  readonly addresses: NodeAddresses
  /** Makes and destroys replicas while the node runs. */
  readonly lives: Lives
  readonly #options: EngineOptions
  readonly #log: LogStore
  readonly #loader: ReplicaLoader
  /** Replicas that are loaded and take part once all are. */
  #loaded: Replica[] | null = []
  #closing = false

  private constructor(options: EngineOptions) {
    this.#options = options
    const { nodeId, folder, runtime, messenger, tuning, timers, onFailure, onStatus } = options
    const log = new LogStore(folder.log)
    const addresses = new NodeAddresses(options.addressOf)
    this.#log = log
    this.addresses = addresses
    this.host = new Host({
      ...{ runtime, messenger, log, addresses, timers },
      onFailure: (error, replica) => {
        if (replica !== null && error instanceof CorruptionError && error.code !== 'WRONG_PROTOCOL')
          void this.#markDamaged(replica.group, error)
        onFailure(error)
      },
      onStatus: (replica) => onStatus(this.#statusOf(replica)),
    })
    this.snapshots = new Snapshots({
      messenger,
      runtime,
      copies: new StateCopies({ database: folder.state, locationOf: (copy) => folder.locationOfCopy(copy), runtime }),
      addressOf: (node) => addresses.of(node),
      replicaOf: (group) => this.host.replica(group),
      chunkBytes: tuning.snapshotChunkBytes,
      maxBytesPerSecond: tuning.snapshotBytesPerSecond,
      onFailure: (group, error) => {
        const replica = this.host.replica(group)
        if (replica !== undefined) this.host.fail(replica, error)
      },
    })
    this.#loader = new ReplicaLoader({
      ...{ nodeId, runtime, log, state: folder.state, bounds: tuning, timers, onFailure },
      ...{ host: this.host, snapshots: this.snapshots },
    })
    this.lives = new Lives({
      folder,
      runtime,
      start: (record) => this.#start(record),
      stop: (group) => this.#stop(group),
      deleteData: (group) => this.#deleteData(group),
      onFailure,
    })
  }

  /** Loads every group from the folder and starts to take part. */
  static async open(options: EngineOptions): Promise<Engine> {
    const engine = new Engine(options)
    await engine.lives.open()
    const loaded = engine.#loaded!
    engine.#loaded = null
    for (const replica of loaded) engine.host.add(replica)
    return engine
  }

  /** Loads a replica and lets it take part; null when it is damaged. */
  async #start(record: ReplicaRecord): Promise<Replica | null> {
    let replica: Replica
    try {
      replica = await this.#loader.load(record)
    } catch (error) {
      if (!(error instanceof CorruptionError)) throw error
      await this.#markDamaged(record.group, error)
      this.#options.onFailure(error)
      return null
    }
    this.snapshots.started()
    if (this.#loaded === null) this.host.add(replica)
    else this.#loaded.push(replica)
    return replica
  }

  /** For good: after a restart too it neither votes nor acknowledges, until it is replaced. */
  async #markDamaged(group: number, error: CorruptionError): Promise<void> {
    this.lives.markDamaged(group)
    try {
      await this.#log.markDamaged(group, error.message)
    } catch (cause) {
      this.#options.onFailure(cause)
    }
  }

  async #stop(group: number): Promise<void> {
    const replica = this.host.replica(group)
    if (replica !== undefined) await this.host.remove(replica)
    await this.snapshots.stop(group)
    await this.#loader.close(group)
  }

  /** Deletes what a group has stored, in parts that nobody feels. */
  async #deleteData(group: number): Promise<void> {
    const { folder, runtime } = this.#options
    await this.#log.remove(group)
    const pause = () =>
      new Promise<boolean>((resolve) => runtime.schedule(deletionPauseMs, () => resolve(!this.#closing)))
    await deleteState(folder.state, group, pause)
  }

  /** In the order of the groups: they are loaded at the same time, and come to the host in any. */
  status(): GroupStatus[] {
    return this.host.replicas
      .map((replica) => this.#statusOf(replica))
      .sort(({ group: one }, { group: other }) => one - other)
  }

  #statusOf(replica: Replica): GroupStatus {
    return statusOf(replica, this.snapshots.receiving(replica.group) ?? null)
  }

  /** Stops the groups and writes what is applied. The folder stays open. */
  async close(): Promise<void> {
    this.#closing = true
    try {
      await this.lives.close()
      await this.snapshots.close()
      await this.host.stop()
    } finally {
      // Also when the log failed: a timer of a store must not come upon a closed folder.
      await this.#loader.closeAll()
    }
  }
}
