/**
 * The calls that `Store` adds to `KV`, except for `view`. A `View` is built on this interface, and `Store` in turn
 * returns views.
 */

import type { StoreBackend } from './backend.js'
import type { FenceOptions, KeyLike, KeyValue, KV, LifetimeOptions, ManyUpdater, UpdateOptions } from './kv.js'
import type { Snapshot, SnapshotOptions } from './snapshot.js'
import type { TransactionFunction, TransactionOptions } from './transaction.js'

/**
 * The range of keys that `clear` deletes. Set `prefix` or at least one bound. `timeoutMs` applies to each page of keys
 * separately.
 */
export interface ClearOptions extends FenceOptions {
  /** Deletes only keys that start with this prefix. */
  readonly prefix?: KeyLike
  /** Deletes only keys greater than this one. */
  readonly gt?: KeyLike
  /** Deletes only keys greater than or equal to this one. */
  readonly gte?: KeyLike
  /** Deletes only keys less than this one. */
  readonly lt?: KeyLike
  /** Deletes only keys less than or equal to this one. */
  readonly lte?: KeyLike
  /**
   * The maximum number of keys to delete, from the start of the range or, with `reverse`, from its end. Default: no
   * limit.
   */
  readonly limit?: number
  /** Deletes from the end of the range, which matters with `limit`. Default: false. */
  readonly reverse?: boolean | undefined
}

/** `KV` with the calls that are composed from its operations. Applications use it as `Store`. */
export interface ExtendedKV extends KV {
  /** @internal */
  readonly backend: StoreBackend

  /**
   * Deletes all keys in a range, and resolves to the number deleted. The call is not atomic: keys that are written
   * concurrently may or may not be deleted, and if it rejects, part of the range may be gone. It also deletes the
   * indexes of the views that lie wholly within the range, unless it stops at its `limit`.
   *
   * `{ prefix: '' }` deletes everything, including locks. A call without a prefix or bound rejects with
   * InvalidArgumentError, and so does a prefix, bound or limit that is undefined.
   *
   * @example
   * const deleted = await kv.clear({ prefix: 'cache/' })
   */
  clear(options: ClearOptions): Promise<number>
  /**
   * Replaces a key's expiry and keeps its value: sets a new TTL, attaches the key to a lease or, with
   * `ttlMs: Infinity`, makes it permanent. Resolves to whether the key existed. This is a write, so the key gets a new
   * version and revision, and watches receive an event.
   *
   * @throws InvalidArgumentError `EXPIRY_REQUIRED` if the options have neither `ttlMs` nor `lease`.
   * @example
   * await kv.put('sessions/7', 'ada', { ttlMs: 60_000 })
   * await kv.touch('sessions/7', { ttlMs: 20 * 60_000 })
   * console.log((await kv.get('sessions/7'))?.version) // 2
   */
  touch(key: KeyLike, options: FenceOptions & LifetimeOptions): Promise<boolean>
  /**
   * Atomically updates several keys of one shard, like `update`. `change` receives their entries as of one point in
   * time, and is called again if another caller writes one of them in between. The values may total at most 2 MiB
   * (`RESULT_TOO_LARGE`). Resolves to the resulting entries. A key that is named twice is rejected with
   * InvalidArgumentError.
   *
   * @example
   * // Rename a key, unless the new name is taken.
   * await kv.put('{post 7}/draft', 'Hello')
   * await kv.updateMany(['{post 7}/draft', '{post 7}/published'], ([draft, published]) =>
   *   draft && !published ? [null, draft.value] : [undefined, undefined],
   * )
   */
  updateMany(keys: readonly KeyLike[], change: ManyUpdater, options?: UpdateOptions): Promise<(KeyValue | undefined)[]>
  /**
   * Runs a function as one transaction over any keys, in any shards, and resolves to its result. The transaction is
   * strictly serializable: it takes effect atomically, at most once, at one point in time during the call.
   *
   * If another caller writes something that the function has read, the function runs again. If the function throws,
   * nothing is written and the call rejects with that error, but only if the function's reads were consistent.
   *
   * @throws UnavailableError `CONFLICT` if conflicts last until the timeout.
   * @throws OutcomeUnknownError if the call times out or is aborted after the commit was sent.
   * @throws ConditionFailedError `FENCED` if the fence does not hold.
   *
   * @example
   * await kv.transaction(async (tx) => {
   *   const { value: left } = await tx.increment('accounts/ada', -10)
   *   if (left < 0n) throw new Error('Insufficient funds')
   *   await tx.increment('accounts/bob', 10)
   * })
   */
  transaction<Result>(run: TransactionFunction<Result>, options?: TransactionOptions): Promise<Result>
  /**
   * Takes a snapshot: the whole store, or a range, at one point in time during this call. A transaction is in it
   * completely or not at all. Writes go on while it is open, and the replicas keep what they replace, so close it.
   *
   * @throws UnavailableError `TIMEOUT` if a group of the range has no leader, or `SNAPSHOT_LOST` if the snapshot with
   * the given `id` no longer exists.
   *
   * @example
   * await using snapshot = await kv.snapshot({ prefix: 'users/' })
   * await kv.delete('users/ada')
   * console.log((await snapshot.get('users/ada')) !== undefined) // true
   */
  snapshot(options?: SnapshotOptions): Promise<Snapshot>
}
