/**
 * StoreBackend is all that differs between a real store and the model: how a request reaches the data. `KvStore`
 * (view/kv-store.ts) builds every call of an application on it, and features find it as `kv.backend`.
 *
 * Invariants:
 * 1. Its arguments have been checked and copied, so it may keep them.
 * 2. A method may throw instead of rejecting.
 */
import type { Runtime } from '../base/runtime.js'
import type { IndexGuard } from '../protocol/keys/index-guards.js'
import type { KeyRange } from '../protocol/keys/range-index.js'
import type { KeyResult } from '../protocol/messages/kv-protocol.js'
import type { LeaseHandleOptions } from './calls/lease-handle.js'
import type { CheckedTransaction, CheckedWrite } from './calls/store-arguments.js'
import type { KeyLike, KeyValue, ReadOptions, ScanOptions, TxnResult, WaitOptions, Watch, WatchOptions } from './kv.js'
import type { TransactionBackend } from './transactions/backend.js'

/** A part of a store that becomes unavailable independently of the others. */
export interface Partition {
  /** Identifies the partition across calls. In a cluster, it is the id of a group. */
  readonly id: number
  scan(options: ScanOptions): AsyncIterable<KeyValue>
  count(options: ScanOptions): Promise<number>
}

export interface WriteOutcome {
  readonly version: number
  readonly revision: number
  /** Whether a delete found no key. */
  readonly absent: boolean
  /**
   * The digits of a counter, or the length of a lock's queue (lock-entries.ts). It may be a view of a received frame, so
   * read it immediately.
   */
  readonly body: Uint8Array | undefined
}

export interface StoreBackend extends TransactionBackend {
  /** It may change once, when a node joins its cluster. */
  readonly shards: number

  /** The value may be a view of a received frame. */
  read(key: Uint8Array, options: ReadOptions): Promise<KeyResult | undefined>
  /** Reads keys at one point in time. */
  readTogether(keys: readonly Uint8Array[], options: ReadOptions): Promise<(KeyValue | undefined)[]>
  /** Reads keys without making their groups agree on a point in time. */
  readEach(keys: readonly Uint8Array[], options: ReadOptions): Promise<(KeyValue | undefined)[]>
  scan(options: ScanOptions): AsyncIterable<KeyValue>
  count(options: ScanOptions): Promise<number>
  /** Returns all partitions, or the one that holds `key`. Returns undefined if the store knows of none. */
  partitions(key?: string): Partition[] | undefined
  watch(range: KeyRange, options: WatchOptions): Watch

  /** Registers the write's leases with its shard first. */
  write(write: CheckedWrite, options: WaitOptions): Promise<WriteOutcome>
  /** Like `write`. It reports no results unless the transaction wants them. */
  transact(checked: CheckedTransaction, options: WaitOptions): Promise<TxnResult>
  readonly changeLease: LeaseHandleOptions['send']
  /** Sets or lifts a guard in every shard that can hold keys of its view. */
  changeGuard(guard: IndexGuard, isSet: boolean, wait: WaitOptions): Promise<unknown>

  /** Whether a call should share the commits of a key. `isHeldUp` means that it has waited, or keeps losing. */
  shouldShare(key: KeyLike, isHeldUp: boolean): boolean
  /** Ends the turn of a contending call that takes too long (order/turns.ts). */
  readonly turnTimer: Pick<Runtime, 'schedule'>

  /** Whether a request of the application is pending, or a loop over a watch is handling its last event. */
  readonly isBusy: boolean
  /** Ends the loops over watches without an error. Mirrors, queues and locks go on. */
  endWatches(): void
  /** See `KV.whyWaiting`. */
  whyWaiting(): string | undefined
}
