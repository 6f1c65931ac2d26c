/**
 * ExpiryIndex tracks what expires in a group's shards: keys with a TTL, and leases with their attached keys.
 *
 * Invariants:
 * 1. A key never expires, expires at a log time, or is attached to one lease. Each write sets this again, except that
 *    an increment leaves it unchanged.
 * 2. Each expiring key or lease appears once in its shard's deadline index, which is ordered by time. The expiry scan
 *    reads nothing else.
 * 3. A lease lists exactly the keys whose records name it. Both sides are written in the same flush.
 * 4. This class never expires anything on its own. Only a log entry (expiry-entry.ts) or a client's command does.
 * 5. The index mixes two clocks, because the deadlines of keys include the shard's downtime (shard-states.ts). The
 *    earliest deadline is always kept in the shard's time.
 */

import { CorruptionError } from '../../base/errors.js'
import type { StoredExpiry } from '../../protocol/entries/expiry.js'
import { ExpiryKind } from '../../protocol/entries/expiry-entry.js'
import { isClaimName } from '../../protocol/keys/reserved-keys.js'
import type { KeyedRecord } from '../storage/state/record-table.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { Pins } from './pins/pins.js'
import { deadline, LeaseRecord } from './records/lease-record.js'
import { RecordType, shardPrefix } from './records/records.js'
import type { ShardStates } from './shard-states.js'

const timeChars = 6
const shardPrefixChars = 3

/** An entry of the deadline index. */
export interface Deadline {
  readonly expiresAtMs: number
  readonly kind: typeof ExpiryKind.key | typeof ExpiryKind.lease
  /** The key or the lease id, as a latin1 string. */
  readonly id: string
}

/** Whether a deadline includes its shard's downtime. */
export function countsDowntime({ kind, id }: Deadline): boolean {
  return kind === ExpiryKind.key && !isClaimName(id)
}

export class ExpiryIndex {
  readonly #store: StateStore
  readonly #pins: Pins
  readonly #shards: ShardStates
  /** For each shard, a log time before which nothing expires. Nothing is known about a shard without an entry. */
  readonly #earliest = new Map<number, number>()

  constructor(store: StateStore, pins: Pins, shards: ShardStates) {
    this.#shards = shards
    this.#pins = pins
    this.#store = store
  }

  /** Returns a log time before which nothing in the shard expires. */
  earliestMs(shard: number): number {
    return this.#earliest.get(shard) ?? 0
  }

  /** Starts an expiry scan of the shard, which `endScan` ends. Deadlines added in between are taken into account. */
  beginScan(shard: number): void {
    this.#earliest.set(shard, Number.POSITIVE_INFINITY)
  }

  /** Records that the scan found no deadline before `earliestMs`. Null means that the scan did not complete. */
  endScan(shard: number, earliestMs: number | null): void {
    if (earliestMs === null) this.#earliest.delete(shard)
    else this.#earliest.set(shard, Math.min(this.earliestMs(shard), earliestMs))
  }

  /** Records that something in the shard is overdue but locked, so that the shard is scanned again. */
  postpone(shard: number): void {
    this.#earliest.set(shard, 0)
  }

  /** Yields a shard's deadline index, earliest first, reading a page at a time. */
  deadlines(shard: number): AsyncGenerator<KeyedRecord, void> {
    return this.#store.records(shardPrefix(shard, RecordType.deadline), shardPrefix(shard, RecordType.deadline + 1))
  }

  /** Updates the index and the leases after a write has changed a key's expiry. */
  updateKey(shard: number, key: string, before: StoredExpiry, after: StoredExpiry): void {
    if (typeof before === 'number')
      this.#store.set(deadlineKey(shard, { expiresAtMs: before, kind: ExpiryKind.key, id: key }), null)
    else if (before !== undefined) this.#modifyLease(shard, before, (lease) => lease.remove(key))
    if (typeof after === 'number') this.#add(shard, { expiresAtMs: after, kind: ExpiryKind.key, id: key })
    else if (after !== undefined) this.#modifyLease(shard, after, (lease) => lease.add(key))
  }

  #add(shard: number, added: Deadline): void {
    this.#store.create(deadlineKey(shard, added), deadline)
    const earliestMs = this.#earliest.get(shard)
    if (earliestMs !== undefined) this.#earliest.set(shard, Math.min(earliestMs, this.dueMs(shard, added)))
  }

  /** Returns a deadline in the shard's time. */
  dueMs(shard: number, deadline: Deadline): number {
    const { downtimeMs } = this.#shards.get(shard)
    return deadline.expiresAtMs - (downtimeMs > 0 && countsDowntime(deadline) ? downtimeMs : 0)
  }

  lease(shard: number, id: string): LeaseRecord | undefined {
    return this.#store.get(leaseKey(shard, id)) as LeaseRecord | undefined
  }

  /** Returns the deadline of a lease that has keys. */
  leaseUntilMs(shard: number, id: string): number {
    const lease = this.lease(shard, id)
    if (lease === undefined) throw new CorruptionError(`Shard ${shard} has lost a lease to which a key is attached`)
    return lease.sinceMs + lease.ttlMs
  }

  /** Modifies a lease, in place unless a flush shares the record. Returns whether the lease exists. */
  #modifyLease(shard: number, id: string, change: (lease: LeaseRecord) => void): boolean {
    const slot = this.#store.slot(leaseKey(shard, id))
    const lease = slot.record as LeaseRecord | null
    if (lease === null) return false
    const mutable = this.#store.isMutable(slot) ? lease : lease.copy()
    change(mutable)
    this.#store.put(slot, mutable)
    return true
  }

  /** Creates a lease, or renews it if it exists. */
  grant(shard: number, id: string, ttlMs: number, timeMs: number): void {
    if (this.renew(shard, id, timeMs)) return
    this.#store.set(leaseKey(shard, id), new LeaseRecord(ttlMs, timeMs))
    this.#add(shard, { expiresAtMs: timeMs + ttlMs, kind: ExpiryKind.lease, id })
  }

  /** Restarts a lease's TTL at `timeMs`. Returns false if the lease does not exist. */
  renew(shard: number, id: string, timeMs: number): boolean {
    return this.#modifyLease(shard, id, (lease) => {
      if (lease.sinceMs === timeMs) return
      this.#pins.preserveLease(shard, id, lease.sinceMs + lease.ttlMs)
      this.#store.set(
        deadlineKey(shard, { expiresAtMs: lease.sinceMs + lease.ttlMs, kind: ExpiryKind.lease, id }),
        null,
      )
      lease.sinceMs = timeMs
      this.#add(shard, { expiresAtMs: timeMs + lease.ttlMs, kind: ExpiryKind.lease, id })
    })
  }

  /** Removes a lease. The caller must delete its keys. */
  removeLease(shard: number, id: string, { sinceMs, ttlMs }: LeaseRecord): void {
    this.#pins.preserveLease(shard, id, sinceMs + ttlMs)
    this.#store.set(leaseKey(shard, id), null)
    this.#store.set(deadlineKey(shard, { expiresAtMs: sinceMs + ttlMs, kind: ExpiryKind.lease, id }), null)
  }

  /** Drops the shard's cached earliest deadline. */
  invalidateShard(shard: number): void {
    this.#earliest.delete(shard)
  }

  /** Drops all cached deadlines after a Raft snapshot has replaced the state. */
  invalidate(): void {
    this.#earliest.clear()
  }
}

function leaseKey(shard: number, id: string): string {
  return shardPrefix(shard, RecordType.lease) + id
}

function deadlineKey(shard: number, { expiresAtMs, kind, id }: Deadline): string {
  let time = ''
  for (let remainder = expiresAtMs, at = 0; at < timeChars; at++) {
    time = String.fromCharCode(remainder % 256) + time
    remainder = Math.floor(remainder / 256)
  }
  return shardPrefix(shard, RecordType.deadline) + time + String.fromCharCode(kind) + id
}

/** Decodes an entry of the deadline index from its key. */
export function readDeadline(key: string): Deadline {
  const from = shardPrefixChars
  let expiresAtMs = 0
  for (let at = 0; at < timeChars; at++) expiresAtMs = expiresAtMs * 256 + key.charCodeAt(from + at)
  return {
    expiresAtMs: expiresAtMs,
    kind: key.charCodeAt(from + timeChars) as Deadline['kind'],
    id: key.slice(from + timeChars + 1),
  }
}
