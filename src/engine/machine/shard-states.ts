/**
 * ShardStates holds the metadata of a group's shards, and its log time. They change with every write, so they are kept
 * in memory and saved to the state store at each flush.
 *
 * Invariants:
 * 1. A shard's revision never decreases.
 * 2. A shard's expiry watermark never decreases.
 * 3. No metadata is written for a shard that the group does not hold.
 * 4. Log time is the highest timestamp of the applied entries, and never decreases. Each shard has its own time, which
 *    advances with log time (moves.ts).
 * 5. The deadlines of keys are in the shard's time plus its downtime. All other times, including the deadlines of leases
 *    and of queue claims, are in the shard's time, so downtime cuts none of them short.
 * 6. A shard's epoch never decreases, and its ownership skips no phase of a move.
 */

import type { DowntimeEntry } from '../../protocol/entries/downtime-entry.js'
import { isClaimName } from '../../protocol/keys/reserved-keys.js'
import { InvariantError, invariant } from '../../raft/invariant.js'
import type { StateRecord } from '../storage/state/record-table.js'
import type { StateStore } from '../storage/state/state-store.js'
import { ClocksRecord } from './records/clocks-record.js'
import { clocksKey, ownershipKey, RecordType, shardPrefix, timeKey } from './records/records.js'
import {
  canFollow,
  describeOwnership,
  OwnershipPhase,
  OwnershipRecord,
  type ShardOwnership,
} from './records/shard-ownership.js'
import { ShardRecord, TimeRecord } from './records/shard-record.js'

export interface ShardState {
  readonly shard: number
  /** Null if the group has had the shard since bootstrap, or has never had it. */
  ownership: ShardOwnership | null
  /** Change it only with `incrementRevision` and `raiseRevision`. */
  revision: number
  /** The highest revision that the shard has had here. It equals `revision`, unless a bug has lowered that. */
  highestRevision: number
  expiryWatermark: number
  /** The expiry watermark as it was last loaded or saved. */
  savedWatermark: number
  forgottenMs: number
  historyUntilMs: number
  downtimeMs: number
  /** Caches the latest run, which has a record of its own (watch/runs.ts). Undefined until it has been read. */
  run: number | undefined
  /** The number of operations since this replica started serving the shard. */
  operations: number
  /** Whether the metadata changed since it was last saved. */
  dirty: boolean
}

const emptyShard = new ShardRecord(0, 0, 0, 0)

/** The persistent part of a shard's metadata. */
type StoredState = Omit<ShardRecord, keyof StateRecord>

export class ShardStates {
  readonly #store: StateStore
  readonly #shards = new Map<number, ShardState>()
  /** Null until it has been read from the store. */
  #ownerships: ReadonlyMap<number, ShardOwnership> | null = null
  /** Negative until it has been read from the store. */
  #timeMs = -1
  #savedTimeMs = -1
  /** Undefined until it has been read from the store. */
  #clocks: ClocksRecord | null | undefined

  constructor(store: StateStore) {
    this.#store = store
  }

  /** Log time: the highest timestamp of the applied entries. */
  get timeMs(): number {
    if (this.#timeMs < 0)
      this.#timeMs = this.#savedTimeMs = (this.#store.get(timeKey) as TimeRecord | undefined)?.timeMs ?? 0
    return this.#timeMs
  }

  /** Advances log time to an entry's timestamp, if that is later, and returns it. */
  advance(stampMs: number): number {
    if (stampMs > this.timeMs) this.#timeMs = stampMs
    return this.#timeMs
  }

  /** Returns a shard's own time, as of the last `advance`. */
  timeIn(shard: ShardState): number {
    return this.#timeMs + offsetOf(shard)
  }

  /** The members' saved wall clocks, or null if none were ever saved. */
  get clocks(): ClocksRecord | null {
    if (this.#clocks === undefined) this.#clocks = (this.#store.get(clocksKey) as ClocksRecord | undefined) ?? null
    return this.#clocks
  }

  /** Applies a downtime entry, whose shards the group must hold. */
  countDowntime({ downtimeMs, shards, clocks }: DowntimeEntry): void {
    for (const shard of shards) {
      const state = this.get(shard)
      state.downtimeMs += downtimeMs
      state.dirty = true
    }
    this.#clocks = new ClocksRecord(clocks, downtimeMs > 0, (this.clocks?.downtimeMs ?? 0) + downtimeMs)
    this.#store.set(clocksKey, this.#clocks)
  }

  get(shard: number): ShardState {
    let state = this.#shards.get(shard)
    if (state === undefined) {
      const record = this.#store.get(shardPrefix(shard, RecordType.shard)) as ShardRecord | undefined
      state = this.#add(shard, record ?? emptyShard)
    }
    return state
  }

  #add(shard: number, { revision, expiryWatermark, forgottenMs, historyUntilMs, downtimeMs }: StoredState): ShardState {
    const ownership = this.ownershipOf(shard)
    const state: ShardState = {
      shard,
      ownership,
      revision,
      highestRevision: revision,
      expiryWatermark,
      savedWatermark: expiryWatermark,
      forgottenMs,
      historyUntilMs,
      downtimeMs,
      run: undefined,
      operations: 0,
      dirty: false,
    }
    this.#shards.set(shard, state)
    return state
  }

  /** The ownership of each shard that has been involved in a move, by shard. */
  get ownerships(): ReadonlyMap<number, ShardOwnership> {
    this.#ownerships ??= (this.#store.get(ownershipKey) as OwnershipRecord | undefined)?.ownerships ?? new Map()
    return this.#ownerships
  }

  ownershipOf(shard: number): ShardOwnership | null {
    return this.ownerships.get(shard) ?? null
  }

  /** Whether the group has stopped accepting shards. */
  get isClosed(): boolean {
    return (this.#store.get(ownershipKey) as OwnershipRecord | undefined)?.isClosed ?? false
  }

  close(): void {
    this.#modifyOwnership((record) => {
      record.isClosed = true
    })
  }

  #modifyOwnership(change: (record: OwnershipRecord) => void): void {
    const slot = this.#store.slot(ownershipKey)
    const before = slot.record as OwnershipRecord | null
    const isMutable = before !== null && this.#store.isMutable(slot)
    const record = isMutable ? before : new OwnershipRecord(before?.ownerships, before?.isClosed)
    change(record)
    this.#store.put(slot, record)
    this.#ownerships = record.ownerships
  }

  /** Throws InvariantError unless a step of a move can lead from the shard's ownership to `next`. */
  assertTransition(shard: number, next: ShardOwnership): void {
    const current = this.ownershipOf(shard)
    if (current !== null && !canFollow(current, next))
      throw new InvariantError(
        `Shard ${shard} must not go from ${describeOwnership(current)} to ${describeOwnership(next)}`,
      )
  }

  /** Throws InvariantError if the shard is behind a revision that it had in another group. */
  assertRevisionReaches(shard: number, earlierRevision: number): void {
    assertRevision(this.get(shard), earlierRevision)
  }

  /** Throws InvariantError unless the shard's time goes on from where it stopped in another group. */
  assertTimeIs(shard: number, timeMs: number): void {
    invariant(this.timeIn(this.get(shard)) === timeMs, "A shard's time must stand still during its move")
  }

  setOwnership(shard: number, ownership: ShardOwnership): void {
    this.assertTransition(shard, ownership)
    this.#modifyOwnership(({ ownerships }) => ownerships.set(shard, ownership))
    const state = this.#shards.get(shard)
    if (state !== undefined) state.ownership = ownership
  }

  /** Sets the metadata of a shard that has moved to this group. */
  enter(shard: number, stored: StoredState): void {
    this.#add(shard, stored).dirty = true
  }

  /** Drops the metadata of a shard that has moved to another group, so that it is no longer saved. */
  drop(shard: number): void {
    this.#shards.delete(shard)
  }

  /** Drops all cached metadata after a Raft snapshot has replaced the state. */
  invalidate(): void {
    this.#shards.clear()
    this.#ownerships = null
    this.#clocks = undefined
    this.#timeMs = this.#savedTimeMs = -1
  }

  /** Writes the changed metadata to the store. */
  save(): void {
    for (const [shard, state] of this.#shards) {
      if (!state.dirty) continue
      assertRevision(state, state.highestRevision)
      invariant(state.expiryWatermark >= state.savedWatermark, "A shard's expiry watermark must not fall")
      state.savedWatermark = state.expiryWatermark
      state.dirty = false
      this.#store.set(
        shardPrefix(shard, RecordType.shard),
        new ShardRecord(
          state.revision,
          state.expiryWatermark,
          state.forgottenMs,
          state.historyUntilMs,
          state.downtimeMs,
        ),
      )
    }
    if (this.#savedTimeMs === this.#timeMs) return
    this.#savedTimeMs = this.#timeMs
    this.#store.set(timeKey, new TimeRecord(this.#timeMs))
  }
}

/** Returns the revision for a write. Every command, commit and expiry calls it before it changes a key. */
export function incrementRevision(state: ShardState): number {
  const { ownership } = state
  if (ownership !== null && ownership.phase !== OwnershipPhase.serving)
    throw new InvariantError(`Shard ${state.shard} must not be written while it is ${describeOwnership(ownership)}`)
  raiseRevision(state, state.revision + 1)
  return state.revision
}

/** Raises the shard's revision to `revision`, unless it is higher already. */
export function raiseRevision(state: ShardState, revision: number): void {
  assertRevision(state, state.highestRevision)
  if (revision > state.revision) state.revision = state.highestRevision = revision
  state.dirty = true
}

function assertRevision({ shard, revision }: ShardState, earlierRevision: number): void {
  if (revision < earlierRevision)
    throw new InvariantError(`The revision of shard ${shard} must not fall from ${earlierRevision} to ${revision}`)
}

/** Returns how far the time in which a key's TTL is expressed is ahead of its shard's time, in milliseconds. */
export function downtimeFor({ downtimeMs }: { readonly downtimeMs: number }, name: string): number {
  return downtimeMs === 0 || isClaimName(name) ? 0 : downtimeMs
}

/** Returns how far the shard's time is ahead of its group's log time, in milliseconds. */
export function offsetOf({ ownership }: ShardState): number {
  return ownership === null ? 0 : ownership.offsetMs
}
