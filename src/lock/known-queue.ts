/**
 * KnownQueue is what one `Locks` object has learned about a lock's queue, from its own writes, scans and a watch.
 *
 * Invariants:
 * 1. An entry is removed only after the store has shown it to be gone. An entry that is listed may be gone already.
 * 2. Every entry that exists and has a revision up to `#completeRevision` is listed.
 * 3. A scan never brings back an entry whose deletion was reported meanwhile, because no second report would follow.
 * 4. A waiter of a semaphore is removed only together with the listing of its permit, if it has one.
 */
import type { QueueEntry } from './queue-entries.js'

export type KnownEntry = Pick<QueueEntry, 'key' | 'revision' | 'mode'> & { readonly isPermit?: boolean }

/** The entry of a caller in this process. */
export interface OwnEntry extends KnownEntry {
  /** The number of permits of a semaphore. Undefined for a lock. */
  readonly permits?: number | undefined
}

/** A list in the order of revisions. Entries that were imported together share one. */
export class ByRevision<Item extends { readonly revision: number }> {
  readonly items: Item[] = []

  countBefore({ revision }: { readonly revision: number }): number {
    let low = 0
    for (let high = this.items.length; low < high;) {
      const middle = (low + high) >>> 1
      if (this.items[middle]!.revision < revision) low = middle + 1
      else high = middle
    }
    return low
  }

  add(item: Item): void {
    this.items.splice(this.countBefore(item), 0, item)
  }

  remove(item: Item): void {
    for (let index = this.countBefore(item); this.items[index]?.revision === item.revision; index++)
      if (this.items[index] === item) this.items.splice(index, 1)
  }
}

export class KnownQueue {
  readonly #byKey = new Map<string, KnownEntry>()
  /** All entries except permits. */
  readonly #all = new ByRevision<KnownEntry>()
  readonly #exclusive = new ByRevision<KnownEntry>()
  #newestRevision = 0
  #completeRevision = 0
  /** Null unless a scan is in flight. */
  #deletedDuringScan: string[] | null = null

  get length(): number {
    return this.#byKey.size
  }

  /** Whether all entries ahead of this one are listed. */
  isCompleteFor({ revision }: KnownEntry): boolean {
    return revision <= this.#completeRevision
  }

  has({ key, revision }: KnownEntry): boolean {
    return this.#byKey.get(key)?.revision === revision
  }

  /** Every permit counts, because its revision does not tell where its holder stood in the queue. */
  countAhead(entry: KnownEntry): number {
    return this.#all.countBefore(entry) + this.#byKey.size - this.#all.items.length
  }

  isBlocked(entry: OwnEntry): boolean {
    return entry.permits === undefined ? this.blockersOf(entry, 1).length > 0 : this.countAhead(entry) >= entry.permits
  }

  /** Returns the nearest `limit` of the entries that this one may have to wait for, without permits. */
  blockersOf(entry: KnownEntry, limit: number): KnownEntry[] {
    const candidates = entry.mode === 'exclusive' ? this.#all : this.#exclusive
    const end = candidates.countBefore(entry)
    return candidates.items.slice(Math.max(0, end - limit), end)
  }

  onDeleted(key: string): void {
    this.#remove(key)
    this.#deletedDuringScan?.push(key)
  }

  /** Learns of a write that the store has confirmed. An entry that should be listed already, but is not, is gone. */
  onWritten(entry: KnownEntry): void {
    if (!this.isCompleteFor(entry)) this.#add(entry)
  }

  /** Learns of a change. The caller has adopted a scan that began after its watch, and leaves out no event. */
  onEvent(type: 'put' | 'delete', entry: KnownEntry): void {
    if (type === 'put') this.#add(entry)
    else this.onDeleted(entry.key)
    // Further events may have the same revision. They are not ahead of any entry that this makes complete.
    this.#completeRevision = Math.max(this.#completeRevision, entry.revision)
  }

  /**
   * Starts a scan and adopts its result. One scan may run at a time. Its pages show different moments, so it is
   * complete only up to the revision that was known when it began.
   */
  async learnFrom(scan: () => Promise<QueueEntry[]>): Promise<QueueEntry[]> {
    const revision = this.#newestRevision
    const deleted: string[] = []
    this.#deletedDuringScan = deleted
    try {
      const scanned = await scan()
      const keys = new Set(scanned.map(({ key }) => key))
      for (const entry of this.#byKey.values())
        if (entry.revision <= revision && !keys.has(entry.key)) deleted.push(entry.key)
      for (const entry of scanned) this.#add(entry)
      for (const key of deleted) this.#remove(key)
      this.#completeRevision = Math.max(this.#completeRevision, revision)
      return scanned
    } finally {
      this.#deletedDuringScan = null
    }
  }

  #add({ key, revision, mode, isPermit }: KnownEntry): void {
    if (revision <= (this.#byKey.get(key)?.revision ?? 0)) return
    this.#remove(key)
    const entry = { key, revision, mode }
    this.#byKey.set(key, entry)
    this.#newestRevision = Math.max(this.#newestRevision, revision)
    if (isPermit) return
    this.#all.add(entry)
    if (mode === 'exclusive') this.#exclusive.add(entry)
  }

  #remove(key: string): void {
    const entry = this.#byKey.get(key)
    if (entry === undefined) return
    this.#byKey.delete(key)
    this.#all.remove(entry)
    this.#exclusive.remove(entry)
  }
}
