/**
 * The log entry with which a leader expires sessions, keys and leases. It names each item with the start time and TTL
 * that the leader saw. An item that no longer matches when the entry is applied is kept, so a renewal that comes
 * earlier in the log wins.
 *
 * Format (docs/internals/log-entries.md): u8 3, u48 stamp, varint count, then per item: u8 kind, varint shard, varint
 * since, varint time to live, bytes id.
 */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { readStamp } from './command.js'

/** The first byte of this kind of entry. A batch of commands has its version in that position. */
export const expiryEntryType = 3

export const ExpiryKind = { session: 1, key: 2, lease: 3 } as const
export type ExpiryKind = (typeof ExpiryKind)[keyof typeof ExpiryKind]

/** A session, key or lease that the leader found expired. */
export interface ExpiryItem {
  readonly kind: ExpiryKind
  readonly shard: number
  /** The log time at which the item was created or last renewed. For a key, it is the time at which the key expires. */
  readonly sinceMs: number
  /** The TTL, counted from `sinceMs`; 0 for a key. */
  readonly ttlMs: number
  /** The session id, the key, or the lease id. */
  readonly id: Uint8Array
}

export interface ExpiryEntry {
  readonly stampMs: number
  readonly items: readonly ExpiryItem[]
}

/**
 * Whether a TTL has expired. Log time is rounded down to whole milliseconds, so one more millisecond must pass to be
 * sure that the full TTL has elapsed.
 */
export function isExpired(sinceMs: number, ttlMs: number, timeMs: number): boolean {
  return timeMs > sinceMs + ttlMs
}

export function isExpiryEntry(data: Uint8Array): boolean {
  return data[0] === expiryEntryType
}

export function encodeExpiryEntry(items: readonly ExpiryItem[]): Uint8Array {
  const writer = new Writer(16 + items.length * 32).u8(expiryEntryType).u16(0).u32(0).varint(items.length)
  for (const { kind, shard, sinceMs, ttlMs, id } of items)
    writer.u8(kind).varint(shard).varint(sinceMs).varint(ttlMs).bytes(id)
  return writer.finish()
}

/** Decodes an expiry entry. Throws CorruptionError `MALFORMED`. */
export function readExpiryEntry(data: Uint8Array): ExpiryEntry {
  const reader = new Reader(data, 1)
  const stampMs = readStamp(reader)
  const items: ExpiryItem[] = []
  for (let left = reader.count(5); left > 0; left--) {
    const kind = reader.u8()
    if (kind < ExpiryKind.session || kind > ExpiryKind.lease)
      throw new CorruptionError(`Unknown kind ${kind} of item in an expiry entry`, 'MALFORMED')
    items.push({
      kind: kind as ExpiryKind,
      shard: reader.varint(),
      sinceMs: reader.varint(),
      ttlMs: reader.varint(),
      id: reader.bytes(),
    })
  }
  reader.end()
  return { stampMs, items }
}
