/**
 * RecordTable: the part of a group's state that is in memory: what is newer than the state database (dirty), and as
 * much of the rest as fits (clean).
 *
 * One table, not an overlay before a cache before the database: apply looks each key up once, and a look-up in
 * LevelDB's memtable costs more than all the rest of a put. Keys are latin1 strings (`toLatin1`), so that string order
 * is byte order.
 *
 * Invariants:
 * 1. A key's slot holds its newest record, null for a deleted or absent one. No slot says nothing: the database knows.
 * 2. A record changed in the active generation belongs to that generation alone and may be changed in place; `freeze`
 *    begins the next generation, and what `frozenRecord` gives from then on never changes.
 * 3. Slots may be held on to; what is put into one that the table has let go of goes where the key's newest record is.
 * 4. Only clean records are let go of, and only when the table outgrows its bound: the ones that were not asked for
 *    since the hand came by last (CLOCK).
 */
import type { Writer } from '../../../base/codec.js'
import { SortedBag } from '../../../base/sorted-keys.js'

/** What the state holds under a key; encoded only when it is flushed. */
export interface StateRecord {
  encode(writer: Writer): void
  /** Roughly the bytes of memory that it holds. */
  readonly sizeBytes: number
  /** It is hardly ever read again: once the database has it, it makes room for what is. */
  readonly isSeldomRead?: boolean
}

export interface KeyedRecord {
  readonly key: string
  readonly record: StateRecord
}

export type PendingEntry = [string, StateRecord | null]

/** Where the record of a key is kept. Whoever holds one need not look the key up again, to read it or to change it. */
export interface Slot {
  readonly key: string
  readonly record: StateRecord | null
}

class TableSlot implements Slot {
  readonly key: string
  record: StateRecord | null
  /** In which it was changed last; 0 for a record as the database has it, -1 when the table let go of it. */
  generation = 0
  /** What it was counted as. */
  bytes: number
  used = false
  /** What is being flushed, when the slot has something newer. */
  frozen: StateRecord | null = null

  constructor(key: string, record: StateRecord | null, bytes: number) {
    this.key = key
    this.record = record
    this.bytes = bytes
  }
}

export interface ChangesOptions {
  readonly reverse?: boolean
  readonly most?: number
  /** Deletions are among the `most`, too. Default: only what is there. */
  readonly countsDeletions?: boolean
}

/** What a slot and its key cost beside the record, roughly. */
const slotOverheadBytes = 140

export class RecordTable {
  readonly #cacheBytes: () => number
  #slots = new Map<string, TableSlot>()
  #hand: Iterator<[string, TableSlot]> | null = null
  #generation = 1
  /** Bytes of all slots. */
  #bytes = 0
  /** Of the active generation: bytes, and slots in the order in which they were first changed. */
  #dirtyBytes = 0
  #dirty = new SortedBag<TableSlot>(keyOf)
  /** Those of the generation that is being flushed. */
  #frozen: SortedBag<TableSlot> | null = null

  /** `cacheBytes` bounds what is kept of the database; asked again at each turn, so it may change. */
  constructor(cacheBytes: () => number) {
    this.#cacheBytes = cacheBytes
  }

  /** Bytes of what was changed since the last freeze. */
  get dirtyBytes(): number {
    return this.#dirtyBytes
  }

  /** Records that were changed since the last freeze. */
  get dirtyRecords(): number {
    return this.#dirty.items.length
  }

  /** Where the record of a key is, null when there is none; undefined when only the database knows. */
  find(key: string): Slot | undefined {
    const slot = this.#slots.get(key)
    if (slot !== undefined) slot.used = true
    return slot
  }

  /** Whether a slot that was held on to still has the key's newest record. Asking is a use of it. */
  holds(slot: Slot): boolean {
    const own = slot as TableSlot
    own.used = true
    return own.generation >= 0
  }

  /** Whether the record was changed since the last freeze, and so may be changed in place. */
  owns(slot: Slot): boolean {
    return (slot as TableSlot).generation === this.#generation && slot.record !== null
  }

  set(key: string, record: StateRecord | null): void {
    let slot = this.#slots.get(key)
    if (slot === undefined) slot = this.#add(key, null)
    this.#put(slot, record)
  }

  put(slot: Slot, record: StateRecord | null): void {
    if ((slot as TableSlot).generation < 0) this.set(slot.key, record)
    else this.#put(slot as TableSlot, record)
  }

  #put(slot: TableSlot, record: StateRecord | null): void {
    const bytes = sizeOf(slot.key, record)
    const more = bytes - slot.bytes
    this.#bytes += more
    if (this.#isFrozen(slot)) slot.frozen = slot.record
    slot.record = record
    slot.bytes = bytes
    if (slot.generation === this.#generation) {
      this.#dirtyBytes += more
      return
    }
    this.#dirtyBytes += bytes
    slot.generation = this.#generation
    this.#dirty.add(slot)
  }

  #add(key: string, record: StateRecord | null): TableSlot {
    const bytes = sizeOf(key, record)
    const slot = new TableSlot(key, record, bytes)
    this.#slots.set(key, slot)
    this.#bytes += bytes
    return slot
  }

  #remove(slot: TableSlot): void {
    this.#slots.delete(slot.key)
    this.#bytes -= slot.bytes
    slot.generation = -1
  }

  /** Keeps what the database holds under a key that has no slot. */
  cache(key: string, record: StateRecord | null): Slot {
    const slot = this.#add(key, record)
    this.#evict()
    return slot
  }

  /**
   * Lets go of clean records until the table is within its bound, looking at a few slots at a time: the work is spread
   * over what is added.
   */
  #evict(): void {
    const bound = this.#cacheBytes() + this.#dirtyBytes
    for (let looks = 8; looks > 0 && this.#bytes > bound; looks--) {
      this.#hand ??= this.#slots.entries()
      const next = this.#hand.next()
      if (next.done === true) {
        this.#hand = null
        continue
      }
      const slot = next.value[1]
      if (slot.generation !== 0 && (slot.generation === this.#generation || this.#frozen !== null)) continue
      if (slot.used) {
        slot.used = false
        continue
      }
      this.#remove(slot)
    }
  }

  /** Whether the slot's record is being flushed. */
  #isFrozen({ generation }: TableSlot): boolean {
    return this.#frozen !== null && generation === this.#generation - 1
  }

  /**
   * Ends the active generation and returns the slots that it changed. What they held at this moment, `frozenRecord`
   * tells until `thaw`.
   */
  freeze(): readonly Slot[] {
    this.#frozen = this.#dirty
    this.#generation++
    this.#dirty = new SortedBag<TableSlot>(keyOf)
    this.#dirtyBytes = 0
    return this.#frozen.items
  }

  frozenRecord(slot: Slot): StateRecord | null {
    const own = slot as TableSlot
    return this.#isFrozen(own) ? own.record : own.frozen
  }

  /** The database holds what was frozen. */
  thaw(): void {
    for (const slot of this.#frozen?.items ?? []) {
      if (!this.#isFrozen(slot)) slot.frozen = null
      else if (slot.record?.isSeldomRead === true) this.#remove(slot)
    }
    this.#frozen = null
  }

  /** Lets go of what can be, after much became clean at once. Returns whether there is more to do. */
  shrink(): boolean {
    this.#evict()
    return this.#bytes > this.#cacheBytes() + this.#dirtyBytes
  }

  /**
   * What differs from the database in [gte, lt), as of now, in order or in reverse order. Nulls stay: they hide what
   * the database has. It ends, if there is so much, with the `most`-th record that is not null.
   */
  changesIn(
    gte: string,
    lt: string,
    { reverse = false, most = Number.POSITIVE_INFINITY, countsDeletions = false }: ChangesOptions = {},
  ): PendingEntry[] {
    // Of both generations only what is there now counts, so neither ends before the whole does.
    const options = { reverse, most, counts: ({ record }: Slot) => countsDeletions || record !== null }
    const older = this.#frozen?.range(gte, lt, options) ?? []
    const newer = this.#dirty.range(gte, lt, options)
    const entries: PendingEntry[] = []
    let o = 0
    let n = 0
    for (let left = most; left > 0 && (o < older.length || n < newer.length); ) {
      const old = older[o]
      const slot = newer[n]
      const isOld = slot === undefined || (old !== undefined && old.key !== slot.key && old.key < slot.key !== reverse)
      const entry: PendingEntry = isOld ? [old!.key, this.frozenRecord(old!)] : [slot.key, slot.record]
      if (isOld || old?.key === slot.key) o++
      if (!isOld) n++
      entries.push(entry)
      if (countsDeletions || entry[1] !== null) left--
    }
    return entries
  }
}

function sizeOf(key: string, record: StateRecord | null): number {
  return key.length + slotOverheadBytes + (record === null ? 0 : record.sizeBytes)
}

const keyOf = ({ key }: Slot) => key
