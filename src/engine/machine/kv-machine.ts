/**
 * KvMachine: the state machine of one group: applies batches of commands to the group's state, and reads it.
 *
 * Invariants:
 * 1. Deterministic: the result depends on the log alone; no clock, chance or iteration order comes in.
 * 2. A request (session, sequence) takes effect at most once (sessions.ts): its completion record is written in its
 *    shard, in the same flush as the effect.
 * 3. A shard's revision rises by one with each command that changes it, however much that writes, and never goes back,
 *    deletes included.
 * 4. A key's version is 1 when it is created and rises by one with each write.
 * 5. A command has its whole effect or none. What the bodies of results hold is bounded, for a batch and for a session:
 *    beyond that a command is done by nobody and asked again.
 * 6. Log time is the highest stamp of the entries applied; it never goes back. Each shard has a time of its own, which
 *    goes on with it (moves.ts).
 * 7. What ends by itself (expiry-index.ts) ends as if it was deleted: a key by itself, a lease with all its keys in one
 *    step.
 */
import { toLatin1 } from '../../base/bytes.js'
import { Writer } from '../../base/codec.js'
import { isCutEntry, readCutEntry } from '../kv/codec/barrier-entry.js'
import {
  type CommandInBatch,
  type CommandResult,
  CommandStatus,
  CommandType,
  LeaseAction,
  readBatch,
  readLeaseAction,
} from '../kv/codec/command.js'
import type { Lifetime, WantedLifetime } from '../kv/codec/expiry.js'
import { maxLeaseKeys } from '../kv/codec/expiry.js'
import { ExpiryKind, isExpiryEntry, isOver, readExpiryEntry } from '../kv/codec/expiry-entry.js'
import { decodeInteger, formatInteger, isInteger, parseInteger } from '../kv/codec/integer.js'
import { isMoveEntry, type MovedRecord, type MovedShard, readMoveEntry } from '../kv/codec/move-entry.js'
import { isRestoreEntry, readRestoreEntry } from '../kv/codec/restore-entry.js'
import { isKeepEntry, readKeepEntry } from '../kv/codec/retention-entry.js'
import { maxResultBytes, readTransaction, runTransaction } from '../kv/codec/transaction.js'
import type { ChangedKeys } from '../storage/state/changed-keys.js'
import type { KeyedRecord, Slot } from '../storage/state/record-table.js'
import type { StateStore } from '../storage/state/state-store.js'
import { Cuts } from './barriers.js'
import { Lifetimes } from './expiry-index.js'
import { Moves, movedResult } from './moves.js'
import { PageReader } from './page-reader.js'
import type { LeaseRecord } from './records/lease-record.js'
import { RecordType, shardKeys, shardPrefix, timeKey } from './records/records.js'
import type { SessionRecord } from './records/session-record.js'
import { type Place, PlacePhase } from './records/shard-ownership.js'
import { TimeRecord } from './records/time-record.js'
import { maxTextBytes, ValueRecord } from './records/value-record.js'
import { Restoration } from './restoration.js'
import { askAgain, Sessions } from './sessions.js'
import { offsetOf, raiseRevision, type ShardState, ShardStates } from './shard-states.js'
import { History } from './watch/history.js'
import { WatchPolls } from './watch/watch-polls.js'

/** What a group keeps of the history of its shards. */
export const defaultHistoryBytes = 8 * 1024 * 1024

export interface KvMachineOptions {
  /** Bytes of the latest writes that are kept for watchers to catch up with. Default 8 MiB. */
  readonly historyBytes?: number
  /**
   * Parts of the history smaller than this are joined with what comes next. Default 16 KiB; less where flushes are
   * many.
   */
  readonly historyJoinBytes?: number
}

/**
 * Bytes of bodies in the results of one batch, and of those that a session's record keeps; a single one may always be
 * as large as it may.
 */
const maxBodyBytes = 2 * maxResultBytes
const nothing = { version: 0, revision: 0 }
/** Where a user's key begins in that of its record. */
const valueKeyAt = shardPrefix(0, RecordType.value).length

export class KvMachine {
  readonly #store: StateStore
  readonly #shards: ShardStates
  readonly #sessions: Sessions
  /** Of the batch that is being applied: bytes of the results' bodies. */
  #bodyBytes = 0
  /** Negative while only the store knows. */
  #timeMs = -1
  #savedTimeMs = -1
  /** The latest writes, in their order. */
  readonly history: History
  /** What ends by itself. */
  readonly lifetimes: Lifetimes
  /** Reads the keys in their order. */
  readonly pages: PageReader
  /** Those who wait for the next ones. */
  readonly watches: WatchPolls
  /** The group's part in one moment of all groups. */
  readonly cuts: Cuts
  /** How the group gets its first keys from a backup. */
  readonly restoration: Restoration
  /** How shards come and go. */
  readonly moves: Moves

  constructor(
    store: StateStore,
    { historyBytes = defaultHistoryBytes, historyJoinBytes = 16 * 1024 }: KvMachineOptions = {},
  ) {
    this.#store = store
    this.#shards = new ShardStates(store)
    this.#sessions = new Sessions(store, (command, shard, session) => {
      const result = this.#execute(command, shard, session)
      if (result.body !== undefined) this.#bodyBytes += result.body.length
      return result
    })
    this.lifetimes = new Lifetimes(store)
    this.pages = new PageReader(store, this.#shards)
    const revisionOf = (shard: number) => this.revisionOf(shard)
    const isServed = (shard: number) => isHeld(this.#shards.placeOf(shard))
    this.history = new History({ store, revisionOf, isServed, maxBytes: historyBytes, joinBytes: historyJoinBytes })
    this.watches = new WatchPolls({ history: this.history, revisionOf })
    this.cuts = new Cuts(store)
    const { lifetimes, history } = this
    this.restoration = new Restoration({ store, shards: this.#shards, lifetimes, history })
    const isRestoring = () => this.restoration.isOpen
    this.moves = new Moves({ store, shards: this.#shards, lifetimes, history, isRestoring })
  }

  /** Log time: the highest stamp of the entries that were applied. */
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
   * Applies one log entry's data and returns a result for each of its commands, in order. Throws CorruptionError when
   * it is malformed: the group must stop.
   */
  apply(data: Uint8Array): CommandResult[] {
    if (isExpiryEntry(data)) return this.#expire(data)
    if (isKeepEntry(data)) return this.#keepHistory(data)
    if (isCutEntry(data)) {
      const entry = readCutEntry(data)
      return [this.cuts.apply(entry, this.#store.appliedIndex + 1, this.#advance(entry.stampMs))]
    }
    if (isRestoreEntry(data)) {
      const entry = readRestoreEntry(data)
      return [this.restoration.apply(entry, this.#advance(entry.stampMs))]
    }
    if (isMoveEntry(data)) {
      const entry = readMoveEntry(data)
      const result = this.moves.apply(entry, this.#advance(entry.stampMs))
      if (this.#shards.placeOf(entry.shard)?.phase === PlacePhase.leaving) this.watches.expel(entry.shard)
      return [result]
    }
    const batch = readBatch(data)
    const timeMs = this.#advance(batch.stampMs)
    const session = toLatin1(batch.session)
    this.#bodyBytes = 0
    return batch.commands.map((command) => {
      const shard = this.#shards.get(command.shard)
      shard.operations++
      const { place } = shard
      if (place === null) return this.#sessions.answer(shard, batch, session, command, timeMs)
      if (place.phase !== PlacePhase.serving) return movedResult(place)
      return this.#sessions.answer(shard, batch, session, command, timeMs + place.offsetMs)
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
      else if (!isOver(sinceMs, ttlMs, timeMs)) continue
      else if (kind === ExpiryKind.lease) {
        const lease = this.lifetimes.lease(shard, name)
        if (lease?.sinceMs === sinceMs && lease.ttlMs === ttlMs) this.#endLease(state, name, lease)
      } else {
        const slot = this.#store.slot(shardPrefix(shard, RecordType.value) + name)
        if ((slot.record as ValueRecord | null)?.lifetime === sinceMs) this.#delete(state, slot)
      }
    }
    return []
  }

  #keepHistory(data: Uint8Array): CommandResult[] {
    const { stampMs, untilMs, shards } = readKeepEntry(data)
    this.#advance(stampMs)
    for (const shard of shards) {
      if (!this.serves(shard)) continue
      const state = this.#shards.get(shard)
      state.historyUntilMs = Math.max(state.historyUntilMs, untilMs + offsetOf(state))
      state.dirty = true
    }
    return []
  }

  /** The log time until which a shard's history is kept. */
  historyUntilMs(shard: number): number {
    const state = this.#shards.get(shard)
    return state.historyUntilMs === 0 ? 0 : state.historyUntilMs - offsetOf(state)
  }

  /** By shard: those that are not where they were at first. */
  get places(): ReadonlyMap<number, Place> {
    return this.#shards.places
  }

  placeOf(shard: number): Place | null {
    return this.#shards.placeOf(shard)
  }

  /** Whether this group has a shard, as far as its log says; of one that was never moved that is for others to know. */
  serves(shard: number): boolean {
    return (this.#shards.placeOf(shard)?.phase ?? PlacePhase.serving) === PlacePhase.serving
  }

  /** What the shard's own time, which all lifetimes in it are told in, is ahead of log time. */
  offsetMs(shard: number): number {
    return offsetOf(this.#shards.get(shard))
  }

  #timeIn(shard: ShardState): number {
    return this.#timeMs + offsetOf(shard)
  }

  /** Somebody reads in a shard. */
  countRead(shard: number): void {
    this.#shards.get(shard).operations++
  }

  /** How much a shard is asked, counted from when this replica began to, and about what it takes on the disk. */
  async loadOf(shard: number): Promise<{ readonly operations: number; readonly bytes: number }> {
    const { operations } = this.#shards.get(shard)
    return { operations, bytes: await this.#store.storedBytes(shardPrefix(shard, 0), shardPrefix(shard, 0xff)) }
  }

  /** A shard as a whole, its history stored to the last event. The history must be loaded. */
  settle(shard: number): MovedShard {
    const state = this.#shards.get(shard)
    const { revision, horizon, forgottenMs, historyUntilMs } = state
    const blocks = this.history.settle(shard)
    return { revision, horizon, forgottenMs, historyUntilMs, timeMs: this.#timeIn(state), blocks }
  }

  /** Notes which records of a shard are changed from now on. */
  watchShard(shard: number): ChangedKeys {
    return this.#store.watch(shardKeys(shard))
  }

  /** The records that were changed since this was last asked; that of the shard as a whole is told by `settle`. */
  takeChanges(changed: ChangedKeys): string[] {
    return [...changed.take()].filter((key) => key.charCodeAt(valueKeyAt - 1) !== RecordType.shard)
  }

  unwatchShard(changed: ChangedKeys): void {
    this.#store.unwatch(changed)
  }

  /** All that is stored of a shard but for its own record, from a type of records on, read a page at a time. */
  records(shard: number, firstType: number = RecordType.value): AsyncGenerator<KeyedRecord, void> {
    return this.#store.records(shardPrefix(shard, firstType), shardPrefix(shard, 0xff))
  }

  /** The keys of all that is stored of a shard. */
  async *keys(shard: number): AsyncGenerator<string, void> {
    const records = this.#store.records(shardPrefix(shard, RecordType.shard), shardPrefix(shard, 0xff), true)
    for await (const { key } of records) yield key.slice(shardKeys(shard).length)
  }

  /** Some of a shard's records, by the keys that `watchShard` gives, as they are sent to another group. */
  movedRecord(key: string, record = this.#store.slot(key).record): MovedRecord {
    const writer = new Writer(256)
    record?.encode(writer)
    return [key.slice(shardKeys(0).length), record && writer.finish()]
  }

  #execute(command: CommandInBatch, shard: ShardState, session: SessionRecord): CommandResult {
    const { type, fence } = command
    if (this.restoration.isOpen) return askAgain
    if (fence !== undefined) {
      const { version, revision } = this.read(command.shard, fence.key) ?? nothing
      if (revision !== fence.revision) return { status: CommandStatus.fenced, version, revision }
    }
    if (type === CommandType.transaction) return this.#transact(shard, command, session)
    if (type === CommandType.lease) return this.#doLease(shard, command)
    const slot = this.#store.slot(shardPrefix(command.shard, RecordType.value) + command.keyText)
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
        const { lifetime } = command
        const refusal = this.#lifetimeRefusal(shard, command, before)
        if (refusal !== null) return refusal
        const raised = raiseRevision(shard)
        const value = command.valueBytes <= maxTextBytes ? command.valueText : command.value!
        this.#write(shard, slot, new ValueRecord(version + 1, raised, value, this.#lifetimeOf(shard, lifetime)), raised)
        return { status: CommandStatus.ok, version: version + 1, revision: raised }
      }
      case CommandType.delete:
        if (before === null) return { status: CommandStatus.absent, version: 0, revision: shard.revision }
        return this.#delete(shard, slot)
      case CommandType.increment: {
        const present = before === null ? 0n : parseInteger(before.value)
        if (present === null) return { status: CommandStatus.notANumber, version, revision }
        const sum = present + decodeInteger(command.value!)
        if (!isInteger(sum)) return { status: CommandStatus.outOfRange, version, revision }
        const refusal = before === null ? this.#lifetimeRefusal(shard, command, before) : null
        if (refusal !== null) return refusal
        const body = formatInteger(sum)
        const lifetime = before === null ? this.#lifetimeOf(shard, command.lifetime) : before.lifetime
        const raised = raiseRevision(shard)
        this.#write(shard, slot, new ValueRecord(version + 1, raised, body, lifetime), raised)
        return { status: CommandStatus.ok, version: version + 1, revision: raised, body }
      }
      default:
        return type satisfies never
    }
  }

  /** Why a key cannot last with the lease that a command names; null when it can, or names none. */
  #lifetimeRefusal(shard: ShardState, { lifetime }: CommandInBatch, before: ValueRecord | null): CommandResult | null {
    if (typeof lifetime !== 'object') return null
    const id = toLatin1(lifetime)
    return this.#refusalOf(shard, id, before?.lifetime === id ? 0 : 1)
  }

  /** Why a lease cannot have so many keys more; null when it can. */
  #refusalOf({ shard, revision }: ShardState, id: string, more: number): CommandResult | null {
    const lease = this.lifetimes.lease(shard, id)
    if (lease === undefined) return { status: CommandStatus.leaseLost, version: 0, revision }
    const isFull = more > 0 && lease.count + more > maxLeaseKeys
    return isFull ? { status: CommandStatus.leaseFull, version: 0, revision } : null
  }

  #transact(shard: ShardState, { shard: number, value }: CommandInBatch, session: SessionRecord): CommandResult {
    const prefix = shardPrefix(number, RecordType.value)
    const read = (key: string) => this.#store.get(prefix + key) as ValueRecord | undefined
    const outcome = runTransaction(readTransaction(value!), { revision: shard.revision, read })
    if (outcome === null) return { status: CommandStatus.tooLarge, version: 0, revision: 0 }
    const { writes, body } = outcome
    const bytes = body?.length ?? 0
    if (this.#bodyBytes > 0 && this.#bodyBytes + bytes > maxBodyBytes) return askAgain
    if (writes.size === 0) return { status: CommandStatus.ok, version: 0, revision: shard.revision, body }
    if (session.bodyBytes > 0 && session.bodyBytes + bytes > maxBodyBytes) return askAgain
    const refusal = this.#leaseRefusal(shard, writes)
    if (refusal !== null) return refusal
    const revision = raiseRevision(shard)
    for (const [key, stored] of writes) {
      const record =
        stored && new ValueRecord(stored.version, revision, stored.value, this.#lifetimeOf(shard, stored.lifetime))
      this.#write(shard, this.#store.slot(prefix + key), record, revision)
    }
    return { status: CommandStatus.ok, version: 0, revision, body }
  }

  #delete(shard: ShardState, slot: Slot): CommandResult {
    const revision = raiseRevision(shard)
    this.#write(shard, slot, null, revision)
    return { status: CommandStatus.ok, version: 0, revision }
  }

  #lifetimeOf(shard: ShardState, wanted: WantedLifetime): Lifetime {
    return typeof wanted === 'number' ? this.#timeIn(shard) + wanted : wanted && toLatin1(wanted)
  }

  /** Why keys cannot be written with the leases that they are to last with; null when they can. */
  #leaseRefusal(
    shard: ShardState,
    writes: ReadonlyMap<string, { readonly lifetime: WantedLifetime } | null>,
  ): CommandResult | null {
    /** By lease: how many keys more it would have. */
    const more = new Map<string, number>()
    for (const written of writes.values()) {
      if (typeof written?.lifetime !== 'object') continue
      const id = toLatin1(written.lifetime)
      more.set(id, (more.get(id) ?? 0) + 1)
    }
    if (more.size === 0) return null
    const prefix = shardPrefix(shard.shard, RecordType.value)
    for (const key of writes.keys()) {
      const before = (this.#store.get(prefix + key) as ValueRecord | undefined)?.lifetime
      if (typeof before === 'string' && more.has(before)) more.set(before, more.get(before)! - 1)
    }
    for (const [id, count] of more) {
      const refusal = this.#refusalOf(shard, id, count)
      if (refusal !== null) return refusal
    }
    return null
  }

  #doLease(shard: ShardState, command: CommandInBatch): CommandResult {
    const { action, ttlMs } = readLeaseAction(command.value!)
    const id = toLatin1(command.key)
    const done: CommandResult = { status: CommandStatus.ok, version: 0, revision: shard.revision }
    const lost: CommandResult = { ...done, status: CommandStatus.leaseLost }
    switch (action) {
      case LeaseAction.grant:
        this.lifetimes.grant(shard.shard, id, ttlMs, this.#timeIn(shard))
        return done
      case LeaseAction.renew:
        return this.lifetimes.renew(shard.shard, id, this.#timeIn(shard)) ? done : lost
      case LeaseAction.revoke: {
        const lease = this.lifetimes.lease(shard.shard, id)
        return lease === undefined ? lost : this.#endLease(shard, id, lease)
      }
      default:
        return action satisfies never
    }
  }

  /** All keys of a lease go at one revision. */
  #endLease(shard: ShardState, id: string, lease: LeaseRecord): CommandResult {
    this.lifetimes.end(shard.shard, id, lease)
    const revision = lease.count === 0 ? shard.revision : raiseRevision(shard)
    const prefix = shardPrefix(shard.shard, RecordType.value)
    for (const key of lease.keys) {
      this.#store.set(prefix + key, null)
      this.#record(shard, prefix + key, null, revision)
    }
    return { status: CommandStatus.ok, version: 0, revision }
  }

  #write(shard: ShardState, slot: Slot, record: ValueRecord | null, revision: number): void {
    if (slot.record === null && record !== null) shard.created.add(slot.key.slice(valueKeyAt))
    const before = (slot.record as ValueRecord | null)?.lifetime
    const after = record?.lifetime
    if (before !== after) this.lifetimes.change(shard.shard, slot.key.slice(valueKeyAt), before, after)
    this.#store.put(slot, record)
    this.#record(shard, slot.key, record, revision)
  }

  /** Every effective write of a user's key is an event of the shard's history too, where one is kept. */
  #record(shard: ShardState, key: string, record: ValueRecord | null, revision: number): void {
    if (shard.historyUntilMs === 0) return
    if (shard.historyUntilMs > this.#timeIn(shard)) return this.history.record(shard.shard, key, record, revision)
    // Nobody has watched the shard for long. What its history has is of no use without this write.
    shard.historyUntilMs = 0
    this.history.drop(shard.shard)
  }

  /** The store holds another state now: a snapshot was installed. */
  forget(): void {
    this.#shards.forget()
    this.#sessions.forget()
    this.cuts.forget()
    this.restoration.forget()
    this.#timeMs = this.#savedTimeMs = -1
    this.history.forget()
    this.lifetimes.forget()
    this.watches.end('stopped')
    this.moves.end()
  }

  /** How many effective transactions a shard has seen. */
  revisionOf(shard: number): number {
    return this.#shards.get(shard).revision
  }

  /** Puts what changes with every write into the store: called right before a flush. */
  saveShards(): void {
    this.history.save()
    this.#shards.save()
    if (this.#savedTimeMs === this.#timeMs) return
    this.#savedTimeMs = this.#timeMs
    this.#store.set(timeKey, new TimeRecord(this.#timeMs))
  }

  read(shard: number, key: Uint8Array): ValueRecord | undefined {
    return this.#store.get(shardPrefix(shard, RecordType.value) + toLatin1(key)) as ValueRecord | undefined
  }

  /** The group's log time until which a key lasts, Infinity for ever; undefined when it is absent. */
  lastsUntilMs(shard: number, key: Uint8Array): number | undefined {
    const record = this.read(shard, key)
    if (record === undefined) return undefined
    const { lifetime = Number.POSITIVE_INFINITY } = record
    const offsetMs = this.offsetMs(shard)
    if (typeof lifetime === 'number') return lifetime - offsetMs
    const { sinceMs, ttlMs } = this.lifetimes.lease(shard, lifetime)!
    return sinceMs + ttlMs - offsetMs
  }

  /** The sessions that a shard remembers, read a page at a time; records that are in memory show later changes. */
  sessions(shard: number): AsyncGenerator<KeyedRecord, void> {
    return this.#store.records(shardPrefix(shard, RecordType.session), shardPrefix(shard, RecordType.session + 1))
  }
}

/** Whether the group has a shard, or had it until its move is decided. */
function isHeld(place: Place | null): boolean {
  return place === null || place.phase === PlacePhase.serving || place.phase === PlacePhase.leaving
}
