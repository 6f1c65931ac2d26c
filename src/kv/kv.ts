/**
 * The KV interface: the calls that an application makes. view/kv-store.ts implements it, and every backend (the sharded
 * cluster, the local store, the test model) has the same semantics:
 *
 * 1. Single-key operations are linearizable.
 * 2. A key's version counts its writes since it was created. Version 0 means that the key is absent.
 * 3. A shard's revision increases with each write to the shard, including deletes, and never decreases. Fencing tokens
 *    are revisions.
 * 4. A write takes effect at most once, however often it is retried internally. Its outcome is in doubt only if the
 *    caller's timeout expires or its signal aborts first; the call then rejects with OutcomeUnknownError.
 * 5. A transaction runs atomically in one shard, at one point in time, and all its writes carry the same revision. A
 *    single write is a transaction with one operation.
 *
 * The text between a key's first `{` and the next `}` is its tag. Keys with the same tag are in the same shard, for
 * example `{order 7}/head` and `{order 7}/lines`. An empty `{}` is not a tag.
 */
import type { StoreContext } from './context.js'

/**
 * A key of 1 to `maxKeyBytes` bytes (default 4096). A string is encoded as UTF-8. A string with a lone surrogate has no
 * UTF-8 encoding and is rejected, as it is in values and range bounds.
 */
export type KeyLike = string | Uint8Array
/** A value of up to `maxValueBytes` bytes (default 1 MiB). A string is encoded as UTF-8. */
export type ValueLike = string | Uint8Array

/** An entry of the store: a key with its current value, version and revision. */
export interface KeyValue {
  /** The key, as bytes. */
  readonly key: Uint8Array
  /** The value, as bytes. */
  readonly value: Uint8Array
  /** The number of writes to the key since it was created; at least 1. */
  readonly version: number
  /** The revision of the key's shard at the key's last write. */
  readonly revision: number
}

/** Limits how long a call waits. */
export interface WaitOptions {
  /**
   * Aborts the call. A read rejects with the signal's reason. A write that was already sent rejects with
   * OutcomeUnknownError, because it may still take effect. Default: none.
   */
  readonly signal?: AbortSignal | undefined
  /**
   * The timeout in milliseconds. When it expires, the call rejects with UnavailableError, or with OutcomeUnknownError
   * if it is a write that was already sent. Default: the node's `requestTimeoutMs` (10,000).
   */
  readonly timeoutMs?: number | undefined
}

/**
 * The consistency level of a read:
 *
 * - `linearizable` (default): The read sees every write that was acknowledged before it began. The leader confirms with
 *   a majority that it is still the leader, unless the leader and the calling node already form a majority. Concurrent
 *   reads share one confirmation.
 * - `lease`: The same guarantee without the confirmation round. The leader responds alone while a majority has heard
 *   from it so recently that no other leader can exist. This relies on monotonic clocks whose rates differ by less than
 *   one seventh.
 * - `stale`: The read sees whatever one replica has applied, preferably the replica on this node. The result may be out
 *   of date, without limit while that node is partitioned, and a later read may see an older state.
 */
export type ReadConsistency = 'linearizable' | 'lease' | 'stale'

/**
 * The position in a Raft group's log up to which the state had been applied when a read was served. Only indexes of the
 * same group are comparable.
 */
export interface ReadPosition {
  /** The id of the group that served the read. */
  readonly group: number
  /** The index of the last log entry that the replica had applied. */
  readonly index: number
}

/** Options of a read. */
export interface ReadOptions extends WaitOptions {
  /** The consistency level of the read. Default: `linearizable`. */
  readonly consistency?: ReadConsistency | undefined
  /**
   * Called with the log position that each response reflects, before the read resolves: once for a `get`, and at least
   * once per group for a `getMany` or a `scan`.
   */
  readonly onPosition?: ((position: ReadPosition) => void) | undefined
}

/**
 * A condition that allows a write only while the last write to `key` has this `revision`. A process that holds an
 * exclusive role (it won an election, or claimed a job) adds a fence to its writes, so that none of them takes effect
 * after another process has taken over the role.
 *
 * The fence's key must be in the same shard as the keys that are written. Revision 0 requires the key to be absent.
 *
 * @example
 * const { revision } = await kv.put('{job 7}/owner', 'worker-1')
 * await kv.put('{job 7}/result', 'done', { fence: { key: '{job 7}/owner', revision } })
 */
export interface Fence {
  /** The key that represents the role, such as the key of a lock. */
  readonly key: KeyLike
  /** The revision that the key's last write must have. */
  readonly revision: number
}

/** Options of a write that can be fenced. */
export interface FenceOptions extends WaitOptions {
  /**
   * Writes only if the fence holds. Otherwise the call changes nothing and rejects with ConditionFailedError `FENCED`.
   * Default: no fence.
   */
  readonly fence?: Fence
}

/** Options of a conditional write to one key (compare-and-set). */
export interface WriteOptions extends FenceOptions {
  /**
   * Writes only if the key currently has this version; 0 requires it to be absent. Otherwise the call rejects with
   * ConditionFailedError. Default: no condition.
   */
  readonly ifVersion?: number
  /**
   * Writes only if the key's last write has this revision; 0 requires the key to be absent. Otherwise the call rejects
   * with ConditionFailedError. Default: no condition.
   */
  readonly ifRevision?: number
}

/**
 * When a key expires. Pass either `ttlMs` or `lease`; with neither, the key stays until it is deleted.
 *
 * A put replaces the key's expiry, so a plain put without these options makes the key permanent. A write that depends
 * on the key's current state must say what becomes of the expiry (see `PutExpiryOptions`). An `increment` of an
 * existing key leaves the expiry unchanged.
 *
 * An expired key is removed as if it had been deleted. A key never expires early, but it may expire up to half a second
 * late. TTLs keep running while the store is stopped or has no leader, but leases do not.
 */
export interface LifetimeOptions {
  /**
   * The time to live (TTL) in milliseconds, counted from this write: at most ten years, with fractions rounded up.
   * Infinity means no expiry, which is also what `kv.ttlMs()` returns for a permanent key. Default: no expiry.
   */
  readonly ttlMs?: number | undefined
  /**
   * Attaches the key to a lease, so that the key is deleted when the lease ends. The lease must come from the same
   * `KV`. If it is already lost, the write rejects with LeaseLostError. Default: no lease.
   */
  readonly lease?: Lease
}

/**
 * What a put or an update does with the expiry of its key. A write that depends on the current state of an expiring key
 * must have `keepExpiry`, `ttlMs` or `lease`; `ttlMs: Infinity` makes the key permanent. Otherwise it writes nothing,
 * and rejects with InvalidArgumentError `EXPIRY_REQUIRED`. These writes depend on the key's state:
 *
 * - an `update` or `updateMany`,
 * - a put with `ifVersion` or `ifRevision`,
 * - a put in a `txn` that has a condition on the version, revision or value of that key, and
 * - a put in a transaction whose function has read the value of that key.
 *
 * @example
 * const { revision } = await kv.put('code', '492817', { ttlMs: 600_000 })
 * await kv.put('code', 'used', { ifRevision: revision, keepExpiry: true })
 */
export interface PutExpiryOptions extends LifetimeOptions {
  /**
   * Leaves the expiry of an existing key as it is: its remaining time, or its lease, which may be another process's.
   * `ttlMs` or `lease` then applies only if the call creates the key. Default: false.
   */
  readonly keepExpiry?: boolean | undefined
}

/** Options of `update` and `updateMany`: a fence and the expiry. */
export interface UpdateOptions extends FenceOptions, PutExpiryOptions {}

/** Options of `put`: conditions and expiry. */
export interface PutOptions extends WriteOptions, PutExpiryOptions {}

/** Options of `kv.lease()`. */
export interface LeaseOptions {
  /**
   * How long the lease's keys remain after the holder stops renewing it, in milliseconds: from 100 ms to ten years.
   * Required.
   */
  readonly ttlMs: number
  /**
   * A safety margin in milliseconds at the end of `ttlMs`. The lease's `signal` aborts at least this long before its
   * keys can expire, which gives the holder time to stop its work. It must be at least 100 less than `ttlMs`. Default:
   * 0.
   */
  readonly marginMs?: number | undefined
}

/**
 * A lease ties keys, in any shards, to the process that holds it. The process renews the lease three times per `ttlMs`,
 * and the keys remain as long as it is alive and can reach the cluster. When the lease ends, its keys are deleted,
 * atomically within each shard. Typical uses are presence and service discovery.
 *
 * A lease can have up to 10,000 keys per shard; a write beyond that fails with `LEASE_FULL`.
 *
 * @example
 * await using lease = kv.lease({ ttlMs: 10_000 })
 * await kv.put('workers/1', 'host-1', { lease })
 */
export interface Lease extends AsyncDisposable {
  /** The lease's time to live in milliseconds. */
  readonly ttlMs: number
  /**
   * Aborts with a LeaseLostError when the keys may expire although the lease was not revoked, because the process
   * stalled or could not reach the cluster for too long. A lost lease cannot be recovered: create a new one.
   */
  readonly signal: AbortSignal
  /**
   * Ends the lease and deletes all its keys. The call is idempotent. If it rejects because the cluster could not be
   * reached in time, call it again or let the keys expire.
   */
  revoke(options?: WaitOptions): Promise<void>
}

/** The result of a put. */
export interface WriteResult {
  /** The key's version after the write; at least 1. */
  readonly version: number
  /** The revision of the key's shard at this write. */
  readonly revision: number
}

/** The result of a delete. */
export interface DeleteResult {
  /** Whether the key existed. Deleting an absent key changes nothing. */
  readonly deleted: boolean
  /** The revision of the key's shard after the delete. */
  readonly revision: number
}

/**
 * The range of a scan, and how it is fetched. A key must satisfy `prefix` and every bound that is set; without any, the
 * scan covers all keys.
 *
 * `timeoutMs` applies to each page of a scan or `count` separately. Use `signal` to limit the whole call.
 */
export interface ScanOptions extends ReadOptions {
  /** Includes only keys that start with this prefix. */
  readonly prefix?: KeyLike
  /** Includes only keys greater than this one. */
  readonly gt?: KeyLike | undefined
  /** Includes only keys greater than or equal to this one. */
  readonly gte?: KeyLike | undefined
  /** Includes only keys less than this one. */
  readonly lt?: KeyLike | undefined
  /** Includes only keys less than or equal to this one. */
  readonly lte?: KeyLike | undefined
  /** Returns the entries in descending key order. Default: false. */
  readonly reverse?: boolean | undefined
  /** The maximum number of entries to return. Default: no limit. */
  readonly limit?: number | undefined
  /** Skips fetching the values; the entries have empty values. Default: false. */
  readonly keysOnly?: boolean | undefined
  /**
   * The number of entries to request from each group at a time. A number above the limit `maxPageEntries` is rejected
   * with `PAGE_TOO_LARGE`. Default: 128 for the first page, then 1000.
   */
  readonly pageEntries?: number | undefined
}

/**
 * What to watch: one key, or a range with the same bounds as a scan. Without a key or bounds, the watch covers all
 * keys.
 */
export interface WatchOptions {
  /** Watches only this key. It cannot be combined with `prefix` or a bound. */
  readonly key?: KeyLike
  /** Watches only keys that start with this prefix. */
  readonly prefix?: KeyLike
  /** Watches only keys greater than this one. */
  readonly gt?: KeyLike | undefined
  /** Watches only keys greater than or equal to this one. */
  readonly gte?: KeyLike | undefined
  /** Watches only keys less than this one. */
  readonly lt?: KeyLike | undefined
  /** Watches only keys less than or equal to this one. */
  readonly lte?: KeyLike | undefined
  /**
   * Resumes where an earlier watch stopped. Pass the `cursor` of that watch, of a bookmark, a snapshot or a
   * CompactedError. The range must be the same as the earlier one, or lie within it. Default: start from now.
   */
  readonly cursor?: string | undefined
  /**
   * Also emits occasional `bookmark` events, which report the watch's progress even if nothing in its range was
   * written. Default: false.
   */
  readonly bookmarks?: boolean | undefined
  /** Aborts the watch. The iteration and `ready` reject with the signal's reason. */
  readonly signal?: AbortSignal | undefined
}

/** The event for a key that was written. */
export interface WatchPut extends KeyValue {
  /** Identifies the kind of event. */
  readonly type: 'put'
  /**
   * Whether this is the last event of its transaction within the watched range. If so, `Watch.cursor` has now moved
   * past the transaction.
   */
  readonly isLast: boolean
}

/** The event for a key that was deleted or has expired. */
export interface WatchDelete {
  /** Identifies the kind of event. */
  readonly type: 'delete'
  /** The key that was deleted or has expired. */
  readonly key: Uint8Array
  /** The revision of the key's shard at the delete. */
  readonly revision: number
  /** Whether this is the last event of its transaction within the watched range, as in `WatchPut`. */
  readonly isLast: boolean
}

/** A progress event: every event in the range up to this cursor has been delivered. */
export interface WatchBookmark {
  /** Identifies the kind of event. */
  readonly type: 'bookmark'
  /** Pass this as the `cursor` option to resume a watch from this point. */
  readonly cursor: string
}

/** An event of a watch. Use `type` to distinguish the kinds. */
export type WatchEvent = WatchPut | WatchDelete | WatchBookmark

/**
 * A stream of the changes to a key range. It is meant for one consumer: if there are several iterators, each event goes
 * to only one of them. Leaving a `for await` loop early closes the watch. So does the iterator's `return()`, even while
 * it waits for an event.
 *
 * - **Exactly once.** Every write that changes the range after the start produces exactly one event, across failovers,
 *   restarts and lost connections. There are no other `put` or `delete` events.
 * - **Ordered.** The events of a shard, and therefore of a key, arrive in revision order. Events of different shards
 *   may arrive in any order.
 * - **Atomic.** The events of a transaction arrive consecutively, and `cursor` never points between them.
 * - **Bounded.** The watch buffers about 4 MiB of events. A consumer that is slower than the writers
 *   falls behind, and gets a CompactedError once the events that it has not seen are no longer retained.
 */
export interface Watch extends AsyncIterable<WatchEvent>, AsyncDisposable {
  /**
   * Resolves when the start position is established: every write that begins afterwards will be delivered. With a
   * `cursor` it resolves immediately. It rejects if the watch ends first.
   */
  readonly ready: Promise<void>
  /**
   * The consumer's position: after the last complete transaction that the iterator has returned. Pass it as the
   * `cursor` option to resume. Reading it before `ready` has resolved throws UnavailableError `NOT_READY`.
   */
  readonly cursor: string
  /** Iterates over the events, and waits for more until the watch is closed. */
  [Symbol.asyncIterator](): AsyncIterator<WatchEvent, void, void>
  /** Stops the watch and ends the iteration. The call is idempotent. */
  close(): Promise<void>
}

/** @internal A change of one key. */
export type WatchChange = Exclude<WatchEvent, WatchBookmark>

/** @internal If one of these functions throws, the watch ends, with its cursor before that transaction. */
export interface WatchDecoder<Event> {
  event(event: WatchEvent): Event
  /** Takes the place of `event` for the changes of a transaction, and may leave some out. */
  readonly transaction?: ((changes: readonly WatchChange[]) => Promise<Event[]>) | undefined
}

/** @internal The watch of a store that has views. */
export interface DecodingWatch extends Watch {
  /** Whether changes that trickle in may collect briefly before they arrive. A `sync` ends that delay. */
  takesBatches: boolean
  decoded<Event>(decoder: WatchDecoder<Event>): AsyncIterableIterator<Event, void, void>
  /** Passes the changes of each response to `apply` as it arrives, until the watch ends. It replaces the iteration. */
  consume(apply: (changes: readonly WatchChange[]) => void): Promise<void>
  /**
   * Returns the changes that have arrived, in whole transactions, until there are `count`. `onMore` is called when more
   * may have arrived. It replaces the iteration, and throws what that would, or ClosedError.
   */
  take(count: number, onMore: () => void): WatchChange[]
  /** Resolves to true when every write acknowledged before the call has arrived, or to false if the watch ends. */
  sync(): Promise<boolean>
}

/** A condition on one key. Set at least one field besides `key`; all fields that are set must hold. */
export interface Compare {
  /** The key that the condition tests. */
  readonly key: KeyLike
  /** The key must have this version; 0 requires it to be absent. */
  readonly version?: number
  /** The key's last write must have this revision; 0 requires the key to be absent. */
  readonly revision?: number
  /** The key must exist and have exactly this value. */
  readonly value?: ValueLike
  /** If true, the key must be absent. If false, it must exist. */
  readonly absent?: boolean
}

/** Reads a key within a transaction. */
export interface GetOperation {
  /** The key to read. */
  readonly get: KeyLike
}

/** Writes a key within a transaction or batch. */
export interface PutOperation extends PutExpiryOptions {
  /** The key to write. */
  readonly put: KeyLike
  /** The value to write. */
  readonly value: ValueLike
}

/** Deletes a key within a transaction or batch. */
export interface DeleteOperation {
  /** The key to delete. */
  readonly delete: KeyLike
}

/** An operation of `txn`. */
export type TxnOperation = GetOperation | PutOperation | DeleteOperation
/** An operation of `batch`. */
export type BatchOperation = PutOperation | DeleteOperation

/**
 * A conditional transaction. If all conditions in `if` hold, or there are none, the operations in `then` run; otherwise
 * those in `else` run. Operations run in order, and each sees the effects of the earlier ones.
 */
export interface TxnRequest {
  /** The conditions, which must all hold. Default: none. */
  readonly if?: readonly Compare[]
  /** The operations that run if all conditions hold. Default: none. */
  readonly then?: readonly TxnOperation[] | undefined
  /** The operations that run if a condition does not hold. Default: none. */
  readonly else?: readonly TxnOperation[] | undefined
}

/**
 * The result of one operation of a transaction: the entry or undefined for a get, a WriteResult for a put, and a
 * DeleteResult for a delete.
 */
export type TxnOperationResult = KeyValue | undefined | WriteResult | DeleteResult

/** The result of `txn`. */
export interface TxnResult {
  /** Whether all conditions in `if` held. */
  readonly succeeded: boolean
  /**
   * The shard's revision after the transaction. If the transaction wrote anything, the revision has increased by one,
   * and all its writes carry it.
   */
  readonly revision: number
  /** One result for each operation of the branch that ran, in order. */
  readonly results: readonly TxnOperationResult[]
}

/** The result of `batch`. */
export interface BatchResult {
  /** The shard's revision after the batch. All writes of the batch carry it. */
  readonly revision: number
}

/** A value, or a function that computes the value only when it is needed. */
export type ValueSource = ValueLike | (() => ValueLike | Promise<ValueLike>)
/**
 * Computes the new values of several keys from their current entries, in the order of the keys. For each key it returns
 * a value to write, null to delete the key, or undefined to leave it unchanged.
 */
export type ManyUpdater = (
  current: readonly (KeyValue | undefined)[],
) => readonly (ValueLike | null | undefined)[] | Promise<readonly (ValueLike | null | undefined)[]>

/**
 * Computes a key's new value from its current entry, which is undefined if the key is absent. It returns a value to
 * write, null to delete the key, or undefined to leave it unchanged.
 */
export type Updater = (
  current: KeyValue | undefined,
) => ValueLike | null | undefined | Promise<ValueLike | null | undefined>

/**
 * An ordered key-value store with linearizable reads and writes, transactions within a shard, expiring keys and
 * watches. It has no `view`: a function that creates views needs a parameter of the type `Store`.
 *
 * Every call validates its arguments before it sends anything. A key or value over its limit, or an invalid option, is
 * rejected with an InvalidArgumentError whose code is `EMPTY_KEY`, `KEY_TOO_LARGE`, `VALUE_TOO_LARGE`, `CROSS_SHARD`,
 * `TOO_MANY_OPERATIONS`, `BATCH_TOO_LARGE`, `PAGE_TOO_LARGE`, or otherwise `INVALID_ARGUMENT`.
 */
export interface KV {
  /** @internal */
  readonly context: StoreContext

  /**
   * Reads a key, and resolves to its entry or to undefined if it is absent. The read is linearizable unless
   * `consistency` says otherwise.
   *
   * @throws UnavailableError if the key's group cannot serve the read within the timeout.
   * @example
   * const entry = await kv.get('greeting')
   * if (entry !== undefined) console.log(Buffer.from(entry.value).toString(), entry.version) // hello 1
   */
  get(key: KeyLike, options?: ReadOptions): Promise<KeyValue | undefined>
  /**
   * Reads several keys, and resolves to their entries in the same order, with undefined for an absent key. The entries
   * show one point in time during the call, in whichever shards the keys are, so they include all or none of the writes
   * of a transaction or batch. With `consistency: 'stale'`, each key is read by itself instead.
   *
   * @throws InvalidArgumentError `TOO_MANY_OPERATIONS` for more than 100,000 keys, and `BATCH_TOO_LARGE` if the keys
   * have more than 64 MiB.
   * @example
   * const [ada, bob] = await kv.getMany(['users/ada', 'users/bob'])
   */
  getMany(keys: readonly KeyLike[], options?: ReadOptions): Promise<(KeyValue | undefined)[]>
  /**
   * Writes a key, and resolves when the write is durable on a majority of replicas.
   *
   * @throws ConditionFailedError if `ifVersion`, `ifRevision` or `fence` does not hold.
   * @throws InvalidArgumentError `EXPIRY_REQUIRED` if `ifVersion` or `ifRevision` holds for a key that expires, and the
   * options do not say what becomes of the expiry.
   * @throws LeaseLostError if the `lease` has ended.
   * @throws UnavailableError if the call times out and the write had no effect.
   * @throws OutcomeUnknownError if the call times out or is aborted after the write was sent; the write may then have
   * taken effect.
   *
   * @example
   * const { version } = await kv.put('greeting', 'hello')
   * await kv.put('greeting', 'hi', { ifVersion: version, ttlMs: 60_000 })
   */
  put(key: KeyLike, value: ValueLike, options?: PutOptions): Promise<WriteResult>
  /**
   * Deletes a key, with the same durability, conditions and errors as `put`. Deleting an absent key is not an error.
   *
   * @example
   * const { deleted } = await kv.delete('greeting')
   */
  delete(key: KeyLike, options?: WriteOptions): Promise<DeleteResult>
  /**
   * Iterates over the entries of a range in the byte order of their keys, across all shards. Pages are fetched as the
   * entries are consumed. Each page is a consistent view of the group that it comes from, and is linearizable unless
   * `consistency` says otherwise. The pages of the store's own scan show different points in time; see `snapshot`.
   *
   * @example
   * for await (const { key, value } of kv.scan({ prefix: 'users/', limit: 100 })) console.log(key, value)
   */
  scan(options?: ScanOptions): AsyncIterable<KeyValue>
  /**
   * Iterates over the keys that `scan` would return with these options. The values are not transferred.
   *
   * @example
   * for await (const key of kv.keys({ prefix: 'users/' })) console.log(Buffer.from(key).toString())
   */
  keys(options?: ScanOptions): AsyncIterable<Uint8Array>
  /**
   * Iterates over the values that `scan` would return with these options.
   *
   * @example
   * for await (const value of kv.values({ prefix: 'users/' })) console.log(value.length)
   */
  values(options?: ScanOptions): AsyncIterable<Uint8Array>
  /**
   * Counts the entries that `scan` would return with these options. The replicas count them, so the entries are not
   * transferred. Outside a snapshot, the count does not show one point in time across shards.
   *
   * @example
   * const users = await kv.count({ prefix: 'users/' })
   */
  count(options?: ScanOptions): Promise<number>
  /**
   * Runs a transaction: checks the conditions in `if`, and atomically runs either `then` or `else`. A condition that
   * does not hold is not an error; the result then has `succeeded: false`.
   *
   * All keys must be in one shard, or the call rejects with InvalidArgumentError `CROSS_SHARD`. If the gets would
   * return more than 2 MiB, nothing is written and the call rejects with `RESULT_TOO_LARGE`. Like `put`, a transaction
   * takes effect at most once and may reject with OutcomeUnknownError.
   *
   * If the transaction creates a key, reads it and deletes it again, and changes nothing else, the shard's revision
   * does not increase. The entry that it has read then has the revision of the shard's next write, so do not use that
   * revision in a condition.
   *
   * `ttlMs` or `lease` in the options applies to each put that has neither. If a condition compares the version,
   * revision or value of a key that expires, a put of that key in either branch needs `keepExpiry`, `ttlMs` or `lease`.
   * Otherwise nothing is written, and the call rejects with InvalidArgumentError `EXPIRY_REQUIRED`.
   *
   * @example
   * const { version } = await kv.put('{bank}/ada', '100')
   * const { succeeded } = await kv.txn({
   *   if: [{ key: '{bank}/ada', version }, { key: '{bank}/bob', absent: true }],
   *   then: [{ put: '{bank}/ada', value: '90' }, { put: '{bank}/bob', value: '10' }],
   *   else: [{ get: '{bank}/ada' }],
   * })
   * console.log(succeeded) // true
   */
  txn(request: TxnRequest, options?: FenceOptions & LifetimeOptions): Promise<TxnResult>
  /**
   * Writes several keys of one shard atomically, in order. A key may appear more than once. An empty batch does nothing
   * and resolves to revision 0.
   * `ttlMs` or `lease` in the options applies to each put that has neither.
   *
   * @throws InvalidArgumentError `CROSS_SHARD` if the keys are in different shards.
   * @example
   * await kv.batch([{ put: '{order 7}/state', value: 'paid' }, { delete: '{order 7}/draft' }])
   */
  batch(operations: readonly BatchOperation[], options?: FenceOptions & LifetimeOptions): Promise<BatchResult>
  /**
   * Resolves to the key's entry, and first creates the key with `value` if it is absent. Among concurrent callers, one
   * creates the key (`created: true`) and all receive the value that it wrote. If `value` is a function, it is called
   * at most once, and only if the key was found absent.
   *
   * @example
   * const { value, created } = await kv.getOrPut('secret', () => crypto.randomUUID())
   */
  getOrPut(
    key: KeyLike,
    value: ValueSource,
    options?: FenceOptions & LifetimeOptions,
  ): Promise<KeyValue & { readonly created: boolean }>
  /**
   * Atomically adds `by` (default 1) to a counter, and resolves to the new value. The counter is stored as the decimal
   * string of an integer from -2^63 to 2^63-1, and an absent key counts as 0. Unlike a get followed by a put, the
   * increment is applied exactly once.
   *
   * `ttlMs` and `lease` apply only when the key is created, so the counter of a rate limit expires at the end of its
   * window.
   *
   * @throws ConditionFailedError `NOT_A_NUMBER` if the stored value is not such an integer, or `NUMBER_OUT_OF_RANGE` if
   * the sum is out of range. Nothing was changed.
   *
   * @example
   * const { value } = await kv.increment('visits')
   * console.log(value) // 1n
   * const { value: callsThisMinute } = await kv.increment('calls/ada', 1, { ttlMs: 60_000 })
   */
  increment(
    key: KeyLike,
    by?: number | bigint,
    options?: WriteOptions & LifetimeOptions,
  ): Promise<WriteResult & { readonly value: bigint }>
  /**
   * Atomically reads, modifies and writes a key, using compare-and-set. If another caller writes the key in between,
   * `change` is called again with the new entry, so it should have no side effects. Resolves to the resulting entry, or
   * to undefined if the key is absent afterwards. `timeoutMs` covers all attempts together.
   *
   * @throws InvalidArgumentError `EXPIRY_REQUIRED` if the key expires and the options do not say what becomes of that,
   * or `INVALID_ARGUMENT` if `change` modifies its entry and returns undefined.
   * @example
   * await kv.update('greeting', (current) => current && Buffer.from(current.value).toString().toUpperCase())
   */
  update(key: KeyLike, change: Updater, options?: UpdateOptions): Promise<KeyValue | undefined>
  /**
   * Resolves to the key's remaining time to live in milliseconds, assuming that the key is not written again and its
   * lease is not renewed. The result is Infinity for a key without expiry, and undefined for an absent key. The key may
   * remain up to half a second longer. The read has the same consistency levels as `get`; a `stale` result may be too
   * high.
   *
   * @example
   * console.log(await kv.ttlMs('greeting')) // Infinity
   */
  ttlMs(key: KeyLike, options?: ReadOptions): Promise<number | undefined>
  /**
   * Creates a lease, for keys that should be deleted when this process dies. Nothing is sent to the cluster until a key
   * is written with the lease.
   *
   * @throws InvalidArgumentError if `ttlMs` or `marginMs` is out of range.
   *
   * @example
   * await using lease = kv.lease({ ttlMs: 10_000 })
   * await kv.put('workers/1', 'host-1', { lease })
   */
  lease(options: LeaseOptions): Lease
  /**
   * Watches a key or a range for changes, starting from now or from a cursor. A cursor can be stored anywhere, and
   * stays valid as long as the history reaches back to it. The nodes' tuning limits the history with `historyBytes` (8
   * MiB per group) and `historyKeepMs` (one day after a shard was last watched). A watch has no timeout: it waits while
   * the cluster is unreachable.
   *
   * @throws InvalidArgumentError if an option is invalid. The code is `BAD_CURSOR` if the cursor is corrupt, comes from
   * another cluster, or belongs to a range that does not contain this one. The iteration rejects with CompactedError,
   * ClosedError, or the reason of `signal`.
   *
   * @example
   * const watch = kv.watch({ prefix: 'users/' })
   * await watch.ready
   * await kv.delete('users/ada')
   * for await (const event of watch) if (event.type === 'delete') break
   */
  watch(options?: WatchOptions): Watch
  /**
   * Describes what the store is waiting for before it can serve any request, for use in error messages. Returns
   * undefined if it is not waiting, or the reason is unknown.
   */
  whyWaiting?(): string | undefined
}
