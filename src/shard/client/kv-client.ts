/**
 * KvClient is the backend of a member's, a client's and a local store's `kv`. client-reads.ts and client-writes.ts find
 * the group of each key, and operation-sender.ts sends the operations. It also has the calls that only the node's own
 * components make, such as those of the meta group.
 */

import { ClosedError, RefusedError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import type { Partition, StoreBackend, WriteOutcome } from '../../kv/backend.js'
import { stepOptions, waitOf } from '../../kv/calls/kv-conveniences.js'
import { copyScanOptions } from '../../kv/calls/ranges.js'
import type { CheckedTransaction, CheckedWrite } from '../../kv/calls/store-arguments.js'
import { type ContextOptions, createContext, type StoreContext } from '../../kv/context.js'
import type {
  KeyLike,
  KeyValue,
  ReadOptions,
  ScanOptions,
  TxnResult,
  WaitOptions,
  Watch,
  WatchOptions,
  WriteOptions,
  WriteResult,
} from '../../kv/kv.js'
import type { SnapshotBackend } from '../../kv/snapshots/source.js'
import type { CallOptions, Coordinator, Remaining } from '../../kv/transactions/backend.js'
import { CommandType, encodeLeaseAction, metaShard } from '../../protocol/entries/command.js'
import { expiryRuleVersion } from '../../protocol/entries/expiry.js'
import { hasRules } from '../../protocol/entries/transaction.js'
import type { TransactionRecovery } from '../../protocol/entries/unfinished-transactions.js'
import type { IndexGuard } from '../../protocol/keys/index-guards.js'
import type { KeyRange } from '../../protocol/keys/range-index.js'
import type { KeyResult, ReadResult } from '../../protocol/messages/kv-protocol.js'
import { admitPlainWrite } from '../../view/indexes/guards.js'
import { KvStore } from '../../view/kv-store.js'
import type { Store } from '../../view/store.js'
import { ClientReads } from './client-reads.js'
import { ClientWrites } from './client-writes.js'
import { ConsistentReads } from './consistent-reads.js'
import { EmulatedRules } from './emulated-rules.js'
import type { OperationMetrics } from './operation-metrics.js'
import { OperationSender, type SenderOptions } from './operation-sender.js'
import { JoinedError } from './operations.js'
import type { PinContext } from './pins/pin-attempt.js'
import { countGroups, scanGroups } from './scan.js'
import { ClusterTransactions } from './transactions/cluster-transactions.js'
import { WatchStream } from './watch.js'
import { WatchHub } from './watch-hub.js'

export type KvClientOptions = SenderOptions & ContextOptions

export class KvClient implements StoreBackend {
  /** The store on this backend. */
  readonly kv: Store
  readonly context: StoreContext
  readonly turnTimer: Runtime
  readonly #options: KvClientOptions
  readonly #sender: OperationSender
  readonly #reads: ClientReads
  readonly #consistentReads: ConsistentReads
  readonly #writes: ClientWrites
  readonly #closing = new AbortController()
  readonly #watches: WatchHub
  readonly #transactions: ClusterTransactions
  /** Resolves when the node has joined its cluster, and rejects if it never will. */
  readonly #joined = Promise.withResolvers<void>()

  constructor(options: KvClientOptions) {
    const { runtime, router } = options
    this.#options = options
    this.context = createContext(options, this.#closing.signal)
    this.turnTimer = runtime
    // Usually nothing awaits this promise, so prevent an unhandled rejection.
    this.#joined.promise.catch(() => {})
    this.#sender = new OperationSender(options, (guard) => admitPlainWrite(this.kv, guard))
    this.#reads = new ClientReads(options, this.#sender)
    this.#writes = new ClientWrites(this.context, router, this.#sender)
    this.#watches = new WatchHub({
      runtime,
      shards: () => router.shards,
      groupOf: (shard) => router.groupOf(shard),
      poll: (group, request, signal) => this.#reads.poll(group, request, signal),
      checkPermission: (range) => this.#checkPermission(range),
    })
    router.onMove(() => this.#watches.reassign())
    this.#transactions = new ClusterTransactions({
      ...this.requestContext,
      shardsByGroup: (range, shards) => this.#reads.shardsByGroup(range, shards),
    })
    this.#consistentReads = new ConsistentReads(this.requestContext, this.#transactions.snapshots)
    this.kv = new KvStore(this)
  }

  get shards(): number {
    return this.#options.router.shards
  }

  get metrics(): OperationMetrics {
    return this.#sender.metrics
  }

  get snapshots(): SnapshotBackend {
    return this.#transactions.snapshots
  }

  read(key: Uint8Array, options: ReadOptions): Promise<KeyResult | undefined> {
    return this.#reads.read(key, options)
  }

  readTogether(keys: readonly Uint8Array[], options: ReadOptions): Promise<(KeyValue | undefined)[]> {
    return this.#consistentReads.read(keys, options)
  }

  readEach(keys: readonly Uint8Array[], options: ReadOptions): Promise<(KeyValue | undefined)[]> {
    return this.#reads.readEach(keys, options)
  }

  ttlMs(key: Uint8Array, options: ReadOptions): Promise<number | undefined> {
    return this.#reads.ttlMs(key, options)
  }

  scan(options: ScanOptions): AsyncIterable<KeyValue> {
    return scanGroups(options, this.#reads.scanSource(options))
  }

  count(options: ScanOptions): Promise<number> {
    return countGroups(options, this.#reads.scanSource(options))
  }

  partitions(key?: string): Partition[] | undefined {
    return this.#reads.partitions(key)
  }

  watch(range: KeyRange, options: WatchOptions): Watch {
    const { router } = this.#options
    const joined = this.#sender.isPaused ? this.#joined.promise : null
    return new WatchStream(options, range, this.#watches, { clusterId: () => router.map.clusterId, joined })
  }

  async #checkPermission({ gte, lt }: KeyRange): Promise<RefusedError | null> {
    try {
      for await (const _ of this.kv.keys({ gte, ...(lt === null ? {} : { lt }), limit: 1 })) break
    } catch (error) {
      if (error instanceof RefusedError && error.code === 'NOT_ALLOWED') return error
      throw error
    }
    return null
  }

  write(write: CheckedWrite, options: WaitOptions): Promise<WriteOutcome> {
    if (write.expiryRule === undefined || this.#appliesRules) return this.#writes.writeLeased(write, options)
    return this.#withRules(
      write,
      options,
      (wait) => this.#writes.writeLeased(write, wait),
      (rules) => rules.put(write),
    )
  }

  transact(checked: CheckedTransaction, options: WaitOptions): Promise<TxnResult> {
    if (this.#appliesRules || !hasRules(checked.transaction)) return this.#writes.transact(checked, options)
    return this.#withRules(
      checked,
      options,
      (wait) => this.#writes.transact(checked, wait),
      (rules) => rules.transact(checked),
    )
  }

  /** Whether the replicas apply the expiry rules of puts. */
  get #appliesRules(): boolean {
    return this.#options.router.protocolVersion >= expiryRuleVersion
  }

  /**
   * Makes a write with expiry rules in a cluster that is not known to apply them. Before the node has joined, the write
   * is queued like any other, so that it keeps its order if the cluster turns out to be current. A write with a lease
   * would be queued only after the node has joined, when the sender no longer checks it.
   */
  async #withRules<Result>(
    { leases }: CheckedWrite | CheckedTransaction,
    options: WaitOptions,
    send: (options: WaitOptions) => Promise<Result>,
    emulate: (rules: EmulatedRules) => Promise<Result>,
  ): Promise<Result> {
    const next = stepOptions(this.context, waitOf(options))
    try {
      if (this.#sender.isPaused && leases.length === 0) return await send(next())
    } catch (error) {
      if (!(error instanceof JoinedError)) throw error
    }
    return emulate(new EmulatedRules(this, next))
  }

  readonly changeLease: StoreBackend['changeLease'] = (shard, { id, ttlMs }, action, wait) =>
    this.#writes.write({ type: CommandType.lease, shard, key: id, value: encodeLeaseAction(action, ttlMs) }, wait)

  changeGuard(guard: IndexGuard, isSet: boolean, wait: WaitOptions): Promise<unknown> {
    return this.#writes.changeGuard(guard, isSet, wait)
  }

  begin(remaining: Remaining, options: CallOptions): Coordinator {
    return this.#transactions.begin(remaining, options)
  }

  shouldShare(key: KeyLike, isHeldUp: boolean): boolean {
    return this.#transactions.shouldShare(key, isHeldUp)
  }

  get isBusy(): boolean {
    return this.#sender.isBusy || this.#watches.isBusy
  }

  endWatches(): void {
    this.#watches.endAll()
  }

  whyWaiting(): string | undefined {
    return this.#options.whyWaiting?.()
  }

  /** For an archiver, which sends requests of its own. */
  get requestContext(): PinContext & KvClientOptions {
    return { ...this.#options, sender: this.#sender, awaitWithin: this.context.awaitWithin }
  }

  /** Finishes the transactions of other clients, on behalf of the groups that this node leads. */
  get recovery(): TransactionRecovery {
    return this.#transactions.resolver
  }

  /** Like `kv.scan`, but only over the keys of one shard. It follows the shard if it moves during the scan. */
  scanShard(shard: number, options: ScanOptions = {}): AsyncIterable<KeyValue> {
    return scanGroups(copyScanOptions(options), this.#reads.sourceOfShards([shard], options))
  }

  /** Reads a key of the meta group. The read is linearizable by default. */
  async readMeta(key: Uint8Array, options: ReadOptions = {}): Promise<ReadResult | undefined> {
    return this.#reads.readIn(metaShard, key, options)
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
