/** The interface of transactions over any keys: what the function of `kv.transaction()` receives. It has only types. */
import type {
  FenceOptions,
  KeyLike,
  KeyValue,
  LifetimeOptions,
  PutExpiryOptions,
  ReadOptions,
  ScanOptions,
  ValueLike,
} from './kv.js'

/** Options of `kv.transaction()`. `timeoutMs` covers all attempts together. The key of `fence` may be in any shard. */
export interface TransactionOptions extends FenceOptions {
  /**
   * Refuses every write of the function with InvalidArgumentError `READ_ONLY`. If the function scans or counts, and has
   * a conflict, it runs again on a snapshot, and delays no writer. If it gets no snapshot, it queues like other
   * transactions. Default: false.
   */
  readonly readOnly?: boolean | undefined
}

/** The range of a scan within a transaction. The transaction's own `signal` and `timeoutMs` apply to it. */
export type TransactionScanOptions = Omit<ScanOptions, keyof ReadOptions>

/** An object that can be used within a transaction, such as a view. */
export interface Transactional<Within> {
  /** Returns the counterpart of this object that reads and writes through the transaction. */
  within(transaction: Transaction): Within
}

/**
 * One attempt of a transaction. Reads see the attempt's own writes, whose entries have version and revision 0 because
 * these are assigned only at the commit. Writes are buffered in memory until the function returns.
 *
 * A call beyond a limit throws InvalidArgumentError (`KEY_TOO_LARGE`, `VALUE_TOO_LARGE`, `TOO_MANY_OPERATIONS` or
 * `BATCH_TOO_LARGE`). A call after the function has returned throws ClosedError. If the function returns while a read
 * is pending, a transaction that writes rejects with InvalidArgumentError `READ_NOT_AWAITED`. The commit itself waits
 * for `increment`, and for a queue's `add`, `cancel` and `reschedule`.
 */
export interface Transaction {
  /**
   * Reads a key, and resolves to its entry or to undefined if it is absent.
   *
   * @example
   * const entry = await tx.get('greeting')
   */
  get(key: KeyLike): Promise<KeyValue | undefined>
  /**
   * Reads several keys in one round trip, and resolves to their entries in the same order.
   *
   * @example
   * const [from, to] = await tx.getMany(['accounts/ada', 'accounts/bob'])
   */
  getMany(keys: readonly KeyLike[]): Promise<(KeyValue | undefined)[]>
  /**
   * Iterates over the entries of a range in key order, including the attempt's writes from before the iteration began.
   * The transaction conflicts with every write to the part of the range that was iterated, also of a new key.
   *
   * @example
   * for await (const { key } of tx.scan({ prefix: 'carts/ada/' })) tx.delete(key)
   */
  scan(options?: TransactionScanOptions): AsyncIterable<KeyValue>
  /**
   * Iterates over the keys that `scan` would return. The values are not transferred.
   *
   * @example
   * for await (const key of tx.keys({ prefix: 'carts/ada/' })) tx.delete(key)
   */
  keys(options?: TransactionScanOptions): AsyncIterable<Uint8Array>
  /**
   * Counts the entries that `scan` would return, with the same conflicts.
   *
   * @example
   * if ((await tx.count({ prefix: 'admins/' })) < 3) tx.put('admins/ada', '')
   */
  count(options?: TransactionScanOptions): Promise<number>
  /**
   * Writes a key when the transaction commits. A TTL counts from then. If the lease has ended by then, the transaction
   * rejects with LeaseLostError.
   *
   * If the function has read the value of a key that expires, its put needs `keepExpiry`, `ttlMs` or `lease`. Otherwise
   * the transaction rejects with InvalidArgumentError `EXPIRY_REQUIRED`, and writes nothing.
   *
   * @example
   * tx.put('greeting', 'hello', { ttlMs: 60_000 })
   */
  put(key: KeyLike, value: ValueLike, options?: PutExpiryOptions): void
  /**
   * Deletes a key when the transaction commits. Deleting an absent key is not an error.
   *
   * @example
   * tx.delete('greeting')
   */
  delete(key: KeyLike): void
  /**
   * Reads a counter and writes the sum, with the format, expiry and errors of `kv.increment`. Unlike that call, it
   * conflicts with other writes of the counter. Await it before the function uses the same key again. If it fails, the
   * transaction fails, even if the function catches the error.
   *
   * @example
   * const { value: orderNumber } = await tx.increment('next-order')
   */
  increment(key: KeyLike, by?: number | bigint, options?: LifetimeOptions): Promise<{ readonly value: bigint }>
  /**
   * Adds `by` to a counter when the transaction commits, without reading it, so transactions that share the counter do
   * not conflict. The format, the amounts and the expiry are those of `kv.increment`: an absent key counts as 0, and
   * `options` apply only if the key is created. If the function also reads the key, or scans or counts a range that has
   * it, the sum conflicts as `increment` does, and those reads see the earlier sums. The sums of one key are added up
   * first, with the options of the first, and a later `put` or `delete` replaces them.
   *
   * The transaction rejects with ConditionFailedError `NOT_A_NUMBER` or `NUMBER_OUT_OF_RANGE`, and writes nothing, if
   * the stored value is not an integer, or the result does not fit in 64 bits.
   *
   * @example
   * tx.sum('revenue', 4200)
   */
  sum(key: KeyLike, by: number | bigint, options?: LifetimeOptions): void
  /**
   * Returns a view that reads and writes through this transaction.
   *
   * @example
   * tx.view(users).put('eve', { name: 'Eve', email: 'eve@example.org', city: 'Oslo', age: 30 })
   */
  view<Within>(view: Transactional<Within>): Within
}

/** The function of a transaction. It runs again after a conflict, so it should have no effects outside `tx`. */
export type TransactionFunction<Result> = (tx: Transaction) => Result | PromiseLike<Result>
