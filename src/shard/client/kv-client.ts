/**
 * KvClient implements the KV interface across all groups of a cluster. It validates arguments, finds the group of each
 * key, and passes the operation to the sender (operation-sender.ts).
 *
 * Invariants:
 * 1. Arguments that exceed a limit or have the wrong type are rejected before anything is sent.
 * 2. Keys and values are copied, so the caller may reuse its buffers immediately.
 */

import { asBuffer } from '../../base/bytes.js'
import { ClosedError, InvalidArgumentError, RefusedError, UnavailableError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkOptions, noOptions, optionTable } from '../../base/options/options.js'
import { whenAborted } from '../../base/signals.js'
import { yieldInLoops } from '../../base/yielding.js'
import type { TransactionRecovery } from '../../engine/service/expiry.js'
import {
  batchOf,
  checkCount,
  checkTxn,
  expiryOf,
  fenceOf,
  incrementBy,
  keyBytes,
  leasesOf,
  listOf,
  type ShardTransaction,
  transactionOf,
  valueBytes,
} from '../../kv/calls/kv-arguments.js'
import {
  type AwaitWithin,
  type ConvenienceOptions,
  getOrPut,
  keysOf,
  stepOptions,
  update,
  valuesOf,
  withCopiedFence,
} from '../../kv/calls/kv-conveniences.js'
import { LeaseHandle, type LeaseHandleOptions } from '../../kv/calls/lease-handle.js'
import { rangeOf } from '../../kv/calls/ranges.js'
import { clear, touch, updateMany } from '../../kv/calls/store-calls.js'
import { Turns } from '../../kv/calls/turns.js'
import { CommandType, encodeLeaseAction, metaShard } from '../../kv/codec/command.js'
import type { WantedLifetime } from '../../kv/codec/expiry.js'
import { encodeInteger } from '../../kv/codec/integer.js'
import { Consistency, type ReadResult, type ScanPage, type ScanRequest } from '../../kv/codec/kv-protocol.js'
import type { KeyRange } from '../../kv/codec/range-index.js'
import { encodeTransaction, readStepResults, type Step, StepKind, type StepResult } from '../../kv/codec/transaction.js'
import type { WatchPage, WatchRequest } from '../../kv/codec/watch-protocol.js'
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
  Updater,
  ValueLike,
  ValueSource,
  WaitOptions,
  Watch,
  WatchOptions,
  WriteOptions,
  WriteResult,
} from '../../kv/kv.js'
import type { Limits } from '../../kv/limits.js'
import { listPartitions, type Partition, type Partitioned } from '../../kv/partitions.js'
import { shardOf, shardOfRange } from '../../kv/sharding.js'
import type { ClearOptions, ManyUpdater, Store } from '../../kv/store.js'
import type { TransactionFunction, TransactionOptions } from '../../kv/transaction.js'
import { runTransaction } from '../../kv/transactions/run-transaction.js'
import { type ValueCodec, View } from '../../kv/view.js'
import type { OperationMetrics } from './operation-metrics.js'
import { OperationSender, type SenderOptions } from './operation-sender.js'
import {
  JoinedError,
  type QueryOptions,
  ReadOperation,
  ScanOperation,
  TtlOperation,
  WatchOperation,
  WriteOperation,
  type WriteOutcome,
  type WriteSpec,
} from './operations.js'
import { commonShard, keysIn } from './reshard.js'
import { copyScanOptions, countGroups, type ScanSource, scanGroups } from './scan.js'
import { ClusterTransactions } from './transactions/cluster-transactions.js'
import { keyRange, WatchStream } from './watch.js'
import { WatchHub } from './watch-hub.js'

export interface KvClientOptions extends SenderOptions {
  readonly limits: Limits
}

const noKey = new Uint8Array(0)

export class KvClient implements Store, Partitioned {
  readonly #options: KvClientOptions
  readonly #sender: OperationSender
  readonly #closing = new AbortController()
  readonly #watches: WatchHub
  readonly #turns: Turns
  readonly #transactions: ClusterTransactions
  /** Resolves when the node has joined its cluster, and rejects if it never will. */
  readonly #joined = createDeferred()

  constructor(options: KvClientOptions) {
    this.#options = options
    this.#sender = new OperationSender(options)
    const { runtime, router } = options
    this.#watches = new WatchHub({
      runtime,
      shards: () => router.shards,
      groupOf: (shard) => router.groupOf(shard),
      poll: (group, request, signal) => this.#poll(group, request, signal),
      checkPermission: (range) => this.#checkPermission(range),
    })
    router.onMove(() => this.#watches.reassign())
    this.#turns = new Turns(runtime)
    this.#transactions = new ClusterTransactions({
      ...options,
      owner: this,
      sender: this.#sender,
      awaitWithin: this.#awaitWithin,
      shardsByGroup: (range, shards) => this.#shardsByGroup(range, shards),
    })
  }

  get metrics(): OperationMetrics {
    return this.#sender.metrics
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

  async get(key: KeyLike, rawOptions: ReadOptions = noOptions): Promise<KeyValue | undefined> {
    const options = checkOptions(optionTable.read, rawOptions, key)
    const bytes = this.#checkKey(key)
    return toKeyValue(bytes, await this.#read(bytes, options))
  }

  async getMany(keys: readonly KeyLike[], rawOptions: ReadOptions = noOptions): Promise<(KeyValue | undefined)[]> {
    const options = checkOptions(optionTable.read, rawOptions, keys)
    const checked = listOf(keys, 'keys').map((key) => this.#checkKey(key))
    // The callback is async, so that a synchronous rejection of one key leaves no earlier promise without a handler.
    const results = await Promise.all(checked.map(async (key) => this.#read(key, options)))
    return results.map((result, index) => toKeyValue(checked[index]!, result))
  }

  async put(key: KeyLike, value: ValueLike, rawOptions: PutOptions = noOptions): Promise<WriteResult> {
    const options = checkOptions(optionTable.put, rawOptions, key)
    const { limits } = this.#options
    const content = valueBytes(value, limits)
    const { version, revision } = await this.#writeExpiring(CommandType.put, keyBytes(key, limits), content, options)
    return { version, revision }
  }

  /** Writes a key that may have a TTL or a lease. */
  async #writeExpiring(
    type: CommandType,
    key: Uint8Array,
    value: Uint8Array,
    options: PutOptions,
  ): Promise<WriteOutcome> {
    const expiry = expiryOf(options)
    let waitOptions = options
    if (options.lease !== undefined) {
      const leases = leasesOf([options], this)
      const shard = shardOf(key, this.#options.router.shards)
      if (!areLeasesRegistered(leases, shard)) waitOptions = await this.#attach(leases, [key], options)
    }
    return this.#writeKey(type, key, value, waitOptions, expiry)
  }

  /**
   * Registers leases with the shard of these keys, so that the keys can be attached to them. Resolves to the options
   * for the next step, whose timeout is the time that remains.
   */
  async #attach<Options extends WaitOptions>(
    leases: readonly LeaseHandle[],
    keys: readonly Uint8Array[],
    options: Options,
  ): Promise<Options> {
    const next = stepOptions(this.#conveniences, withCopiedFence(options))
    try {
      for (const lease of leases) await lease.attach(commonShard(keys, this.#options.router.shards), next())
    } catch (error) {
      if (error instanceof JoinedError) return this.#attach(leases, keys, next())
      // If the node was closed, report that: the lease's own error does not say why it could not be registered.
      this.#closing.signal.throwIfAborted()
      throw error
    }
    return next()
  }

  lease(options: LeaseOptions): Lease {
    const { runtime } = this.#options
    const sendLeaseAction: LeaseHandleOptions['send'] = (shard, { id, ttlMs }, action, waitOptions) =>
      this.#writeLease(shard, id, encodeLeaseAction(action, ttlMs), waitOptions)
    return new LeaseHandle(options, { runtime, owner: this, send: sendLeaseAction })
  }

  #writeLease(shard: number, id: Uint8Array, value: Uint8Array, waitOptions: WaitOptions): Promise<unknown> {
    return this.#write({ type: CommandType.lease, shard, key: id, value }, waitOptions)
  }

  async delete(key: KeyLike, rawOptions: WriteOptions = noOptions): Promise<DeleteResult> {
    const options = checkOptions(optionTable.write, rawOptions, key)
    const { revision, absent } = await this.#writeKey(CommandType.delete, this.#checkKey(key), null, options)
    return { deleted: !absent, revision }
  }

  async increment(
    key: KeyLike,
    by: number | bigint = 1,
    rawOptions: PutOptions = noOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    const options = checkOptions(optionTable.increment, rawOptions, key)
    const amount = encodeInteger(incrementBy(by))
    const bytes = this.#checkKey(key)
    const { version, revision, body } = await this.#writeExpiring(CommandType.increment, bytes, amount, options)
    return { version, revision, value: BigInt(asBuffer(body!).toString('latin1')) }
  }

  async txn(request: TxnRequest, rawOptions: FenceOptions & LifetimeOptions = noOptions): Promise<TxnResult> {
    const options = checkOptions(optionTable.transaction, rawOptions, request)
    const { limits, router } = this.#options
    const prepared = transactionOf(request, router.shards, limits, options)
    const leases = leasesOf([...(request.then ?? []), ...(request.else ?? [])], this, options)
    const { revision, body } = await (areLeasesRegistered(leases, prepared.shard)
      ? this.#transact(prepared, options)
      : this.#attachAndTransact(leases, prepared, options))
    const { succeeded, results } = readStepResults(body!, prepared.transaction)
    const steps = prepared.transaction.branches[succeeded ? 0 : 1]
    return {
      succeeded,
      revision,
      results: results.map((result, index) => toOperationResult(steps[index]!, result, revision)),
    }
  }

  async batch(
    operations: readonly BatchOperation[],
    rawOptions: FenceOptions & LifetimeOptions = noOptions,
  ): Promise<BatchResult> {
    const options = checkOptions(optionTable.transaction, rawOptions, operations)
    if (listOf(operations, 'operations').length === 0) return { revision: 0 }
    const { limits, router } = this.#options
    const prepared = batchOf(operations, router.shards, limits, options)
    const leases = leasesOf(operations, this, options)
    const { revision } = await (areLeasesRegistered(leases, prepared.shard)
      ? this.#transact(prepared, options)
      : this.#attachAndTransact(leases, prepared, options))
    return { revision }
  }

  getOrPut(
    key: KeyLike,
    value: ValueSource,
    options: FenceOptions & LifetimeOptions = noOptions,
  ): Promise<KeyValue & { readonly created: boolean }> {
    return getOrPut(this.#conveniences, key, value, options)
  }

  update(
    key: KeyLike,
    change: Updater,
    options: FenceOptions & LifetimeOptions = noOptions,
  ): Promise<KeyValue | undefined> {
    return update(this.#conveniences, key, change, options)
  }

  updateMany(
    keys: readonly KeyLike[],
    change: ManyUpdater,
    options: FenceOptions & LifetimeOptions = noOptions,
  ): Promise<(KeyValue | undefined)[]> {
    return updateMany(this.#conveniences, keys, change, options)
  }

  async transaction<Result>(
    run: TransactionFunction<Result>,
    options: TransactionOptions = noOptions,
  ): Promise<Result> {
    this.#closing.signal.throwIfAborted()
    const { runtime } = this.#options
    const counter = this.metrics.kinds.transaction
    const startedMs = runtime.nowMs()
    try {
      return await runTransaction(this.#transactions, run, options)
    } catch (error) {
      counter.countError(error)
      throw error
    } finally {
      counter.durations.record(runtime.nowMs() - startedMs)
    }
  }

  touch(key: KeyLike, options: FenceOptions & LifetimeOptions = noOptions): Promise<boolean> {
    return touch(this.#conveniences, key, options)
  }

  clear(options: ClearOptions): Promise<number> {
    return clear(this, options)
  }

  view<Value>(prefix: string, values?: 'json' | 'text' | ValueCodec<Value>): View<Value> {
    return new View(this, prefix, values)
  }

  scan(options?: ScanOptions): AsyncIterable<KeyValue> {
    return this.#entries(options)
  }

  /** Like `scan`, but only over the keys of one shard. It follows the shard if it moves during the scan. */
  scanShard(shard: number, options: ScanOptions = noOptions): AsyncIterable<KeyValue> {
    return scanGroups(copyScanOptions(options), this.#sourceOfShards([shard], options))
  }

  #sourceOfShards(all: readonly number[], options: ScanOptions): ScanSource {
    const { router } = this.#options
    return { ...this.#scanSource(options), shardsByGroup: (_range, shards = all) => router.groupShards(shards) }
  }

  [listPartitions](key?: string): Partition[] | undefined {
    const { router, limits } = this.#options
    if (this.#sender.isPaused) return undefined
    const groups = router.groupShards(key === undefined ? undefined : [shardOf(Buffer.from(key), router.shards)])
    return [...groups].map(([id, shards]) => ({
      id,
      scan: (options) => {
        // The layer that reads a partition does not know the store's limits.
        const pageEntries = options.pageEntries && Math.min(options.pageEntries, limits.maxPageEntries)
        return scanGroups({ ...copyScanOptions(options), pageEntries }, this.#sourceOfShards(shards, options))
      },
      count: (options) => countGroups(options, this.#sourceOfShards(shards, options)),
    }))
  }

  keys(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return keysOf(this.#entries(options, true))
  }

  values(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return valuesOf(this.#entries(options))
  }

  /** Invalid options are reported by the iteration, not by this call. */
  #entries(rawOptions: ScanOptions = noOptions, keysOnly?: true): AsyncIterable<KeyValue> {
    let options: ScanOptions
    try {
      options = checkOptions(optionTable.scan, rawOptions)
    } catch (error) {
      return throwOnIteration(error)
    }
    return scanGroups(copyScanOptions(options, keysOnly), this.#scanSource(options))
  }

  async count(rawOptions: ScanOptions = noOptions): Promise<number> {
    const options = checkOptions(optionTable.scan, rawOptions)
    return countGroups(options, this.#scanSource(options))
  }

  #scanSource(options: ScanOptions): ScanSource {
    const { consistency, onPosition, signal, timeoutMs } = options
    const query = { consistency, onPosition, signal, timeoutMs }
    consistencyOf(query)
    return {
      limits: this.#options.limits,
      shardsByGroup: (range, shards) => this.#shardsByGroup(range, shards),
      // Each page gets the full timeout, because the number of pages is not known in advance.
      fetch: (group, request) => this.#scanPage(group, request, query),
    }
  }

  /** Returns the shards to scan, by group. A range whose keys all have the same tag lies in one shard. */
  #shardsByGroup({ gte, lt }: KeyRange, shards?: readonly number[]): ReadonlyMap<number, readonly number[]> {
    const { router } = this.#options
    const onlyShard = shardOfRange(gte, lt, router.shards)
    return router.groupShards(shards ?? (onlyShard === undefined ? undefined : [onlyShard]))
  }

  get #conveniences(): ConvenienceOptions {
    const { runtime, requestTimeoutMs, router, limits } = this.#options
    const check: ConvenienceOptions['check'] = (request, spec) => checkTxn(request, spec, this, router.shards, limits)
    return { kv: this, runtime, requestTimeoutMs, check, awaitWithin: this.#awaitWithin, turns: this.#turns }
  }

  /** The promise always gets a rejection handler, because it may fail after the wait has ended. */
  readonly #awaitWithin: AwaitWithin = (pending, next, what) =>
    new Promise((resolve, reject) => {
      const { runtime, requestTimeoutMs } = this.#options
      const cleanups: (() => void)[] = []
      const ending =
        <Value>(settle: (value: Value) => void) =>
        (value: Value) => {
          for (const cleanup of cleanups.splice(0)) cleanup()
          settle(value)
        }
      const fail = ending(reject)
      pending.then(ending(resolve), fail)
      const { timeoutMs = requestTimeoutMs, signal } = next()
      for (const each of [signal, this.#closing.signal]) {
        if (each?.aborted) return fail(each.reason)
        if (each !== undefined) cleanups.push(whenAborted(each, () => fail(each.reason)))
      }
      const onTimeout = () => fail(new UnavailableError(`The deadline passed before ${what}`, 'TIMEOUT'))
      if (Number.isFinite(timeoutMs)) cleanups.push(runtime.schedule(timeoutMs, onTimeout))
    })

  watch(rawOptions: WatchOptions = noOptions): Watch {
    const options = checkOptions(optionTable.watch, rawOptions)
    const { router } = this.#options
    const range = options.key === undefined ? rangeOf(options) : keyRange(this.#checkKey(options.key))
    const joined = this.#sender.isPaused ? this.#joined.promise : null
    return new WatchStream(options, range, this.#watches, { clusterId: () => router.map.clusterId, joined })
  }

  #poll(group: number, request: WatchRequest, signal: AbortSignal): Promise<WatchPage> {
    const query = { group, consistency: Consistency.linearizable, onPosition: undefined }
    const noDeadline = { timeoutMs: Number.POSITIVE_INFINITY, signal }
    return this.#sender.send(new WatchOperation(query, request), noDeadline)
  }

  #checkKey(key: KeyLike): Uint8Array {
    return keyBytes(key, this.#options.limits)
  }

  #writeKey(
    type: CommandType,
    key: Uint8Array,
    value: Uint8Array | null,
    options: WriteOptions,
    expiry?: WantedLifetime,
  ): Promise<WriteOutcome> {
    const { ifVersion, ifRevision, fence } = options
    checkCount('ifVersion', ifVersion)
    checkCount('ifRevision', ifRevision)
    const { limits, router } = this.#options
    const shard = shardOf(key, router.shards)
    return this.#write(
      {
        type,
        shard,
        key,
        value,
        ifVersion,
        ifRevision,
        fence: fenceOf(fence, shard, router.shards, limits),
        lifetime: expiry,
      },
      options,
    )
  }

  #transact({ shard, transaction }: ShardTransaction, options: FenceOptions): Promise<WriteOutcome> {
    const { limits, router } = this.#options
    const fence = fenceOf(options.fence, shard, router.shards, limits)
    const value = encodeTransaction(transaction)
    return this.#write({ type: CommandType.transaction, shard, key: noKey, value, fence }, options)
  }

  async #attachAndTransact(
    leases: readonly LeaseHandle[],
    { transaction }: ShardTransaction,
    options: FenceOptions,
  ): Promise<WriteOutcome> {
    const keys = keysIn(transaction)
    const remaining = await this.#attach(leases, keys, options)
    // The node may have joined its cluster in the meantime, and learned another number of shards.
    return this.#transact({ shard: commonShard(keys, this.#options.router.shards), transaction }, remaining)
  }

  #write(spec: WriteSpec, options: WaitOptions): Promise<WriteOutcome> {
    const group = this.#options.router.groupOf(spec.shard)
    return this.#sender.send(new WriteOperation(group, spec), options)
  }

  #read(key: Uint8Array, options: ReadOptions): Promise<ReadResult | undefined> {
    return this.#readIn(shardOf(key, this.#options.router.shards), key, options)
  }

  #readIn(shard: number, key: Uint8Array, options: ReadOptions): Promise<ReadResult | undefined> {
    const group = this.#options.router.groupOf(shard)
    return this.#sender.send(new ReadOperation(queryOptionsOf(group, options), shard, key), options)
  }

  async ttlMs(key: KeyLike, rawOptions: ReadOptions = noOptions): Promise<number | undefined> {
    const options = checkOptions(optionTable.read, rawOptions, key)
    const { router } = this.#options
    const bytes = this.#checkKey(key)
    const shard = shardOf(bytes, router.shards)
    const query = queryOptionsOf(router.groupOf(shard), options)
    return this.#sender.send(new TtlOperation(query, { shard, key: bytes }), options)
  }

  #scanPage(group: number, request: ScanRequest, options: ReadOptions): Promise<ScanPage> {
    return this.#sender.send(new ScanOperation(queryOptionsOf(group, options), request), options)
  }

  /** Reads a key of the meta group. The read is linearizable by default. */
  readMeta(key: Uint8Array, options: ReadOptions = {}): Promise<ReadResult | undefined> {
    return this.#readIn(metaShard, key, options)
  }

  /** Writes a key of the meta group. */
  async writeMeta(
    key: Uint8Array,
    value: Uint8Array,
    { ifVersion, ifRevision, ...options }: Omit<WriteOptions, 'fence'> = {},
  ): Promise<WriteResult> {
    const write = { type: CommandType.put, shard: metaShard, key, value, ifVersion, ifRevision }
    const { version, revision } = await this.#write(write, options)
    return { version, revision }
  }

  /**
   * Called when the connection to a node is lost. Requests to that node are retried elsewhere without waiting for a
   * timeout.
   */
  onPeerLost(node: NodeId, reason: string): void {
    this.#sender.onPeerLost(node, reason)
  }

  onPeerConnected(node: NodeId): void {
    this.#sender.onPeerConnected(node)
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

yieldInLoops(KvClient.prototype)

function createDeferred() {
  let [resolve, reject] = [() => {}, (_error: unknown) => {}]
  const promise = new Promise<void>((onResolved, onRejected) => {
    resolve = onResolved
    reject = onRejected
  })
  // Usually nothing awaits this promise, so prevent an unhandled rejection.
  promise.catch(() => {})
  return { promise, resolve, reject }
}

// biome-ignore lint/correctness/useYield: the generator throws before it yields
async function* throwOnIteration(error: unknown): AsyncGenerator<never> {
  throw error
}

/** Whether all leases are registered with the shard. The write is then queued in the same tick, like any other. */
function areLeasesRegistered(leases: readonly LeaseHandle[], shard: number): boolean {
  return leases.every((lease) => lease.isRegisteredIn(shard))
}

function queryOptionsOf(group: number, options: ReadOptions): QueryOptions {
  return { group, consistency: consistencyOf(options), onPosition: options.onPosition }
}

function consistencyOf({ consistency = 'linearizable' }: ReadOptions): Consistency {
  if (consistency !== 'linearizable' && consistency !== 'lease' && consistency !== 'stale') {
    throw new InvalidArgumentError(
      `Expected \`consistency\` to be linearizable, lease or stale, got ${JSON.stringify(consistency)}`,
    )
  }
  return Consistency[consistency]
}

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

function toKeyValue(key: Uint8Array, result: ReadResult | undefined): KeyValue | undefined {
  // Copy the value, which is a view of a frame that contains many others.
  return result && { key, value: Buffer.from(result.value), version: result.version, revision: result.revision }
}
