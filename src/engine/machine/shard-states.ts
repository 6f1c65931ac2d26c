/**
 * ShardStates: what a group's shards are as a whole, in memory while it changes with every write, and in the state
 * store at every flush.
 *
 * Invariants:
 * 1. A shard's revision never goes back.
 * 2. Nor does its horizon.
 * 3. Of a shard that the group does not serve nothing is written here.
 */

import type { StateStore } from '../storage/state/state-store.js'
import { CreatedKeys } from './created-keys.js'
import { placesKey, RecordType, shardPrefix } from './records/records.js'
import { type Place, PlacesRecord } from './records/shard-ownership.js'
import { ShardRecord } from './records/shard-record.js'

export interface ShardState {
  readonly shard: number
  /** Null: the group has it since the beginning, or never had it. */
  place: Place | null
  revision: number
  horizon: number
  forgottenMs: number
  historyUntilMs: number
  /** Operations since this replica began to serve it. */
  operations: number
  /** Changed since the last freeze. */
  dirty: boolean
  /** Where there was no key there is none but these. */
  readonly created: CreatedKeys
}

const unwritten = new ShardRecord(0, 0, 0, 0)

/** What is stored of a shard as a whole. */
type StoredState = Pick<ShardRecord, 'revision' | 'horizon' | 'forgottenMs' | 'historyUntilMs'>

export class ShardStates {
  readonly #store: StateStore
  readonly #shards = new Map<number, ShardState>()
  /** Null while only the store knows. */
  #places: ReadonlyMap<number, Place> | null = null

  constructor(store: StateStore) {
    this.#store = store
  }

  get(shard: number): ShardState {
    let state = this.#shards.get(shard)
    if (state === undefined) {
      const record = this.#store.get(shardPrefix(shard, RecordType.shard)) as ShardRecord | undefined
      state = this.#add(shard, record ?? unwritten)
    }
    return state
  }

  #add(shard: number, { revision, horizon, forgottenMs, historyUntilMs }: StoredState): ShardState {
    const place = this.placeOf(shard)
    const created = new CreatedKeys()
    const state = { shard, place, revision, horizon, forgottenMs, historyUntilMs, operations: 0, dirty: false, created }
    this.#shards.set(shard, state)
    return state
  }

  /** By shard: those that are not where they were at first. */
  get places(): ReadonlyMap<number, Place> {
    this.#places ??= (this.#store.get(placesKey) as PlacesRecord | undefined)?.places ?? new Map()
    return this.#places
  }

  placeOf(shard: number): Place | null {
    return this.places.get(shard) ?? null
  }

  /** The group takes no shards any more. */
  get isClosed(): boolean {
    return (this.#store.get(placesKey) as PlacesRecord | undefined)?.isClosed ?? false
  }

  close(): void {
    this.#change((record) => {
      record.isClosed = true
    })
  }

  #change(change: (record: PlacesRecord) => void): void {
    const slot = this.#store.slot(placesKey)
    const before = slot.record as PlacesRecord | null
    const isOwn = before !== null && this.#store.owns(slot)
    const record = isOwn ? before : new PlacesRecord(before?.places, before?.isClosed)
    change(record)
    this.#store.put(slot, record)
    this.#places = record.places
  }

  setPlace(shard: number, place: Place): void {
    this.#change(({ places }) => places.set(shard, place))
    const state = this.#shards.get(shard)
    if (state !== undefined) state.place = place
  }

  /** The shard has come to this group. */
  enter(shard: number, stored: StoredState): void {
    this.#add(shard, stored).dirty = true
  }

  /** The shard is another group's: what is known of it here is written no more. */
  drop(shard: number): void {
    this.#shards.delete(shard)
  }

  /** The store holds another state now. */
  forget(): void {
    this.#shards.clear()
    this.#places = null
  }

  /** Puts what changed into the store. */
  save(): void {
    for (const [shard, state] of this.#shards) {
      if (!state.dirty) continue
      state.dirty = false
      this.#store.set(
        shardPrefix(shard, RecordType.shard),
        new ShardRecord(state.revision, state.horizon, state.forgottenMs, state.historyUntilMs),
      )
    }
  }
}

/** Counts one more write in the shard, and returns its revision. */
export function raiseRevision(state: ShardState): number {
  state.dirty = true
  return ++state.revision
}

/** What the shard's time is ahead of its group's log time. */
export function offsetOf({ place }: ShardState): number {
  return place === null ? 0 : place.offsetMs
}
