/** Proposes the log entries that a leader writes by itself, and for which no client waits. */
import { stampEntry } from '../../protocol/entries/command.js'
import { type ExpiryItem, encodeExpiryEntry } from '../../protocol/entries/expiry-entry.js'
import type { ServedReplica } from '../served-replica.js'

/** Resolves to whether the entry was applied. */
export function proposeEntry(replica: ServedReplica, entry: Uint8Array): Promise<boolean> {
  return new Promise((resolve) => replica.propose(entry, (_results, refusal) => resolve(refusal === null)))
}

/** Proposes an expiry entry, and resolves to whether it was applied. */
export function proposeExpiry(replica: ServedReplica, items: readonly ExpiryItem[]): Promise<boolean> {
  const entry = encodeExpiryEntry(items)
  stampEntry(entry, replica.logTimeMs())
  return proposeEntry(replica, entry)
}
