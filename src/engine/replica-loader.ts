/**
 * ReplicaLoader builds a node's replicas from its data directory, and closes their state stores.
 *
 * Invariant: a replica whose log has lost data is not loaded, because it could break the promises that it made. A
 * replica whose state is unreadable is loaded on its log alone, so that it can vote until its state is rebuilt.
 */

import { CorruptionError } from '../base/errors.js'
import { type MemberId, memberId, nodeOf } from '../base/node-id.js'
import { Pacer } from '../base/pacer.js'
import { metaGroup } from '../protocol/entries/command.js'
import { RaftCore } from '../raft/core.js'
import { membersOf } from '../raft/quorum.js'
import type { NodeContext } from '../transport/rpc/node-context.js'
import type { Repairs } from './corruption/repairs.js'
import type { StateVerifier } from './corruption/state-verifier.js'
import type { Host } from './host.js'
import { KvMachine } from './machine/kv-machine.js'
import { decodeRecord } from './machine/records/records.js'
import type { RaftSnapshots } from './raft-snapshots.js'
import { Replica, type ReplicaOptions } from './replica.js'
import type { Volume } from './space/volume.js'
import type { Database } from './storage/leveldb/database.js'
import type { LoadedLog, LogStore } from './storage/log/log-store.js'
import { openLog } from './storage/log/open-log.js'
import type { ReplicaRecord } from './storage/metadata/identity.js'
import { type StateOwner, StateStore } from './storage/state/state-store.js'
import { backlogFactor, type EngineLimits, type EngineTimers, fitBacklog, fitToVolume, shareLimits } from './tuning.js'

/** The number of flush portions that are assembled per second, over all groups. Each takes half a millisecond. */
const flushPortionsPerSecond = 333

export interface ReplicaLoaderOptions extends Pick<NodeContext, 'nodeId' | 'runtime'> {
  readonly log: LogStore
  /** Its state database may be replaced while no replica is loaded. */
  readonly directory: { readonly state: Database; readonly volume?: Volume | undefined }
  readonly initialShardsOf?: ReplicaOptions['initialShardsOf']
  readonly onCaughtUp?: ReplicaOptions['onCaughtUp']
  readonly repairs: Repairs
  readonly verifier: StateVerifier
  readonly limits: EngineLimits
  readonly timers: EngineTimers
  readonly host: Host
  readonly raftSnapshots: RaftSnapshots
  /** Called when the state of a replica that is still loading cannot be written. */
  readonly onFailure: (error: unknown) => void
}

/** Returns a group's share of the record cache. The metadata group needs little, so the others divide the rest. */
export function cacheShareOf(group: number, hosted: Pick<ReadonlySet<number>, 'size' | 'has'>): number {
  if (!hosted.has(metaGroup)) return 1 / Math.max(1, hosted.size)
  const metaShare = 1 / Math.max(16, hosted.size)
  return group === metaGroup ? metaShare : (1 - metaShare) / Math.max(1, hosted.size - 1)
}

export class ReplicaLoader {
  readonly #options: ReplicaLoaderOptions
  readonly #stores = new Map<number, StateStore>()
  readonly #flushPacer: Pacer

  constructor(options: ReplicaLoaderOptions) {
    this.#options = options
    this.#flushPacer = new Pacer(options.runtime, flushPortionsPerSecond)
  }

  /** Loads a replica. Rejects with CorruptionError if it is corrupt. */
  async load(record: ReplicaRecord): Promise<Replica> {
    const corruption = this.#options.log.corruption(record.group)
    if (corruption !== undefined) throw new CorruptionError(corruption)
    try {
      return await this.#load(record)
    } catch (error) {
      await this.close(record.group)
      throw error
    }
  }

  async #load({ group, incarnation, initialMembers }: ReplicaRecord): Promise<Replica> {
    const { nodeId, runtime, directory, timers, host, repairs, onFailure } = this.#options
    const limits = shareLimits(this.#options.limits, this.#stores.size + 1)
    const owner = new ReplicaStateOwner(host, onFailure)
    const store = new StateStore({
      database: directory.state,
      group,
      runtime,
      owner,
      decode: decodeRecord,
      isReadOnly: repairs.states.get(group)?.applyLimit === 0,
      flushBytes: fitToVolume(limits.flushBytes, directory.volume),
      flushAfterMs: limits.flushAfterMs,
      cacheBytes: () => limits.recordCacheBytes * cacheShareOf(group, this.#stores),
      pace: () => this.#flushPacer.consume(1),
    })
    // Register the store before the first `await`, so that the next replica to load counts it when sharing the limits.
    this.#stores.set(group, store)
    const { hardState, terms, lastIndex, base, configurations } = await this.#open(store, group, initialMembers)
    const machine = new KvMachine(store, {
      ...limits,
      recordsExpiry: () => true,
      historyBytes: fitToVolume(limits.historyBytes, directory.volume),
      maxBacklogBytes: () => fitBacklog(backlogFactor * limits.historyBytes, directory.volume, this.#stores.size || 1),
    })
    const member = memberId(nodeId, incarnation)
    const core = new RaftCore({
      id: member,
      configurations,
      hardState,
      terms,
      lastIndex,
      snapshotIndex: base.index,
      snapshotTerm: base.term,
      commitIndex: store.appliedIndex,
      nowMs: runtime.nowMs(),
      electionTimeoutMs: timers.electionTimeoutMs,
      heartbeatIntervalMs: timers.heartbeatIntervalMs,
      quiesceAfterHeartbeats: 20,
      isSilent: (peer) => host.isSilent(nodeOf(peer)),
      isDiskBusy: (nowMs) => host.largeWrites.isBusy(nowMs),
      isDiskFull: () => host.awaitsSpace,
      isPeerFull: (peer) => host.isTooFull(nodeOf(peer)),
      waivesPromise: true,
      maxInflightBytes: limits.maxInflightBytes,
      maxAppendBytes: limits.maxAppendBytes,
      maxTailBytes: limits.maxTailBytes,
      maxUncommittedBytes: limits.maxUncommittedBytes,
      random: () => runtime.random(),
    })
    const compaction = { maxBytes: limits.compactLogBytes, maxEntries: limits.compactLogEntries }
    owner.replica = new Replica({ ...this.#options, group, member, incarnation, core, store, machine, compaction })
    try {
      owner.replica.loadMetadata()
    } catch (error) {
      if (!(error instanceof CorruptionError) || error.code === 'WRONG_PROTOCOL') throw error
      repairs.declareLost(group, error)
    }
    return owner.replica
  }

  /** Opens the state and the log of a group. Rejects with CorruptionError only if the log is at fault. */
  async #open(store: StateStore, group: number, initialMembers: readonly MemberId[]): Promise<LoadedLog> {
    const { nodeId, log, repairs } = this.#options
    const stored = await log.load(group)
    const members = stored === undefined ? [] : membersOf(stored.configurations.at(-1)!.configuration)
    await repairs.loadMark(group, members.length > 0 && members.every((member) => nodeOf(member) === nodeId))
    try {
      await store.open()
      // Every flush stores the applied index. Without it, the log would be applied a second time to what is left.
      if (store.appliedIndex === 0 && !(await store.visit({ gte: '', lt: '\xff\xff\xff', limit: 1 }, () => false)))
        throw new CorruptionError(`The state of group ${group} has records, but has lost its applied index`)
      return await openLog(log, store, group, initialMembers)
    } catch (error) {
      if (!(error instanceof CorruptionError) || stored === undefined || store.appliedIndex > stored.lastIndex)
        throw error
      repairs.declareLost(group, error)
      return stored
    }
  }

  /** Flushes the applied state of a group's replica and closes its store. */
  async close(group: number): Promise<void> {
    const store = this.#stores.get(group)
    this.#stores.delete(group)
    await store?.close()
  }

  async closeAll(): Promise<void> {
    for (const store of this.#stores.values()) await store.close()
  }
}

/** Connects a state store to its replica. The store is created first, and flushes nothing until the replica exists. */
export class ReplicaStateOwner implements StateOwner {
  readonly #host: Host
  readonly #onFailure: (error: unknown) => void
  replica: Replica | null = null

  constructor(host: Host, onFailure: (error: unknown) => void) {
    this.#host = host
    this.#onFailure = onFailure
  }

  get durableIndex(): number {
    return this.replica?.core.status().durableIndex ?? 0
  }

  get bufferedBytes(): number {
    return this.replica?.machine.history.recentBytes ?? 0
  }

  beforeFlush(): void {
    this.replica?.machine.saveShards()
  }

  onFlushed(): void {
    if (this.replica === null) return
    this.#host.considerCompaction(this.replica)
    this.#host.wake(this.replica)
  }

  onCorruption(error: CorruptionError): void {
    this.replica?.reportCorruption(error)
  }

  /** Stops the replica, because a state that cannot be flushed would fill the memory. */
  onFailure(error: unknown): void {
    if (this.replica === null) this.#onFailure(error)
    else this.#host.fail(this.replica, error)
  }
}
