/**
 * KvClient implements the KV interface across all groups of a cluster. It checks arguments and converts results.
 * client-reads.ts and client-writes.ts find the group of each key, and operation-sender.ts sends the operations.
 *
 * Invariants:
 * 1. Arguments that exceed a limit or have the wrong type are rejected before anything is sent.
 * 2. Keys and values are copied, so the caller may reuse its buffers immediately.
 */

import { asBuffer } from '../../base/bytes.js'
import { ClosedError, RefusedError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkOptions } from '../../base/options/options.js'
import { publicMethods } from '../../base/public-calls.js'
import { setRuntimeOf } from '../../base/runtime.js'
import { closingSignals } from '../../base/signals.js'
import { workOf } from '../../base/store-work.js'
import { incrementBy } from '../../kv/calls/kv-arguments.js'
import { createAwaitWithin, getOrPut, keysOf, update, valuesOf } from '../../kv/calls/kv-conveniences.js'
import { LeaseHandle, type LeaseHandleOptions } from '../../kv/calls/lease-handle.js'
import { copyScanOptions } from '../../kv/calls/ranges.js'
import { StoreArguments } from '../../kv/calls/store-arguments.js'
import { type StoreCallOptions, touch, updateMany } from '../../kv/calls/store-calls.js'
import { type GuardBackend, guardBackend } from '../../kv/guard-backend.js'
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
  PutOptions,
  ReadOptions,
  ScanOptions,
  TxnOperationResult,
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
} from '../../kv/kv.js'
import { kvShapes } from '../../kv/option-shapes.js'
import { Turns } from '../../kv/order/turns.js'
import { UpdateOrder } from '../../kv/order/update-order.js'
import { type OrderingBackend, orderingBackend } from '../../kv/order/write-order.js'
import {
  listPartitions,
  type Partition,
  type Partitioned,
  separateReads,
  stateReads,
  type ValueState,
} from '../../kv/partitions.js'
import type { Snapshot, SnapshotOptions } from '../../kv/snapshot.js'
import { openSnapshot } from '../../kv/snapshots/open-snapshot.js'
import { type SnapshotBackend, snapshotBackend } from '../../kv/snapshots/source.js'
import type { TransactionFunction, TransactionOptions } from '../../kv/transaction.js'
import { notShared } from '../../kv/transactions/backend.js'
import { runTransaction } from '../../kv/transactions/run-transaction.js'
import { runUpdate } from '../../kv/transactions/run-update.js'
import { CommandType, encodeLeaseAction, metaShard } from '../../protocol/entries/command.js'
import { encodeInteger } from '../../protocol/entries/integer.js'
import { readStepResults, type Step, StepKind, type StepResult } from '../../protocol/entries/transaction.js'
import type { TransactionRecovery } from '../../protocol/entries/unfinished-transactions.js'
import { withQueueLength } from '../../protocol/keys/lock-entries.js'
import type { KeyRange } from '../../protocol/keys/range-index.js'
import type { ReadResult } from '../../protocol/messages/kv-protocol.js'
import { clear } from '../../view/clear.js'
import { admitPlainWrite } from '../../view/indexes/guards.js'
import type { ClearOptions, ManyUpdater, Store } from '../../view/store.js'
import { type ValueCodec, View } from '../../view/view.js'
import { ClientReads } from './client-reads.js'
import { ClientWrites } from './client-writes.js'
import { ConsistentReads } from './consistent-reads.js'
import type { OperationMetrics } from './operation-metrics.js'
import { OperationSender, type SenderOptions } from './operation-sender.js'
import { toKeyValue } from './operations.js'
import type { PinContext } from './pins/pin-attempt.js'
import { countGroups, scanGroups } from './scan.js'
import { ClusterTransactions } from './transactions/cluster-transactions.js'
import { WatchStream } from './watch.js'
import { WatchHub } from './watch-hub.js'

export type KvClientOptions = SenderOptions

export class KvClient implements Store, Partitioned {
  readonly #options: KvClientOptions
  readonly #sender: OperationSender
  readonly #arguments: StoreArguments
  readonly #reads: ClientReads
  readonly #consistentReads: ConsistentReads
  readonly #writes: ClientWrites
  readonly #closing = new AbortController()
  readonly #watches: WatchHub
  readonly #conveniences: StoreCallOptions
  readonly #transactions: ClusterTransactions
  /** Resolves when the node has joined its cluster, and rejects if it never will. */
  readonly #joined = Promise.withResolvers<void>()
  #runningTransactions = 0

  constructor(options: KvClientOptions) {
    this.#options = options
    // Usually nothing awaits this promise, so prevent an unhandled rejection.
    this.#joined.promise.catch(() => {})
    this.#sender = new OperationSender(options, (guard) => admitPlainWrite(this, guard))
    const { runtime, router, limits, requestTimeoutMs } = options
    workOf(this).requestTimeoutMs = requestTimeoutMs
    setRuntimeOf(this, runtime)
    workOf(this).batchLimits = limits
    closingSignals.set(this, this.#closing.signal)
    this.#arguments = new StoreArguments(this, limits, router)
    this.#reads = new ClientReads(options, this.#sender)
    this.#writes = new ClientWrites(
      options,
      this.#sender,
      this.#arguments,
      this.#closing.signal,
      workOf(this).limits.writes,
    )
    this.#watches = new WatchHub({
      runtime,
      shards: () => router.shards,
      groupOf: (shard) => router.groupOf(shard),
      poll: (group, request, signal) => this.#reads.poll(group, request, signal),
      checkPermission: (range) => this.#checkPermission(range),
    })
    router.onMove(() => this.#watches.reassign())
    const awaitWithin = createAwaitWithin(runtime, requestTimeoutMs, this.#closing.signal)
    const check = this.#arguments.checkTxn
    this.#transactions = new ClusterTransactions({
      ...options,
      owner: this,
      sender: this.#sender,
      awaitWithin,
      shardsByGroup: (range, shards) => this.#reads.shardsByGroup(range, shards),
    })
    this.#consistentReads = new ConsistentReads(this.requestContext, this.#transactions.snapshots)
    this.#conveniences = {
      kv: this,
      runtime,
      requestTimeoutMs,
      check,
      awaitWithin,
      updates: new UpdateOrder({ kv: this, awaitWithin, turns: new Turns(runtime), sharing: this.#transactions }),
      touches: new UpdateOrder({ kv: this, awaitWithin, turns: new Turns(runtime) }),
      readState: async (key, wait) => {
        const bytes = this.#arguments.key(key)
        const result = await this.#reads.read(bytes, wait)
        return { entry: toKeyValue(bytes, result), isPermanent: result?.isPermanent }
      },
      inTransaction: (keys, change, update) => runUpdate(this.#transactions, keys, change, update),
    }
  }

  /** @internal Whether a call of the application is pending. */
  get isBusy(): boolean {
    return this.#runningTransactions > 0 || this.#sender.isBusy || this.#watches.isBusy
  }

  /** @internal Ends the loops over watches without an error. Mirrors, queues and locks go on. */
  endWatches(): void {
    this.#watches.endAll()
  }

  get metrics(): OperationMetrics {
    return this.#sender.metrics
  }

  /** @internal For an archiver, which sends requests of its own. */
  get requestContext(): PinContext {
    return { ...this.#options, sender: this.#sender, awaitWithin: this.#transactions.awaitWithin }
  }

  /** Finishes the transactions of other clients, on behalf of the groups that this node leads. */
  get recovery(): TransactionRecovery {
    return this.#transactions.resolver
  }

  async #checkPermission({ gte, lt }: KeyRange): Promise<RefusedError | null> {
    try {
      for await (const _ of this.scan({ gte, ...(lt === null ? {} : { lt }), keysOnly: true, limit: 1 })) break
    } catch (error) {
      if (error instanceof RefusedError && error.code === 'NOT_ALLOWED') return error
      throw error
    }
    return null
  }

  async get(key: KeyLike, rawOptions?: ReadOptions): Promise<KeyValue | undefined> {
    const options = checkOptions(kvShapes.read, rawOptions)
    const bytes = this.#arguments.key(key)
    return toKeyValue(bytes, await this.#reads.read(bytes, options))
  }

  async getMany(keys: readonly KeyLike[], rawOptions?: ReadOptions): Promise<(KeyValue | undefined)[]> {
    const options = checkOptions(kvShapes.read, rawOptions)
    const checked = this.#arguments.keys(keys)
    const isSeparate = options.consistency === 'stale' || checked.length <= 1
    return isSeparate ? this.#reads.readEach(checked, options) : this.#consistentReads.read(checked, options)
  }

  get [separateReads](): Store['getMany'] {
    return async (keys, options = {}) => this.#reads.readEach(this.#arguments.keys(keys), options)
  }

  [stateReads](keys: readonly Uint8Array[], options: ReadOptions): Promise<(ValueState | undefined)[]> {
    return Promise.all(keys.map(async (key) => this.#reads.read(key, options)))
  }

  async put(key: KeyLike, value: ValueLike, rawOptions?: PutOptions): Promise<WriteResult> {
    const options = checkOptions(kvShapes.put, rawOptions)
    const content = this.#arguments.value(value)
    const bytes = this.#arguments.key(key)
    const { version, revision, body } = await this.#writes.writeExpiring(CommandType.put, bytes, content, options)
    return body === undefined ? { version, revision } : withQueueLength({ version, revision }, body[0]!)
  }

  lease(options: LeaseOptions): Lease {
    const { runtime } = this.#options
    const sendLeaseAction: LeaseHandleOptions['send'] = (shard, { id, ttlMs }, action, waitOptions) =>
      this.#writes.write(
        { type: CommandType.lease, shard, key: id, value: encodeLeaseAction(action, ttlMs) },
        waitOptions,
      )
    return new LeaseHandle(options, { runtime, owner: this, send: sendLeaseAction })
  }

  async delete(key: KeyLike, rawOptions?: WriteOptions): Promise<DeleteResult> {
    const options = checkOptions(kvShapes.write, rawOptions)
    const { revision, absent } = await this.#writes.writeKey(
      CommandType.delete,
      this.#arguments.key(key),
      null,
      options,
    )
    return { deleted: !absent, revision }
  }

  async increment(
    key: KeyLike,
    by?: number | bigint,
    rawOptions?: PutOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    const options = checkOptions(kvShapes.put, rawOptions)
    const amount = encodeInteger(incrementBy(by))
    const bytes = this.#arguments.key(key)
    const { version, revision, body } = await this.#writes.writeExpiring(CommandType.increment, bytes, amount, options)
    return { version, revision, value: BigInt(asBuffer(body!).toString('latin1')) }
  }

  async txn(request: TxnRequest, rawOptions?: FenceOptions & LifetimeOptions): Promise<TxnResult> {
    const options = checkOptions(kvShapes.change, rawOptions)
    const checked = this.#arguments.txn(request, options)
    const { revision, body } = await this.#writes.transact(checked, options)
    const { succeeded, results } = readStepResults(body!, checked.transaction)
    const steps = checked.transaction.branches[succeeded ? 0 : 1]
    return {
      succeeded,
      revision,
      results: results.map((result, index) => toOperationResult(steps[index]!, result, revision)),
    }
  }

  async batch(
    operations: readonly BatchOperation[],
    rawOptions?: FenceOptions & LifetimeOptions,
  ): Promise<BatchResult> {
    const options = checkOptions(kvShapes.change, rawOptions)
    const checked = this.#arguments.batch(operations, options)
    if (checked === null) return { revision: 0 }
    const { revision } = await this.#writes.transact(checked, options)
    return { revision }
  }

  getOrPut(
    key: KeyLike,
    value: ValueSource,
    options?: FenceOptions & LifetimeOptions,
  ): Promise<KeyValue & { readonly created: boolean }> {
    return getOrPut(this.#conveniences, key, value, options)
  }

  update(key: KeyLike, change: Updater, options?: UpdateOptions): Promise<KeyValue | undefined> {
    return update(this.#conveniences, key, change, options)
  }

  updateMany(
    keys: readonly KeyLike[],
    change: ManyUpdater,
    options?: UpdateOptions,
  ): Promise<(KeyValue | undefined)[]> {
    return updateMany(this.#conveniences, keys, change, options)
  }

  transaction<Result>(run: TransactionFunction<Result>, options?: TransactionOptions): Promise<Result> {
    return this.#transaction(run, options)
  }

  get [orderingBackend](): OrderingBackend {
    const { runtime, requestTimeoutMs } = this.#options
    const share: OrderingBackend['share'] = (run, options, key) =>
      this.#transactions.shouldShare(key, true) ? this.#transaction(run, options, key) : Promise.reject(notShared)
    return { runtime, requestTimeoutMs, share }
  }

  get [guardBackend](): GuardBackend {
    return this.#writes.changeGuard
  }

  async #transaction<Result>(
    run: TransactionFunction<Result>,
    options: TransactionOptions | undefined,
    sharedKey?: string,
  ): Promise<Result> {
    this.#closing.signal.throwIfAborted()
    const { runtime } = this.#options
    const counter = this.metrics.kinds.transaction
    const startedMs = runtime.nowMs()
    let isRepeated = false
    this.#runningTransactions++
    try {
      return await runTransaction(this.#transactions, run, options, sharedKey)
    } catch (error) {
      isRepeated = error === notShared
      if (!isRepeated) counter.countError(error)
      throw error
    } finally {
      this.#runningTransactions--
      if (!isRepeated) counter.durations.record(runtime.nowMs() - startedMs)
    }
  }

  snapshot(options?: SnapshotOptions): Promise<Snapshot> {
    return openSnapshot(this.#transactions, options)
  }

  get [snapshotBackend](): SnapshotBackend {
    return this.#transactions.snapshots
  }

  touch(key: KeyLike, options?: FenceOptions & LifetimeOptions): Promise<boolean> {
    return touch(this.#conveniences, key, options)
  }

  clear(options: ClearOptions): Promise<number> {
    return clear(this, options)
  }

  view<Value>(prefix: string, values?: 'json' | 'text' | 'msgpack' | ValueCodec<Value>): View<Value> {
    return new View(this, prefix, values)
  }

  scan(options?: ScanOptions): AsyncIterable<KeyValue> {
    return this.#reads.entries(options)
  }

  /** Like `scan`, but only over the keys of one shard. It follows the shard if it moves during the scan. */
  scanShard(shard: number, options?: ScanOptions): AsyncIterable<KeyValue> {
    return scanGroups(copyScanOptions(options ?? {}), this.#reads.sourceOfShards([shard], options ?? {}))
  }

  [listPartitions](key?: string): Partition[] | undefined {
    return this.#reads.partitions(key)
  }

  keys(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return keysOf(this.#reads.entries(options, true))
  }

  values(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return valuesOf(this.#reads.entries(options))
  }

  async count(rawOptions?: ScanOptions): Promise<number> {
    const options = checkOptions(kvShapes.scan, rawOptions)
    return countGroups(options, this.#reads.scanSource(options))
  }

  watch(rawOptions?: WatchOptions): Watch {
    const options = checkOptions(kvShapes.watch, rawOptions)
    const { router } = this.#options
    const range = this.#arguments.watchRange(options)
    const joined = this.#sender.isPaused ? this.#joined.promise : null
    return new WatchStream(options, range, this.#watches, { clusterId: () => router.map.clusterId, joined })
  }

  async ttlMs(key: KeyLike, rawOptions?: ReadOptions): Promise<number | undefined> {
    const options = checkOptions(kvShapes.read, rawOptions)
    return this.#reads.ttlMs(this.#arguments.key(key), options)
  }

  /** Reads a key of the meta group. The read is linearizable by default. */
  readMeta(key: Uint8Array, options?: ReadOptions): Promise<ReadResult | undefined> {
    return this.#reads.readIn(metaShard, key, options ?? {})
  }

  /** Writes a key of the meta group. */
  async writeMeta(key: Uint8Array, value: Uint8Array, metaOptions?: Omit<WriteOptions, 'fence'>): Promise<WriteResult> {
    const { ifVersion, ifRevision, ...options } = metaOptions ?? {}
    const write = { type: CommandType.put, shard: metaShard, key, value, ifVersion, ifRevision }
    const { version, revision } = await this.#writes.write(write, options)
    return { version, revision }
  }

  /** Called when this node's replica of a group learns who leads it. */
  onLeader(group: number, leader: NodeId | null): void {
    if (leader !== null) this.#sender.failover.onLeader(group, leader)
  }

  whyWaiting(): string | undefined {
    return this.#options.whyWaiting?.()
  }

  /** Resolves at `release`, and rejects if the client is closed before that. */
  get released(): Promise<void> {
    return this.#joined.promise
  }

  /** Starts sending the queued operations, once the node has joined its cluster. */
  release(): void {
    this.#sender.release()
    this.#joined.resolve()
  }

  /** Rejects the pending operations that have certainly had no effect. */
  rejectUnapplied(error: unknown): void {
    this.#sender.rejectUnapplied(error)
  }

  /**
   * Rejects all pending and future operations with ClosedError, or with OutcomeUnknownError for writes in flight.
   * `cause` becomes the cause of those errors. Idempotent.
   */
  close(cause?: unknown): void {
    this.#sender.close(cause)
    this.#transactions.resolver.close()
    const closed = new ClosedError('The node is closed', cause === undefined ? {} : { cause })
    this.#closing.abort(closed)
    this.#joined.reject(closed)
  }
}

publicMethods(KvClient.prototype, { subject: 'store' })

function toOperationResult({ key }: Step, result: StepResult, revision: number): TxnOperationResult {
  switch (result.kind) {
    case StepKind.get:
      return toKeyValue(key, result.found)
    case StepKind.put:
      return { version: result.version, revision }
    default:
      return { deleted: result.deleted, revision }
  }
}
