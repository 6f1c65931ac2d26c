/**
 * StoreArguments checks and converts the arguments of one store's calls. The client, the model and indexed views all
 * use it, so they refuse the same calls with the same errors.
 *
 * Invariant: the number of shards is read for each call, because it may change when a node joins its cluster.
 */
import type { CommandFence } from '../../protocol/entries/command.js'
import type { KeyRange } from '../../protocol/keys/range-index.js'
import type { WriteLimits } from '../../protocol/limits.js'
import type {
  BatchOperation,
  FenceOptions,
  KeyLike,
  LifetimeOptions,
  TxnRequest,
  ValueLike,
  WatchOptions,
  WriteOptions,
} from '../kv.js'
import {
  batchOf,
  checkCount,
  fenceOf,
  keyBytes,
  leasesOf,
  listOf,
  readKeysOf,
  type ShardTransaction,
  transactionOf,
  valueBytes,
} from './kv-arguments.js'
import type { LeaseHandle } from './lease-handle.js'
import { keyRange, rangeOf } from './ranges.js'

/** A valid `txn` or `batch`, with the leases that its writes are attached to. */
export interface CheckedTransaction extends ShardTransaction {
  readonly leases: readonly LeaseHandle[]
}

export class StoreArguments {
  readonly #store: object
  readonly #limits: WriteLimits
  readonly #sharding: { readonly shards: number }

  constructor(store: object, limits: WriteLimits, sharding: { readonly shards: number }) {
    this.#store = store
    this.#limits = limits
    this.#sharding = sharding
  }

  key(key: KeyLike): Uint8Array {
    return keyBytes(key, this.#limits)
  }

  keys(keys: readonly KeyLike[]): Uint8Array[] {
    return readKeysOf(keys, this.#limits)
  }

  value(value: ValueLike): Uint8Array {
    return valueBytes(value, this.#limits)
  }

  /** Returns the lease of a single write, if it has one. `expiryOf` must have validated the options already. */
  leases(options: LifetimeOptions): LeaseHandle[] {
    return leasesOf([options], this.#store)
  }

  checkConditions({ ifVersion, ifRevision }: WriteOptions): void {
    checkCount('ifVersion', ifVersion)
    checkCount('ifRevision', ifRevision)
  }

  fence({ fence }: FenceOptions, shard: number): CommandFence | undefined {
    return fenceOf(fence, shard, this.#sharding.shards, this.#limits)
  }

  txn(request: TxnRequest, defaults?: LifetimeOptions): CheckedTransaction {
    const { shard, transaction } = transactionOf(request, this.#sharding.shards, this.#limits, defaults)
    const leases = leasesOf([...(request.then ?? []), ...(request.else ?? [])], this.#store, defaults)
    return { shard, transaction, leases }
  }

  /** Validates a transaction that will be sent later, and throws the error that the store's `txn` would throw. */
  readonly checkTxn = (request: TxnRequest, options: FenceOptions): void => {
    this.fence(options, this.txn(request).shard)
  }

  /** Returns null for an empty batch. */
  batch(operations: readonly BatchOperation[], defaults: LifetimeOptions): CheckedTransaction | null {
    if (listOf(operations, 'operations').length === 0) return null
    const { shard, transaction } = batchOf(operations, this.#sharding.shards, this.#limits, defaults)
    return { shard, transaction, leases: leasesOf(operations, this.#store, defaults) }
  }

  watchRange(options: WatchOptions): KeyRange {
    return options.key === undefined ? rangeOf(options) : keyRange(this.key(options.key))
  }
}
