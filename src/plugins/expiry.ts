/** Maps the TTLs of other packages, which have no upper limit, to the store's. */
import { maxTtlMs } from '../protocol/entries/expiry.js'

/**
 * Returns the store's TTL for an entry that has `ttlMs` left. An entry that outlives the store's limit is written
 * without a TTL: its value records its expiry, which is checked on every read.
 */
export function storeTtlMs(ttlMs: number): number {
  return ttlMs > maxTtlMs ? Number.POSITIVE_INFINITY : ttlMs
}
