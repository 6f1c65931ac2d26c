/**
 * KeyWriter changes the keys of a group on behalf of commands, transactions and expiry, and checks their leases.
 *
 * Invariants:
 * 1. Each change reaches the values, the expiry index, the recent writes and the watch history together.
 * 2. Each change carries the revision that its shard has just taken.
 * 3. Only the steps of transactions change a key that a transaction has locked.
 */
import { toLatin1 } from '../../base/bytes.js'
import { type CommandInBatch, type CommandResult, CommandStatus } from '../../protocol/entries/command.js'
import type { StoredExpiry, WantedLifetime } from '../../protocol/entries/expiry.js'
import { maxLeaseKeys } from '../../protocol/entries/expiry.js'
import type { WrittenValue } from '../../protocol/entries/transaction.js'
import { type KeyWrite, keepExpiry } from '../../protocol/keys/footprint.js'
import { invariant } from '../../raft/invariant.js'
import type { Slot } from '../storage/state/record-table.js'
import { recordPrefixLength } from '../storage/state/state-layout.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { ExpiryIndex } from './expiry-index.js'
import type { LeaseRecord } from './records/lease-record.js'
import { ValueRecord } from './records/value-record.js'
import { downtimeFor, incrementRevision, type ShardState, type ShardStates } from './shard-states.js'
import type { KeyLocks } from './transactions/key-locks.js'
import type { RecentWrites } from './transactions/recent-writes.js'
import type { Values } from './values.js'
import type { WatchHistory } from './watch/history.js'
import type { ShardRuns } from './watch/runs.js'

export class KeyWriter {
  readonly #store: StateStore
  readonly #shards: ShardStates
  readonly #values: Values
  readonly #expiries: ExpiryIndex
  readonly #history: WatchHistory
  readonly #runs: ShardRuns
  readonly #recentWrites: RecentWrites
  readonly #locks: KeyLocks

  constructor(
    store: StateStore,
    shards: ShardStates,
    values: Values,
    expiries: ExpiryIndex,
    history: WatchHistory,
    runs: ShardRuns,
    recentWrites: RecentWrites,
    locks: KeyLocks,
  ) {
    this.#store = store
    this.#shards = shards
    this.#values = values
    this.#expiries = expiries
    this.#history = history
    this.#runs = runs
    this.#recentWrites = recentWrites
    this.#locks = locks
  }

  /** Changes a key for a command or an expiry, which has found that no transaction has locked it. */
  write(shard: ShardState, slot: Slot, record: ValueRecord | null, revision: number): void {
    this.#locks.assertUnlocked(shard.shard, slot.key)
    this.#write(shard, slot, record, revision)
  }

  #write(shard: ShardState, slot: Slot, record: ValueRecord | null, revision: number): void {
    invariant(
      revision === shard.revision && (record === null || record.revision === revision),
      'A write must carry the current revision of its shard',
    )
    const before = (slot.record as ValueRecord | null)?.expiry
    const after = record?.expiry
    if (before !== after) this.#expiries.updateKey(shard.shard, slot.key.slice(recordPrefixLength), before, after)
    this.#values.put(shard.shard, slot, record)
    this.#record(shard, slot.key, record, revision)
  }

  delete(shard: ShardState, slot: Slot): CommandResult {
    const revision = incrementRevision(shard)
    this.write(shard, slot, null, revision)
    return { status: CommandStatus.ok, version: 0, revision }
  }

  /** Applies the writes of a committed transaction, and returns their revision, or 0 if they only delete absent keys. */
  writeAll(shard: ShardState, writes: readonly KeyWrite[]): number {
    let revision = 0
    for (const { name, value, expiry } of writes) {
      const slot = this.#values.slot(name)
      const before = slot.record as ValueRecord | null
      if (value === null && before === null) continue
      revision ||= incrementRevision(shard)
      const stored = expiry === keepExpiry ? before?.expiry : this.resolveExpiry(shard, name, expiry)
      this.#write(shard, slot, value && new ValueRecord((before?.version ?? 0) + 1, revision, value, stored), revision)
    }
    return revision
  }

  /** Ends a lease and deletes all its keys at one revision. */
  endLease(shard: ShardState, id: string, lease: LeaseRecord): CommandResult {
    this.#expiries.removeLease(shard.shard, id, lease)
    const revision = lease.count === 0 ? shard.revision : incrementRevision(shard)
    for (const key of lease.keys) {
      const slot = this.#values.slot(key)
      this.#locks.assertUnlocked(shard.shard, slot.key)
      this.#values.put(shard.shard, slot, null)
      this.#record(shard, slot.key, null, revision)
    }
    return { status: CommandStatus.ok, version: 0, revision }
  }

  /** Adds a write of a user's key to the recent writes and to the shard's history, if they are kept. */
  #record(shard: ShardState, key: string, record: ValueRecord | null, revision: number): void {
    if (this.#recentWrites.isTracking)
      this.#recentWrites.add(key.slice(recordPrefixLength), this.#store.appliedIndex + 1, this.#shards.timeMs)
    if (shard.historyUntilMs === 0) return
    if (shard.historyUntilMs > this.#shards.timeIn(shard)) {
      this.#runs.onWrite(shard, revision)
      return this.#history.record(shard.shard, key, record, revision)
    }
    // The retention period is over, because the shard has not been watched for a long time. The history would have a
    // gap at this write, so drop it.
    shard.historyUntilMs = 0
    this.#history.drop(shard.shard)
  }

  resolveExpiry(shard: ShardState, name: string, requested: WantedLifetime): StoredExpiry {
    if (typeof requested === 'number') return this.#shards.timeIn(shard) + downtimeFor(shard, name) + requested
    return requested && toLatin1(requested)
  }

  /** Returns a failure if the key cannot be attached to the command's lease, or null if it can or there is no lease. */
  attachRefusal(
    shard: ShardState,
    { lifetime: expiry }: CommandInBatch,
    before: ValueRecord | null,
  ): CommandResult | null {
    if (typeof expiry !== 'object') return null
    const id = toLatin1(expiry)
    return this.#leaseCapacityRefusal(shard, id, before?.expiry === id ? 0 : 1)
  }

  writesLeaseRefusal(shard: ShardState, writes: readonly KeyWrite[]): CommandResult | null {
    if (!writes.some(({ expiry }) => typeof expiry === 'object')) return null
    return this.transactionLeaseRefusal(shard, new Map(writes.map(({ name, expiry }) => [name, { lifetime: expiry }])))
  }

  /** Returns a failure if a transaction's keys cannot be attached to their leases, and otherwise null. */
  transactionLeaseRefusal(
    shard: ShardState,
    writes: ReadonlyMap<string, Pick<WrittenValue, 'lifetime'> | null>,
  ): CommandResult | null {
    /** The net number of keys that each lease would gain. */
    const addedKeys = new Map<string, number>()
    for (const written of writes.values()) {
      if (typeof written?.lifetime !== 'object') continue
      const id = toLatin1(written.lifetime)
      addedKeys.set(id, (addedKeys.get(id) ?? 0) + 1)
    }
    if (addedKeys.size === 0) return null
    for (const [key, written] of writes) {
      if (written?.lifetime === keepExpiry) continue
      const before = this.#values.get(key)?.expiry
      if (typeof before === 'string' && addedKeys.has(before)) addedKeys.set(before, addedKeys.get(before)! - 1)
    }
    for (const [id, count] of addedKeys) {
      const refusal = this.#leaseCapacityRefusal(shard, id, count)
      if (refusal !== null) return refusal
    }
    return null
  }

  /** Returns a failure if the lease is gone or cannot take `addedKeys` more keys, and otherwise null. */
  #leaseCapacityRefusal({ shard, revision }: ShardState, id: string, addedKeys: number): CommandResult | null {
    const lease = this.#expiries.lease(shard, id)
    if (lease === undefined) return { status: CommandStatus.leaseLost, version: 0, revision }
    const isFull = addedKeys > 0 && lease.count + addedKeys > maxLeaseKeys
    return isFull ? { status: CommandStatus.leaseFull, version: 0, revision } : null
  }
}
