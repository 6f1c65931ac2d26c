/**
 * Validates what an attempt has read, with one linearizable request to each group that served a read.
 *
 * Invariant: validation starts after the last read has finished. If every read is still current at its validation, all
 * were current together at the moment in between, and that is the transaction's point in time.
 */
import type { AttemptFootprint, Conflict, Remaining } from '../../../kv/transactions/backend.js'
import type { Validation } from '../../../protocol/messages/transaction-protocol.js'
import { ShardsMovedError } from '../operations.js'
import type { TransactionRequests } from './requests.js'

interface GroupReads {
  readonly shards: Set<number>
  readonly reads: Validation['reads'][number][]
  readonly ranges: Validation['ranges'][number][]
}

/** Resolves to null if the reads are valid. `id` is that of the attempt, if it holds locks. */
export async function validateReads(
  requests: TransactionRequests,
  { reads, ranges }: Pick<AttemptFootprint, 'reads' | 'ranges'>,
  id: string | null,
  remaining: Remaining,
): Promise<Conflict | null> {
  const groups = new Map<number, GroupReads>()
  const readsIn = (group: number) =>
    groups.getOrInsertComputed(group, () => ({ shards: new Set<number>(), reads: [], ranges: [] }))
  for (const read of reads) {
    readsIn(read.group).reads.push(read)
    readsIn(read.group).shards.add(requests.shardOf(read.name))
  }
  for (const { gte, lt, pages } of ranges) {
    // The whole range is validated from a group's earliest page on, so nothing is missed between two pages.
    const firstIndexes = new Map<number, number>()
    for (const { group, index, shards } of pages) {
      firstIndexes.set(group, Math.min(index, firstIndexes.get(group) ?? index))
      for (const shard of shards) readsIn(group).shards.add(shard)
    }
    for (const [group, index] of firstIndexes) readsIn(group).ranges.push({ gte, lt, index })
  }
  const options = remaining()
  try {
    const names = await Promise.all(
      [...groups].map(([group, { shards, reads, ranges }]) =>
        requests.validate(group, { shards: [...shards], id, reads, ranges }, options),
      ),
    )
    return names.every((name) => name === null) ? null : { name: names.find((name) => name) ?? undefined }
  } catch (error) {
    if (error instanceof ShardsMovedError) return { name: undefined }
    throw error
  }
}
