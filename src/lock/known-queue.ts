/**
 * KnownQueue is what the waiters of one `Locks` object have learned about a lock's queue. They share it, so that each
 * reads only the few entries whose fate is unknown, however long the queue is.
 *
 * Invariants:
 * 1. An entry is removed only after the store has shown it to be gone. An entry that is listed may be gone already.
 * 2. Every entry that exists and has a revision up to `#completeRevision` is listed.
 */
import type { QueueEntry } from './queue-entries.js'

export type KnownEntry = Pick<QueueEntry, 'key' | 'revision' | 'mode'>

export class KnownQueue {
  /** In the order of their revisions. */
  #entries: KnownEntry[] = []
  #lastAddedRevision = 0
  #completeRevision = 0

  get length(): number {
    return this.#entries.length
  }

  /** Lists an entry whose write the store has confirmed. */
  add(entry: KnownEntry): void {
    this.#lastAddedRevision = Math.max(this.#lastAddedRevision, entry.revision)
    if (!this.has(entry)) this.#entries.splice(this.countAhead(entry), 0, entry)
  }

  remove(entry: KnownEntry): void {
    const index = this.#indexOf(entry)
    if (index >= 0) this.#entries.splice(index, 1)
  }

  has(entry: KnownEntry): boolean {
    return this.#indexOf(entry) >= 0
  }

  /** Entries that were imported together share a revision. */
  #indexOf(entry: KnownEntry): number {
    for (let index = this.countAhead(entry); this.#entries[index]?.revision === entry.revision; index++)
      if (this.#entries[index]!.key === entry.key) return index
    return -1
  }

  countAhead({ revision }: KnownEntry): number {
    let [low, high] = [0, this.#entries.length]
    while (low < high) {
      const middle = (low + high) >>> 1
      if (this.#entries[middle]!.revision < revision) low = middle + 1
      else high = middle
    }
    return low
  }

  /** Whether all entries ahead of this one are listed. */
  isCompleteFor({ revision }: KnownEntry): boolean {
    return revision <= this.#completeRevision
  }

  /** Returns up to `limit` entries that this one must wait for, the nearest first. */
  blockersOf(own: KnownEntry, limit: number): KnownEntry[] {
    const blockers: KnownEntry[] = []
    for (let index = this.countAhead(own) - 1; index >= 0 && blockers.length < limit; index--) {
      const entry = this.#entries[index]!
      if (own.mode === 'exclusive' || entry.mode === 'exclusive') blockers.push(entry)
    }
    return blockers
  }

  /** Starts a scan and adopts its result. The scan may miss the entries that are written meanwhile, so those stay. */
  async learnFrom(scan: () => Promise<QueueEntry[]>): Promise<QueueEntry[]> {
    const revision = this.#lastAddedRevision
    const scanned = await scan()
    this.#entries = [
      ...scanned.filter((entry) => entry.revision <= revision),
      ...this.#entries.filter((entry) => entry.revision > revision),
    ]
    this.#completeRevision = revision
    return scanned
  }
}
