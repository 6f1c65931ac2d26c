/**
 * Engine is the storage half of a node: its Raft log, its two databases, its replicas, and the host that drives them.
 *
 * Invariants:
 * 1. Every write to either database is synced. LevelDB closes a rotated log file without fsync, so mixing synced and
 *    unsynced writes could lose a range in the middle.
 * 2. A data directory is opened only for the node and cluster that it belongs to.
 * 3. A replica with a corrupt log does not participate in its group, even after a restart, until it is replaced. One
 *    with a corrupt state participates, and is rebuilt in place (corruption/repairs.ts). The node's other replicas keep
 *    running.
 */

import { CorruptionError } from '../base/errors.js'
import type { ReportNotice } from '../base/notice-fields.js'
import { pause } from '../base/waiting.js'
import type { InitialRestore } from '../protocol/messages/ownership.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import type { NodeContext } from '../transport/rpc/node-context.js'
import { CallerLoad } from './caller-load.js'
import { CorruptLogs } from './corruption/corrupt-logs.js'
import type { ReplicaFailure } from './corruption/corrupt-state.js'
import { Repairs } from './corruption/repairs.js'
import { StateVerifier } from './corruption/state-verifier.js'
import type { DataDirectory } from './directory/data-directory.js'
import { DiskWatch } from './disk-watch.js'
import { type GroupStatus, statusOf } from './group-status.js'
import { Host } from './host.js'
import { Incarnations } from './incarnations.js'
import { NodeAddresses } from './node-addresses.js'
import { CopyGuard } from './old-copies/copy-guard.js'
import { RaftSnapshots } from './raft-snapshots.js'
import type { Replica } from './replica.js'
import { ReplicaLoader } from './replica-loader.js'
import { isRestoring } from './service/shard-gate.js'
import { CorruptFileError } from './storage/leveldb/database.js'
import type { ReplicaRecord } from './storage/metadata/identity.js'
import { deleteState } from './storage/state/state-area.js'
import { StateCheckpoints } from './storage/state/state-checkpoints.js'
import type { EngineLimits, EngineTimers } from './tuning.js'

/** The pause between two batches of deletions. */
const deletionPauseMs = 10

export interface EngineOptions extends Pick<NodeContext, 'nodeId' | 'runtime' | 'router'> {
  readonly messenger: MessengerFace
  readonly directory: DataDirectory
  readonly tuning: EngineLimits
  readonly timers: EngineTimers
  /** `corruptGroup` is set if only that group's replica has failed, and the group can replace it. */
  readonly onFailure: (error: unknown, corruptGroup?: number) => void
  readonly onStatus: (status: GroupStatus) => void
  /** Receives a sentence about each step that was taken against corruption, for the node's log. */
  readonly onNotice?: ReportNotice
  readonly initialRestore?: () => InitialRestore | undefined
  /** Returns the shards that a group had before any move. */
  readonly initialShardsOf?: (group: number) => readonly number[]
  /** Set by a node that counts downtime (service/downtime.ts). Called when a replica has caught up as the leader. */
  readonly onCaughtUp?: () => void
}

export class Engine {
  readonly host: Host
  readonly raftSnapshots: RaftSnapshots
  readonly disk: DiskWatch
  readonly load: CallerLoad
  readonly addresses: NodeAddresses
  /** Creates and destroys replicas while the node runs. */
  readonly incarnations: Incarnations
  readonly repairs: Repairs
  readonly copyGuard: CopyGuard
  /** Since the node was opened: the corrupt replicas that were found and rebuilt, and the state databases set aside. */
  readonly corruptionCounts = { found: 0, rebuilt: 0, databasesReplaced: 0 }
  readonly #verifier: StateVerifier
  readonly #options: EngineOptions
  readonly #corruptLogs: CorruptLogs
  readonly #loader: ReplicaLoader
  /**
   * Replicas that were loaded during `open`. They are added to the host once all are loaded; afterwards this is null.
   */
  #loaded: Replica[] | null = []
  #closing = false

  private constructor(options: EngineOptions) {
    this.#options = options
    const { nodeId, directory, runtime, messenger, tuning, timers, onFailure, onStatus, onNotice } = options
    const log = directory.raftLog
    const addresses = new NodeAddresses((node) => options.router.addressOf(node))
    const pauseMsAfter = (workMs: number) => this.load.pauseMsAfter(workMs)
    this.addresses = addresses
    this.copyGuard = new CopyGuard({
      runtime,
      directory,
      onNotice,
      incarnations: () => this.incarnations,
      replicaOf: (group) => this.host.replica(group),
    })
    this.host = new Host({
      nodeId,
      runtime,
      messenger,
      directory,
      log,
      timers,
      stamps: this.copyGuard,
      addresses,
      onFailure: (error, replica) => {
        if (replica !== null && this.repairs.recover(replica, error)) return
        if (replica === null || !(error instanceof CorruptionError) || error.code === 'WRONG_PROTOCOL')
          return onFailure(error)
        void this.#corruptLogs.mark(replica.group, error)
        onFailure(error, replica.group)
      },
      onStatus: (replica) => onStatus(this.#statusOf(replica)),
    })
    this.disk = new DiskWatch({ runtime, messenger, directory, timers, host: this.host, onNotice })
    const failReplica = (group: number, error: unknown) => {
      const replica = this.host.replica(group)
      if (replica !== undefined) this.host.fail(replica, error)
    }
    log.onCorruption = failReplica
    this.load = new CallerLoad(runtime, () =>
      this.host.replicas.reduce((sum, { machine }) => sum + machine.operations, 0),
    )
    this.raftSnapshots = new RaftSnapshots({
      nodeId,
      runtime,
      messenger,
      router: addresses,
      directory,
      pauseMsAfter,
      checkpoints: new StateCheckpoints({
        get database() {
          return directory.state
        },
        locationOf: (copy) => directory.checkpointLocation(copy),
        runtime,
      }),
      replicaOf: (group) => this.host.replica(group),
      chunkBytes: tuning.snapshotChunkBytes,
      maxBytesPerSecond: tuning.snapshotBytesPerSecond,
      onFailure: failReplica,
    })
    const onStorageFailure = (error: unknown) =>
      error instanceof CorruptFileError ? this.repairs.declareCorruptDatabase(error) : onFailure(error)
    this.incarnations = new Incarnations({
      runtime,
      directory,
      start: (record) => this.#start(record),
      stop: (group) => this.#stop(group),
      deleteData: (group) => this.#deleteData(group),
      onFailure: onStorageFailure,
    })
    const { host, raftSnapshots, incarnations } = this
    const verifier = new StateVerifier({
      runtime,
      directory,
      pauseMsAfter,
      onCorruptFiles: (files) => this.repairs.declareCorruptFiles(files),
    })
    this.#verifier = verifier
    const onRebuilt = (group: number) => {
      this.corruptionCounts.rebuilt++
      onNotice?.('info', `the corrupt replica of group ${group} was rebuilt from a healthy one`, {
        code: 'REPLICA_REBUILT',
        group,
      })
    }
    this.#corruptLogs = new CorruptLogs({
      runtime,
      log,
      host,
      incarnations,
      onRebuilt,
      onFailure,
      onFound: () => this.corruptionCounts.found++,
    })
    this.repairs = new Repairs({
      nodeId,
      runtime,
      messenger,
      router: addresses,
      directory,
      host,
      raftSnapshots,
      incarnations,
      verifier,
      onRebuilt,
      onFailure,
      disk: this.disk,
      hasHeldReplicas: () => this.copyGuard.held.length > 0,
      onFound: (group, error) => {
        this.corruptionCounts.found++
        onFailure(error, group)
      },
      onDatabaseReplaced: () => {
        this.corruptionCounts.databasesReplaced++
        onNotice?.('info', 'set its corrupt state database aside, and is fetching all its groups from other nodes', {
          code: 'DATA_SET_ASIDE',
        })
      },
    })
    this.#loader = new ReplicaLoader({
      nodeId,
      runtime,
      directory,
      log,
      timers,
      host,
      raftSnapshots,
      verifier,
      repairs: this.repairs,
      limits: tuning,
      initialShardsOf: options.initialShardsOf,
      onCaughtUp: options.onCaughtUp,
      onFailure: onStorageFailure,
    })
  }

  /** Loads every replica from the data directory and starts it. */
  static async open(options: EngineOptions): Promise<Engine> {
    const engine = new Engine(options)
    await engine.incarnations.open()
    const loaded = engine.#loaded!
    engine.#loaded = null
    for (const replica of loaded) engine.host.add(replica)
    engine.repairs.cleanUp()
    options.directory.space?.start()
    engine.disk.start()
    return engine
  }

  /** Loads a replica and starts it. Resolves to null if it is corrupt, or part of an old copy. */
  async #start(record: ReplicaRecord): Promise<Replica | null> {
    if (this.copyGuard.isHeld(record.group)) {
      const { error } = this.copyGuard
      this.#corruptLogs.track(record.group, error)
      this.#options.onFailure(error, record.group)
      return null
    }
    let replica: Replica
    try {
      replica = await this.#loader.load(record)
    } catch (error) {
      if (!(error instanceof CorruptionError)) throw error
      await this.#corruptLogs.mark(record.group, error)
      this.#options.onFailure(error, record.group)
      return null
    }
    this.raftSnapshots.started()
    this.#corruptLogs.watch(replica)
    if (this.#loaded === null) this.host.add(replica)
    else this.#loaded.push(replica)
    return replica
  }

  async #stop(group: number): Promise<void> {
    const replica = this.host.replica(group)
    this.#corruptLogs.beforeStop(group)
    if (replica !== undefined) await this.host.remove(replica)
    await this.raftSnapshots.stop(group)
    await this.#loader.close(group)
  }

  /** Deletes a group's stored data, in small batches so that requests are not delayed. */
  async #deleteData(group: number): Promise<void> {
    const { directory, runtime } = this.#options
    await directory.raftLog.remove(group)
    await this.repairs.forget(group)
    await deleteState(directory.state, group, () => pause(runtime, deletionPauseMs).then(() => !this.#closing))
  }

  /**
   * Returns the status of every replica, sorted by group. Replicas load concurrently, so the host has them in any
   * order.
   */
  status(): GroupStatus[] {
    return this.host.replicas
      .map((replica) => this.#statusOf(replica))
      .sort(({ group: one }, { group: other }) => one - other)
  }

  #statusOf(replica: Replica): GroupStatus {
    return statusOf(replica, this.raftSnapshots.receiving(replica.group) ?? null)
  }

  /** Returns the replicas that were found corrupt and are not fully replaced yet, sorted by group. */
  failedReplicas(): ReplicaFailure[] {
    const held = new Set(this.copyGuard.held.map(({ group }) => group))
    const failures = this.#corruptLogs
      .failures()
      .map((failure): ReplicaFailure => (held.has(failure.group) ? { ...failure, isOldCopy: true } : failure))
    for (const [group, { error, isLastCopy }] of this.repairs.states) {
      if (failures.some((failure) => failure.group === group)) continue
      const stage = this.raftSnapshots.receiving(group) === undefined ? 'corrupt' : 'catching-up'
      failures.push({ group, error, stage, ...(isLastCopy && { isLastCopy }) })
    }
    return failures.sort(({ group: one }, { group: other }) => one - other)
  }

  /** Whether the group's replica on this node has a corrupt log and has not been replaced. */
  isCorrupt(group: number): boolean {
    return this.#corruptLogs.has(group)
  }

  /** Returns the groups whose running replicas wait for a restore, or are in the middle of one. */
  restoringGroups(): number[] {
    const restore = this.#options.initialRestore?.()
    return this.host.replicas
      .filter((replica) => replica.isServing && isRestoring(replica, restore))
      .map(({ group }) => group)
  }

  /** Stops the groups, without waiting for the disk. */
  halt(): void {
    if (this.#closing) return
    this.#closing = true
    this.#options.directory.space?.stopWaiting()
    for (const { group } of this.host.replicas) this.#corruptLogs.beforeStop(group)
    this.repairs.close()
    this.disk.close()
    this.host.halt()
  }

  /** Stops the groups and flushes the applied state. The data directory stays open. */
  async close(): Promise<void> {
    this.halt()
    try {
      await this.#verifier.close()
      await this.incarnations.close()
      await this.raftSnapshots.close()
      await this.host.stop()
    } finally {
      // Close the stores even if the log failed: their timers must not fire after the data directory is closed.
      await this.#loader.closeAll()
    }
  }
}
