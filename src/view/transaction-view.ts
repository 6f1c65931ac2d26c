/**
 * AttemptView implements `TransactionView`: it translates keys and values, and delegates to an attempt.
 *
 * Invariant: a write of an indexed view is tracked before it is buffered, so none is committed without its entries.
 */

import { toBytes, toLatin1 } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { checkOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import type { KeyLike, KeyValue, LifetimeOptions, PutExpiryOptions } from '../kv/kv.js'
import { kvShapes } from '../kv/option-shapes.js'
import type { TransactionScanOptions } from '../kv/transaction.js'
import type { BufferedTransaction } from '../kv/transactions/buffered-transaction.js'
import type { ViewFormat } from './format.js'
import { lookupsOf } from './indexes/index-lookup.js'
import { track } from './indexes/index-maintenance.js'
import type { IndexSet } from './indexes/index-set.js'
import { RangeReads } from './range-reads.js'
import type { UpdateCheck } from './schema-codec.js'
import type {
  Page,
  PageOptions,
  TransactionView,
  TransactionViewScanOptions,
  UnreadableOptions,
  ViewEntry,
  ViewIndexes,
} from './types.js'

/** The attempts that have scanned a view, and so may have read any of its values. */
const scanning = new WeakSet<BufferedTransaction>()

export class AttemptView<Value, Key, Indexes, Input> implements TransactionView<Value, Key, Indexes, Input> {
  readonly indexes: ViewIndexes<ViewEntry<Value, Key>, Indexes, unknown>
  readonly #attempt: BufferedTransaction
  readonly #format: ViewFormat<Value, Key>
  readonly #set: IndexSet | undefined

  constructor(attempt: BufferedTransaction, format: ViewFormat<Value, Key>, set: IndexSet | undefined) {
    this.#attempt = attempt
    this.#format = format
    this.#set = set
    this.indexes = lookupsOf(set, attempt) as typeof this.indexes
  }

  async get(key: Key): Promise<ViewEntry<Value, Key> | undefined> {
    return this.#format.decodeFound(await this.#attempt.get(this.#format.keyOf(key)), this.#attempt.updateScope)
  }

  async getMany(keys: readonly Key[]): Promise<(ViewEntry<Value, Key> | undefined)[]> {
    const entries = await this.#attempt.getMany(this.#format.keysOf(keys))
    return entries.map((entry) => this.#format.decodeFound(entry, this.#attempt.updateScope))
  }

  scan(
    options?: TransactionViewScanOptions<Key> & UnreadableOptions<Key>,
  ): AsyncGenerator<ViewEntry<Value, Key>, void, void> {
    scanning.add(this.#attempt)
    return this.#ranges.scan(() => checkOptions(kvShapes.transactionValueScan, options))
  }

  keys(options?: TransactionViewScanOptions<Key>): AsyncGenerator<Key, void, void> {
    return this.#ranges.keys(() => checkOptions(kvShapes.transactionViewScan, options))
  }

  async count(options?: TransactionViewScanOptions<Key>): Promise<number> {
    return this.#ranges.count(checkOptions(kvShapes.transactionViewScan, options))
  }

  async page(options?: PageOptions<Key>): Promise<Page<ViewEntry<Value, Key>>> {
    scanning.add(this.#attempt)
    return this.#ranges.page(checkOptions(kvShapes.transactionPage, options))
  }

  get #ranges(): RangeReads<Value, Key> {
    const attempt = this.#attempt
    return new RangeReads(attempt, ({ gte, lt }) => attempt.probe({ gte, lt }), this.#format, attempt)
  }

  put(key: Key, value: Input, options?: PutExpiryOptions): void {
    const own = this.#keyToWrite(key)
    const { bytes, checkUpdate } = this.#format.prepare(value, { scope: this.#attempt, key: own })
    if (checkUpdate !== undefined) this.#checkIfRead(toLatin1(toBytes(own)), checkUpdate)
    this.#attempt.put(own, bytes, options)
  }

  /** A put of a key that the function may have read is an update. If the check fails, so does the transaction. */
  #checkIfRead(name: string, check: UpdateCheck): void {
    const attempt = this.#attempt
    const written = attempt.written(name)?.value
    if (written == null && !attempt.hasRead(name) && !scanning.has(attempt)) return
    const current = written == null ? attempt.stored(name) : Promise.resolve({ value: written })
    attempt.include(current.then((entry) => check(entry?.value))).catch(() => {})
  }

  delete(key: Key): void {
    this.#attempt.delete(this.#keyToWrite(key))
  }

  increment(key: Key, by?: number | bigint, options?: LifetimeOptions): Promise<{ readonly value: bigint }> {
    const run = async () => {
      this.#format.checkCounter('increment')
      return this.#attempt.increment(this.#keyToWrite(key), by, options)
    }
    return this.include(run())
  }

  sum(key: Key, by: number | bigint, options?: LifetimeOptions): void {
    this.#format.checkCounter('sum')
    if (this.#set !== undefined)
      throw new InvalidArgumentError(
        'A view with an index cannot `sum`, because the index needs the value: use `increment`',
      )
    this.#attempt.sum(this.#format.keyOf(key), by, options)
  }

  include<Result>(work: Promise<Result>): Promise<Result> {
    return this.#attempt.include(work)
  }

  async getForWrite(key: Key): Promise<KeyValue | undefined> {
    return (await this.#attempt.getManyForWrite([this.#format.keyOf(key)]))[0]
  }

  scanForWrite(options: TransactionScanOptions): AsyncIterable<KeyValue> {
    return this.#attempt.scanForWrite(options)
  }

  #keyToWrite(key: Key): KeyLike {
    const own = this.#format.keyOf(key)
    if (this.#set !== undefined) track(this.#attempt, this.#set, own)
    return own
  }
}

// These two yield by themselves, and return promises that the caller may ignore.
publicMethods(AttemptView.prototype, { except: ['increment', 'include'] })
