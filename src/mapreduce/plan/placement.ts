/**
 * Scans the store by shard, according to its Placement, so that map tasks can run next to their data.
 *
 * Invariant: no result depends on the reported holders of a shard. A scan finds its shard wherever it is.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { KV } from '../../kv/kv.js'
import { decodeSnapshotId } from '../../kv/snapshots/source.js'
import type { Placement } from '../api/runner-context.js'

export interface StoreWithPlacement {
  readonly kv: ExtendedKV
  readonly placement?: Placement | undefined
  /** The id of a snapshot that is read in place of the store. */
  readonly snapshot?: string | undefined
}

export type Scanner = Pick<KV, 'scan'>

/** Returns a scanner for one shard, or for the whole store if `shard` is undefined. */
export function scannerOf({ kv, placement, snapshot }: StoreWithPlacement, shard: number | undefined): Scanner {
  if (snapshot !== undefined) {
    const source = kv.backend.snapshots.open(decodeSnapshotId(snapshot))
    return { scan: (options = {}) => source.scan(options, shard) }
  }
  if (shard === undefined) return kv
  if (placement === undefined || shard >= placement.shards)
    throw new InvalidArgumentError(`The store of this node has no shard ${shard}`)
  return { scan: (options) => placement.scan(shard, options) }
}

/** Whether each map task reads a single shard. */
export function mapsByShard({ placement }: StoreWithPlacement): boolean {
  return placement?.isScattered() === true
}
