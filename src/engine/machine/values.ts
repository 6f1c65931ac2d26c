/**
 * Values holds the users' keys and values of a group. Every write of a value passes through it, so that it can maintain
 * what is derived from them: the index by shard, the shards' sizes (storage/state/state-layout.ts), and the key spans.
 *
 * Invariants:
 * 1. An index entry is written only when its key is created or deleted, and in the same flush as the value.
 * 2. A shard's size is exact, unless the shard is being purged. It is zero once the purge is complete.
 * 3. Trackers of a shard's changes see every write of a value, under the key of its index entry.
 */

import type { Slot } from '../storage/state/record-table.js'
import {
  indexEntry,
  recordPrefixLength,
  type ShardSize,
  SizeRecord,
  sizeKey,
  valuePrefix,
} from '../storage/state/state-layout.js'
import type { StateStore } from '../storage/state/state-store.js'
import { KeySpans } from './key-spans.js'
import type { Pins } from './pins/pins.js'
import { RecordType, shardPrefix } from './records/records.js'
import type { ValueRecord } from './records/value-record.js'

interface Counter {
  keys: number
  bytes: number
  /** Whether it changed since it was last saved. */
  isDirty: boolean
}

/** The records that a shard's values had when a read began, for those that were written since, by store key. */
export interface EarlierValues {
  readonly shard: number
  readonly records: Map<string, ValueRecord | null>
}

/** Receives the key of an index entry that was created or deleted. */
export type IndexListener = (indexKey: string, exists: boolean) => void

export class Values {
  readonly spans = new KeySpans()
  readonly indexListeners = new Set<IndexListener>()
  readonly #store: StateStore
  readonly #pins: Pins
  readonly #counters = new Map<number, Counter>()
  #readers: EarlierValues[] = []

  constructor(store: StateStore, pins: Pins) {
    this.#pins = pins
    this.#store = store
  }

  /** Returns the slot of a user's key, for a caller that will go on to write it. */
  slot(name: string): Slot {
    return this.#store.slot(valuePrefix + name)
  }

  get(name: string): ValueRecord | undefined {
    return this.#store.read(valuePrefix + name) as ValueRecord | undefined
  }

  /** Writes a value, or deletes it if `record` is null. */
  put(shard: number, slot: Slot, record: ValueRecord | null): void {
    const store = this.#store
    const { key } = slot
    const before = slot.record as ValueRecord | null
    if (this.#readers.length > 0) this.#preserve(shard, slot)
    if (this.#pins.mayNeed(shard, before))
      this.#pins.preserve({ shard, name: key.slice(recordPrefixLength), record: before })
    const counter = this.#counterOf(shard)
    counter.isDirty = true
    counter.bytes += bytesOf(key, record) - bytesOf(key, before)
    store.put(slot, record)
    if ((before === null) !== (record === null)) {
      counter.keys += record === null ? -1 : 1
      this.index(shard, key, record !== null)
    } else if (store.isTracking) store.touch({ key: indexKeyOf(shard, key) })
  }

  /** Records that the value with this store key was created or deleted. */
  index(shard: number, key: string, exists: boolean): void {
    if (exists) this.#store.create(indexKeyOf(shard, key), indexEntry)
    else this.#store.set(indexKeyOf(shard, key), null)
    this.spans.update(key, exists)
    if (this.indexListeners.size > 0)
      for (const listener of this.indexListeners) listener(indexKeyOf(shard, key), exists)
  }

  /** Deletes a value of a shard that has left the group. It does not read the value, so it cannot update the size. */
  purge(shard: number, name: string): void {
    const key = valuePrefix + name
    if (this.#readers.length > 0) this.#preserve(shard, this.#store.slot(key))
    this.#store.set(key, null)
    this.index(shard, key, false)
  }

  /** Resets the size of a shard whose values have all been purged. */
  purged(shard: number): void {
    this.#counters.set(shard, { keys: 0, bytes: 0, isDirty: true })
  }

  sizeOf(shard: number): ShardSize {
    const { keys, bytes } = this.#counterOf(shard)
    return { keys, bytes }
  }

  #counterOf(shard: number): Counter {
    let counter = this.#counters.get(shard)
    if (counter === undefined) {
      const stored = this.#store.get(sizeKey(shard)) as SizeRecord | undefined
      counter = { keys: stored?.keys ?? 0, bytes: stored?.bytes ?? 0, isDirty: false }
      this.#counters.set(shard, counter)
    }
    return counter
  }

  /** Preserves the current records of a shard's values when they are overwritten, until `endRead` is called. */
  beginRead(shard: number): EarlierValues {
    const reader: EarlierValues = { shard, records: new Map() }
    this.#readers.push(reader)
    return reader
  }

  endRead(reader: EarlierValues): void {
    this.#readers = this.#readers.filter((each) => each !== reader)
  }

  #preserve(shard: number, { key, record }: Slot): void {
    for (const reader of this.#readers)
      if (reader.shard === shard && !reader.records.has(key)) reader.records.set(key, record as ValueRecord | null)
  }

  /** Writes the changed sizes to the store. Call it right before a flush. */
  save(): void {
    for (const [shard, counter] of this.#counters) {
      if (!counter.isDirty) continue
      counter.isDirty = false
      this.#store.put(this.#store.slot(sizeKey(shard)), counter.keys === 0 ? null : new SizeRecord(counter))
    }
  }

  /** Drops all cached state after a Raft snapshot has replaced the state. */
  invalidate(): void {
    this.#counters.clear()
    this.spans.clear()
    this.indexListeners.clear()
  }
}

function bytesOf(key: string, record: ValueRecord | null): number {
  return record === null ? 0 : key.length - recordPrefixLength + record.valueBytes
}

function indexKeyOf(shard: number, valueKey: string): string {
  return shardPrefix(shard, RecordType.value) + valueKey.slice(recordPrefixLength)
}
