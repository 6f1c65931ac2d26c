/**
 * KvMachine is the state machine of one group. It hands each log entry to the part that applies it (commands.ts for a
 * batch of commands), and serves reads.
 *
 * Invariants:
 * 1. It is deterministic. Results depend only on the log, never on a clock, randomness or iteration order.
 * 2. A request (session, sequence) takes effect at most once (sessions.ts). Its deduplication record is written to its
 *    shard in the same flush as its effect.
 * 3. Expiry (expiry-index.ts) acts like a delete: of a single key, or of all of a lease's keys in one step.
 * 4. Neither a command nor an expiry touches a key that a transaction has locked (transactions/key-locks.ts).
 * 5. A flush holds only whole entries.
 */

import { toLatin1 } from '../../base/bytes.js'
import { isBarrierEntry, readBarrierEntry } from '../../protocol/entries/barrier-entry.js'
import { type CommandResult, readBatch } from '../../protocol/entries/command.js'
import { isDowntimeEntry, readDowntimeEntry } from '../../protocol/entries/downtime-entry.js'
import { ExpiryKind, isExpired, isExpiryEntry, readExpiryEntry } from '../../protocol/entries/expiry-entry.js'
import {
  isReleaseEntry,
  isRetentionEntry,
  isRunEntry,
  readReleaseEntry,
  readRetentionEntry,
  readRunEntry,
} from '../../protocol/entries/history-entries.js'
import { isMoveEntry, MoveAction, readMoveEntry } from '../../protocol/entries/move-entry.js'
import { isRestoreEntry, readRestoreEntry } from '../../protocol/entries/restore-entry.js'
import { accessOf } from '../../protocol/keys/footprint.js'
import { isPinEntry, readPinStep } from '../../protocol/messages/pin-protocol.js'
import { invariant } from '../../raft/invariant.js'
import type { KeyedRecord } from '../storage/state/record-table.js'
import { type ShardSize, valuePrefix } from '../storage/state/state-layout.js'
import type { StateStore } from '../storage/state/state-store.js'
import { ArchiveReader } from './archive-reader.js'
import { Barriers } from './barriers.js'
import { Commands } from './commands.js'
import { ExpiryIndex } from './expiry-index.js'
import { Guards } from './guards.js'
import { KeyWriter } from './key-writer.js'
import { isHeld, Moves, movedResult } from './moves.js'
import { PageReader } from './page-reader.js'
import { Pins } from './pins/pins.js'
import type { ClocksRecord } from './records/clocks-record.js'
import { RecordType, shardPrefix } from './records/records.js'
import { OwnershipPhase, type ShardOwnership } from './records/shard-ownership.js'
import type { ValueRecord } from './records/value-record.js'
import { Restoration } from './restoration.js'
import { Sessions } from './sessions.js'
import { ShardCensus } from './shard-census.js'
import { ShardExport } from './shard-export.js'
import { downtimeFor, offsetOf, ShardStates } from './shard-states.js'
import { KeyLocks } from './transactions/key-locks.js'
import { RecentWrites } from './transactions/recent-writes.js'
import { Transactions } from './transactions/transactions.js'
import { Values } from './values.js'
import { WatchHistory } from './watch/history.js'
import { ShardRuns } from './watch/runs.js'
import { WatchPolls } from './watch/watch-polls.js'

/** The default size of the watch history that a group retains for all its shards. */
export const defaultHistoryBytes = 8 * 1024 * 1024

export interface KvMachineOptions {
  /** The bytes of recent writes that are retained so that watchers can catch up. Default: 8 MiB. */
  readonly historyBytes?: number
  /** Returns the further bytes that may be retained for readers that are behind. Default: none. */
  readonly maxBacklogBytes?: () => number
  /**
   * A history block smaller than this is merged with the next one. Default: 16 KiB. Use less if flushes are frequent.
   */
  readonly historyJoinBytes?: number
  /** Whether the history may record expiries, which an archive needs. Default: false. */
  readonly recordsExpiry?: (() => boolean) | undefined
  /** The bytes of old versions that are kept for pins. Default: no limit. */
  readonly oldVersionBytes?: number
  /** The run of a store without a log. A group takes its runs from the log. */
  readonly run?: number
}

export class KvMachine {
  readonly #store: StateStore
  readonly #shards: ShardStates
  readonly #values: Values
  readonly #sessions: Sessions
  readonly #writer: KeyWriter
  readonly #commands: Commands
  /** An entry is being applied, or has failed half way. */
  #isWithinEntry = false
  /** The recent writes, in order. */
  readonly history: WatchHistory
  /** Tells this history from that of another copy of the store. */
  readonly runs: ShardRuns
  /** Reads the history and the keys for an archive. */
  readonly archive: ArchiveReader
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
  /** The prefixes under which puts must maintain indexes. */
  readonly guards: Guards
  /** Keeps old versions for `kv.snapshot()`. */
  readonly pins: Pins
  /** Fills the group from a backup. */
  readonly restoration: Restoration
  /** Moves shards into and out of the group. */
  readonly moves: Moves
  /** Reads the shards that move out. */
  readonly exports: ShardExport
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
    {
      historyBytes = defaultHistoryBytes,
      maxBacklogBytes,
      recordsExpiry,
      historyJoinBytes = 16 * 1024,
      oldVersionBytes = Number.POSITIVE_INFINITY,
      run,
    }: KvMachineOptions = {},
  ) {
    this.#store = store
    this.#shards = new ShardStates(store)
    const runs = new ShardRuns(store, this.#shards, run)
    this.runs = runs
    this.pins = new Pins({
      runOf: (shard) => runs.latest(shard),
      maxBytes: oldVersionBytes,
      shards: this.#shards,
      isComplete: (shard) => this.serves(shard) && !this.restoration.isOpen,
      transactionsOf: (shard) => this.locks.recordOf(shard),
      read: (name) => this.#values.get(name),
    })
    const values = new Values(store, this.pins)
    this.#values = values
    this.expiries = new ExpiryIndex(store, this.pins, this.#shards)
    this.census = new ShardCensus(store, values, (shard) => this.serves(shard))
    this.pages = new PageReader(store, values)
    const revisionOf = (shard: number) => this.revisionOf(shard)
    const isServed = (shard: number) => isHeld(this.#shards.ownershipOf(shard))
    this.history = new WatchHistory({
      store,
      revisionOf,
      isServed,
      maxBytes: historyBytes,
      maxBacklogBytes,
      joinBytes: historyJoinBytes,
      recordsExpiry,
    })
    this.archive = new ArchiveReader(store, this.history)
    this.watches = new WatchPolls({ history: this.history, runs, revisionOf })
    this.barriers = new Barriers(store)
    this.guards = new Guards(store)
    const { expiries, history, guards } = this
    this.restoration = new Restoration({ store, values, shards: this.#shards, expiries, history, guards })
    const isRestoring = () => this.restoration.isOpen
    this.moves = new Moves({ store, values, shards: this.#shards, expiries, history, guards, isRestoring })
    this.exports = new ShardExport(store, this.#shards, history, this.census, guards)
    const serves = (shard: number) => this.serves(shard)
    this.locks = new KeyLocks({ store, expiries, serves })
    this.#writer = new KeyWriter(store, this.#shards, values, expiries, history, runs, this.recentWrites, this.locks)
    this.transactions = new Transactions({
      store,
      values,
      serves,
      revisionOf,
      guards,
      locks: this.locks,
      pins: this.pins,
      recentWrites: this.recentWrites,
      timeIn: (shard) => this.#shards.timeIn(this.#shards.get(shard)),
      leaseRefusal: (shard, writes) => this.#writer.writesLeaseRefusal(this.#shards.get(shard), writes),
      write: (shard, writes) => this.#writer.writeAll(this.#shards.get(shard), writes),
    })
    this.#commands = new Commands(this.#shards, values, this.#writer, this)
    this.#sessions = new Sessions(store, this.#commands.execute)
  }

  /** Log time: the highest timestamp of the applied entries. */
  get timeMs(): number {
    return this.#shards.timeMs
  }

  /** The members' saved wall clocks, or null if none were ever saved. */
  get clocks(): ClocksRecord | null {
    return this.#shards.clocks
  }

  /**
   * Applies the data of one log entry, and returns one result per command, in order. Throws CorruptionError if the data
   * is malformed, in which case the group must stop.
   */
  apply(data: Uint8Array): CommandResult[] {
    this.#isWithinEntry = true
    const results = this.#apply(data)
    if (this.pins.open.length > 0) this.pins.enforceLimits(this.timeMs)
    this.#isWithinEntry = false
    return results
  }

  #apply(data: Uint8Array): CommandResult[] {
    if (isPinEntry(data)) {
      const step = readPinStep(data)
      return [this.pins.apply(step, this.#store.appliedIndex + 1, this.#shards.advance(step.stampMs))]
    }
    if (isExpiryEntry(data)) return this.#expire(data)
    if (isRetentionEntry(data)) return this.#retainHistory(data)
    if (isDowntimeEntry(data)) return this.#countDowntime(data)
    if (isRunEntry(data)) {
      this.runs.begin(readRunEntry(data))
      return []
    }
    if (isReleaseEntry(data)) {
      const { stampMs, revisions } = readReleaseEntry(data)
      this.#shards.advance(stampMs)
      this.history.release(revisions)
      return []
    }
    if (isBarrierEntry(data)) {
      const entry = readBarrierEntry(data)
      return [this.barriers.apply(entry, this.#store.appliedIndex + 1, this.#shards.advance(entry.stampMs))]
    }
    if (isRestoreEntry(data)) {
      const entry = readRestoreEntry(data)
      this.recentWrites.clear()
      return [this.restoration.apply(entry, this.#shards.advance(entry.stampMs))]
    }
    return isMoveEntry(data) ? this.#applyMove(data) : this.#applyBatch(data)
  }

  /** Applies a step of a move, and updates the parts that depend on which shards the group serves. */
  #applyMove(data: Uint8Array): CommandResult[] {
    const entry = readMoveEntry(data)
    const { shard, action } = entry
    const wasServed = this.serves(shard)
    const result = this.moves.apply(entry, this.#shards.advance(entry.stampMs))
    const isPurge = action === MoveAction.purge || action === MoveAction.purged
    if (!isHeld(this.ownershipOf(shard))) this.pins.onShardLeft(shard, isPurge)
    if (wasServed !== this.serves(shard)) {
      this.locks.invalidateShard(shard)
      this.recentWrites.clear()
    }
    invariant(this.serves(shard) || !this.locks.hasAny(shard), 'A shard that is not served must have no locks')
    if (this.#shards.ownershipOf(shard)?.phase === OwnershipPhase.leaving) this.watches.endShardPolls(shard)
    return [result]
  }

  #applyBatch(data: Uint8Array): CommandResult[] {
    const batch = readBatch(data)
    const timeMs = this.#shards.advance(batch.stampMs)
    const session = toLatin1(batch.session)
    this.#commands.beginBatch()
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
    this.#shards.advance(stampMs)
    for (const { kind, shard, sinceMs, ttlMs, id } of items) {
      if (!this.serves(shard)) continue
      const state = this.#shards.get(shard)
      const timeMs = this.#shards.timeIn(state)
      const name = toLatin1(id)
      if (kind === ExpiryKind.session) this.#sessions.expire(state, name, sinceMs, ttlMs, timeMs)
      else if (!isExpired(sinceMs, ttlMs, timeMs + (kind === ExpiryKind.key ? downtimeFor(state, name) : 0))) continue
      else if (kind === ExpiryKind.lease) {
        const lease = this.expiries.lease(shard, name)
        if (lease?.sinceMs !== sinceMs || lease.ttlMs !== ttlMs) continue
        if (this.locks.findForLease(shard, name)) this.expiries.postpone(shard)
        else this.#writer.endLease(state, name, lease)
      } else {
        const slot = this.#values.slot(name)
        if ((slot.record as ValueRecord | null)?.expiry !== sinceMs) continue
        if (this.locks.find([shard], accessOf([], [name]))) this.expiries.postpone(shard)
        else this.#writer.delete(state, slot)
      }
    }
    return []
  }

  #countDowntime(data: Uint8Array): CommandResult[] {
    const entry = readDowntimeEntry(data)
    const shards = entry.shards.filter((shard) => isHeld(this.ownershipOf(shard)))
    this.#shards.advance(entry.stampMs)
    this.#shards.countDowntime({ ...entry, shards })
    for (const shard of shards) this.expiries.invalidateShard(shard)
    return []
  }

  #retainHistory(data: Uint8Array): CommandResult[] {
    const { stampMs, untilMs, shards } = readRetentionEntry(data)
    this.#shards.advance(stampMs)
    for (const shard of shards) {
      if (!this.serves(shard)) continue
      const state = this.#shards.get(shard)
      this.runs.onRetain(state)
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

  /** Returns how far the shard's own time is ahead of log time. */
  offsetMs(shard: number): number {
    return offsetOf(this.#shards.get(shard))
  }

  /** Returns the downtime that has been counted against the TTLs of a shard's keys. */
  downtimeMs(shard: number): number {
    return this.#shards.get(shard).downtimeMs
  }

  /** Converts the stored deadline of a key with a TTL to the group's log time. */
  toLogTimeMs(shard: number, name: string, deadlineMs: number): number {
    const state = this.#shards.get(shard)
    return deadlineMs - downtimeFor(state, name) - offsetOf(state)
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

  /** Drops all cached state after a Raft snapshot has been installed. */
  invalidate(): void {
    this.pins.invalidate()
    this.revert()
  }

  /** Like `invalidate`, after the store has undone its last entries. The pins from before those entries stay. */
  revert(): void {
    this.pins.endAfter(this.#store.appliedIndex)
    this.#shards.invalidate()
    this.#values.invalidate()
    this.pages.invalidate()
    this.#sessions.invalidate()
    this.barriers.invalidate()
    this.guards.invalidate()
    this.restoration.invalidate()
    this.history.invalidate()
    this.runs.invalidate()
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
    invariant(!this.#isWithinEntry, 'A flush must not hold part of an entry')
    this.history.save()
    this.#shards.save()
    this.#values.save()
  }

  /** Reads a key. The caller must have checked that the group serves the key's shard. */
  read(key: Uint8Array): ValueRecord | undefined {
    return this.#values.get(toLatin1(key))
  }

  /** Returns the number of keys with a prefix that ends in an ASCII character, if that is known without a read. */
  knownCount(prefix: string): number | undefined {
    const gte = valuePrefix + prefix
    const lt = gte.slice(0, -1) + String.fromCharCode(gte.charCodeAt(gte.length - 1) + 1)
    const known = this.#values.spans.find({ gte, lt }, false)
    return known?.rest === null ? known.keys.length : undefined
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
    if (typeof expiry === 'number') return this.toLogTimeMs(shard, toLatin1(key), expiry)
    return this.expiries.leaseUntilMs(shard, expiry) - this.offsetMs(shard)
  }

  /** Yields a shard's session records, a page at a time. Records that are in memory reflect later changes. */
  sessions(shard: number): AsyncGenerator<KeyedRecord, void> {
    return this.#store.records(shardPrefix(shard, RecordType.session), shardPrefix(shard, RecordType.session + 1))
  }
}
