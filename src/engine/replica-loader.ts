/**
 * ReplicaLoader builds a node's replicas from its data directory, and closes their state stores.
 *
 * Invariant: a replica whose log or state has lost data is not loaded, because it could break the promises that it
 * made.
 */
import { CorruptionError } from '../base/errors.js'
import { memberId, type NodeId } from '../base/node-id.js'
import { Pacer } from '../base/pacer.js'
import type { Runtime } from '../base/runtime.js'
import { RaftCore } from '../raft/core.js'
import type { Host } from './host.js'
import { KvMachine } from './machine/kv-machine.js'
import { decodeRecord } from './machine/records/records.js'
import { Replica } from './replica.js'
import type { Snapshots } from './snapshots.js'
import type { ReplicaRecord } from './storage/directory/identity.js'
import type { Database } from './storage/leveldb/database.js'
import type { LogStore } from './storage/log/log-store.js'
import { openLog } from './storage/log/open-log.js'
import { type StateOwner, StateStore } from './storage/state/state-store.js'
import { type EngineLimits, type EngineTimers, shareLimits } from './tuning.js'

/** The number of flush portions that are assembled per second, over all groups. Each takes half a millisecond. */
const flushPortionsPerSecond = 333

export interface ReplicaLoaderOptions {
  readonly nodeId: NodeId
  readonly runtime: Runtime
  readonly log: LogStore
  readonly state: Database
  readonly limits: EngineLimits
  readonly timers: EngineTimers
  readonly host: Host
  readonly snapshots: Snapshots
  /** Called when the state of a replica that is still loading cannot be written. */
  readonly onFailure: (error: unknown) => void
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
    const { nodeId, runtime, log, state, timers, host, snapshots, onFailure } = this.#options
    const limits = shareLimits(this.#options.limits, this.#stores.size + 1)
    const owner = new ReplicaStateOwner(host, onFailure)
    const store = new StateStore({
      ...{ database: state, group, runtime, owner, decode: decodeRecord },
      ...{ flushBytes: limits.flushBytes, flushAfterMs: limits.flushAfterMs },
      cacheBytes: () => limits.recordCacheBytes / Math.max(1, this.#stores.size),
      pace: () => this.#flushPacer.consume(1),
    })
    // Register the store before the first `await`, so that the next replica to load counts it when sharing the limits.
    this.#stores.set(group, store)
    await store.open()
    const machine = new KvMachine(store, { historyBytes: limits.historyBytes })
    const { hardState, terms, lastIndex, base, configurations } = await openLog(log, store, group, initialMembers)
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
      maxInflightBytes: limits.maxInflightBytes,
      maxAppendBytes: limits.maxAppendBytes,
      maxTailBytes: limits.maxTailBytes,
      maxUncommittedBytes: limits.maxUncommittedBytes,
      random: () => runtime.random(),
    })
    const compaction = { maxBytes: limits.compactLogBytes, maxEntries: limits.compactLogEntries }
    owner.replica = new Replica({
      ...{ group, member, incarnation, core, store, machine, log, compaction },
      ...{ timers, runtime, host, snapshots },
    })
    return owner.replica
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
class ReplicaStateOwner implements StateOwner {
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
    if (this.replica !== null) this.#host.considerCompaction(this.replica)
  }

  /** Stops the replica, because a state that cannot be flushed would fill the memory. */
  onFailure(error: unknown): void {
    if (this.replica === null) this.#onFailure(error)
    else this.#host.fail(this.replica, error)
  }
}
