/**
 * ModelBackend is the backend of a store on the model: it runs each request on a ModelStore, behind a ModelNetwork.
 *
 * Invariant: the model keeps all keys in one shard. The number of shards only decides which calls are refused.
 */

import { ClosedError, LeaseLostError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import type { StoreBackend, WriteOutcome } from '../kv/backend.js'
import { copyBytes, toKeyValue } from '../kv/calls/copies.js'
import { stepOptions } from '../kv/calls/kv-conveniences.js'
import type { LeaseHandle } from '../kv/calls/lease-handle.js'
import { checkPageEntries, limitOf } from '../kv/calls/ranges.js'
import type { CheckedTransaction, CheckedWrite } from '../kv/calls/store-arguments.js'
import { createContext, type StoreContext } from '../kv/context.js'
import type { KeyLike, KeyValue, ScanOptions, TxnResult, WaitOptions, Watch, WatchOptions } from '../kv/kv.js'
import { Turns } from '../kv/order/turns.js'
import type { SnapshotBackend } from '../kv/snapshots/source.js'
import type { Coordinator, Remaining } from '../kv/transactions/backend.js'
import { CommandType } from '../protocol/entries/command.js'
import { LeaseAction, type WantedLifetime } from '../protocol/entries/expiry.js'
import { decodeInteger } from '../protocol/entries/integer.js'
import type { IndexGuard } from '../protocol/keys/index-guards.js'
import { maxQueueLength, rivalsPrefixOf } from '../protocol/keys/lock-entries.js'
import type { KeyRange } from '../protocol/keys/range-index.js'
import type { KeyResult } from '../protocol/messages/kv-protocol.js'
import { OperationMetrics } from '../shard/client/operation-metrics.js'
import { WatchStream } from '../shard/client/watch.js'
import { Heartbeats } from './heartbeats.js'
import { type ModelFaults, ModelNetwork } from './model-network.js'
import { modelClusterId, modelSnapshots } from './model-snapshots.js'
import { type ModelLease, type ModelLifetime, type ModelRange, type ModelStore, modelKey } from './model-store.js'
import { type ModelTransactionOptions, modelCoordinator, turnTimerOf } from './model-transactions.js'
import { ModelWatches } from './model-watches.js'

export interface ModelBackendOptions extends Pick<StoreContext, 'runtime' | 'limits' | 'requestTimeoutMs'> {
  readonly network: Runtime
  readonly store: ModelStore
  readonly faults: ModelFaults
  readonly retryAfterMs: number
  readonly pageEntries: number
  readonly shards: number
  /** Decides on a write that a guard has refused, and resolves if it may be repeated. */
  readonly admit: (guard: IndexGuard) => Promise<void>
}

export class ModelBackend implements StoreBackend {
  readonly context: StoreContext
  readonly store: ModelStore
  readonly network: ModelNetwork
  readonly shards: number
  readonly snapshots: SnapshotBackend
  readonly turnTimer: StoreBackend['turnTimer']
  /** The model counts only transactions. */
  readonly metrics = new OperationMetrics()
  readonly #options: ModelBackendOptions
  readonly #watches: ModelWatches
  readonly #transactions: ModelTransactionOptions
  readonly #closing = new AbortController()

  constructor(options: ModelBackendOptions) {
    const { runtime, store } = options
    this.#options = options
    const heartbeats = new Heartbeats(runtime)
    // Only a manual clock sleeps. The listener would keep any other client alive until it is closed.
    if (runtime.isManual) {
      const stopListening = store.onChange(() => heartbeats.onChange())
      this.#closing.signal.addEventListener('abort', () => {
        stopListening()
        heartbeats.setConnected(false)
      })
    }
    this.context = createContext(options, this.#closing.signal, heartbeats.newClock)
    this.store = store
    this.shards = options.shards
    this.network = new ModelNetwork(this.context, options.network, options.faults, options.retryAfterMs, heartbeats)
    this.turnTimer = turnTimerOf(runtime)
    this.#watches = new ModelWatches(this.context, store, this.network)
    this.snapshots = modelSnapshots({
      store,
      network: options.network,
      call: (wait, execute) => this.network.call('read', wait, execute),
      scan: (range, storeOf) => this.#scan(range, storeOf),
      count: (range, storeOf) => this.#count(range, storeOf),
    })
    this.#transactions = {
      ranges: this,
      store,
      runtime,
      turns: new Turns(this.turnTimer),
      call: (kind, wait, execute) => this.network.call(kind, wait, execute),
      put: this.#put,
      resolveExpiry: (requested) => this.#resolveExpiry(requested),
    }
  }

  read(key: Uint8Array, options: WaitOptions): Promise<KeyResult | undefined> {
    return this.network.call('read', options, () => {
      const entry = this.store.read(key)
      return entry && { ...entry, isPermanent: this.store.lifetimeOf(key) === undefined }
    })
  }

  readTogether(keys: readonly Uint8Array[], options: WaitOptions): Promise<(KeyValue | undefined)[]> {
    return this.network.call('read', options, () => keys.map((key) => toKeyValue(key, this.store.read(key))))
  }

  readEach(keys: readonly Uint8Array[], options: WaitOptions): Promise<(KeyValue | undefined)[]> {
    return this.readTogether(keys, options)
  }

  ttlMs(key: Uint8Array, options: WaitOptions): Promise<number | undefined> {
    return this.network.call('read', options, () => {
      const endsMs = this.store.endsMs(key)
      return endsMs && Math.max(Math.ceil(endsMs - this.network.runtime.nowMs()), 0)
    })
  }

  scan(options: ScanOptions): AsyncIterable<KeyValue> {
    return this.#scan(options, () => this.store)
  }

  async *#scan(options: ScanOptions, storeOf: () => ModelStore): AsyncGenerator<KeyValue> {
    const { pageEntries = this.#options.pageEntries } = options
    // Unlike a cluster, the model accepts a fraction.
    checkPageEntries(Math.floor(pageEntries), this.context.limits)
    let remaining = limitOf(options)
    let range = toRange(options)
    while (remaining > 0) {
      const requested = Math.min(remaining, pageEntries)
      const page = await this.network.call('read', options, () => storeOf().page(range, requested))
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

  count(options: ScanOptions): Promise<number> {
    return this.#count(options, () => this.store)
  }

  #count(options: ScanOptions, storeOf: () => ModelStore): Promise<number> {
    const limit = limitOf(options)
    const range = toRange(options)
    return this.network.call('read', options, () => storeOf().page(range, limit).length)
  }

  partitions(): undefined {
    return undefined
  }

  watch(range: KeyRange, options: WatchOptions): Watch {
    return new WatchStream(options, range, this.#watches.hub, { clusterId: () => modelClusterId, joined: null })
  }

  async write(write: CheckedWrite, options: WaitOptions): Promise<WriteOutcome> {
    const { type, key, leases } = write
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    return this.#put(type === CommandType.delete ? [] : [{ name: modelKey(key) }], wait, () => this.#apply(write))
  }

  #apply(write: CheckedWrite): WriteOutcome {
    const { store } = this
    const { type, key, value, lifetime, leases } = write
    if (type === CommandType.delete) {
      const { deleted, revision } = store.remove(key, write)
      return { version: 0, revision, absent: !deleted, body: undefined }
    }
    if (type === CommandType.increment) {
      const result = store.increment(key, decodeInteger(value!), write, () => this.#resolveExpiry(lifetime))
      return { ...result, absent: false, body: Buffer.from(`${result.value}`) }
    }
    const result = store.write(key, value!, write, () => this.#resolveExpiry(lifetime))
    const prefix = leases.length > 0 ? rivalsPrefixOf(modelKey(key)) : undefined
    const rivals = prefix === undefined ? undefined : store.page({ prefix, reverse: false }, maxQueueLength + 1).length
    const isReported = rivals !== undefined && rivals <= maxQueueLength
    return { ...result, absent: false, body: isReported ? Uint8Array.of(rivals) : undefined }
  }

  async transact({ transaction, fence, leases }: CheckedTransaction, options: WaitOptions): Promise<TxnResult> {
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    const puts = transaction.branches
      .flat()
      .flatMap(({ key, value }) => (value === null ? [] : { name: modelKey(key) }))
    return this.#put(puts, wait, () =>
      this.store.transact(transaction, { fence }, (requested) => this.#resolveExpiry(requested)),
    )
  }

  /** Makes a write that has puts, unless one of them would bypass an index. */
  readonly #put: ModelTransactionOptions['put'] = async (puts, wait, execute) => {
    for (const next = stepOptions(this.context, wait); ;) {
      const outcome = await this.network.call('write', next(), () => {
        const guard = puts.map(({ name, viewLength }) => this.store.guards.findBypassed(name, viewLength)).find(Boolean)
        return guard === undefined ? { result: execute() } : { guard }
      })
      if (outcome.guard === undefined) return outcome.result
      await this.#options.admit(outcome.guard)
    }
  }

  changeGuard(guard: IndexGuard, isSet: boolean, wait: WaitOptions): Promise<unknown> {
    const { guards } = this.store
    return this.network.call('write', wait, () => (isSet ? guards.set(guard) : guards.lift(guard)))
  }

  async #attach(leases: readonly LeaseHandle[], options: WaitOptions): Promise<WaitOptions> {
    const next = stepOptions(this.context, options)
    for (const lease of leases) await lease.attach(0, next())
    return next()
  }

  /** Runs on the store's side. It starts a TTL or looks up a lease, and returns the expiry to attach to a key. */
  #resolveExpiry(requested: WantedLifetime): ModelLifetime | undefined {
    if (requested === undefined) return undefined
    if (typeof requested !== 'number') return this.#requireLease(modelKey(requested)).lifetime
    const network = this.network.runtime
    const expiry = { endsMs: network.nowMs() + requested }
    network.schedule(requested, () => this.store.end(expiry))
    return expiry
  }

  #requireLease(id: string): ModelLease {
    const lease = this.store.leases.get(id)
    if (lease === undefined) throw new LeaseLostError('The lease has expired or was revoked')
    return lease
  }

  readonly changeLease: StoreBackend['changeLease'] = (_shard, lease, action, wait) =>
    this.network.call('write', wait, () => this.#applyLeaseAction(lease, action))

  #applyLeaseAction({ id: idBytes, ttlMs, runtime }: LeaseHandle, action: LeaseAction): void {
    const id = modelKey(idBytes)
    const { leases } = this.store
    const network = this.network.runtime
    // While the renewals sleep, the expiry sleeps with them.
    const clock = runtime.isManual ? runtime : network
    const known = action === LeaseAction.grant ? leases.get(id) : this.#requireLease(id)
    const expiry = known?.lifetime ?? {
      get endsMs() {
        return network.nowMs() + (leases.get(id)!.dueMs - clock.nowMs())
      },
    }
    known?.cancel()
    const end = () => {
      leases.delete(id)
      this.store.end(expiry)
    }
    if (action === LeaseAction.revoke) end()
    else leases.set(id, { lifetime: expiry, dueMs: clock.nowMs() + ttlMs, cancel: clock.schedule(ttlMs, end) })
  }

  begin(remaining: Remaining): Coordinator {
    return modelCoordinator(this.#transactions, remaining)
  }

  shouldShare(): boolean {
    return false
  }

  get isBusy(): boolean {
    return this.network.pendingCalls > 0 || this.#watches.hub.isBusy
  }

  endWatches(): void {
    this.#watches.hub.endAll()
  }

  whyWaiting(): undefined {
    return undefined
  }

  /** Rejects pending and future calls with ClosedError, or with OutcomeUnknownError for writes in flight. */
  close(): void {
    this.#closing.abort(new ClosedError('The store is closed'))
    this.#watches.endPolls()
  }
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
