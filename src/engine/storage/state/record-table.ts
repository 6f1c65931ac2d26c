/**
 * RecordTable is the in-memory part of a group's state: all records that are newer than the state database (dirty), and
 * a cache of the others (clean).
 *
 * It is a single table rather than an overlay in front of a cache, so that applying a command looks up each key only
 * once. A lookup in LevelDB costs more than all the rest of a put. Keys are latin1 strings (`toLatin1`), so
 * string order equals byte order.
 *
 * Invariants:
 * 1. A key's slot holds its newest record, or null if the key is deleted or absent. If a key has no slot, the database
 *    must be read.
 * 2. A record that changed in the active generation belongs to that generation alone, and may be mutated in place.
 *    `freeze` starts the next generation, and what `frozenRecord` returns never changes after that.
 * 3. Callers may keep slots. A put into an evicted slot is redirected to the key's current slot.
 * 4. Only clean records are evicted, and only while the table exceeds its limit. Eviction uses the CLOCK algorithm: it
 *    removes records that have not been used since the hand last passed them.
 */
import type { Writer } from '../../../base/codec.js'
import { type RangeOptions, SortedBag } from '../../../base/sorted-keys.js'
import { invariant } from '../../../raft/invariant.js'
import { KeyRing, RingItem } from './key-ring.js'

/** The value that the state holds under a key. It is encoded only when it is flushed. */
export interface StateRecord {
  encode(writer: Writer): void
  /** The approximate memory that the record occupies. */
  readonly sizeBytes: number
  /** The record is rarely read again, so it is evicted as soon as it has been flushed. */
  readonly isRarelyRead?: boolean
  /** The record has no contents, so one object stands for all records of its type. */
  readonly isShared?: boolean
}

export interface KeyedRecord {
  readonly key: string
  readonly record: StateRecord
}

export type PendingEntry = [string, StateRecord | null]

/** The table entry for a key. A caller that keeps it can read and write the record without another lookup. */
export interface Slot {
  readonly key: string
  readonly record: StateRecord | null
}

class TableSlot extends RingItem implements Slot {
  record: StateRecord | null
  /** The generation of the last change: 0 if the record was read from the database, -1 once the slot is evicted. */
  generation = 0
  /** The size that the slot contributes to the table's total. */
  bytes: number
  used = false
  /** False if the database is known not to have the key, so that its deletion need not be written. */
  mayBeStored = true
  /** The record that is being flushed, if `record` has changed since the freeze. */
  frozen: StateRecord | null = null

  constructor(key: string, record: StateRecord | null, bytes: number) {
    super(key)
    this.record = record
    this.bytes = bytes
  }
}

export interface ChangesOptions {
  readonly reverse?: boolean
  readonly limit?: number
}

/** The approximate memory cost of a slot and its key, excluding the record. */
const slotOverheadBytes = 140

export class RecordTable {
  readonly #cacheBytes: () => number
  readonly #slots = new KeyRing<TableSlot>()
  #generation = 1
  #missesWhileFull = 0
  /** The total size of all slots. */
  #bytes = 0
  /** The size of the active generation. `#dirty` holds its slots, in the order of their first change. */
  #dirtyBytes = 0
  #dirty = new SortedBag<TableSlot>(keyOf)
  /** The slots of the generation that is being flushed. */
  #frozen: SortedBag<TableSlot> | null = null

  /** `cacheBytes` limits the size of the clean records. It is called for each eviction, so the limit may change. */
  constructor(cacheBytes: () => number) {
    this.#cacheBytes = cacheBytes
  }

  /** The size of the records that changed since the last freeze. */
  get dirtyBytes(): number {
    return this.#dirtyBytes
  }

  /** The number of records that changed since the last freeze. */
  get dirtyRecords(): number {
    return this.#dirty.items.length
  }

  /** Returns the key's slot, whose record is null for an absent key, or undefined if the database must be read. */
  find(key: string): Slot | undefined {
    const slot = this.#slots.get(key)
    if (slot !== undefined) slot.used = true
    return slot
  }

  /** Whether a slot that the caller kept is still in the table. This counts as a use of the slot. */
  isLive(slot: Slot): boolean {
    const tableSlot = slot as TableSlot
    tableSlot.used = true
    return tableSlot.generation >= 0
  }

  /** Whether the record changed since the last freeze, and may therefore be mutated in place. */
  isMutable(slot: Slot): boolean {
    return (slot as TableSlot).generation === this.#generation && slot.record !== null
  }

  set(key: string, record: StateRecord | null): void {
    let slot = this.#slots.get(key)
    if (slot === undefined) slot = this.#add(key, null)
    this.#put(slot, record)
  }

  /** Like `set`, for a key that the caller knows to be absent. */
  create(key: string, record: StateRecord): void {
    let slot = this.#slots.get(key)
    if (slot === undefined) {
      slot = this.#add(key, null)
      slot.mayBeStored = false
    }
    this.#put(slot, record)
  }

  put(slot: Slot, record: StateRecord | null): void {
    if ((slot as TableSlot).generation < 0) this.set(slot.key, record)
    else this.#put(slot as TableSlot, record)
  }

  #put(slot: TableSlot, record: StateRecord | null): void {
    const bytes = sizeOf(slot.key, record)
    const deltaBytes = bytes - slot.bytes
    this.#bytes += deltaBytes
    if (this.#isFrozen(slot)) slot.frozen = slot.record
    // A caller that stores the frozen object again modifies it in place, which would alter the flush in progress.
    invariant(
      record !== slot.frozen || record === null || record.isShared === true,
      'A record that is being flushed must be copied before it changes',
    )
    slot.record = record
    slot.bytes = bytes
    if (slot.generation === this.#generation) {
      this.#dirtyBytes += deltaBytes
      return
    }
    this.#dirtyBytes += bytes
    slot.generation = this.#generation
    this.#dirty.add(slot)
  }

  #add(key: string, record: StateRecord | null): TableSlot {
    const bytes = sizeOf(key, record)
    const slot = new TableSlot(key, record, bytes)
    this.#slots.add(slot)
    this.#bytes += bytes
    return slot
  }

  #remove(slot: TableSlot): void {
    this.#slots.delete(slot)
    this.#bytes -= slot.bytes
    slot.generation = -1
  }

  /**
   * Whether to cache a record that is only read. A full cache admits one in eight, so frequently read keys still get
   * in, while reads over much more data than it holds do not replace its contents for nothing.
   */
  admitsRead(): boolean {
    return this.#bytes < 0.95 * (this.#cacheBytes() + this.#dirtyBytes) || ++this.#missesWhileFull % 8 === 0
  }

  /** Caches the database's record for a key that has no slot. */
  cache(key: string, record: StateRecord | null): Slot {
    const slot = this.#add(key, record)
    slot.mayBeStored = record !== null
    this.#evict()
    return slot
  }

  /**
   * Evicts clean records while the table exceeds its limit. Each call examines only a few slots, which amortizes the
   * work over insertions.
   */
  #evict(): void {
    const maxBytes = this.#cacheBytes() + this.#dirtyBytes
    for (let steps = 8; steps > 0 && this.#bytes > maxBytes; steps--) {
      const slot = this.#slots.visit()!
      if (slot.generation !== 0 && (slot.generation === this.#generation || this.#frozen !== null)) continue
      if (slot.used) {
        slot.used = false
        continue
      }
      this.#remove(slot)
    }
  }

  /** Whether the slot's current record is being flushed. */
  #isFrozen({ generation }: TableSlot): boolean {
    return this.#frozen !== null && generation === this.#generation - 1
  }

  /**
   * Ends the active generation and returns the slots that it changed. Until `thaw`, `frozenRecord` returns the records
   * that they hold now.
   */
  freeze(): readonly Slot[] {
    invariant(this.#frozen === null, 'A flush must not start before the previous one is durable')
    this.#frozen = this.#dirty
    this.#generation++
    this.#dirty = new SortedBag<TableSlot>(keyOf)
    this.#dirtyBytes = 0
    // LevelDB inserts neighboring keys faster, because they take the same path through its memtable.
    return this.#frozen.mostlySorted
  }

  frozenRecord(slot: Slot): StateRecord | null {
    const tableSlot = slot as TableSlot
    return this.#isFrozen(tableSlot) ? tableSlot.record : tableSlot.frozen
  }

  /**
   * Returns what a flush must write for a frozen slot: its record, null for a deletion, or undefined for a key that was
   * created and deleted between two flushes. Call it once per slot and flush.
   */
  takeFrozen(slot: Slot): StateRecord | null | undefined {
    const tableSlot = slot as TableSlot
    const record = this.frozenRecord(slot)
    const { mayBeStored } = tableSlot
    tableSlot.mayBeStored = record !== null
    return record === null && !mayBeStored ? undefined : record
  }

  /** Marks the frozen generation as clean. Call it once the database holds its records. */
  thaw(): void {
    for (const slot of this.#frozen?.items ?? []) {
      if (!this.#isFrozen(slot)) slot.frozen = null
      // Deleted keys, such as those of finished jobs, would otherwise displace the records that are still read.
      else if (slot.record === null || slot.record.isRarelyRead === true) this.#remove(slot)
    }
    this.#frozen = null
  }

  /** Runs one eviction step after a flush has made many records clean. Returns whether more steps are needed. */
  shrink(): boolean {
    this.#evict()
    return this.#bytes > this.#cacheBytes() + this.#dirtyBytes
  }

  /**
   * Returns the current unflushed changes in [gte, lt), in key order or in reverse. Deletions are included as nulls,
   * because they hide the database's records. The result ends with the `limit`-th record that exists.
   */
  changesIn(
    gte: string,
    lt: string,
    { reverse = false, limit = Number.POSITIVE_INFINITY }: ChangesOptions = {},
  ): PendingEntry[] {
    // In both generations, count only records that exist now, so that neither list ends before the merged result.
    const options: RangeOptions<Slot> = {
      reverse,
      limit,
      counts: ({ record }) => record !== null,
    }
    const older = this.#frozen?.range(gte, lt, options) ?? []
    const newer = this.#dirty.range(gte, lt, options)
    const entries: PendingEntry[] = []
    let olderIndex = 0
    let newerIndex = 0
    for (let remaining = limit; remaining > 0 && (olderIndex < older.length || newerIndex < newer.length);) {
      const old = older[olderIndex]
      const slot = newer[newerIndex]
      const isOld = slot === undefined || (old !== undefined && old.key !== slot.key && old.key < slot.key !== reverse)
      const entry: PendingEntry = isOld ? [old!.key, this.frozenRecord(old!)] : [slot.key, slot.record]
      if (isOld || old?.key === slot.key) olderIndex++
      if (!isOld) newerIndex++
      entries.push(entry)
      if (entry[1] !== null) remaining--
    }
    return entries
  }
}

function sizeOf(key: string, record: StateRecord | null): number {
  return key.length + slotOverheadBytes + (record === null ? 0 : record.sizeBytes)
}

const keyOf = ({ key }: Slot) => key
