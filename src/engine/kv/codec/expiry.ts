/**
 * How long a key lasts, as callers say it and as the state keeps it.
 *
 * Format (docs/formats.md): bytes id of a lease; empty for a time to live, which follows as a varint of milliseconds.
 */
import type { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'

/** Keys of one lease in one shard: they go together, in one step. */
export const maxLeaseKeys = 10_000

/** What a write asks for: milliseconds from its place in the log on, or a lease by its id; undefined: for ever. */
export type WantedLifetime = number | Uint8Array | undefined

/**
 * What the state has: the log time at which a key ends, the lease that it lasts with (its id as text), or undefined:
 * for ever.
 */
export type Lifetime = number | string | undefined

export const leaseIdBytes = 16
/** Ten years. */
export const maxTtlMs = 3650 * 86_400_000

export function writeLifetime(writer: Writer, lifetime: number | Uint8Array): void {
  if (typeof lifetime === 'number') writer.varint(0).varint(lifetime)
  else writer.bytes(lifetime)
}

/** Throws CorruptionError `MALFORMED` for what no caller may ask for. */
export function readLifetime(reader: Reader): number | Uint8Array {
  const lease = reader.bytes()
  if (lease.length === 0) return checkTtl(reader.varint())
  if (lease.length !== leaseIdBytes) throw new CorruptionError(`a lease of ${lease.length} bytes`, 'MALFORMED')
  return lease
}

export function checkTtl(ttlMs: number): number {
  if (ttlMs < 1 || ttlMs > maxTtlMs) throw new CorruptionError(`a time to live of ${ttlMs} ms`, 'MALFORMED')
  return ttlMs
}
