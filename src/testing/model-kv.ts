/**
 * ModelKV implements the KV interface on a ModelStore behind a simulated network. It is for testing code that is built
 * on KV, such as locks and MapReduce.
 *
 * Like the real client, it retries internally until the caller's deadline. Like the real store, it applies each write
 * exactly once:
 * 1. All requests of a write share one deduplication record, so the write takes effect at most once and a retry gets
 *    the original response.
 * 2. A request may arrive after its caller has given up, and still takes effect. This is the case that
 *    OutcomeUnknownError reports.
 * 3. A write that ends before its first request is sent has a known outcome. It fails with UnavailableError or the
 *    signal's reason.
 *
 * Time passes only through two Runtimes. The client's runs its timers, so a paused process receives no responses. The
 * network's delivers messages, which stay in flight during such a pause.
 */

import { ClosedError, LeaseLostError, OutcomeUnknownError, UnavailableError } from '../base/errors.js'
import type { PartialOptions, ResolvedOptions } from '../base/options/option-kinds.js'
import { checkOptions, checkSurplus, checkTimeout, takeOptions, withDefaults } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import { type Cancel, type Runtime, setRuntimeOf } from '../base/runtime.js'
import { closingSignals, linkSignals, whenAborted } from '../base/signals.js'
import { processNameOf, workOf } from '../base/store-work.js'
import { copyBytes } from '../kv/calls/copies.js'
import { checkSignal, expiryOf, incrementBy } from '../kv/calls/kv-arguments.js'
import { getOrPut, keysOf, stepOptions, update, valuesOf } from '../kv/calls/kv-conveniences.js'
import { LeaseHandle, type LeaseHandleOptions } from '../kv/calls/lease-handle.js'
import { checkPageEntries, copyScanOptions, limitOf } from '../kv/calls/ranges.js'
import { type CheckedTransaction, StoreArguments } from '../kv/calls/store-arguments.js'
import { type StoreCallOptions, touch, updateMany } from '../kv/calls/store-calls.js'
import { type GuardBackend, guardBackend } from '../kv/guard-backend.js'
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
  TxnRequest,
  TxnResult,
  UpdateOptions,
  Updater,
  ValueLike,
  ValueSource,
  WaitOptions,
  Watch,
  WatchOptions,
  WriteOptions,
  WriteResult,
} from '../kv/kv.js'
import { kvShapes } from '../kv/option-shapes.js'
import type { Turns } from '../kv/order/turns.js'
import { UpdateOrder } from '../kv/order/update-order.js'
import { type OrderingBackend, orderingBackend } from '../kv/order/write-order.js'
import type { Snapshot, SnapshotOptions } from '../kv/snapshot.js'
import { openSnapshot, type SnapshotContext } from '../kv/snapshots/open-snapshot.js'
import { type SnapshotBackend, snapshotBackend } from '../kv/snapshots/source.js'
import type { TransactionFunction, TransactionOptions } from '../kv/transaction.js'
import type { TransactionBackend } from '../kv/transactions/backend.js'
import { runTransaction } from '../kv/transactions/run-transaction.js'
import { runUpdate } from '../kv/transactions/run-update.js'
import type { WantedLifetime } from '../protocol/entries/expiry.js'
import { LeaseAction } from '../protocol/entries/expiry.js'
import { rivalsPrefixOf, withQueueLength } from '../protocol/keys/lock-entries.js'
import { shardOf } from '../protocol/keys/sharding.js'
import { defaultLimits } from '../protocol/limits.js'
import type { HistoryEvent } from '../protocol/messages/watch-protocol.js'
import {
  HistoryMissingError,
  type WatchPage,
  type WatchRequest,
  type WatchSection,
} from '../protocol/messages/watch-protocol.js'
import { WatchStream } from '../shard/client/watch.js'
import { WatchHub } from '../shard/client/watch-hub.js'
import { clear } from '../view/clear.js'
import { admitPlainWrite } from '../view/indexes/guards.js'
import type { ClearOptions, ManyUpdater, Store } from '../view/store.js'
import { type ValueCodec, View } from '../view/view.js'
import { modelClusterId, modelSnapshots } from './model-snapshots.js'
import {
  type ModelCondition,
  type ModelLease,
  type ModelLifetime,
  type ModelRange,
  ModelStore,
  modelKey,
} from './model-store.js'
import { type ModelTransactionOptions, modelCoordinator, modelTurns } from './model-transactions.js'
import { testingShapes } from './option-shapes.js'

/**
 * The faults of the network between one client and the store. Probabilities range from 0 to 1 and apply per request.
 */
export interface ModelFaults {
  /** The minimum delay in milliseconds of a message, in each direction. */
  readonly minimumDelayMs: number
  /** The maximum delay in milliseconds of a message that is not slow. */
  readonly maximumDelayMs: number
  /** The probability that the request never arrives. */
  readonly requestLost: number
  /** The probability that the request is executed but its reply never arrives. */
  readonly replyLost: number
  /**
   * The probability that a message is delayed by up to `slowMs` more, so that it may arrive after the caller's
   * deadline.
   */
  readonly slow: number
  /** The maximum additional delay in milliseconds of a slow message. */
  readonly slowMs: number
  /** The probability that the store rejects the request with UnavailableError, without executing it. */
  readonly refused: number
}

/** A network without delay or loss. */
export const reliableFaults: ModelFaults = {
  minimumDelayMs: 0,
  maximumDelayMs: 0,
  requestLost: 0,
  replyLost: 0,
  slow: 0,
  slowMs: 0,
  refused: 0,
}

/**
 * The unreliable network of the lab tests, with delays of 0 to 26 ms, which loses 10% of requests and 10% of replies.
 */
export const unreliableFaults: ModelFaults = { ...reliableFaults, maximumDelayMs: 26, requestLost: 0.1, replyLost: 0.1 }

/** The direction in which the network between a client and the store is partitioned. */
export type ModelCut = 'none' | 'requests' | 'replies' | 'both'

export interface ModelKVOptions {
  /** The client's clock, timers and randomness. */
  readonly runtime: Runtime
  /**
   * The runtime that delivers messages. Default: `runtime`. If `runtime` is a process that may be paused, pass the
   * `SimulatedRuntime` itself.
   */
  readonly network?: Runtime | undefined
  /** The `store` of another client, whose data this one then shares. Default: a new store. */
  readonly store?: ModelStore | undefined
  /** The network faults. Omitted fields default to `reliableFaults`. */
  readonly faults?: PartialOptions<ModelFaults> | undefined
  /** The timeout of a call that has no `timeoutMs`, in milliseconds. Default: 10,000. */
  readonly requestTimeoutMs?: number | undefined
  /** How long a request waits for its reply before the next request is sent, in milliseconds. Default: 100. */
  readonly retryAfterMs?: number | undefined
  /** The number of entries that a scan fetches per request. Default: 100. */
  readonly pageEntries?: number | undefined
  /** The maximum size of a key in bytes. Default: 4096. */
  readonly maxKeyBytes?: number | undefined
  /** The maximum size of a value in bytes. Default: 1 MiB. */
  readonly maxValueBytes?: number | undefined
  /** The maximum number of operations in a batch or transaction. Default: 16,384. */
  readonly maxBatchOperations?: number | undefined
  /** The maximum size of a batch or transaction in bytes. Default: 4 MiB. */
  readonly maxBatchBytes?: number | undefined
  /**
   * As in the real store, a transaction is rejected if its keys would span shards with this shard count. Default: 64.
   */
  readonly shards?: number | undefined
}

type Outcome<T> = { readonly value: T } | { readonly error: unknown }

/**
 * An in-memory store with simulated network faults, for deterministic tests of code that uses the KV interface. For
 * tests without random faults, `openMemory` is simpler.
 *
 * @example
 * const runtime = new SimulatedRuntime({ seed: 1 })
 * const kv = new ModelKV({ runtime, faults: unreliableFaults })
 * await runtime.settle(kv.put('k', 'v'))
 */
export class ModelKV implements Store {
  /** The data of this client. Pass it as the option `store` of another client, which then shares it. */
  readonly store: ModelStore
  /** The network faults. They may be changed at any time, and apply to messages sent afterwards. */
  faults: ModelFaults
  /** Partitions this client from the store. Messages in flight in a partitioned direction are lost too. */
  cut: ModelCut = 'none'
  /** The number of requests that this client has sent, including retries. */
  requestsSent = 0
  readonly #options: ResolvedOptions<Omit<ModelKVOptions, 'faults' | 'store'>>
  readonly #turns: Turns
  readonly #updates: UpdateOrder
  readonly #touches: UpdateOrder
  readonly #arguments: StoreArguments
  readonly #watches: WatchHub
  /** Callbacks that end the waiting polls when a new watch starts, because those polls do not cover it. */
  readonly #endPolls = new Set<() => void>()
  readonly #closed = new AbortController()

  constructor(options: ModelKVOptions) {
    checkSurplus('new ModelKV', 1, arguments)
    takeOptions(testingShapes.model, options)
    this.store = options.store ?? new ModelStore()
    closingSignals.set(this, this.#closed.signal)
    setRuntimeOf(this, options.runtime)
    this.faults = withDefaults(reliableFaults, options.faults)
    this.#options = {
      runtime: options.runtime,
      network: options.network ?? options.runtime,
      requestTimeoutMs: options.requestTimeoutMs ?? 10_000,
      retryAfterMs: options.retryAfterMs ?? 100,
      pageEntries: options.pageEntries ?? 100,
      maxKeyBytes: options.maxKeyBytes ?? defaultLimits.maxKeyBytes,
      maxValueBytes: options.maxValueBytes ?? defaultLimits.maxValueBytes,
      maxBatchOperations: options.maxBatchOperations ?? defaultLimits.maxBatchOperations,
      maxBatchBytes: options.maxBatchBytes ?? defaultLimits.maxBatchBytes,
      shards: options.shards ?? 64,
    }
    workOf(this).requestTimeoutMs = this.#options.requestTimeoutMs
    workOf(this).batchLimits = this.#options
    workOf(this).processName = processNameOf('memory', options.runtime)
    this.#turns = modelTurns(this.#options.runtime)
    this.#updates = new UpdateOrder({ kv: this, turns: this.#turns })
    this.#touches = new UpdateOrder({ kv: this, turns: modelTurns(this.#options.runtime) })
    this.#arguments = new StoreArguments(this, this.#options, this.#options)
    this.#watches = new WatchHub({
      runtime: options.runtime,
      shards: () => 1,
      groupOf: () => 1,
      poll: (_group, request, signal) => this.#poll(request, signal),
      checkPermission: async () => null,
    })
  }

  async get(key: KeyLike, rawOptions?: ReadOptions): Promise<KeyValue | undefined> {
    const options = checkOptions(kvShapes.read, rawOptions)
    const bytes = this.#arguments.key(key)
    return this.#call('read', options, () => this.store.read(bytes))
  }

  async getMany(keys: readonly KeyLike[], rawOptions?: ReadOptions): Promise<(KeyValue | undefined)[]> {
    const options = checkOptions(kvShapes.read, rawOptions)
    const all = this.#arguments.keys(keys)
    return this.#call('read', options, () => all.map((bytes) => this.store.read(bytes)))
  }

  async put(key: KeyLike, value: ValueLike, rawOptions?: PutOptions): Promise<WriteResult> {
    const options = checkOptions(kvShapes.put, rawOptions)
    const bytes = this.#arguments.key(key)
    const content = this.#arguments.value(value)
    const condition = this.#condition(bytes, options)
    const expiry = expiryOf(options)
    const leases = this.#arguments.leases(options)
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    return this.#put([{ name: modelKey(bytes) }], wait, () => {
      const result = this.store.write(bytes, content, condition, this.#resolveExpiry(expiry))
      const prefix = leases.length > 0 ? rivalsPrefixOf(modelKey(bytes)) : undefined
      if (prefix === undefined) return result
      return withQueueLength(result, this.store.page({ prefix, reverse: false }, Number.POSITIVE_INFINITY).length)
    })
  }

  /** Makes a write that has puts, unless one of them would bypass an index. */
  readonly #put: ModelTransactionOptions['put'] = async (puts, wait, execute) => {
    for (const next = stepOptions(this.#options, wait); ;) {
      const outcome = await this.#call('write', next(), () => {
        const guard = puts.map(({ name, viewLength }) => this.store.guards.findBypassed(name, viewLength)).find(Boolean)
        return guard === undefined ? { result: execute() } : { guard }
      })
      if (outcome.guard === undefined) return outcome.result
      await admitPlainWrite(this, outcome.guard)
    }
  }

  /** @internal */
  get [guardBackend](): GuardBackend {
    const { guards } = this.store
    return (guard, isSet, wait) => this.#call('write', wait, () => (isSet ? guards.set(guard) : guards.lift(guard)))
  }

  async #attach(leases: readonly LeaseHandle[], options: WaitOptions): Promise<WaitOptions> {
    const next = stepOptions(this.#options, options)
    for (const lease of leases) await lease.attach(0, next())
    return next()
  }

  /** Runs on the store's side. It starts a TTL or looks up a lease, and returns the expiry to attach to a key. */
  #resolveExpiry(requested: WantedLifetime): ModelLifetime | undefined {
    if (requested === undefined) return undefined
    if (typeof requested !== 'number') return this.#requireLease(modelKey(requested)).lifetime
    const { network } = this.#options
    const expiry = { endsMs: network.nowMs() + requested }
    network.schedule(requested, () => this.store.end(expiry))
    return expiry
  }

  #requireLease(id: string): ModelLease {
    const lease = this.store.leases.get(id)
    if (lease === undefined) throw new LeaseLostError('The lease has expired or was revoked')
    return lease
  }

  lease(options: LeaseOptions): Lease {
    const { runtime } = this.#options
    const sendRequest: LeaseHandleOptions['send'] = (_shard, { id, ttlMs }, action, wait) => {
      return this.#call('write', wait, () => this.#applyLeaseAction(modelKey(id), action, ttlMs))
    }
    return new LeaseHandle(options, { runtime, owner: this, send: sendRequest })
  }

  #applyLeaseAction(id: string, action: LeaseAction, ttlMs: number): void {
    const { leases } = this.store
    const { network } = this.#options
    const expiry =
      action === LeaseAction.grant ? (leases.get(id)?.lifetime ?? { endsMs: 0 }) : this.#requireLease(id).lifetime
    expiry.endsMs = network.nowMs() + ttlMs
    leases.get(id)?.cancel()
    const end = () => {
      leases.delete(id)
      this.store.end(expiry)
    }
    if (action === LeaseAction.revoke) end()
    else leases.set(id, { lifetime: expiry, cancel: network.schedule(ttlMs, end) })
  }

  async ttlMs(key: KeyLike, rawOptions?: ReadOptions): Promise<number | undefined> {
    const options = checkOptions(kvShapes.read, rawOptions)
    const bytes = this.#arguments.key(key)
    return this.#call('read', options, () => {
      const endsMs = this.store.endsMs(bytes)
      return endsMs && Math.max(Math.ceil(endsMs - this.#options.network.nowMs()), 0)
    })
  }

  async delete(key: KeyLike, rawOptions?: WriteOptions): Promise<DeleteResult> {
    const options = checkOptions(kvShapes.write, rawOptions)
    const bytes = this.#arguments.key(key)
    const condition = this.#condition(bytes, options)
    return this.#call('write', options, () => this.store.remove(bytes, condition))
  }

  async increment(
    key: KeyLike,
    by?: number | bigint,
    rawOptions?: PutOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    const options = checkOptions(kvShapes.put, rawOptions)
    const amount = incrementBy(by)
    const bytes = this.#arguments.key(key)
    const condition = this.#condition(bytes, options)
    const expiry = expiryOf(options)
    const leases = this.#arguments.leases(options)
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    return this.#put([{ name: modelKey(bytes) }], wait, () =>
      this.store.increment(bytes, amount, condition, () => this.#resolveExpiry(expiry)),
    )
  }

  async txn(request: TxnRequest, rawOptions?: FenceOptions & LifetimeOptions): Promise<TxnResult> {
    const options = checkOptions(kvShapes.change, rawOptions)
    return this.#transact(this.#arguments.txn(request, options), options)
  }

  async #transact({ shard, transaction, leases }: CheckedTransaction, options: FenceOptions): Promise<TxnResult> {
    const fence = this.#arguments.fence(options, shard)
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    const puts = transaction.branches
      .flat()
      .flatMap(({ key, value }) => (value === null ? [] : { name: modelKey(key) }))
    return this.#put(puts, wait, () =>
      this.store.transact(transaction, { fence }, (requested) => this.#resolveExpiry(requested)),
    )
  }

  async batch(
    operations: readonly BatchOperation[],
    rawOptions?: FenceOptions & LifetimeOptions,
  ): Promise<BatchResult> {
    const options = checkOptions(kvShapes.change, rawOptions)
    const checked = this.#arguments.batch(operations, options)
    if (checked === null) return { revision: 0 }
    const { revision } = await this.#transact(checked, options)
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
    return runTransaction(this.#transactions, run, options)
  }

  get #transactions(): TransactionBackend {
    const { runtime, requestTimeoutMs } = this.#options
    const model: ModelTransactionOptions = {
      kv: this,
      store: this.store,
      runtime,
      turns: this.#turns,
      call: (kind, wait, execute) => this.#call(kind, wait, execute),
      put: this.#put,
      resolveExpiry: (requested) => this.#resolveExpiry(requested),
    }
    return {
      ...this.#snapshotContext,
      owner: this,
      requestTimeoutMs,
      begin: (remaining) => modelCoordinator(model, remaining),
    }
  }

  snapshot(options?: SnapshotOptions): Promise<Snapshot> {
    return openSnapshot(this.#snapshotContext, options)
  }

  /** @internal */
  get [snapshotBackend](): SnapshotBackend {
    return this.#snapshotContext.snapshots
  }

  /** @internal */
  get [orderingBackend](): OrderingBackend {
    return this.#options
  }

  get #snapshotContext(): SnapshotContext {
    const { runtime, network } = this.#options
    const snapshots = modelSnapshots({
      store: this.store,
      network,
      call: (wait, execute) => this.#call('read', wait, execute),
      scan: (options, storeOf) => this.#scan(options, storeOf),
      count: (options, storeOf) => this.#count(options, storeOf),
    })
    return { owner: this, runtime, limits: this.#options, snapshots }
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

  get #conveniences(): StoreCallOptions {
    return {
      kv: this,
      ...this.#options,
      check: this.#arguments.checkTxn,
      updates: this.#updates,
      touches: this.#touches,
      inTransaction: (keys, change, options) => runUpdate(this.#transactions, keys, change, options),
    }
  }

  async count(options?: ScanOptions): Promise<number> {
    return this.#count(checkOptions(kvShapes.scan, options), () => this.store)
  }

  #count(options: ScanOptions, storeOf: () => ModelStore): Promise<number> {
    const limit = limitOf(options)
    const range = toRange(options)
    return this.#call('read', options, () => storeOf().page(range, limit).length)
  }

  keys(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return keysOf(this.scan(options))
  }

  values(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return valuesOf(this.scan(options))
  }

  scan(options?: ScanOptions): AsyncIterable<KeyValue> {
    try {
      return this.#scan(copyScanOptions(checkOptions(kvShapes.scan, options)))
    } catch {
      // The iteration reports invalid options.
      return this.#scan(options!)
    }
  }

  async *#scan(rawOptions: ScanOptions, storeOf = () => this.store): AsyncGenerator<KeyValue> {
    const options = checkOptions(kvShapes.scan, rawOptions)
    const { pageEntries = this.#options.pageEntries } = options
    // Unlike a cluster, the model accepts a fraction.
    checkPageEntries(Math.floor(pageEntries), defaultLimits)
    let remaining = limitOf(options)
    let range = toRange(options)
    while (remaining > 0) {
      const requested = Math.min(remaining, pageEntries)
      const page = await this.#call('read', options, () => storeOf().page(range, requested))
      for (const entry of page) {
        if (options.signal?.aborted) throw options.signal.reason
        yield options.keysOnly ? { ...entry, value: new Uint8Array(0) } : entry
      }
      if (page.length < requested) return
      remaining -= page.length
      const last = modelKey((page.at(-1) as KeyValue).key)
      range = range.reverse ? { ...range, lt: last } : { ...range, gt: last }
    }
  }

  watch(rawOptions?: WatchOptions): Watch {
    const options = checkOptions(kvShapes.watch, rawOptions)
    const range = this.#arguments.watchRange(options)
    return new WatchStream(options, range, this.#watches, { clusterId: () => modelClusterId, joined: null })
  }

  /**
   * Requests the writes after a position, and requests again when the store signals a change. That notification can be
   * lost, which delays the events until the poll times out.
   */
  async #poll(request: WatchRequest, signal: AbortSignal): Promise<WatchPage> {
    const { runtime } = this.#options
    const untilMs = runtime.nowMs() + request.waitMs
    let isEnded = false
    for (;;) {
      const sections = await this.#call('read', { signal, timeoutMs: Number.POSITIVE_INFINITY }, () =>
        watchSections(this.store, request, (key) => this.#isWatched(key)),
      )
      const [section] = sections
      const isNew = request.positions[0]!.after === null
      if (isNew) for (const end of this.#endPolls) end()
      if (isNew || isEnded || section!.events.length > 0 || runtime.nowMs() >= untilMs)
        return { node: 1, known: request.length, sections }
      const stop = linkSignals([signal])
      const end = () => {
        isEnded = true
        stop.abort()
      }
      this.#endPolls.add(end)
      await this.#waitForChange(section!.position, untilMs - runtime.nowMs(), stop.signal)
      stop.release()
      this.#endPolls.delete(end)
    }
  }

  /** Resolves when this client learns that the store has changed since a revision, or after `waitMs`. */
  #waitForChange(revision: number, waitMs: number, signal: AbortSignal): Promise<void> {
    const { runtime, network } = this.#options
    return new Promise((resolve) => {
      const end = () => {
        stopListening()
        cancel?.()
        signal.removeEventListener('abort', end)
        resolve()
      }
      const notify = () => {
        if (network.random() < this.faults.replyLost) return
        this.#deliverAfter(this.#delayMs(), () => {
          if (this.cut !== 'replies' && this.cut !== 'both') runtime.defer(end)
        })
      }
      const stopListening = this.store.onChange((key) => {
        cancel ??= runtime.schedule(waitMs, end)
        if (this.#isWatched(key)) notify()
      })
      // Until the store changes, there is no notification to lose, and another poll would only cost real time.
      const isIdle = runtime.isManual && this.store.revision === revision && !this.#watches.hasBookmarks
      let cancel = isIdle ? undefined : runtime.schedule(waitMs, end)
      signal.addEventListener('abort', end, { once: true })
      if (signal.aborted) end()
      // The store may have changed while the response was in flight.
      else if (this.store.revision > revision) notify()
    })
  }

  /** @internal Rejects pending and future calls with ClosedError, or with OutcomeUnknownError for writes in flight. */
  close(): void {
    this.#closed.abort(new ClosedError('The store is closed'))
    for (const end of this.#endPolls) end()
  }

  /** Whether any watch of this client covers the key. */
  #isWatched(key: string): boolean {
    return this.#watches.index.find(key).length > 0
  }

  #condition(key: Uint8Array, options: WriteOptions): ModelCondition {
    this.#arguments.checkConditions(options)
    const { ifVersion, ifRevision } = options
    return { ifVersion, ifRevision, fence: this.#arguments.fence(options, shardOf(key, this.#options.shards)) }
  }

  #delayMs(): number {
    const { network } = this.#options
    const { minimumDelayMs, maximumDelayMs, slow, slowMs } = this.faults
    const delayMs = minimumDelayMs + network.random() * (maximumDelayMs - minimumDelayMs)
    return network.random() < slow ? delayMs + network.random() * slowMs : delayMs
  }

  /** Delivers one message. Even without a delay, it arrives in a later event loop tick, never synchronously. */
  #deliverAfter(delayMs: number, deliver: () => void): void {
    const { network } = this.#options
    if (delayMs === 0) network.defer(deliver)
    else network.schedule(delayMs, deliver)
  }

  #call<T>(kind: 'read' | 'write', options: WaitOptions, execute: () => T): Promise<T> {
    const { runtime, network, requestTimeoutMs, retryAfterMs } = this.#options
    const { signal, timeoutMs = requestTimeoutMs } = options
    const closed = this.#closed.signal
    checkSignal(signal)
    checkTimeout('timeoutMs', timeoutMs)
    return new Promise<T>((resolve, reject) => {
      closed.throwIfAborted()
      if (signal?.aborted) {
        reject(signal.reason)
        return
      }
      let sent = false
      let finished = false
      /** The write's deduplication record. The first request to arrive creates it, and later requests return it. */
      let completed: Outcome<T> | null = null
      let cancelRetry: Cancel = () => {}
      let cancelDeadline: Cancel = () => {}

      const finish = (outcome: Outcome<T>) => {
        if (finished) return
        finished = true
        cancelRetry()
        cancelDeadline()
        stopWatchingClose()
        signal?.removeEventListener('abort', onAbort)
        if ('value' in outcome) resolve(outcome.value)
        else reject(outcome.error)
      }
      const onAbort = () => {
        const reason = closed.aborted ? closed.reason : signal?.reason
        const isOutcomeUnknown = kind === 'write' && sent
        finish({
          error: isOutcomeUnknown
            ? new OutcomeUnknownError('The call was aborted while the write was in flight', { cause: reason })
            : reason,
        })
      }
      const onDeadline = () => {
        const message = `No response within ${timeoutMs} ms`
        finish({
          error: kind === 'write' && sent ? new OutcomeUnknownError(message) : new UnavailableError(message, 'TIMEOUT'),
        })
      }
      const executeOnce = (): Outcome<T> => {
        try {
          return { value: execute() }
        } catch (error) {
          return { error }
        }
      }
      const arrive = (refused: boolean, replyLost: boolean) => {
        if (this.cut === 'requests' || this.cut === 'both') return
        if (kind === 'read' && finished) return
        let response = completed
        const refusal =
          response === null && refused
            ? { error: new UnavailableError('The model rejected this request (the `refused` fault)') }
            : null
        response ??= refusal
        if (response === null) {
          response = executeOnce()
          if (kind === 'write') completed = response
        }
        if (replyLost) return
        const reply = response
        this.#deliverAfter(this.#delayMs(), () => {
          if (this.cut === 'replies' || this.cut === 'both') return
          runtime.defer(() => {
            if (refusal !== null) {
              // A refusal promises that the write had no effect. Drop it if a retry has already been executed, and
              // otherwise record it so that retries in flight do nothing.
              if (completed !== null) return
              completed = reply
            }
            finish(reply)
          })
        })
      }
      const send = () => {
        if (finished) return
        const requestLost = network.random() < this.faults.requestLost
        const replyLost = network.random() < this.faults.replyLost
        const refused = network.random() < this.faults.refused && !sent
        sent = true
        this.requestsSent++
        if (!requestLost) this.#deliverAfter(this.#delayMs(), () => arrive(refused, replyLost))
        cancelRetry = runtime.schedule(retryAfterMs, send)
      }

      const stopWatchingClose = whenAborted(closed, onAbort)
      signal?.addEventListener('abort', onAbort, { once: true })
      if (timeoutMs !== Number.POSITIVE_INFINITY) cancelDeadline = runtime.schedule(timeoutMs, onDeadline)
      if (timeoutMs > 0) send()
    })
  }
}

publicMethods(ModelKV.prototype, { subject: 'store' })

/** Builds a watch response. The model has a single shard, so there is a single section. */
function watchSections(
  store: ModelStore,
  { positions, maxBytes }: WatchRequest,
  isWatched: (key: string) => boolean,
): WatchSection[] {
  const { shard, after } = positions[0]!
  if (after === null) return [{ shard, events: [], position: store.revision }]
  const writes = store.writesAfter(after)
  if (writes === undefined)
    throw new HistoryMissingError([{ shard, after: store.oldestPosition, latest: store.revision }])
  const events: HistoryEvent[] = []
  let position = after
  let bytes = 0
  for (const { key, value, version, revision } of writes) {
    if (bytes >= maxBytes && revision !== position) break
    position = revision
    if (!isWatched(modelKey(key))) continue
    const valueBytes = value?.length ?? 0
    events.push({ revision, key: modelKey(key), value: value?.slice() ?? null, valueBytes, version })
    bytes += key.length + valueBytes
  }
  return [{ shard, events, position }]
}

function toRange(options: ScanOptions): ModelRange {
  const bound = (key: KeyLike | undefined) => (key === undefined ? undefined : modelKey(copyBytes(key, 'a bound')))
  return {
    prefix: bound(options.prefix) ?? '',
    gt: bound(options.gt),
    gte: bound(options.gte),
    lt: bound(options.lt),
    lte: bound(options.lte),
    reverse: options.reverse ?? false,
  }
}
