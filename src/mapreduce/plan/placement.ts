/**
 * Placement: what jobs know of where the store keeps its keys, so that maps go to them.
 *
 * Invariant: no result depends on who is said to hold a shard. A scan finds its shard wherever that is.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { KeyValue, KV, ScanOptions } from '../../engine/kv/kv.js'

/** Where the store keeps its keys. Asked again and again: shards move. */
export interface Placement {
  /** How many shards there are. */
  readonly shards: number
  /** Whether some node lacks some shard. */
  isScattered(): boolean
  /** The ids of the nodes that have a replica of a shard now. */
  holdersOf(shard: number): readonly string[]
  /** As `KV.scan`, over the keys of one shard. */
  scan(shard: number, options?: ScanOptions): AsyncIterable<KeyValue>
}

export interface PlacedStore {
  readonly kv: KV
  readonly placement?: Placement | undefined
}

export type Scanner = Pick<KV, 'scan'>

/** What scans one shard, or all without one. */
export function scannerOf({ kv, placement }: PlacedStore, shard: number | undefined): Scanner {
  if (shard === undefined) return kv
  if (placement === undefined || shard >= placement.shards)
    throw new InvalidArgumentError(`the store of this node has no shard ${shard}`)
  return { scan: (options) => placement.scan(shard, options) }
}

/** Whether maps get a shard each. */
export function goesByShards({ placement }: PlacedStore): boolean {
  return placement?.isScattered() === true
}
