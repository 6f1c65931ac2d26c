/**
 * Placement tells jobs which nodes hold which shards, so that map tasks can run next to their data.
 *
 * Invariant: no result depends on the reported holders of a shard. A scan finds its shard wherever it is.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { KeyValue, KV, ScanOptions } from '../../kv/kv.js'

/** Describes where the store keeps its keys. It is consulted repeatedly, because shards move. */
export interface Placement {
  /** The number of shards. */
  readonly shards: number
  /** Resolves to the protocol version that all nodes support. Default: the latest. */
  protocolVersion?(signal: AbortSignal): Promise<number>
  /** Whether at least one node lacks a replica of at least one shard. */
  isScattered(): boolean
  /** Returns the ids of the nodes that currently have a replica of the shard. */
  holdersOf(shard: number): readonly string[]
  /** Like `KV.scan`, but only over the keys in one shard. */
  scan(shard: number, options?: ScanOptions): AsyncIterable<KeyValue>
}

export interface StoreWithPlacement {
  readonly kv: KV
  readonly placement?: Placement | undefined
}

export type Scanner = Pick<KV, 'scan'>

/** Returns a scanner for one shard, or for the whole store if `shard` is undefined. */
export function scannerOf({ kv, placement }: StoreWithPlacement, shard: number | undefined): Scanner {
  if (shard === undefined) return kv
  if (placement === undefined || shard >= placement.shards)
    throw new InvalidArgumentError(`The store of this node has no shard ${shard}`)
  return { scan: (options) => placement.scan(shard, options) }
}

/** Whether each map task reads a single shard. */
export function mapsByShard({ placement }: StoreWithPlacement): boolean {
  return placement?.isScattered() === true
}
