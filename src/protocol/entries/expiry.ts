/**
 * The expiry of a key, as a write requests it and as the state stores it.
 *
 * Format (docs/internals/log-entries.md): bytes lease id. An empty id means a TTL, which follows as a varint of
 * milliseconds.
 */
import type { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'

/** The maximum number of keys that one lease has in one shard. They are all deleted in one step. */
export const maxLeaseKeys = 10_000

/**
 * The expiry that a write requests: a TTL in milliseconds, counted from the write's log time; a lease id; or undefined
 * for no expiry.
 */
export type WantedLifetime = number | Uint8Array | undefined

/**
 * The expiry that the state stores: the log time at which the key expires; the id of its lease as a string; or
 * undefined for no expiry.
 */
export type StoredExpiry = number | string | undefined

export const leaseIdBytes = 16
/** Ten years. */
export const maxTtlMs = 3650 * 86_400_000

export function writeExpiry(writer: Writer, expiry: number | Uint8Array): void {
  if (typeof expiry === 'number') writer.varint(0).varint(expiry)
  else writer.bytes(expiry)
}

/** Decodes a requested expiry. Throws CorruptionError `MALFORMED` if the TTL or the lease id is invalid. */
export function readExpiry(reader: Reader): number | Uint8Array {
  const lease = reader.bytes()
  if (lease.length === 0) return checkTtl(reader.varint())
  if (lease.length !== leaseIdBytes)
    throw new CorruptionError(`A lease id has ${lease.length} bytes, expected ${leaseIdBytes}`, 'MALFORMED')
  return lease
}

export function checkTtl(ttlMs: number): number {
  if (ttlMs < 1 || ttlMs > maxTtlMs)
    throw new CorruptionError(`A time to live of ${ttlMs} ms is outside the range from 1 to ${maxTtlMs}`, 'MALFORMED')
  return ttlMs
}

/** The actions of a lease command. `grant` is followed by the lease's TTL. */
export const LeaseAction = { renew: 0, revoke: 1, grant: 2 } as const
export type LeaseAction = (typeof LeaseAction)[keyof typeof LeaseAction]
