/**
 * Lifetimes: what ends by itself in the shards of a group: keys with a time to live, and leases with all their keys.
 *
 * Invariants:
 * 1. A key lasts for ever, or until a log time, or as long as one lease. Each write of it decides that anew; an
 *    increment leaves it as it is.
 * 2. Each thing that ends stands once in its shard's index of deadlines, which is in the order of time: the search for
 *    what is over looks at nothing else.
 * 3. A lease names exactly the keys whose records name it. All are written in the same flush.
 * 4. Nothing ends here by itself: only because an entry of the log says so (expiry-entry.ts), or a caller.
 */

import type { Lifetime } from '../kv/codec/expiry.js'
import { ExpiryKind } from '../kv/codec/expiry-entry.js'
import type { KeyedRecord } from '../storage/state/record-table.js'
import type { StateStore } from '../storage/state/state-store.js'
import { deadline, LeaseRecord } from './records/lease-record.js'
import { RecordType, shardPrefix } from './records/records.js'

const timeChars = 6
const shardPrefixChars = 3

/** Something that ends, as the index has it. */
export interface Deadline {
  readonly endsMs: number
  readonly kind: typeof ExpiryKind.key | typeof ExpiryKind.lease
  /** Of the key or the lease, as text of one unit a byte. */
  readonly id: string
}

export class Lifetimes {
  readonly #store: StateStore
  /** By shard: a log time before which nothing ends. Of a shard that is not here nothing is known. */
  readonly #earliest = new Map<number, number>()

  constructor(store: StateStore) {
    this.#store = store
  }

  /** Nothing ends in the shard before this log time. */
  earliestMs(shard: number): number {
    return this.#earliest.get(shard) ?? 0
  }

  /** A search of the shard begins; `searched` ends it. What is added meanwhile counts. */
  searching(shard: number): void {
    this.#earliest.set(shard, Number.POSITIVE_INFINITY)
  }

  /** The search found nothing that ends before this time; null when it did not come to its end. */
  searched(shard: number, earliestMs: number | null): void {
    if (earliestMs === null) this.#earliest.delete(shard)
    else this.#earliest.set(shard, Math.min(this.earliestMs(shard), earliestMs))
  }

  /** The index of a shard, the first to end first; read a page at a time. */
  deadlines(shard: number): AsyncGenerator<KeyedRecord, void> {
    return this.#store.records(shardPrefix(shard, RecordType.deadline), shardPrefix(shard, RecordType.deadline + 1))
  }

  /** The last write of a key has changed how long it lasts. */
  change(shard: number, key: string, before: Lifetime, after: Lifetime): void {
    if (typeof before === 'number')
      this.#store.set(deadlineKey(shard, { endsMs: before, kind: ExpiryKind.key, id: key }), null)
    else if (before !== undefined) this.#edit(shard, before, (lease) => lease.remove(key))
    if (typeof after === 'number') this.#add(shard, { endsMs: after, kind: ExpiryKind.key, id: key })
    else if (after !== undefined) this.#edit(shard, after, (lease) => lease.add(key))
  }

  #add(shard: number, added: Deadline): void {
    this.#store.set(deadlineKey(shard, added), deadline)
    const earliestMs = this.#earliest.get(shard)
    if (earliestMs !== undefined && added.endsMs < earliestMs) this.#earliest.set(shard, added.endsMs)
  }

  lease(shard: number, id: string): LeaseRecord | undefined {
    return this.#store.get(leaseKey(shard, id)) as LeaseRecord | undefined
  }

  /** Changes a lease, if it is there: in place when no flush has it. Returns whether it is. */
  #edit(shard: number, id: string, change: (lease: LeaseRecord) => void): boolean {
    const slot = this.#store.slot(leaseKey(shard, id))
    const lease = slot.record as LeaseRecord | null
    if (lease === null) return false
    const own = this.#store.owns(slot) ? lease : lease.copy()
    change(own)
    this.#store.put(slot, own)
    return true
  }

  /** A lease begins; one that is there is renewed. */
  grant(shard: number, id: string, ttlMs: number, timeMs: number): void {
    if (this.renew(shard, id, timeMs)) return
    this.#store.set(leaseKey(shard, id), new LeaseRecord(ttlMs, timeMs))
    this.#add(shard, { endsMs: timeMs + ttlMs, kind: ExpiryKind.lease, id })
  }

  /** A lease lasts for its whole time from now on. Returns false when it is gone. */
  renew(shard: number, id: string, timeMs: number): boolean {
    return this.#edit(shard, id, (lease) => {
      if (lease.sinceMs === timeMs) return
      this.#store.set(deadlineKey(shard, { endsMs: lease.sinceMs + lease.ttlMs, kind: ExpiryKind.lease, id }), null)
      lease.sinceMs = timeMs
      this.#add(shard, { endsMs: timeMs + lease.ttlMs, kind: ExpiryKind.lease, id })
    })
  }

  /** Takes a lease away. Its keys are the caller's to delete. */
  end(shard: number, id: string, { sinceMs, ttlMs }: LeaseRecord): void {
    this.#store.set(leaseKey(shard, id), null)
    this.#store.set(deadlineKey(shard, { endsMs: sinceMs + ttlMs, kind: ExpiryKind.lease, id }), null)
  }

  /** Nothing is known of the shard any more. */
  forgetShard(shard: number): void {
    this.#earliest.delete(shard)
  }

  /** The store holds another state now. */
  forget(): void {
    this.#earliest.clear()
  }
}

function leaseKey(shard: number, id: string): string {
  return shardPrefix(shard, RecordType.lease) + id
}

function deadlineKey(shard: number, { endsMs, kind, id }: Deadline): string {
  let time = ''
  for (let rest = endsMs, at = 0; at < timeChars; at++) {
    time = String.fromCharCode(rest % 256) + time
    rest = Math.floor(rest / 256)
  }
  return shardPrefix(shard, RecordType.deadline) + time + String.fromCharCode(kind) + id
}

/** Reads an entry of the index by its key. */
export function readDeadline(key: string): Deadline {
  const from = shardPrefixChars
  let endsMs = 0
  for (let at = 0; at < timeChars; at++) endsMs = endsMs * 256 + key.charCodeAt(from + at)
  return { endsMs, kind: key.charCodeAt(from + timeChars) as Deadline['kind'], id: key.slice(from + timeChars + 1) }
}
