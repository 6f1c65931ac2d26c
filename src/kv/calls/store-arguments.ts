/**
 * StoreArguments checks and converts the arguments of one store's calls. The store and its indexed views both use it, so
 * they refuse the same calls with the same errors.
 *
 * Invariant: the number of shards is read for each call, because it may change when a node joins its cluster.
 */
import { type CommandFence, CommandType } from '../../protocol/entries/command.js'
import type { ExpiryRule, WantedLifetime } from '../../protocol/entries/expiry.js'
import { encodeInteger } from '../../protocol/entries/integer.js'
import type { KeyRange } from '../../protocol/keys/range-index.js'
import { shardOf } from '../../protocol/keys/sharding.js'
import type { WriteLimits } from '../../protocol/limits.js'
import type { StoreContext } from '../context.js'
import type {
  BatchOperation,
  FenceOptions,
  KeyLike,
  LifetimeOptions,
  PutOptions,
  TxnRequest,
  ValueLike,
  WatchOptions,
  WriteOptions,
} from '../kv.js'
import {
  batchOf,
  checkCount,
  expiryOf,
  fenceOf,
  incrementBy,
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
import { dependsOnKey, expiryRuleOf } from './update-rules.js'

interface Checked {
  readonly shard: number
  readonly fence: CommandFence | undefined
  /** The leases that its writes are attached to. */
  readonly leases: readonly LeaseHandle[]
}

/** A valid `put`, `delete` or `increment`. The value of an increment is its encoded amount. */
export interface CheckedWrite extends Checked {
  readonly type: CommandType
  readonly key: Uint8Array
  readonly value: Uint8Array | null
  readonly ifVersion: number | undefined
  readonly ifRevision: number | undefined
  readonly lifetime: WantedLifetime
  readonly expiryRule: ExpiryRule | undefined
}

/** A valid `txn` or `batch`. */
export interface CheckedTransaction extends Checked, ShardTransaction {}

const noLeases: readonly LeaseHandle[] = []

export class StoreArguments {
  readonly #context: StoreContext
  readonly #limits: WriteLimits
  readonly #sharding: { readonly shards: number }

  constructor(context: StoreContext, sharding: { readonly shards: number }) {
    this.#context = context
    this.#limits = context.limits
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

  put(key: KeyLike, value: ValueLike, options: PutOptions): CheckedWrite {
    return this.#write(CommandType.put, key, this.value(value), options)
  }

  delete(key: KeyLike, options: WriteOptions): CheckedWrite {
    return this.#write(CommandType.delete, key, null, options)
  }

  increment(key: KeyLike, by: number | bigint | undefined, options: WriteOptions & LifetimeOptions): CheckedWrite {
    return this.#write(CommandType.increment, key, encodeInteger(incrementBy(by)), options)
  }

  #write(type: CommandType, givenKey: KeyLike, value: Uint8Array | null, options: PutOptions): CheckedWrite {
    const key = this.key(givenKey)
    const lifetime = expiryOf(options)
    const leases = options.lease === undefined ? noLeases : leasesOf([options], this.#context)
    this.checkConditions(options)
    const { ifVersion, ifRevision } = options
    const shard = shardOf(key, this.#sharding.shards)
    const fence = this.fence(options, shard)
    const expiryRule = type === CommandType.put ? expiryRuleOf(options, dependsOnKey(options)) : undefined
    return { type, shard, key, value, ifVersion, ifRevision, fence, lifetime, expiryRule, leases }
  }

  checkConditions({ ifVersion, ifRevision }: WriteOptions): void {
    checkCount('ifVersion', ifVersion)
    checkCount('ifRevision', ifRevision)
  }

  fence({ fence }: FenceOptions, shard: number): CommandFence | undefined {
    return fenceOf(fence, shard, this.#sharding.shards, this.#limits)
  }

  txn(request: TxnRequest, options: FenceOptions & LifetimeOptions): CheckedTransaction {
    const { shard, transaction } = transactionOf(request, this.#sharding.shards, this.#limits, options)
    const leases = leasesOf([...(request.then ?? []), ...(request.else ?? [])], this.#context, options)
    return { shard, transaction, leases, fence: this.fence(options, shard) }
  }

  /** Returns null for an empty batch. */
  batch(operations: readonly BatchOperation[], options: FenceOptions & LifetimeOptions): CheckedTransaction | null {
    if (listOf(operations, 'operations').length === 0) return null
    const { shard, transaction } = batchOf(operations, this.#sharding.shards, this.#limits, options)
    const leases = leasesOf(operations, this.#context, options)
    return { shard, transaction, leases, fence: this.fence(options, shard) }
  }

  watchRange(options: WatchOptions): KeyRange {
    return options.key === undefined ? rangeOf(options) : keyRange(this.key(options.key))
  }
}
