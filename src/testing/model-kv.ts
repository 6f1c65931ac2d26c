/**
 * ModelKV: the KV interface over a ModelStore and a simulated network, for the tests of whatever is built on KV (lock,
 * MapReduce).
 *
 * It retries inside until the caller's deadline, as the real client does, and is exactly once as the real store is:
 * 1. All attempts of one write share one completion record, so that the write takes effect at most once and a retry
 *    gets the first answer;
 * 2. A request may arrive after its caller has given up, and takes effect then (that is what OutcomeUnknownError
 *    means);
 * 3. No send, no doubt: a write that ends before its first attempt left fails with UnavailableError or the signal's
 *    reason. All time passes through the client's Runtime (its timers; a paused process gets no answers) and the
 *    network's (messages under way go on).
 */
import { InvalidArgumentError, LeaseLostError, OutcomeUnknownError, UnavailableError } from '../base/errors.js'
import { checkOptions, optionTable } from '../base/options/options.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import {
  batchOf,
  checkTxn,
  copyBytes,
  fenceOf,
  incrementBy,
  leasesOf,
  lifetimeOf,
  listOf,
  transactionOf,
} from '../engine/kv/calls/kv-arguments.js'
import {
  type ConvenienceOptions,
  getOrPut,
  keysOf,
  steps,
  update,
  valuesOf,
} from '../engine/kv/calls/kv-conveniences.js'
import { LeaseHandle, type LeaseHandleOptions } from '../engine/kv/calls/lease-handle.js'
import { clear, touch, updateMany } from '../engine/kv/calls/store-calls.js'
import { LeaseAction, shardOf } from '../engine/kv/codec/command.js'
import type { WantedLifetime } from '../engine/kv/codec/expiry.js'
import type { HistoryEvent } from '../engine/kv/codec/watch-protocol.js'
import {
  HistoryMissingError,
  type WatchPage,
  type WatchRequest,
  type WatchSection,
} from '../engine/kv/codec/watch-protocol.js'
import type {
  BatchOperation,
  BatchResult,
  DeleteResult,
  Fence,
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
  Updater,
  ValueLike,
  ValueSource,
  WaitOptions,
  Watch,
  WatchOptions,
  WriteOptions,
  WriteResult,
} from '../engine/kv/kv.js'
import { defaultLimits, type WriteLimits } from '../engine/kv/limits.js'
import type { ClearOptions, ManyUpdater, Store } from '../engine/kv/store.js'
import { type ValueCodec, View } from '../engine/kv/view.js'
import { checkSignal } from '../shard/client/operations.js'
import { ownOptions, rangeOf } from '../shard/client/scan.js'
import { keyRange, WatchStream } from '../shard/client/watch.js'
import { WatchHub } from '../shard/client/watch-hub.js'
import {
  type ModelCondition,
  type ModelLease,
  type ModelLifetime,
  type ModelRange,
  ModelStore,
  modelKey,
} from './model-store.js'

/** What the network between one client and the store does. Probabilities are per attempt. */
export interface ModelFaults {
  /** Each message takes between these, one way. */
  readonly minimumDelayMs: number
  readonly maximumDelayMs: number
  /** The request never arrives. */
  readonly requestLost: number
  /** The request is executed and the reply never arrives. */
  readonly replyLost: number
  /** A message takes up to `slowMs` longer, so that it may arrive after the caller's deadline. */
  readonly slow: number
  readonly slowMs: number
  /** The store answers at once that it did nothing (UnavailableError). */
  readonly refused: number
}

/** No delay, no loss. */
export const reliableFaults: ModelFaults = {
  minimumDelayMs: 0,
  maximumDelayMs: 0,
  requestLost: 0,
  replyLost: 0,
  slow: 0,
  slowMs: 0,
  refused: 0,
}

/** The lab's unreliable network: 0 to 26 ms, a tenth of the requests and a tenth of the replies lost. */
export const unreliableFaults: ModelFaults = { ...reliableFaults, maximumDelayMs: 26, requestLost: 0.1, replyLost: 0.1 }

/** Which direction between a client and the store is cut. */
export type ModelCut = 'none' | 'requests' | 'replies' | 'both'

export interface ModelKVOptions {
  /** The client's clock, timers and chance. */
  readonly runtime: Runtime
  /**
   * Carries the messages. Default: `runtime`. Give the simulation itself when `runtime` is a process that may be
   * paused.
   */
  readonly network?: Runtime
  /** Shared by all clients of one simulated cluster. Default: a store of its own. */
  readonly store?: ModelStore
  readonly faults?: Partial<ModelFaults>
  /** Default 10 000. */
  readonly requestTimeoutMs?: number
  /** How long an attempt waits for its reply before the next is sent. Default 100. */
  readonly retryAfterMs?: number
  /** Entries fetched at once by a scan. Default 100. */
  readonly pageEntries?: number
  /** Default 4096. */
  readonly maxKeyBytes?: number
  /** Default 1 MiB. */
  readonly maxValueBytes?: number
  /** Default 1024. */
  readonly maxBatchOperations?: number
  /** Default 4 MiB. */
  readonly maxBatchBytes?: number
  /** Transactions over keys that so many shards would part are refused, as the real store refuses them. Default 64. */
  readonly shards?: number
}

type Outcome<T> = { readonly value: T } | { readonly error: unknown }

export class ModelKV implements Store {
  /** What the store holds; tests may look into it and change it behind the client's back. */
  readonly store: ModelStore
  /** May be changed at any time; holds for messages sent from then on. */
  faults: ModelFaults
  /** Cuts this client off; requests and replies that are under way in a cut direction are lost. */
  cut: ModelCut = 'none'
  /** How many requests this client has sent, repeats included. */
  requestsSent = 0
  readonly #options: Required<Omit<ModelKVOptions, 'faults' | 'store'>>

  readonly #watches: WatchHub
  /** Ends the polls that wait: there is a new watch, which they do not know. */
  readonly #endPolls = new Set<() => void>()

  constructor(options: ModelKVOptions) {
    this.store = options.store ?? new ModelStore()
    this.faults = { ...reliableFaults, ...options.faults }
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
    this.#watches = new WatchHub({
      runtime: options.runtime,
      shards: () => 1,
      groupOf: () => 1,
      poll: (_group, request, signal) => this.#poll(request, signal),
      refusalOf: async () => null,
    })
  }

  async get(key: KeyLike, options: ReadOptions = {}): Promise<KeyValue | undefined> {
    checkOptions(optionTable.read, options)
    const bytes = this.#key(key)
    return this.#call('read', options, () => this.store.read(bytes))
  }

  async getMany(keys: readonly KeyLike[], options: ReadOptions = {}): Promise<(KeyValue | undefined)[]> {
    checkOptions(optionTable.read, options)
    const all = listOf(keys, 'keys').map((key) => this.#key(key))
    return this.#call('read', options, () => all.map((bytes) => this.store.read(bytes)))
  }

  async put(key: KeyLike, value: ValueLike, options: PutOptions = {}): Promise<WriteResult> {
    checkOptions(optionTable.put, options)
    const bytes = this.#key(key)
    const content = copyBytes(value, 'a value')
    if (content.length > this.#options.maxValueBytes) {
      throw new InvalidArgumentError(
        `the value has ${content.length} bytes, over the limit of ${this.#options.maxValueBytes}`,
        'VALUE_TOO_LARGE',
      )
    }
    const condition = this.#condition(bytes, options)
    const lifetime = lifetimeOf(options)
    const leases = leasesOf([options], this)
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    return this.#call('write', wait, () => this.store.write(bytes, content, condition, this.#beginLifetime(lifetime)))
  }

  async #attach(leases: readonly LeaseHandle[], options: WaitOptions): Promise<WaitOptions> {
    const next = steps(this.#options, options)
    for (const lease of leases) await lease.attach(0, next())
    return next()
  }

  /** At the store: what a key lasts with from now on. */
  #beginLifetime(wanted: WantedLifetime): ModelLifetime | undefined {
    if (wanted === undefined) return undefined
    if (typeof wanted !== 'number') return this.#leaseAt(modelKey(wanted)).lifetime
    const { network } = this.#options
    const lifetime = { endsMs: network.nowMs() + wanted }
    network.schedule(wanted, () => this.store.end(lifetime))
    return lifetime
  }

  #leaseAt(id: string): ModelLease {
    const lease = this.store.leases.get(id)
    if (lease === undefined) throw new LeaseLostError('the model knows no such lease')
    return lease
  }

  lease(options: LeaseOptions): Lease {
    const { runtime } = this.#options
    const ask: LeaseHandleOptions['ask'] = (_shard, { id, ttlMs }, action, wait) => {
      return this.#call('write', wait, () => this.#doLease(modelKey(id), action, ttlMs))
    }
    return new LeaseHandle(options, { runtime, owner: this, ask })
  }

  #doLease(id: string, action: LeaseAction, ttlMs: number): void {
    const { leases } = this.store
    const { network } = this.#options
    const lifetime =
      action === LeaseAction.grant ? (leases.get(id)?.lifetime ?? { endsMs: 0 }) : this.#leaseAt(id).lifetime
    lifetime.endsMs = network.nowMs() + ttlMs
    leases.get(id)?.cancel()
    const end = () => {
      leases.delete(id)
      this.store.end(lifetime)
    }
    if (action === LeaseAction.revoke) end()
    else leases.set(id, { lifetime, cancel: network.schedule(ttlMs, end) })
  }

  async ttlMs(key: KeyLike, options: ReadOptions = {}): Promise<number | undefined> {
    checkOptions(optionTable.read, options)
    const bytes = this.#key(key)
    return this.#call('read', options, () => {
      const endsMs = this.store.endsMs(bytes)
      return endsMs && Math.max(Math.ceil(endsMs - this.#options.network.nowMs()), 0)
    })
  }

  async delete(key: KeyLike, options: WriteOptions = {}): Promise<DeleteResult> {
    checkOptions(optionTable.write, options)
    const bytes = this.#key(key)
    const condition = this.#condition(bytes, options)
    return this.#call('write', options, () => this.store.remove(bytes, condition))
  }

  async increment(
    key: KeyLike,
    by: number | bigint = 1,
    options: PutOptions = {},
  ): Promise<WriteResult & { readonly value: bigint }> {
    checkOptions(optionTable.put, options)
    const amount = incrementBy(by)
    const bytes = this.#key(key)
    const condition = this.#condition(bytes, options)
    const lifetime = lifetimeOf(options)
    const leases = leasesOf([options], this)
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    return this.#call('write', wait, () =>
      this.store.increment(bytes, amount, condition, () => this.#beginLifetime(lifetime)),
    )
  }

  async txn(request: TxnRequest, options: FenceOptions = {}): Promise<TxnResult> {
    checkOptions(optionTable.fenced, options)
    const { shard, transaction } = transactionOf(request, this.#options.shards, this.#limits)
    const fence = this.#fence(options.fence, shard)
    const leases = leasesOf([...(request.then ?? []), ...(request.else ?? [])], this)
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    return this.#call('write', wait, () =>
      this.store.transact(transaction, { fence }, (wanted) => this.#beginLifetime(wanted)),
    )
  }

  async batch(operations: readonly BatchOperation[], options: FenceOptions = {}): Promise<BatchResult> {
    checkOptions(optionTable.fenced, options)
    if (listOf(operations, 'operations').length === 0) return { revision: 0 }
    const { shard, transaction } = batchOf(operations, this.#options.shards, this.#limits)
    const fence = this.#fence(options.fence, shard)
    const leases = leasesOf(operations, this)
    const wait = leases.length === 0 ? options : await this.#attach(leases, options)
    const { revision } = await this.#call('write', wait, () =>
      this.store.transact(transaction, { fence }, (wanted) => this.#beginLifetime(wanted)),
    )
    return { revision }
  }

  getOrPut(
    key: KeyLike,
    value: ValueSource,
    options: FenceOptions & LifetimeOptions = {},
  ): Promise<KeyValue & { readonly created: boolean }> {
    return getOrPut(this.#conveniences, key, value, options)
  }

  update(key: KeyLike, change: Updater, options: FenceOptions & LifetimeOptions = {}): Promise<KeyValue | undefined> {
    return update(this.#conveniences, key, change, options)
  }

  updateMany(
    keys: readonly KeyLike[],
    change: ManyUpdater,
    options: FenceOptions & LifetimeOptions = {},
  ): Promise<(KeyValue | undefined)[]> {
    return updateMany(this.#conveniences, keys, change, options)
  }

  touch(key: KeyLike, options: FenceOptions & LifetimeOptions = {}): Promise<boolean> {
    return touch(this.#conveniences, key, options)
  }

  clear(options: ClearOptions): Promise<number> {
    return clear(this, options)
  }

  view<Value>(prefix: string, values?: 'json' | 'text' | ValueCodec<Value>): View<Value> {
    return new View(this, prefix, values)
  }

  get #conveniences(): ConvenienceOptions {
    const check: ConvenienceOptions['check'] = (request, options) =>
      checkTxn(request, options, this, this.#options.shards, this.#limits)
    return { kv: this, ...this.#options, check }
  }

  async count(options: ScanOptions = {}): Promise<number> {
    checkOptions(optionTable.scan, options)
    const { limit = Number.POSITIVE_INFINITY } = options
    if (!(typeof limit === 'number' && limit >= 0))
      throw new InvalidArgumentError(`limit must be a number from 0 on, not ${limit}`)
    const range = toRange(options)
    return this.#call('read', options, () => this.store.page(range, Math.floor(limit)).length)
  }

  keys(options: ScanOptions = {}): AsyncIterable<Uint8Array> {
    return keysOf(this.scan({ ...options, keysOnly: true }))
  }

  values(options: ScanOptions = {}): AsyncIterable<Uint8Array> {
    return valuesOf(this.scan(options))
  }

  scan(options: ScanOptions = {}): AsyncIterable<KeyValue> {
    return this.#scan(ownOptions(options))
  }

  async *#scan(options: ScanOptions): AsyncGenerator<KeyValue> {
    checkOptions(optionTable.scan, options)
    const { limit = Number.POSITIVE_INFINITY, pageEntries = this.#options.pageEntries } = options
    if (!(pageEntries >= 1))
      throw new InvalidArgumentError(`pageEntries must be a number from 1 on, not ${pageEntries}`)
    if (pageEntries > defaultLimits.maxPageEntries)
      throw new InvalidArgumentError(`pages of ${pageEntries} entries are too large`, 'PAGE_TOO_LARGE')
    if (!(typeof limit === 'number' && limit >= 0))
      throw new InvalidArgumentError(`limit must be a number from 0 on, not ${limit}`)
    let range = toRange(options)
    let remaining = Math.floor(limit)
    while (remaining > 0) {
      const wanted = Math.min(remaining, pageEntries)
      const page = await this.#call('read', options, () => this.store.page(range, wanted))
      for (const entry of page) {
        if (options.signal?.aborted) throw options.signal.reason
        yield options.keysOnly ? { ...entry, value: new Uint8Array(0) } : entry
      }
      if (page.length < wanted) return
      remaining -= page.length
      const last = modelKey((page.at(-1) as KeyValue).key)
      range = range.reverse ? { ...range, lt: last } : { ...range, gt: last }
    }
  }

  watch(options: WatchOptions = {}): Watch {
    checkOptions(optionTable.watch, options)
    const range = options.key === undefined ? rangeOf(options) : keyRange(this.#key(options.key))
    return new WatchStream(options, range, this.#watches, { clusterId: () => '0000000000000000', entrance: null })
  }

  /**
   * Asks for the writes after a position, and again when the store says that there are more. That word may get lost,
   * and costs the time of one poll then.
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
      const stop = new AbortController()
      const end = () => {
        isEnded = true
        stop.abort()
      }
      this.#endPolls.add(end)
      await this.#changed(section!.position, untilMs - runtime.nowMs(), AbortSignal.any([signal, stop.signal]))
      this.#endPolls.delete(end)
    }
  }

  /**
   * Resolves when the store has something after a revision, as far as this client hears of it, or when the time is up.
   */
  #changed(revision: number, waitMs: number, signal: AbortSignal): Promise<void> {
    const { runtime, network } = this.#options
    return new Promise((resolve) => {
      const end = () => {
        stopListening()
        cancel()
        signal.removeEventListener('abort', end)
        resolve()
      }
      const tell = () => {
        if (network.random() < this.faults.replyLost) return
        this.#carry(this.#delayMs(), () => {
          if (this.cut !== 'replies' && this.cut !== 'both') runtime.defer(end)
        })
      }
      const stopListening = this.store.onChange((key) => {
        if (this.#isWatched(key)) tell()
      })
      const cancel = runtime.schedule(waitMs, end)
      signal.addEventListener('abort', end, { once: true })
      if (signal.aborted) end()
      // It may have changed while the answer was under way.
      else if (this.store.revision > revision) tell()
    })
  }

  /** Whether a watch of this client has the key in its range. */
  #isWatched(key: string): boolean {
    return this.#watches.index.find(key).length > 0
  }

  get #limits(): WriteLimits {
    return this.#options
  }

  #condition(key: Uint8Array, options: WriteOptions): ModelCondition {
    checkConditions(options)
    const { ifVersion, ifRevision, fence } = options
    return { ifVersion, ifRevision, fence: this.#fence(fence, shardOf(key, this.#options.shards)) }
  }

  #fence(fence: Fence | undefined, shard: number): ModelCondition['fence'] {
    return fenceOf(fence, shard, this.#options.shards, this.#limits)
  }

  #key(key: KeyLike): Uint8Array {
    const bytes = copyBytes(key, 'a key')
    if (bytes.length === 0) throw new InvalidArgumentError('the key is empty', 'EMPTY_KEY')
    if (bytes.length > this.#options.maxKeyBytes) {
      throw new InvalidArgumentError(
        `the key has ${bytes.length} bytes, over the limit of ${this.#options.maxKeyBytes}`,
        'KEY_TOO_LARGE',
      )
    }
    return bytes
  }

  #delayMs(): number {
    const { network } = this.#options
    const { minimumDelayMs, maximumDelayMs, slow, slowMs } = this.faults
    const delayMs = minimumDelayMs + network.random() * (maximumDelayMs - minimumDelayMs)
    return network.random() < slow ? delayMs + network.random() * slowMs : delayMs
  }

  /** Carries one message: an undelayed one too arrives in a later turn, never within the call. */
  #carry(delayMs: number, deliver: () => void): void {
    const { network } = this.#options
    if (delayMs === 0) network.defer(deliver)
    else network.schedule(delayMs, deliver)
  }

  #call<T>(kind: 'read' | 'write', options: WaitOptions, execute: () => T): Promise<T> {
    const { runtime, network, requestTimeoutMs, retryAfterMs } = this.#options
    const { signal, timeoutMs = requestTimeoutMs } = options
    checkSignal(signal)
    if (!(typeof timeoutMs === 'number' && timeoutMs >= 0))
      throw new InvalidArgumentError(`timeoutMs must be a number from 0 on, not ${timeoutMs}`)
    return new Promise<T>((resolve, reject) => {
      if (signal?.aborted) {
        reject(signal.reason)
        return
      }
      let sent = false
      let finished = false
      /** The completion record of a write: whatever attempt arrives first makes it, all others are answered from it. */
      let completed: Outcome<T> | null = null
      let cancelRetry: Cancel = () => {}
      let cancelDeadline: Cancel = () => {}

      const finish = (outcome: Outcome<T>) => {
        if (finished) return
        finished = true
        cancelRetry()
        cancelDeadline()
        signal?.removeEventListener('abort', onAbort)
        if ('value' in outcome) resolve(outcome.value)
        else reject(outcome.error)
      }
      const onAbort = () => {
        const doubtful = kind === 'write' && sent
        finish({
          error: doubtful
            ? new OutcomeUnknownError('aborted while the write was under way', { cause: signal?.reason })
            : signal?.reason,
        })
      }
      const onDeadline = () => {
        const text = `no answer within ${timeoutMs} ms`
        finish({
          error: kind === 'write' && sent ? new OutcomeUnknownError(text) : new UnavailableError(text, 'TIMEOUT'),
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
        let answer = completed
        const refusal =
          answer === null && refused ? { error: new UnavailableError('the model refuses this request') } : null
        answer ??= refusal
        if (answer === null) {
          answer = executeOnce()
          if (kind === 'write') completed = answer
        }
        if (replyLost) return
        const reply = answer
        this.#carry(this.#delayMs(), () => {
          if (this.cut === 'replies' || this.cut === 'both') return
          runtime.defer(() => {
            if (refusal !== null) {
              // It says that nothing was done: so nothing was, and no repeat that is under way does anything.
              if (completed !== null) return
              completed = reply
            }
            finish(reply)
          })
        })
      }
      const attempt = () => {
        if (finished) return
        const requestLost = network.random() < this.faults.requestLost
        const replyLost = network.random() < this.faults.replyLost
        const refused = network.random() < this.faults.refused && !sent
        sent = true
        this.requestsSent++
        if (!requestLost) this.#carry(this.#delayMs(), () => arrive(refused, replyLost))
        cancelRetry = runtime.schedule(retryAfterMs, attempt)
      }

      signal?.addEventListener('abort', onAbort, { once: true })
      if (timeoutMs !== Number.POSITIVE_INFINITY) cancelDeadline = runtime.schedule(timeoutMs, onDeadline)
      if (timeoutMs > 0) attempt()
    })
  }
}

/** The model has one shard. */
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

function checkConditions(options: WriteOptions): void {
  for (const name of ['ifVersion', 'ifRevision'] as const) {
    const condition = options[name]
    if (condition !== undefined && !(Number.isSafeInteger(condition) && condition >= 0)) {
      throw new InvalidArgumentError(`${name} must be a whole number from 0 on, not ${condition}`)
    }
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
