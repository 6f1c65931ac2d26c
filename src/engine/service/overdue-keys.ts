/**
 * Finds and deletes the keys whose TTL has passed during downtime, before their group serves again (downtime.ts).
 *
 * Invariant: it leaves leases, queue claims and the entries of indexes to expiry.ts. Downtime does not count against the
 * first two, and an entry must wait for its value, which may be in a group that does not serve yet.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { type ExpiryItem, ExpiryKind, isExpired } from '../../protocol/entries/expiry-entry.js'
import { isEntryName } from '../../view/indexes/index-layout.js'
import { countsDowntime, type Deadline, readDeadline } from '../machine/expiry-index.js'
import type { ServedReplica } from '../served-replica.js'
import { proposeExpiry, readOrReport } from '../served-replica.js'

const maxItemsPerEntry = 256
/** Callers are waiting, so several shards share each sync of the log. */
const concurrentShards = 16

/** Whether a key of the shards would expire if `downtimeMs` more were counted. */
export async function wouldExpireKeys(
  replica: ServedReplica,
  shards: readonly number[],
  downtimeMs: number,
): Promise<boolean> {
  for (const shard of shards)
    for await (const _ of overdueKeys(replica, shard, replica.machine.timeMs + downtimeMs)) return true
  return false
}

/** Resolves to false if an entry was not applied, or if `isLeading` has turned false. */
export async function deleteOverdueKeys(
  replica: ServedReplica,
  shards: readonly number[],
  isLeading: () => boolean,
): Promise<boolean> {
  const untilMs = replica.logTimeMs()
  const expire = async (items: readonly ExpiryItem[]) => isLeading() && proposeExpiry(replica, items)
  const remaining = [...shards]
  const work = async () => {
    let items: ExpiryItem[] = []
    for (let shard = remaining.pop(); shard !== undefined; shard = remaining.pop()) {
      for await (const { expiresAtMs, id } of overdueKeys(replica, shard, untilMs)) {
        const key = fromLatin1(id)
        // An entry that needs a corrupt value could never be applied.
        if (replica.isOnlyCopy && readOrReport(replica, () => replica.machine.read(key)) === null) continue
        items.push({ kind: ExpiryKind.key, shard, sinceMs: expiresAtMs, ttlMs: 0, id: key })
        if (items.length < maxItemsPerEntry) continue
        if (!(await expire(items))) return false
        items = []
      }
    }
    return items.length === 0 || expire(items)
  }
  return (await Promise.all(Array.from({ length: concurrentShards }, work))).every(Boolean)
}

/** Yields the keys of a shard that have expired at a log time. */
async function* overdueKeys({ machine }: ServedReplica, shard: number, logTimeMs: number): AsyncGenerator<Deadline> {
  const timeMs = logTimeMs + machine.offsetMs(shard) + machine.downtimeMs(shard)
  for await (const { key } of machine.expiries.deadlines(shard)) {
    const deadline = readDeadline(key)
    if (!isExpired(deadline.expiresAtMs, 0, timeMs)) return
    if (countsDowntime(deadline) && !isEntryName(deadline.id)) yield deadline
  }
}
