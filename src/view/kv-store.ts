/**
 * KvStore is the `kv` of every store: of a member, a client, a local store and the model. It checks the arguments of each
 * call, converts its results, and composes the calls that take several requests. Its backend (kv/backend.ts) only
 * carries requests to the data, so a new call is written once.
 *
 * Invariants:
 * 1. Arguments that exceed a limit or have the wrong type are rejected before anything is sent.
 * 2. Keys and values are copied, so the caller may reuse its buffers immediately.
 * 3. It has no `#private` members, so its methods also work if `this` is an application's proxy.
 */

import { asBuffer } from '../base/bytes.js'
import { checkOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import type { StoreBackend } from '../kv/backend.js'
import { toKeyValue } from '../kv/calls/copies.js'
import { getOrPut, keysOf, update, valuesOf } from '../kv/calls/kv-conveniences.js'
import { LeaseHandle } from '../kv/calls/lease-handle.js'
import { copyScanOptions, throwOnIteration } from '../kv/calls/ranges.js'
import { StoreArguments } from '../kv/calls/store-arguments.js'
import { type StoreCallOptions, touch, updateMany } from '../kv/calls/store-calls.js'
import type { StoreContext } from '../kv/context.js'
import type {
  BatchOperation,
  BatchResult,
  DeleteResult,
  FenceOptions,
  KeyLike,
  KeyValue,
  Lease,
  LeaseOptions,
  LifetimeOptions,
  ManyUpdater,
  PutOptions,
  ReadOptions,
  ScanOptions,
  TxnRequest,
  TxnResult,
  UpdateOptions,
  Updater,
  ValueLike,
  ValueSource,
  Watch,
  WatchOptions,
  WriteOptions,
  WriteResult,
} from '../kv/kv.js'
import { kvShapes } from '../kv/option-shapes.js'
import { UpdateOrder } from '../kv/order/update-order.js'
import type { Snapshot, SnapshotOptions } from '../kv/snapshot.js'
import { openSnapshot } from '../kv/snapshots/open-snapshot.js'
import type { TransactionFunction, TransactionOptions } from '../kv/transaction.js'
import { runCountedTransaction } from '../kv/transactions/run-transaction.js'
import { withQueueLength } from '../protocol/keys/lock-entries.js'
import { clear } from './clear.js'
import type { ClearOptions, Store } from './store.js'
import { type ValueCodec, View } from './view.js'

export class KvStore implements Store {
  /** @internal */
  declare readonly context: StoreContext
  /** @internal */
  declare readonly backend: StoreBackend
  /** @internal */
  declare readonly calls: StoreCallOptions

  /** @internal */
  constructor(backend: StoreBackend) {
    const calls: StoreCallOptions = {
      kv: this,
      arguments: new StoreArguments(backend.context, backend),
      updates: new UpdateOrder(backend, { sharesCommits: true }),
      touches: new UpdateOrder(backend, { sharesCommits: false }),
    }
    // They are not enumerable, so that neither a logger nor a copy of this object gets the store's insides.
    Object.defineProperties(this, {
      context: { value: backend.context },
      backend: { value: backend },
      calls: { value: calls },
    })
  }

  async get(key: KeyLike, rawOptions?: ReadOptions): Promise<KeyValue | undefined> {
    const options = checkOptions(kvShapes.read, rawOptions)
    const bytes = this.calls.arguments.key(key)
    return toKeyValue(bytes, await this.backend.read(bytes, options))
  }

  async getMany(keys: readonly KeyLike[], rawOptions?: ReadOptions): Promise<(KeyValue | undefined)[]> {
    const options = checkOptions(kvShapes.read, rawOptions)
    const checked = this.calls.arguments.keys(keys)
    const isSeparate = options.consistency === 'stale' || checked.length <= 1
    return isSeparate ? this.backend.readEach(checked, options) : this.backend.readTogether(checked, options)
  }

  async ttlMs(key: KeyLike, rawOptions?: ReadOptions): Promise<number | undefined> {
    const options = checkOptions(kvShapes.read, rawOptions)
    return this.backend.ttlMs(this.calls.arguments.key(key), options)
  }

  scan(options?: ScanOptions): AsyncIterable<KeyValue> {
    return entriesOf(this.backend, options)
  }

  keys(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return keysOf(entriesOf(this.backend, options, true))
  }

  values(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return valuesOf(entriesOf(this.backend, options))
  }

  async count(options?: ScanOptions): Promise<number> {
    return this.backend.count(checkOptions(kvShapes.scan, options))
  }

  watch(rawOptions?: WatchOptions): Watch {
    const options = checkOptions(kvShapes.watch, rawOptions)
    return this.backend.watch(this.calls.arguments.watchRange(options), options)
  }

  snapshot(options?: SnapshotOptions): Promise<Snapshot> {
    return openSnapshot(this.backend, options)
  }

  async put(key: KeyLike, value: ValueLike, rawOptions?: PutOptions): Promise<WriteResult> {
    const options = checkOptions(kvShapes.put, rawOptions)
    const { version, revision, body } = await this.backend.write(this.calls.arguments.put(key, value, options), options)
    return body === undefined ? { version, revision } : withQueueLength({ version, revision }, body[0]!)
  }

  async delete(key: KeyLike, rawOptions?: WriteOptions): Promise<DeleteResult> {
    const options = checkOptions(kvShapes.write, rawOptions)
    const { revision, absent } = await this.backend.write(this.calls.arguments.delete(key, options), options)
    return { deleted: !absent, revision }
  }

  async increment(
    key: KeyLike,
    by?: number | bigint,
    rawOptions?: WriteOptions & LifetimeOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    const options = checkOptions(kvShapes.increment, rawOptions)
    const { version, revision, body } = await this.backend.write(
      this.calls.arguments.increment(key, by, options),
      options,
    )
    return { version, revision, value: BigInt(asBuffer(body!).toString('latin1')) }
  }

  async txn(request: TxnRequest, rawOptions?: FenceOptions & LifetimeOptions): Promise<TxnResult> {
    const options = checkOptions(kvShapes.change, rawOptions)
    return await this.backend.transact(this.calls.arguments.txn(request, options), options)
  }

  async batch(
    operations: readonly BatchOperation[],
    rawOptions?: FenceOptions & LifetimeOptions,
  ): Promise<BatchResult> {
    const options = checkOptions(kvShapes.change, rawOptions)
    const checked = this.calls.arguments.batch(operations, options)
    return { revision: checked === null ? 0 : (await this.backend.transact(checked, options)).revision }
  }

  lease(options: LeaseOptions): Lease {
    const { context, changeLease } = this.backend
    return new LeaseHandle(options, { runtime: context.heartbeatClock(), owner: context, send: changeLease })
  }

  getOrPut(
    key: KeyLike,
    value: ValueSource,
    options?: FenceOptions & LifetimeOptions,
  ): Promise<KeyValue & { readonly created: boolean }> {
    return getOrPut(this.calls, key, value, options)
  }

  update(key: KeyLike, change: Updater, options?: UpdateOptions): Promise<KeyValue | undefined> {
    return update(this.calls, key, change, options)
  }

  updateMany(
    keys: readonly KeyLike[],
    change: ManyUpdater,
    options?: UpdateOptions,
  ): Promise<(KeyValue | undefined)[]> {
    return updateMany(this.calls, keys, change, options)
  }

  touch(key: KeyLike, options?: FenceOptions & LifetimeOptions): Promise<boolean> {
    return touch(this.calls, key, options)
  }

  transaction<Result>(run: TransactionFunction<Result>, options?: TransactionOptions): Promise<Result> {
    return runCountedTransaction(this.backend, run, options)
  }

  clear(options: ClearOptions): Promise<number> {
    return clear(this, options)
  }

  view<Value = unknown>(prefix: string, values?: 'json' | 'msgpack'): View<Value>
  view(prefix: string, values: 'text'): View<string>
  view<Value>(prefix: string, values: ValueCodec<Value>): View<Value>
  view<Value>(prefix: string, values?: 'json' | 'text' | 'msgpack' | ValueCodec<Value>): View<Value> {
    return new View(this, prefix, values)
  }

  whyWaiting(): string | undefined {
    return this.backend.whyWaiting()
  }
}

publicMethods(KvStore.prototype, { subject: 'store' })

/** Invalid options are reported by the iteration, not by this call. */
function entriesOf(
  backend: StoreBackend,
  rawOptions: ScanOptions | undefined,
  keysOnly?: true,
): AsyncIterable<KeyValue> {
  let options: ScanOptions
  try {
    options = checkOptions(kvShapes.scan, rawOptions)
  } catch (error) {
    return throwOnIteration(error)
  }
  return backend.scan(copyScanOptions(options, keysOnly))
}
