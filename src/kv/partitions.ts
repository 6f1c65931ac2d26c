/**
 * Reads the partitions of a store separately. A scan of the whole store waits for every group, so a layer that must keep
 * working while one group is down reads each partition by itself. `getEach` likewise reads keys without making their
 * groups agree on a point in time.
 *
 * Invariant: the partitions of one call cover every key exactly once, even if shards move while they are read.
 */
import type { Partition } from './backend.js'
import { readKeysOf } from './calls/kv-arguments.js'
import type { ExtendedKV } from './extended-kv.js'
import type { KeyLike, KeyValue, KV, ReadOptions } from './kv.js'

export type { Partition }

/** Returns the partitions of a store. A store without groups is one partition. */
export function partitionsOf(kv: ExtendedKV): Partition[] {
  return kv.backend.partitions() ?? [wholeStore(kv)]
}

/** Returns the partition that holds a key. */
export function partitionOf(kv: ExtendedKV, key: string): Partition {
  return kv.backend.partitions(key)?.[0] ?? wholeStore(kv)
}

function wholeStore(kv: KV): Partition {
  return { id: -1, scan: (options) => kv.scan(options), count: (options) => kv.count(options) }
}

/** Reads many keys for code that judges each key by itself, and need not pay for a single point in time. */
export async function getEach(
  kv: ExtendedKV,
  keys: readonly KeyLike[],
  options: ReadOptions,
): Promise<(KeyValue | undefined)[]> {
  return kv.backend.readEach(readKeysOf(keys, kv.context.limits), options)
}
