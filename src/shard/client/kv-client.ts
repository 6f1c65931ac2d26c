/**
 * KvClient: the KV interface over all groups of a cluster: checks what it is given, finds the group of each key, and
 * leaves the rest to the sender (operation-sender.ts).
 *
 * Invariants:
 * 1. Arguments over a limit or of a wrong kind are refused before anything is sent.
 * 2. Keys and values are copied: the caller may reuse its buffers at once.
 */

import { asBuffer } from '../../base/bytes.js'
import {
  ClosedError,
  InvalidArgumentError,
  type QuorateError,
  RefusedError,
  UnavailableError,
} from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkOptions, noOptions, optionTable } from '../../base/options/options.js'
import { type LinkedSignal, linkSignals, whenAborted } from '../../base/signals.js'
import {
  batchOf,
  checkCount,
  checkTxn,
  fenceOf,
  incrementBy,
  keyBytes,
  leasesOf,
  lifetimeOf,
  listOf,
  type PlacedTransaction,
  transactionOf,
  valueBytes,
} from '../../engine/kv/calls/kv-arguments.js'
import {
  type ConvenienceOptions,
  getOrPut,
  keep,
  keysOf,
  steps,
  update,
  valuesOf,
} from '../../engine/kv/calls/kv-conveniences.js'
import { LeaseHandle, type LeaseHandleOptions } from '../../engine/kv/calls/lease-handle.js'
import { clear, touch, updateMany } from '../../engine/kv/calls/store-calls.js'
import { CommandType, encodeLeaseAction, metaShard, shardOf } from '../../engine/kv/codec/command.js'
import type { WantedLifetime } from '../../engine/kv/codec/expiry.js'
import { encodeInteger } from '../../engine/kv/codec/integer.js'
import { Consistency, type ReadResult, type ScanPage, type ScanRequest } from '../../engine/kv/codec/kv-protocol.js'
import type { KeyRange } from '../../engine/kv/codec/range-index.js'
import {
  encodeTransaction,
  readStepResults,
  type Step,
  StepKind,
  type StepResult,
} from '../../engine/kv/codec/transaction.js'
import type { WatchPage, WatchRequest } from '../../engine/kv/codec/watch-protocol.js'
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
} from '../../engine/kv/kv.js'
import type { Limits } from '../../engine/kv/limits.js'
import { shardOfRange } from '../../engine/kv/sharding.js'
import type { ClearOptions, ManyUpdater, Store } from '../../engine/kv/store.js'
import { type ValueCodec, View } from '../../engine/kv/view.js'
import { OperationSender, type SenderOptions } from './operation-sender.js'
import {
  type Asked,
  LifetimeOperation,
  ReadOperation,
  ScanOperation,
  type WantedWrite,
  WatchOperation,
  type WriteAnswer,
  WriteOperation,
} from './operations.js'
import { countGroups, ownOptions, rangeOf, type ScanSource, scanGroups } from './scan.js'
import { keyRange, WatchStream } from './watch.js'
import { badCursor, clusterOf } from './watch-cursor.js'
import { WatchHub } from './watch-hub.js'

export interface KvClientOptions extends SenderOptions {
  readonly limits: Limits
}

const noKey = new Uint8Array(0)

export class KvClient implements Store {
  readonly #options: KvClientOptions
  readonly #sender: OperationSender
  readonly #closing = new AbortController()
  readonly #watches: WatchHub
  /** Settled when the node is in its cluster, or never will be. */
  readonly #entrance = entrance()

  constructor(options: KvClientOptions) {
    this.#options = options
    this.#sender = new OperationSender(options)
    const { runtime, router } = options
    this.#watches = new WatchHub({
      runtime,
      shards: () => router.shards,
      groupOf: (shard) => router.groupOf(shard),
      poll: (group, request, signal) => this.#poll(group, request, signal),
      refusalOf: (range) => this.#refusalOf(range),
    })
    router.onMove(() => this.#watches.follow())
  }

  async #refusalOf({ gte, lt }: KeyRange): Promise<RefusedError | null> {
    try {
      for await (const _ of this.scan({ gte, ...(lt === null ? {} : { lt }), keysOnly: true, limit: 1 })) break
    } catch (error) {
      if (error instanceof RefusedError && error.code === 'NOT_ALLOWED') return error
      throw error
    }
    return null
  }

  async get(key: KeyLike, given: ReadOptions = noOptions): Promise<KeyValue | undefined> {
    const options = checkOptions(optionTable.read, given)
    const bytes = this.#checkKey(key)
    return toKeyValue(bytes, await this.#read(bytes, options))
  }

  async getMany(keys: readonly KeyLike[], given: ReadOptions = noOptions): Promise<(KeyValue | undefined)[]> {
    const options = checkOptions(optionTable.read, given)
    const checked = listOf(keys, 'keys').map((key) => this.#checkKey(key))
    // Async, so that what is refused at once, in the midst of the others, leaves none of them without a listener.
    const results = await Promise.all(checked.map(async (key) => this.#read(key, options)))
    return results.map((result, at) => toKeyValue(checked[at]!, result))
  }

  async put(key: KeyLike, value: ValueLike, given: PutOptions = noOptions): Promise<WriteResult> {
    const options = checkOptions(optionTable.put, given)
    const { limits } = this.#options
    const content = valueBytes(value, limits)
    const { version, revision } = await this.#writeLasting(CommandType.put, keyBytes(key, limits), content, options)
    return { version, revision }
  }

  /** A write of a key that may end by itself. */
  async #writeLasting(
    type: CommandType,
    key: Uint8Array,
    value: Uint8Array,
    options: PutOptions,
  ): Promise<WriteAnswer> {
    const lifetime = lifetimeOf(options)
    let wait = options
    if (options.lease !== undefined) {
      const leases = leasesOf([options], this)
      const shard = shardOf(key, this.#options.router.shards)
      if (!isReady(leases, shard)) wait = await this.#attach(leases, shard, options)
    }
    return this.#writeKey(type, key, value, wait, lifetime)
  }

  /**
   * Makes a shard ready for keys of these leases. Resolves to the options of what is left to do within the same
   * deadline.
   */
  async #attach<Options extends WaitOptions>(
    leases: readonly LeaseHandle[],
    shard: number,
    options: Options,
  ): Promise<Options> {
    const next = steps(this.#conveniences, keep(options))
    try {
      for (const lease of leases) await lease.attach(shard, next())
    } catch (error) {
      // A lease that could not be made known in time says nothing of why.
      this.#closing.signal.throwIfAborted()
      throw error
    }
    return next()
  }

  lease(options: LeaseOptions): Lease {
    const { runtime } = this.#options
    const ask: LeaseHandleOptions['ask'] = (shard, { id, ttlMs }, action, wait) =>
      this.#askLease(shard, id, encodeLeaseAction(action, ttlMs), wait)
    return new LeaseHandle(options, { runtime, owner: this, ask })
  }

  #askLease(shard: number, id: Uint8Array, value: Uint8Array, wait: WaitOptions): Promise<unknown> {
    return this.#write({ type: CommandType.lease, shard, key: id, value }, wait)
  }

  async delete(key: KeyLike, given: WriteOptions = noOptions): Promise<DeleteResult> {
    const options = checkOptions(optionTable.write, given)
    const { revision, absent } = await this.#writeKey(CommandType.delete, this.#checkKey(key), null, options)
    return { deleted: !absent, revision }
  }

  async increment(
    key: KeyLike,
    by: number | bigint = 1,
    given: PutOptions = noOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    const options = checkOptions(optionTable.put, given)
    const amount = encodeInteger(incrementBy(by))
    const bytes = this.#checkKey(key)
    const { version, revision, body } = await this.#writeLasting(CommandType.increment, bytes, amount, options)
    return { version, revision, value: BigInt(asBuffer(body!).toString('latin1')) }
  }

  async txn(request: TxnRequest, given: FenceOptions = noOptions): Promise<TxnResult> {
    const options = checkOptions(optionTable.fenced, given)
    const { limits, router } = this.#options
    const placed = transactionOf(request, router.shards, limits)
    const leases = leasesOf([...(request.then ?? []), ...(request.else ?? [])], this)
    const wait = isReady(leases, placed.shard) ? options : await this.#attach(leases, placed.shard, options)
    const { revision, body } = await this.#transact(placed, wait)
    const { succeeded, results } = readStepResults(body!, placed.transaction)
    const steps = placed.transaction.branches[succeeded ? 0 : 1]
    return {
      succeeded,
      revision,
      results: results.map((result, at) => toOperationResult(steps[at]!, result, revision)),
    }
  }

  async batch(operations: readonly BatchOperation[], given: FenceOptions = noOptions): Promise<BatchResult> {
    const options = checkOptions(optionTable.fenced, given)
    if (listOf(operations, 'operations').length === 0) return { revision: 0 }
    const { limits, router } = this.#options
    const placed = batchOf(operations, router.shards, limits)
    const leases = leasesOf(operations, this)
    const wait = isReady(leases, placed.shard) ? options : await this.#attach(leases, placed.shard, options)
    const { revision } = await this.#transact(placed, wait)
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

  /** As `scan`, over the keys of one shard, wherever that is or goes meanwhile. */
  scanShard(shard: number, options: ScanOptions = noOptions): AsyncIterable<KeyValue> {
    const placesOf = () => this.#options.router.placesOf([shard])
    return scanGroups(ownOptions(options), { ...this.#scanSource(options), placesOf })
  }

  keys(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return keysOf(this.#entries(options, { keysOnly: true }))
  }

  values(options?: ScanOptions): AsyncIterable<Uint8Array> {
    return valuesOf(this.#entries(options))
  }

  /** What is wrong with the options is told by the iteration. */
  #entries(given: ScanOptions = noOptions, more: ScanOptions = noOptions): AsyncIterable<KeyValue> {
    let options: ScanOptions
    try {
      options = { ...checkOptions(optionTable.scan, given), ...more }
    } catch (error) {
      return failed(error)
    }
    return scanGroups(ownOptions(options), this.#scanSource(options))
  }

  async count(given: ScanOptions = noOptions): Promise<number> {
    const options = checkOptions(optionTable.scan, given)
    return countGroups(options, this.#scanSource(options))
  }

  #scanSource(options: ScanOptions): ScanSource {
    const { consistency, onPosition, signal, timeoutMs } = options
    const asked = { consistency, onPosition, signal, timeoutMs }
    consistencyOf(asked)
    return {
      limits: this.#options.limits,
      placesOf: (range, shards) => this.#placesOf(range, shards),
      // Each page has the whole time: how many there are is not known beforehand.
      fetch: (group, request) => this.#scanPage(group, request, asked),
    }
  }

  /** Keys with a tag are in one shard. */
  #placesOf({ gte, lt }: KeyRange, shards?: readonly number[]): ReadonlyMap<number, readonly number[]> {
    const { router } = this.#options
    const only = shardOfRange(gte, lt, router.shards)
    return router.placesOf(shards ?? (only === undefined ? undefined : [only]))
  }

  get #conveniences() {
    const { runtime, requestTimeoutMs, router, limits } = this.#options
    const check: ConvenienceOptions['check'] = (request, wanted) =>
      checkTxn(request, wanted, this, router.shards, limits)
    return { kv: this, runtime, requestTimeoutMs, check, outlast: this.#outlast }
  }

  /** What the function gives is listened to in any case: it may fail after nobody waits for it any more. */
  readonly #outlast: NonNullable<ConvenienceOptions['outlast']> = (given, next) =>
    new Promise((resolve, reject) => {
      const { runtime, requestTimeoutMs } = this.#options
      let linked: LinkedSignal | undefined
      given.then(
        (value) => {
          linked?.release()
          resolve(value)
        },
        (error: unknown) => {
          linked?.release()
          reject(error)
        },
      )
      const { timeoutMs = requestTimeoutMs, signal } = next()
      const reason = () => new UnavailableError('The deadline passed before the callback returned a value', 'TIMEOUT')
      linked = linkSignals([signal, this.#closing.signal], { runtime, timeoutMs, reason })
      const { signal: stop } = linked
      if (stop.aborted) reject(stop.reason)
      else whenAborted(stop, () => reject(stop.reason))
    })

  watch(given: WatchOptions = noOptions): Watch {
    const options = checkOptions(optionTable.watch, given)
    const { router } = this.#options
    const range = options.key === undefined ? rangeOf(options) : keyRange(this.#checkKey(options.key))
    if (!this.#sender.isHeld)
      return new WatchStream(options, range, this.#watches, { clusterId: () => router.map.clusterId, entrance: null })
    // Which cluster it will be is not known while it is founded: the cursor is believed until then.
    const believed = options.cursor === undefined ? undefined : clusterOf(options.cursor)
    const { shards } = router
    const entrance = this.#entrance.promise.then(() => {
      if (believed !== undefined && believed !== router.map.clusterId) throw badCursor(`it is of cluster ${believed}`)
      if (shards !== router.shards)
        throw new RefusedError('OTHER_SHARDS', `the cluster has ${router.shards} shards, not ${shards}: watch anew`)
    })
    return new WatchStream(options, range, this.#watches, {
      clusterId: () => believed ?? router.map.clusterId,
      entrance,
    })
  }

  #poll(group: number, request: WatchRequest, signal: AbortSignal): Promise<WatchPage> {
    const asked = { group, consistency: Consistency.linearizable, onPosition: undefined }
    const forever = { timeoutMs: Number.POSITIVE_INFINITY, signal }
    return this.#sender.send(new WatchOperation(asked, request), forever)
  }

  #checkKey(key: KeyLike): Uint8Array {
    return keyBytes(key, this.#options.limits)
  }

  #writeKey(
    type: CommandType,
    key: Uint8Array,
    value: Uint8Array | null,
    options: WriteOptions,
    lifetime?: WantedLifetime,
  ): Promise<WriteAnswer> {
    const { ifVersion, ifRevision, fence } = options
    checkCount('ifVersion', ifVersion)
    checkCount('ifRevision', ifRevision)
    const { limits, router } = this.#options
    const shard = shardOf(key, router.shards)
    return this.#write(
      { type, shard, key, value, ifVersion, ifRevision, fence: fenceOf(fence, shard, router.shards, limits), lifetime },
      options,
    )
  }

  #transact({ shard, transaction }: PlacedTransaction, options: FenceOptions): Promise<WriteAnswer> {
    const { limits, router } = this.#options
    const fence = fenceOf(options.fence, shard, router.shards, limits)
    const value = encodeTransaction(transaction)
    return this.#write({ type: CommandType.transaction, shard, key: noKey, value, fence }, options)
  }

  #write(wanted: WantedWrite, options: WaitOptions): Promise<WriteAnswer> {
    const group = this.#options.router.groupOf(wanted.shard)
    return this.#sender.send(new WriteOperation(group, wanted), options)
  }

  #read(key: Uint8Array, options: ReadOptions): Promise<ReadResult | undefined> {
    return this.#readIn(shardOf(key, this.#options.router.shards), key, options)
  }

  #readIn(shard: number, key: Uint8Array, options: ReadOptions): Promise<ReadResult | undefined> {
    const group = this.#options.router.groupOf(shard)
    return this.#sender.send(new ReadOperation(askedOf(group, options), shard, key), options)
  }

  async ttlMs(key: KeyLike, given: ReadOptions = noOptions): Promise<number | undefined> {
    const options = checkOptions(optionTable.read, given)
    const { router } = this.#options
    const bytes = this.#checkKey(key)
    const shard = shardOf(bytes, router.shards)
    const asked = askedOf(router.groupOf(shard), options)
    return this.#sender.send(new LifetimeOperation(asked, { shard, key: bytes }), options)
  }

  #scanPage(group: number, request: ScanRequest, options: ReadOptions): Promise<ScanPage> {
    return this.#sender.send(new ScanOperation(askedOf(group, options), request), options)
  }

  /** Reads a key of the meta group, linearizably. */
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

  /** The connection to a node was lost, and why: what was asked of it is asked elsewhere at once. */
  onPeerLost(node: NodeId, why: string): void {
    this.#sender.onPeerLost(node, why)
  }

  onPeerConnected(node: NodeId): void {
    this.#sender.onPeerConnected(node)
  }

  whyWaiting(): string | undefined {
    return this.#options.whyWaiting?.()
  }

  /**
   * Begins to send what waits: the node is in its cluster. `failure`: the cluster has other shards than were expected;
   * so nobody knows where what waits belongs, and it fails by this.
   */
  release(failure: QuorateError | null = null): void {
    this.#sender.release(failure)
    if (failure === null) this.#entrance.resolve()
    else this.#entrance.reject(failure)
  }

  /**
   * Rejects what still waits and what comes: ClosedError, or OutcomeUnknownError for writes under way; with the cause,
   * if it is named. Idempotent.
   */
  close(cause?: unknown): void {
    this.#sender.close(cause)
    const closed = new ClosedError('the node is closed', cause === undefined ? {} : { cause })
    this.#closing.abort(closed)
    this.#entrance.reject(closed)
  }
}

function entrance() {
  let [resolve, reject] = [() => {}, (_error: unknown) => {}]
  const promise = new Promise<void>((done, failed) => {
    resolve = done
    reject = failed
  })
  // Most clients have nobody who waits for it.
  promise.catch(() => {})
  return { promise, resolve, reject }
}

// biome-ignore lint/correctness/useYield: it fails before it has anything to give
async function* failed(error: unknown): AsyncGenerator<never> {
  throw error
}

/** Writes with leases that the shard knows leave in the turn of their call, like all others. */
function isReady(leases: readonly LeaseHandle[], shard: number): boolean {
  return leases.every((lease) => lease.isIn(shard))
}

function askedOf(group: number, options: ReadOptions): Asked {
  return { group, consistency: consistencyOf(options), onPosition: options.onPosition }
}

function consistencyOf({ consistency = 'linearizable' }: ReadOptions): Consistency {
  if (!Object.hasOwn(Consistency, consistency)) {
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
  // A copy of the value: it is a view of a frame that holds many.
  return result && { key, value: Buffer.from(result.value), version: result.version, revision: result.revision }
}
