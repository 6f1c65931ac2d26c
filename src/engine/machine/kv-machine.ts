/**
 * KvMachine is the state machine of one group. It applies batches of commands to the group's state, and serves reads.
 *
 * Invariants:
 * 1. It is deterministic. Results depend only on the log, never on a clock, randomness or iteration order.
 * 2. A request (session, sequence) takes effect at most once (sessions.ts). Its deduplication record is written to its
 *    shard in the same flush as its effect.
 * 3. A shard's revision increases by one for each command that changes the shard, however many keys it writes. It never
 *    decreases, even on deletes.
 * 4. A key's version is 1 on creation, and increases by one with each write.
 * 5. Commands are atomic. The total size of result bodies is limited per batch and per session. A command beyond that
 *    limit is not executed on any replica, and its client retries it.
 * 6. Log time is the highest timestamp of the applied entries, and never decreases. Each shard has its own time, which
 *    advances with log time (moves.ts).
 * 7. Expiry (expiry-index.ts) acts like a delete: of a single key, or of all of a lease's keys in one step.
 * 8. Neither a command nor an expiry touches a key that a transaction has locked (transactions/key-locks.ts).
 */

import { toLatin1 } from '../../base/bytes.js'
import { Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { isBarrierEntry, readBarrierEntry } from '../../kv/codec/barrier-entry.js'
import {
  type CommandInBatch,
  type CommandResult,
  CommandStatus,
  CommandType,
  LeaseAction,
  lockedVersion,
  readBatch,
  readLeaseAction,
} from '../../kv/codec/command.js'
import type { StoredExpiry, WantedLifetime } from '../../kv/codec/expiry.js'
import { maxLeaseKeys } from '../../kv/codec/expiry.js'
import { ExpiryKind, isExpired, isExpiryEntry, readExpiryEntry } from '../../kv/codec/expiry-entry.js'
import { decodeInteger, formatInteger, isInteger, parseInteger } from '../../kv/codec/integer.js'
import { isMoveEntry, type MovedRecord, type MovedShard, readMoveEntry } from '../../kv/codec/move-entry.js'
import { isRestoreEntry, readRestoreEntry } from '../../kv/codec/restore-entry.js'
import { isRetentionEntry, readRetentionEntry } from '../../kv/codec/retention-entry.js'
import { maxResultBytes, readTransaction, runTransaction, type WrittenValue } from '../../kv/codec/transaction.js'
import { accessOf, type KeyWrite, keepExpiry } from '../../kv/footprint.js'
import type { ChangedKeys } from '../storage/state/changed-keys.js'
import type { KeyedRecord, Slot, StateRecord } from '../storage/state/record-table.js'
import { isIndexKey, recordPrefixLength, type ShardSize, valueKeyOf } from '../storage/state/state-layout.js'
import type { StateStore } from '../storage/state/state-store.js'
import { Barriers } from './barriers.js'
import { ExpiryIndex } from './expiry-index.js'
import { Moves, movedResult } from './moves.js'
import { PageReader } from './page-reader.js'
import type { LeaseRecord } from './records/lease-record.js'
import { RecordType, shardKeyPrefix, shardPrefix, timeKey } from './records/records.js'
import type { SessionRecord } from './records/session-record.js'
import { OwnershipPhase, type ShardOwnership } from './records/shard-ownership.js'
import { TimeRecord } from './records/time-record.js'
import { maxTextBytes, ValueRecord } from './records/value-record.js'
import { Restoration } from './restoration.js'
import { retryResult, Sessions } from './sessions.js'
import { ShardCensus } from './shard-census.js'
import { incrementRevision, offsetOf, type ShardState, ShardStates } from './shard-states.js'
import { KeyLocks } from './transactions/key-locks.js'
import { RecentWrites } from './transactions/recent-writes.js'
import { Transactions } from './transactions/transactions.js'
import { Values } from './values.js'
import { History } from './watch/history.js'
import { WatchPolls } from './watch/watch-polls.js'

/** The default size of the watch history that a group retains for all its shards. */
export const defaultHistoryBytes = 8 * 1024 * 1024

export interface KvMachineOptions {
  /** The bytes of recent writes that are retained so that watchers can catch up. Default: 8 MiB. */
  readonly historyBytes?: number
  /**
   * A history block smaller than this is merged with the next one. Default: 16 KiB. Use less if flushes are frequent.
   */
  readonly historyJoinBytes?: number
}

/**
 * The limit for the result bodies of one batch, and for those that a session's record retains. A single body of the
 * maximum size is always allowed.
 */
const maxBodyBytes = 2 * maxResultBytes
const lockedResult: CommandResult = { status: CommandStatus.again, version: lockedVersion, revision: 0 }
const absentKey = { version: 0, revision: 0 }

export class KvMachine {
  readonly #store: StateStore
  readonly #shards: ShardStates
  readonly #values: Values
  readonly #sessions: Sessions
  /** The total size of the result bodies in the batch that is being applied. */
  #bodyBytes = 0
  /** Negative until it has been read from the store. */
  #timeMs = -1
  #savedTimeMs = -1
  /** The recent writes, in order. */
  readonly history: History
  /** The deadlines of expiring keys and leases. */
  readonly expiries: ExpiryIndex
  /** Detects lost keys. */
  readonly census: ShardCensus
  /** Serves range reads. */
  readonly pages: PageReader
  /** The watch polls that are waiting for new writes. */
  readonly watches: WatchPolls
  /** The group's side of backup barriers. */
  readonly barriers: Barriers
  /** Fills the group from a backup. */
  readonly restoration: Restoration
  /** Moves shards into and out of the group. */
  readonly moves: Moves
  /** The keys that prepared transactions have locked. */
  readonly locks: KeyLocks
  /** The writes that the validation of transactions must know of. */
  readonly recentWrites = new RecentWrites()
  /** The group's side of transactions over any keys. */
  readonly transactions: Transactions
  /** The number of commands and reads, over all shards, since this replica started. */
  operations = 0

  constructor(
    store: StateStore,
    { historyBytes = defaultHistoryBytes, historyJoinBytes = 16 * 1024 }: KvMachineOptions = {},
  ) {
    this.#store = store
    this.#shards = new ShardStates(store)
    const values = new Values(store)
    this.#values = values
    this.#sessions = new Sessions(store, (command, shard, session) => {
      const result = this.#execute(command, shard, session)
      if (result.body !== undefined) this.#bodyBytes += result.body.length
      return result
    })
    this.expiries = new ExpiryIndex(store)
    this.census = new ShardCensus(store, values, (shard) => this.serves(shard))
    this.pages = new PageReader(store, values)
    const revisionOf = (shard: number) => this.revisionOf(shard)
    const isServed = (shard: number) => isHeld(this.#shards.ownershipOf(shard))
    this.history = new History({ store, revisionOf, isServed, maxBytes: historyBytes, joinBytes: historyJoinBytes })
    this.watches = new WatchPolls({ history: this.history, revisionOf })
    this.barriers = new Barriers(store)
    const { expiries, history } = this
    this.restoration = new Restoration({ store, values, shards: this.#shards, expiries, history })
    const isRestoring = () => this.restoration.isOpen
    this.moves = new Moves({ store, values, shards: this.#shards, expiries, history, isRestoring })
    const serves = (shard: number) => this.serves(shard)
    this.locks = new KeyLocks({ store, expiries, serves })
    this.transactions = new Transactions({
      store,
      values,
      serves,
      revisionOf,
      locks: this.locks,
      recentWrites: this.recentWrites,
      timeIn: (shard) => this.#timeIn(this.#shards.get(shard)),
      leaseRefusal: (shard, writes) => this.#writesLeaseRefusal(this.#shards.get(shard), writes),
      write: (shard, writes) => this.#writeAll(this.#shards.get(shard), writes),
    })
  }

  /** Log time: the highest timestamp of the applied entries. */
  get timeMs(): number {
    if (this.#timeMs < 0)
      this.#timeMs = this.#savedTimeMs = (this.#store.get(timeKey) as TimeRecord | undefined)?.timeMs ?? 0
    return this.#timeMs
  }

  #advance(stampMs: number): number {
    if (stampMs > this.timeMs) this.#timeMs = stampMs
    return this.#timeMs
  }

  /**
   * Applies the data of one log entry, and returns one result per command, in order. Throws CorruptionError if the data
   * is malformed, in which case the group must stop.
   */
  apply(data: Uint8Array): CommandResult[] {
    if (isExpiryEntry(data)) return this.#expire(data)
    if (isRetentionEntry(data)) return this.#retainHistory(data)
    if (isBarrierEntry(data)) {
      const entry = readBarrierEntry(data)
      return [this.barriers.apply(entry, this.#store.appliedIndex + 1, this.#advance(entry.stampMs))]
    }
    if (isRestoreEntry(data)) {
      const entry = readRestoreEntry(data)
      this.recentWrites.clear()
      return [this.restoration.apply(entry, this.#advance(entry.stampMs))]
    }
    if (isMoveEntry(data)) {
      const entry = readMoveEntry(data)
      const wasServed = this.serves(entry.shard)
      const result = this.moves.apply(entry, this.#advance(entry.stampMs))
      if (wasServed !== this.serves(entry.shard)) {
        this.locks.invalidateShard(entry.shard)
        this.recentWrites.clear()
      }
      if (this.#shards.ownershipOf(entry.shard)?.phase === OwnershipPhase.leaving)
        this.watches.endShardPolls(entry.shard)
      return [result]
    }
    const batch = readBatch(data)
    const timeMs = this.#advance(batch.stampMs)
    const session = toLatin1(batch.session)
    this.#bodyBytes = 0
    this.operations += batch.commands.length
    return batch.commands.map((command) => {
      const shard = this.#shards.get(command.shard)
      shard.operations++
      const { ownership } = shard
      if (ownership === null) return this.#sessions.applyCommand(shard, batch, session, command, timeMs)
      if (ownership.phase !== OwnershipPhase.serving) return movedResult(ownership)
      return this.#sessions.applyCommand(shard, batch, session, command, timeMs + ownership.offsetMs)
    })
  }

  #expire(data: Uint8Array): CommandResult[] {
    const { stampMs, items } = readExpiryEntry(data)
    this.#advance(stampMs)
    for (const { kind, shard, sinceMs, ttlMs, id } of items) {
      if (!this.serves(shard)) continue
      const state = this.#shards.get(shard)
      const timeMs = this.#timeIn(state)
      const name = toLatin1(id)
      if (kind === ExpiryKind.session) this.#sessions.expire(state, name, sinceMs, ttlMs, timeMs)
      else if (!isExpired(sinceMs, ttlMs, timeMs)) continue
      else if (kind === ExpiryKind.lease) {
        const lease = this.expiries.lease(shard, name)
        if (lease?.sinceMs !== sinceMs || lease.ttlMs !== ttlMs) continue
        if (this.locks.findForLease(shard, name)) this.expiries.postpone(shard)
        else this.#endLease(state, name, lease)
      } else {
        const slot = this.#values.slot(name)
        if ((slot.record as ValueRecord | null)?.expiry !== sinceMs) continue
        if (this.locks.find([shard], accessOf([], [name]))) this.expiries.postpone(shard)
        else this.#delete(state, slot)
      }
    }
    return []
  }

  #retainHistory(data: Uint8Array): CommandResult[] {
    const { stampMs, untilMs, shards } = readRetentionEntry(data)
    this.#advance(stampMs)
    for (const shard of shards) {
      if (!this.serves(shard)) continue
      const state = this.#shards.get(shard)
      state.historyUntilMs = Math.max(state.historyUntilMs, untilMs + offsetOf(state))
      state.dirty = true
    }
    return []
  }

  /** Returns the log time until which a shard's history is retained. */
  historyUntilMs(shard: number): number {
    const state = this.#shards.get(shard)
    return state.historyUntilMs === 0 ? 0 : state.historyUntilMs - offsetOf(state)
  }

  /** The ownership of each shard that has been involved in a move, by shard. */
  get ownerships(): ReadonlyMap<number, ShardOwnership> {
    return this.#shards.ownerships
  }

  ownershipOf(shard: number): ShardOwnership | null {
    return this.#shards.ownershipOf(shard)
  }

  /**
   * Whether this group serves a shard according to its log. For a shard that never moved it returns true, and the
   * caller must check the initial placement.
   */
  serves(shard: number): boolean {
    return (this.#shards.ownershipOf(shard)?.phase ?? OwnershipPhase.serving) === OwnershipPhase.serving
  }

  /** Returns how far the shard's own time is ahead of log time. All expiry times in the shard use the shard's time. */
  offsetMs(shard: number): number {
    return offsetOf(this.#shards.get(shard))
  }

  #timeIn(shard: ShardState): number {
    return this.#timeMs + offsetOf(shard)
  }

  /** Counts a read towards the shard's load. */
  countRead(shard: number): void {
    this.operations++
    this.#shards.get(shard).operations++
  }

  /** Returns a shard's size, and its number of operations since this replica started serving it. */
  loadOf(shard: number): ShardSize & { readonly operations: number } {
    return { operations: this.#shards.get(shard).operations, ...this.#values.sizeOf(shard) }
  }

  /** Stores the shard's pending history and returns the shard's metadata, for a move. The history must be loaded. */
  exportShard(shard: number): MovedShard {
    const state = this.#shards.get(shard)
    const { revision, expiryWatermark, forgottenMs, historyUntilMs } = state
    const blocks = this.history.storePending(shard)
    return {
      revision,
      expiryWatermark: expiryWatermark,
      forgottenMs,
      historyUntilMs,
      timeMs: this.#timeIn(state),
      blocks,
    }
  }

  /** Starts tracking which records of a shard change. */
  trackShard(shard: number): ChangedKeys {
    return this.#store.trackChanges(shardKeyPrefix(shard))
  }

  /**
   * Returns the keys that changed since the previous call, except the shard's own record, which `exportShard` covers,
   * and its size, which the other group derives.
   */
  takeChanges(changed: ChangedKeys): string[] {
    return [...changed.take()].filter((key) => {
      const type = key.charCodeAt(recordPrefixLength - 1)
      return type !== RecordType.shard && type !== RecordType.size
    })
  }

  untrackShard(changed: ChangedKeys): void {
    this.#store.untrackChanges(changed)
  }

  /**
   * Yields a shard's records of type `firstType` and above, a page at a time. By default that is all but its own
   * record. For a value it yields the index entry, which `movedRecord` resolves.
   */
  records(shard: number, firstType: number = RecordType.value): AsyncGenerator<KeyedRecord, void> {
    return this.#store.records(shardPrefix(shard, firstType), shardPrefix(shard, RecordType.size))
  }

  /** Yields the keys of all of a shard's records, without the shard prefix. */
  async *keys(shard: number): AsyncGenerator<string, void> {
    const records = this.#store.records(shardPrefix(shard, RecordType.shard), shardPrefix(shard, RecordType.size), true)
    for await (const { key } of records) yield key.slice(shardKeyPrefix(shard).length)
  }

  /** Encodes a record in the transfer form, for another group. `key` is a store key, as returned by `takeChanges`. */
  movedRecord(key: string, known?: StateRecord): MovedRecord {
    const record = isIndexKey(key) ? this.#store.peek(valueKeyOf(key)) : (known ?? this.#store.peek(key))
    if (record === undefined && isIndexKey(key)) this.census.verifyValue(key)
    const name = key.slice(shardKeyPrefix(0).length)
    if (record === undefined || record instanceof Uint8Array) return [name, record ?? null]
    const writer = new Writer(record.sizeBytes)
    record.encode(writer)
    return [name, writer.view()]
  }

  #execute(command: CommandInBatch, shard: ShardState, session: SessionRecord): CommandResult {
    const { type, fence } = command
    if (this.restoration.isOpen) return retryResult
    if (type === CommandType.step) return this.transactions.apply(shard.shard, command.value!)
    if (this.locks.findForCommand(command) !== undefined) return lockedResult
    if (fence !== undefined) {
      const { version, revision } = this.read(fence.key) ?? absentKey
      if (revision !== fence.revision) return { status: CommandStatus.fenced, version, revision }
    }
    if (type === CommandType.transaction) return this.#transact(shard, command, session)
    if (type === CommandType.lease) return this.#executeLeaseCommand(shard, command)
    const slot = this.#values.slot(command.keyText)
    const before = slot.record as ValueRecord | null
    const version = before?.version ?? 0
    const revision = before?.revision ?? 0
    if (
      (command.ifVersion !== undefined && command.ifVersion !== version) ||
      (command.ifRevision !== undefined && command.ifRevision !== revision)
    ) {
      return { status: CommandStatus.conditionFailed, version, revision }
    }
    switch (type) {
      case CommandType.put: {
        const { lifetime: expiry } = command
        const refusal = this.#attachRefusal(shard, command, before)
        if (refusal !== null) return refusal
        const nextRevision = incrementRevision(shard)
        const value = command.valueBytes <= maxTextBytes ? command.valueText : command.value!
        this.#write(
          shard,
          slot,
          new ValueRecord(version + 1, nextRevision, value, this.#resolveExpiry(shard, expiry)),
          nextRevision,
        )
        return { status: CommandStatus.ok, version: version + 1, revision: nextRevision }
      }
      case CommandType.delete:
        if (before === null) return { status: CommandStatus.absent, version: 0, revision: shard.revision }
        return this.#delete(shard, slot)
      case CommandType.increment: {
        const current = before === null ? 0n : parseInteger(before.value)
        if (current === null) return { status: CommandStatus.notANumber, version, revision }
        const sum = current + decodeInteger(command.value!)
        if (!isInteger(sum)) return { status: CommandStatus.outOfRange, version, revision }
        const refusal = before === null ? this.#attachRefusal(shard, command, before) : null
        if (refusal !== null) return refusal
        const body = formatInteger(sum)
        const expiry = before === null ? this.#resolveExpiry(shard, command.lifetime) : before.expiry
        const nextRevision = incrementRevision(shard)
        this.#write(shard, slot, new ValueRecord(version + 1, nextRevision, body, expiry), nextRevision)
        return { status: CommandStatus.ok, version: version + 1, revision: nextRevision, body }
      }
      default:
        return type satisfies never
    }
  }

  /** Returns a failure if the key cannot be attached to the command's lease, or null if it can or there is no lease. */
  #attachRefusal(
    shard: ShardState,
    { lifetime: expiry }: CommandInBatch,
    before: ValueRecord | null,
  ): CommandResult | null {
    if (typeof expiry !== 'object') return null
    const id = toLatin1(expiry)
    return this.#leaseCapacityRefusal(shard, id, before?.expiry === id ? 0 : 1)
  }

  /** Returns a failure if the lease is gone or cannot take `addedKeys` more keys, and otherwise null. */
  #leaseCapacityRefusal({ shard, revision }: ShardState, id: string, addedKeys: number): CommandResult | null {
    const lease = this.expiries.lease(shard, id)
    if (lease === undefined) return { status: CommandStatus.leaseLost, version: 0, revision }
    const isFull = addedKeys > 0 && lease.count + addedKeys > maxLeaseKeys
    return isFull ? { status: CommandStatus.leaseFull, version: 0, revision } : null
  }

  #transact(shard: ShardState, { value }: CommandInBatch, session: SessionRecord): CommandResult {
    const read = (key: string) => this.#values.get(key)
    const outcome = runTransaction(readTransaction(value!), { revision: shard.revision, read })
    if (outcome === null) return { status: CommandStatus.tooLarge, version: 0, revision: 0 }
    const { writes, body } = outcome
    const bytes = body?.length ?? 0
    if (this.#bodyBytes > 0 && this.#bodyBytes + bytes > maxBodyBytes) return retryResult
    if (writes.size === 0) return { status: CommandStatus.ok, version: 0, revision: shard.revision, body }
    if (session.bodyBytes > 0 && session.bodyBytes + bytes > maxBodyBytes) return retryResult
    const refusal = this.#transactionLeaseRefusal(shard, writes)
    if (refusal !== null) return refusal
    const revision = incrementRevision(shard)
    for (const [key, stored] of writes) {
      const record =
        stored && new ValueRecord(stored.version, revision, stored.value, this.#resolveExpiry(shard, stored.lifetime))
      this.#write(shard, this.#values.slot(key), record, revision)
    }
    return { status: CommandStatus.ok, version: 0, revision, body }
  }

  /** Applies the writes of a committed transaction under one revision. Deleting an absent key changes nothing. */
  #writeAll(shard: ShardState, writes: readonly KeyWrite[]): void {
    let revision = 0
    for (const { name, value, expiry } of writes) {
      const slot = this.#values.slot(name)
      const before = slot.record as ValueRecord | null
      if (value === null && before === null) continue
      revision ||= incrementRevision(shard)
      const stored = expiry === keepExpiry ? before?.expiry : this.#resolveExpiry(shard, expiry)
      this.#write(shard, slot, value && new ValueRecord((before?.version ?? 0) + 1, revision, value, stored), revision)
    }
  }

  #writesLeaseRefusal(shard: ShardState, writes: readonly KeyWrite[]): CommandResult | null {
    if (!writes.some(({ expiry }) => typeof expiry === 'object')) return null
    const changed = writes.flatMap(({ name, expiry }) =>
      expiry === keepExpiry ? [] : [[name, { lifetime: expiry }] as const],
    )
    return this.#transactionLeaseRefusal(shard, new Map(changed))
  }

  #delete(shard: ShardState, slot: Slot): CommandResult {
    const revision = incrementRevision(shard)
    this.#write(shard, slot, null, revision)
    return { status: CommandStatus.ok, version: 0, revision }
  }

  #resolveExpiry(shard: ShardState, requested: WantedLifetime): StoredExpiry {
    return typeof requested === 'number' ? this.#timeIn(shard) + requested : requested && toLatin1(requested)
  }

  /** Returns a failure if a transaction's keys cannot be attached to their leases, and otherwise null. */
  #transactionLeaseRefusal(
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
    for (const key of writes.keys()) {
      const before = this.#values.get(key)?.expiry
      if (typeof before === 'string' && addedKeys.has(before)) addedKeys.set(before, addedKeys.get(before)! - 1)
    }
    for (const [id, count] of addedKeys) {
      const refusal = this.#leaseCapacityRefusal(shard, id, count)
      if (refusal !== null) return refusal
    }
    return null
  }

  #executeLeaseCommand(shard: ShardState, command: CommandInBatch): CommandResult {
    const { action, ttlMs } = readLeaseAction(command.value!)
    const id = toLatin1(command.key)
    const done: CommandResult = { status: CommandStatus.ok, version: 0, revision: shard.revision }
    const lost: CommandResult = { ...done, status: CommandStatus.leaseLost }
    switch (action) {
      case LeaseAction.grant:
        this.expiries.grant(shard.shard, id, ttlMs, this.#timeIn(shard))
        return done
      case LeaseAction.renew:
        return this.expiries.renew(shard.shard, id, this.#timeIn(shard)) ? done : lost
      case LeaseAction.revoke: {
        const lease = this.expiries.lease(shard.shard, id)
        return lease === undefined ? lost : this.#endLease(shard, id, lease)
      }
      default:
        return action satisfies never
    }
  }

  /** Ends a lease and deletes all its keys at one revision. */
  #endLease(shard: ShardState, id: string, lease: LeaseRecord): CommandResult {
    this.expiries.removeLease(shard.shard, id, lease)
    const revision = lease.count === 0 ? shard.revision : incrementRevision(shard)
    for (const key of lease.keys) {
      const slot = this.#values.slot(key)
      this.#values.put(shard.shard, slot, null)
      this.#record(shard, slot.key, null, revision)
    }
    return { status: CommandStatus.ok, version: 0, revision }
  }

  #write(shard: ShardState, slot: Slot, record: ValueRecord | null, revision: number): void {
    const before = (slot.record as ValueRecord | null)?.expiry
    const after = record?.expiry
    if (before !== after) this.expiries.updateKey(shard.shard, slot.key.slice(recordPrefixLength), before, after)
    this.#values.put(shard.shard, slot, record)
    this.#record(shard, slot.key, record, revision)
  }

  /** Adds a write of a user's key to the recent writes and to the shard's history, if they are kept. */
  #record(shard: ShardState, key: string, record: ValueRecord | null, revision: number): void {
    if (this.recentWrites.isTracking)
      this.recentWrites.add(key.slice(recordPrefixLength), this.#store.appliedIndex + 1, this.#timeMs)
    if (shard.historyUntilMs === 0) return
    if (shard.historyUntilMs > this.#timeIn(shard)) return this.history.record(shard.shard, key, record, revision)
    // The retention period is over, because the shard has not been watched for a long time. The history would have a
    // gap at this write, so drop it.
    shard.historyUntilMs = 0
    this.history.drop(shard.shard)
  }

  /** Drops all cached state after a snapshot has been installed. */
  invalidate(): void {
    this.#shards.invalidate()
    this.#values.invalidate()
    this.pages.invalidate()
    this.#sessions.invalidate()
    this.barriers.invalidate()
    this.restoration.invalidate()
    this.#timeMs = this.#savedTimeMs = -1
    this.history.invalidate()
    this.expiries.invalidate()
    this.locks.invalidate()
    this.recentWrites.clear()
    this.watches.end('stopped')
    this.moves.end()
  }

  /** Returns a shard's revision: the number of commands that have changed it. */
  revisionOf(shard: number): number {
    return this.#shards.get(shard).revision
  }

  /** Writes the values that change with every command to the store. Call it right before a flush. */
  saveShards(): void {
    this.history.save()
    this.#shards.save()
    this.#values.save()
    if (this.#savedTimeMs === this.#timeMs) return
    this.#savedTimeMs = this.#timeMs
    this.#store.set(timeKey, new TimeRecord(this.#timeMs))
  }

  /** Reads a key. The caller must have checked that the group serves the key's shard. */
  read(key: Uint8Array): ValueRecord | undefined {
    return this.#values.get(toLatin1(key))
  }

  /** Reads a key into the cache, so that a write of it that follows need not read the database again. */
  prefetch(name: string): void {
    this.#values.slot(name)
  }

  /** Returns the group's log time at which a key expires: Infinity if it never does, undefined if it is absent. */
  expiresAtMs(shard: number, key: Uint8Array): number | undefined {
    const record = this.read(key)
    if (record === undefined) return undefined
    const { expiry = Number.POSITIVE_INFINITY } = record
    const offsetMs = this.offsetMs(shard)
    if (typeof expiry === 'number') return expiry - offsetMs
    const lease = this.expiries.lease(shard, expiry)
    if (lease === undefined) throw new CorruptionError(`Shard ${shard} has lost a lease to which a key is attached`)
    return lease.sinceMs + lease.ttlMs - offsetMs
  }

  /** Yields a shard's session records, a page at a time. Records that are in memory reflect later changes. */
  sessions(shard: number): AsyncGenerator<KeyedRecord, void> {
    return this.#store.records(shardPrefix(shard, RecordType.session), shardPrefix(shard, RecordType.session + 1))
  }
}

/** Whether the group serves a shard, or still holds it until its move is decided. */
function isHeld(ownership: ShardOwnership | null): boolean {
  return ownership === null || ownership.phase === OwnershipPhase.serving || ownership.phase === OwnershipPhase.leaving
}
