/**
 * ReplayedGroup is the state of a surviving replica after its whole log, with the edits that a recovery makes to it.
 * Nobody knows any more which of the last entries were committed, so all of them count.
 *
 * Invariants:
 * 1. The entries and the edits are applied in memory. Only `persist` writes to the directory, in one atomic batch.
 * 2. A shard that the log's last entries release stays frozen, with its records, because the surviving replica of its
 *    destination may not have installed it.
 */
import { Writer } from '../../base/codec.js'
import type { Runtime } from '../../base/runtime.js'
import type { KvMachine } from '../../engine/machine/kv-machine.js'
import { ownershipKey, RecordType, shardPrefix } from '../../engine/machine/records/records.js'
import { OwnershipPhase, OwnershipRecord, type ShardOwnership } from '../../engine/machine/records/shard-ownership.js'
import { ShardRecord } from '../../engine/machine/records/shard-record.js'
import { ReplayedState } from '../../engine/replayed-state.js'
import { writeU64 } from '../../engine/storage/leveldb/u64.js'
import type { LogBase } from '../../engine/storage/log/log-store.js'
import { encodeOrigin } from '../../engine/storage/log/open-log.js'
import { originKey } from '../../engine/storage/state/area-pair.js'
import { appliedKey } from '../../engine/storage/state/state-capture.js'
import { isIndexKey, valueKeyOf } from '../../engine/storage/state/state-layout.js'
import { RecordBatch } from '../../engine/storage/state/stored-record.js'
import { isMoveEntry, MoveAction, readMoveEntry } from '../../protocol/entries/move-entry.js'
import { EntryKind } from '../../raft/types.js'
import { entriesOf, type StoredReplica } from './survivor.js'

const cleanupActions: readonly MoveAction[] = [MoveAction.release, MoveAction.purge, MoveAction.purged]

export class ReplayedGroup {
  readonly group: number
  readonly replica: StoredReplica
  readonly state: ReplayedState
  readonly machine: KvMachine
  /** By shard: its release and the purges after it, which have not been applied (invariant 2). */
  readonly #withheld = new Map<number, Uint8Array[]>()

  private constructor(replica: StoredReplica, state: ReplayedState) {
    this.group = replica.record.group
    this.replica = replica
    this.state = state
    this.machine = state.machine
  }

  /** Throws CorruptionError if an entry, or a record that it needs, is corrupt. */
  static async open(replica: StoredReplica, runtime: Runtime, signal?: AbortSignal): Promise<ReplayedGroup> {
    const { directory, record } = replica
    const state = await ReplayedState.open({ checkpoint: directory.state, group: record.group, runtime })
    const replayed = new ReplayedGroup(replica, state)
    for await (const entry of entriesOf(replica, state.index + 1, signal)) {
      if (entry.kind === EntryKind.command && replayed.#withholds(entry.data)) state.store.advance(entry.index)
      else state.apply(entry)
    }
    state.machine.saveShards()
    return replayed
  }

  #withholds(data: Uint8Array): boolean {
    if (!isMoveEntry(data)) return false
    const { shard, action, epoch } = readMoveEntry(data)
    const ownership = this.machine.ownershipOf(shard)
    if (ownership?.phase !== OwnershipPhase.leaving || action === MoveAction.close) return false
    const withheld = this.#withheld.get(shard) ?? []
    if (cleanupActions.includes(action)) {
      if (epoch !== ownership.epoch) return false
      withheld.push(data)
      this.#withheld.set(shard, withheld)
      return true
    }
    // The shard is returning, which requires that its old records are gone.
    for (const earlier of withheld) this.machine.apply(earlier)
    this.#withheld.delete(shard)
    return false
  }

  /** Whether the log says that the destination of the shard's last move has installed it. */
  hasReleased(shard: number): boolean {
    return this.#withheld.has(shard) || this.machine.ownershipOf(shard)?.phase === OwnershipPhase.gone
  }

  /** Overrides the ownership of some shards, and reopens the group if it was closed. */
  setOwnerships(changed: ReadonlyMap<number, ShardOwnership>): void {
    const ownerships = [...this.machine.ownerships, ...changed]
    this.state.store.set(ownershipKey, ownerships.length === 0 ? null : new OwnershipRecord(ownerships))
    this.machine.invalidate()
  }

  /** Deletes what an unfinished move or purge has left of a shard. */
  async clear(shard: number): Promise<void> {
    const { store } = this.state
    for await (const { key } of store.records(shardPrefix(shard, 0), shardPrefix(shard + 1, 0), true)) {
      store.set(key, null)
      if (isIndexKey(key)) store.set(valueKeyOf(key), null)
    }
  }

  /** Sets a shard's revision. This ends its watch history, which must have no gaps. */
  setRevision(shard: number, revision: number): void {
    const { store } = this.state
    const key = shardPrefix(shard, RecordType.shard)
    const { expiryWatermark = 0, forgottenMs = 0, downtimeMs = 0 } = (store.get(key) as ShardRecord | undefined) ?? {}
    store.set(key, new ShardRecord(revision, expiryWatermark, forgottenMs, 0, downtimeMs))
  }

  /**
   * Stores the state as if it had been installed from a Raft snapshot at `base`. The log is thereby obsolete, and
   * `openLog` resets it if the caller does not get to that.
   */
  async persist(base: LogBase): Promise<void> {
    const { store } = this.state
    const batch = new RecordBatch(this.replica.directory.state.batch())
    for (const [key, record] of store.changesIn('', '\xff\xff\xff')) {
      if (record === null) batch.del(store.prefix + key)
      else batch.put(store.prefix + key, record)
    }
    batch.put(store.prefix + appliedKey, writeU64(new Writer(8), base.index).finish())
    batch.put(store.prefix + originKey, encodeOrigin(base))
    await batch.write()
  }
}
