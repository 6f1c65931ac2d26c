/**
 * ReplicaLoader: makes the replicas of a node from what its folder holds, and closes their state stores.
 *
 * Invariant: a replica whose log or state has lost something is not made: it would not keep its promises.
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
import { type EngineBounds, type EngineTimers, shareBounds } from './tuning.js'

/**
 * How many portions of what is flushed are put together in a second, over all groups; each takes half a millisecond.
 */
const flushPortionsPerSecond = 333

export interface ReplicaLoaderOptions {
  readonly nodeId: NodeId
  readonly runtime: Runtime
  readonly log: LogStore
  readonly state: Database
  readonly bounds: EngineBounds
  readonly timers: EngineTimers
  readonly host: Host
  readonly snapshots: Snapshots
  /** The state of a replica that is still being made cannot be written. */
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

  /** Throws CorruptionError when the replica is damaged. */
  async load(record: ReplicaRecord): Promise<Replica> {
    const damage = this.#options.log.damage(record.group)
    if (damage !== undefined) throw new CorruptionError(damage)
    try {
      return await this.#load(record)
    } catch (error) {
      await this.close(record.group)
      throw error
    }
  }

  async #load({ group, life, founders }: ReplicaRecord): Promise<Replica> {
    const { nodeId, runtime, log, state, timers, host, snapshots, onFailure } = this.#options
    const bounds = shareBounds(this.#options.bounds, this.#stores.size + 1)
    const owner = new ReplicaToBe(host, onFailure)
    const store = new StateStore({
      ...{ database: state, group, runtime, owner, decode: decodeRecord },
      ...{ flushBytes: bounds.flushBytes, flushAfterMs: bounds.flushAfterMs },
      cacheBytes: () => bounds.recordCacheBytes / Math.max(1, this.#stores.size),
      pace: () => this.#flushPacer.passed(1),
    })
    // Before anything is waited for: the next one that is loaded shares the bounds with it.
    this.#stores.set(group, store)
    await store.open()
    const machine = new KvMachine(store, { historyBytes: bounds.historyBytes })
    const { hardState, terms, lastIndex, base, configurations } = await openLog(log, store, group, founders)
    const member = memberId(nodeId, life)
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
      restAfterHeartbeats: 20,
      maxInflightBytes: bounds.maxInflightBytes,
      maxAppendBytes: bounds.maxAppendBytes,
      maxTailBytes: bounds.maxTailBytes,
      maxUncommittedBytes: bounds.maxUncommittedBytes,
      random: () => runtime.random(),
    })
    const compaction = { maxBytes: bounds.compactLogBytes, maxEntries: bounds.compactLogEntries }
    owner.replica = new Replica({
      ...{ group, member, life, core, store, machine, log, compaction },
      ...{ timers, runtime, host, snapshots },
    })
    return owner.replica
  }

  /** Writes what a group's replica has applied, and lets go of its state. */
  async close(group: number): Promise<void> {
    const store = this.#stores.get(group)
    this.#stores.delete(group)
    await store?.close()
  }

  async closeAll(): Promise<void> {
    for (const store of this.#stores.values()) await store.close()
  }
}

/** A replica as its state store knows it: the store is there first, and flushes nothing before there is a replica. */
class ReplicaToBe implements StateOwner {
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

  get heldBackBytes(): number {
    return this.replica?.machine.history.recentBytes ?? 0
  }

  beforeFlush(): void {
    this.replica?.machine.saveShards()
  }

  onFlushed(): void {
    if (this.replica !== null) this.#host.considerCompaction(this.replica)
  }

  /** A group that cannot be flushed would fill the memory. */
  onFailure(error: unknown): void {
    if (this.replica === null) this.#onFailure(error)
    else this.#host.fail(this.replica, error)
  }
}
