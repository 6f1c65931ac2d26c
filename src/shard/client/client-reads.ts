/** ClientReads turns a client's reads, scans and watch polls into operations for the groups that own their shards. */

import { InvalidArgumentError } from '../../base/errors.js'
import { toKeyValue } from '../../kv/calls/copies.js'
import { copyScanOptions } from '../../kv/calls/ranges.js'
import type { KeyValue, ReadOptions, ScanOptions } from '../../kv/kv.js'
import type { Partition } from '../../kv/partitions.js'
import type { KeyRange } from '../../protocol/keys/range-index.js'
import { shardOf, shardOfRange } from '../../protocol/keys/sharding.js'
import { Consistency, type KeyResult } from '../../protocol/messages/kv-protocol.js'
import type { WatchPage, WatchRequest } from '../../protocol/messages/watch-protocol.js'
import type { ClientContext } from './client-context.js'
import type { OperationSender } from './operation-sender.js'
import { type QueryOptions, ReadOperation, ScanOperation, TtlOperation, WatchOperation } from './operations.js'
import { countGroups, type ScanSource, scanGroups } from './scan.js'

export class ClientReads {
  readonly #options: ClientContext
  readonly #sender: OperationSender

  constructor(options: ClientContext, sender: OperationSender) {
    this.#options = options
    this.#sender = sender
  }

  read(key: Uint8Array, options: ReadOptions): Promise<KeyResult | undefined> {
    return this.readIn(shardOf(key, this.#options.router.shards), key, options)
  }

  /** Reads each key by itself, at its own point in time. */
  async readEach(keys: readonly Uint8Array[], options: ReadOptions): Promise<(KeyValue | undefined)[]> {
    const { router } = this.#options
    const reads = keys.map((key) => {
      const shard = shardOf(key, router.shards)
      return new ReadOperation(queryOptionsOf(router.groupOf(shard), options), shard, key)
    })
    const results = await this.#sender.sendTogether(reads, options)
    return results.map((result, at) => toKeyValue(keys[at]!, result))
  }

  readIn(shard: number, key: Uint8Array, options: ReadOptions): Promise<KeyResult | undefined> {
    const group = this.#options.router.groupOf(shard)
    return this.#sender.send(new ReadOperation(queryOptionsOf(group, options), shard, key), options)
  }

  ttlMs(key: Uint8Array, options: ReadOptions): Promise<number | undefined> {
    const { router } = this.#options
    const shard = shardOf(key, router.shards)
    const query = queryOptionsOf(router.groupOf(shard), options)
    return this.#sender.send(new TtlOperation(query, { shard, key }), options)
  }

  poll(group: number, request: WatchRequest, signal: AbortSignal): Promise<WatchPage> {
    const query = { group, consistency: Consistency.linearizable, onPosition: undefined }
    const noDeadline = { timeoutMs: Number.POSITIVE_INFINITY, signal }
    return this.#sender.send(new WatchOperation(query, request), noDeadline)
  }

  partitions(key?: string): Partition[] | undefined {
    const { router, limits } = this.#options
    if (this.#sender.isPaused) return undefined
    const groups = router.groupShards(key === undefined ? undefined : [shardOf(Buffer.from(key), router.shards)])
    return [...groups].map(([id, shards]) => ({
      id,
      scan: (options) => {
        // The layer that reads a partition does not know the store's limits.
        const pageEntries = options.pageEntries && Math.min(options.pageEntries, limits.maxPageEntries)
        return scanGroups({ ...copyScanOptions(options), pageEntries }, this.sourceOfShards(shards, options))
      },
      count: (options) => countGroups(options, this.sourceOfShards(shards, options)),
    }))
  }

  scanSource(options: ScanOptions): ScanSource {
    const { consistency, onPosition, signal, timeoutMs } = options
    const query = { consistency, onPosition, signal, timeoutMs }
    consistencyOf(query)
    return {
      limits: this.#options.limits,
      shardsByGroup: (range, shards) => this.shardsByGroup(range, shards),
      // Each page gets the full timeout, because the number of pages is not known in advance.
      fetch: (group, request) => this.#sender.send(new ScanOperation(queryOptionsOf(group, query), request), query),
    }
  }

  sourceOfShards(all: readonly number[], options: ScanOptions): ScanSource {
    const { router } = this.#options
    return { ...this.scanSource(options), shardsByGroup: (_range, shards = all) => router.groupShards(shards) }
  }

  /** Returns the shards to scan, by group. A range whose keys all have the same tag lies in one shard. */
  shardsByGroup({ gte, lt }: KeyRange, shards?: readonly number[]): ReadonlyMap<number, readonly number[]> {
    const { router } = this.#options
    const onlyShard = shardOfRange(gte, lt, router.shards)
    return router.groupShards(shards ?? (onlyShard === undefined ? undefined : [onlyShard]))
  }
}

function queryOptionsOf(group: number, options: ReadOptions): QueryOptions {
  return { group, consistency: consistencyOf(options), onPosition: options.onPosition }
}

export function consistencyOf({ consistency = 'linearizable' }: ReadOptions): Consistency {
  if (consistency !== 'linearizable' && consistency !== 'lease' && consistency !== 'stale') {
    throw new InvalidArgumentError(
      `Expected \`consistency\` to be linearizable, lease or stale, got ${JSON.stringify(consistency)}`,
    )
  }
  return Consistency[consistency]
}
