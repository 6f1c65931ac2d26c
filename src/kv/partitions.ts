/**
 * Divides a store into partitions: the parts that become unavailable independently of each other. A scan of the whole
 * store waits for every group, so a layer that must keep working while one group is down reads each partition by itself.
 * `getEach` and `getStates` likewise read keys without making their groups agree on a point in time.
 *
 * Invariant: the partitions of one call cover every key exactly once, even if shards move while they are read.
 */
import type { KeyLike, KeyValue, KV, ReadOptions, ScanOptions } from './kv.js'

export interface Partition {
  /** Identifies the partition across calls. In a cluster, it is the id of a group. */
  readonly id: number
  scan(options: ScanOptions): AsyncIterable<KeyValue>
  count(options: ScanOptions): Promise<number>
}

/** The name of the method of `Partitioned`. It is registered, because the store may come from another package copy. */
export const listPartitions = Symbol.for('quorate.partitions')

export interface Partitioned {
  /** Returns all partitions, or the one that holds `key`. Returns undefined while they are unknown. */
  [listPartitions](key?: string): Partition[] | undefined
}

/** Returns the partitions of a store. A store without groups is one partition. */
export function partitionsOf(kv: KV & Partial<Partitioned>): Partition[] {
  return kv[listPartitions]?.() ?? [wholeStore(kv)]
}

/** Returns the partition that holds a key. */
export function partitionOf(kv: KV & Partial<Partitioned>, key: string): Partition {
  return kv[listPartitions]?.(key)?.[0] ?? wholeStore(kv)
}

function wholeStore(kv: KV): Partition {
  return { id: -1, scan: (options) => kv.scan(options), count: (options) => kv.count(options) }
}

/** The name of a store's getter for a `getMany` that may read its keys at different points in time. */
export const separateReads = Symbol.for('quorate.separateReads')

/** Reads many keys for code that judges each key by itself, and need not pay for a single point in time. */
export function getEach(
  kv: Pick<KV, 'getMany'> & { readonly [separateReads]?: KV['getMany'] },
  keys: readonly KeyLike[],
  options: ReadOptions,
): Promise<(KeyValue | undefined)[]> {
  return kv[separateReads]?.(keys, options) ?? kv.getMany(keys, options)
}

/** The value of a key. `isPermanent` is true only if the key is known to have no expiry. */
export interface ValueState {
  readonly value: Uint8Array
  readonly isPermanent?: boolean | undefined
}

/** The name of a store's method that reads values together with their permanence, in shared requests. */
export const stateReads = Symbol.for('quorate.stateReads')

type StateReads = (keys: readonly Uint8Array[], options: ReadOptions) => Promise<(ValueState | undefined)[]>

/** Like `getEach`, but also tells which keys are permanent. A value may be a view of a larger buffer. */
export async function getStates(
  kv: Pick<KV, 'get' | 'ttlMs'> & { readonly [stateReads]?: StateReads },
  keys: readonly Uint8Array[],
  options: ReadOptions,
): Promise<(ValueState | undefined)[]> {
  const getState = async (key: Uint8Array) => {
    const entry = await kv.get(key, options)
    return entry && { value: entry.value, isPermanent: (await kv.ttlMs(key, options)) === Number.POSITIVE_INFINITY }
  }
  return kv[stateReads]?.(keys, options) ?? Promise.all(keys.map(getState))
}
