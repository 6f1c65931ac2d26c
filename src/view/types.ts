/** The public types of views: entries, ranges, pages, indexes, and views within a transaction. It has only types. */
import type { QuorateError } from '../base/errors.js'
import type { ClearOptions } from '../kv/extended-kv.js'
import type {
  KeyValue,
  LifetimeOptions,
  PutExpiryOptions,
  ReadOptions,
  ScanOptions,
  ValueLike,
  WaitOptions,
  Watch,
  WatchBookmark,
  WatchDelete,
  WatchOptions,
} from '../kv/kv.js'
import type { TransactionScanOptions } from '../kv/transaction.js'

/**
 * Converts the values of a view to and from bytes. An error thrown by `decode` becomes the `cause` of an
 * InvalidArgumentError `UNREADABLE_VALUE`.
 */
export interface ValueCodec<Value> {
  /** Converts a value to the string or bytes that are stored. */
  encode(value: Value): ValueLike
  /** Converts stored bytes back to a value. */
  decode(bytes: Uint8Array): Value
}

/**
 * A reason why a value does not match a schema. The `cause` of an `INVALID_VALUE` error has them all as `issues`. That
 * property is not enumerable, because an issue may contain the value, which a log should not show.
 */
export interface SchemaIssue {
  /** The schema library's description. */
  readonly message: string
  /** The property names and array positions that lead to the invalid part. */
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined
}

/** What a view needs of a Standard Schema, the interface that zod, Valibot and ArkType have in common. */
export interface StandardSchema<Input = unknown, Output = Input> {
  /** The property that the standard defines. */
  readonly '~standard': {
    readonly version: 1
    readonly types?: { readonly input: Input; readonly output: Output } | undefined
    validate(
      value: unknown,
    ):
      | { readonly value: Output; readonly issues?: undefined }
      | { readonly issues: readonly SchemaIssue[] }
      | Promise<unknown>
  }
}

/** Options of `view.withSchema()`. */
export interface SchemaOptions {
  /**
   * Converts a stored value of any age to an input of the schema, before each read validates it. It must depend only on
   * its argument, and leave a current value as it is. Default: stored values are validated as they are.
   */
  // biome-ignore lint/suspicious/noExplicitAny: no type describes what all earlier releases have stored
  readonly upgrade?: ((stored: any) => unknown) | undefined
}

/** The option of the scans, pages, watches and mirrors that decode values. */
export interface UnreadableOptions<Key = string> {
  /**
   * Receives each entry whose value cannot be decoded, with the stored bytes, and the entry is skipped. A returned
   * promise is awaited. In a watch, `isLast` then marks the last remaining event of the transaction. Default: the call
   * rejects with that error.
   */
  readonly onUnreadable?: ((error: QuorateError, entry: ViewEntry<Uint8Array, Key>) => unknown) | undefined
}

/** The type of an entry's key. */
export type KeyOfEntry<Entry> = Entry extends { readonly key: infer Key } ? Key : never

/**
 * One part of a key. Parts of the same type sort by their value, strings by their code points, and false before true.
 * -0 is the same part as 0. NaN, an invalid date and a string with a lone surrogate are rejected with
 * InvalidArgumentError.
 */
export type KeyPart = string | number | bigint | boolean | Date | Uint8Array
/** A key of one or more parts. It sorts by its first part, then by its second part, and so on. */
export type KeyParts = readonly [KeyPart, ...KeyPart[]]
/** A prefix or bound of a range. For keys of several parts, it is any number of leading parts. */
export type KeyBound<Key> = Key extends readonly unknown[] ? Readonly<Partial<Key>> : Key

/** An entry of a view: the key without the view's prefix, and the decoded value. */
export interface ViewEntry<Value, Key = string> {
  /** The key, without the view's prefix. */
  readonly key: Key
  /** The decoded value. */
  readonly value: Value
  /** The number of writes to the key since it was created. */
  readonly version: number
  /** The revision of the key's shard at the key's last write. */
  readonly revision: number
}

/**
 * A range within a view or an index. The prefix and the bounds are relative to the view's prefix.
 *
 * Keys of several parts, and all keys of an index, are compared by whole parts, and only by as many parts as the bound
 * has: `{ lte: ['ada'] }` includes `['ada', 7]`, and `{ prefix: ['ada'] }` does not include `['adam', 7]`.
 *
 * Parts sort by their type first. A call rejects with InvalidArgumentError if no stored key has the type of a bound, and
 * the range covers keys of another type or compares two forms of a number or a time. `watch` does not check this.
 */
export interface ViewRange<Key = string> {
  /** Includes only keys that start with this prefix, or with these parts. */
  readonly prefix?: KeyBound<Key>
  /** Includes only keys greater than this one. */
  readonly gt?: KeyBound<Key> | undefined
  /** Includes only keys greater than or equal to this one. */
  readonly gte?: KeyBound<Key> | undefined
  /** Includes only keys less than this one. */
  readonly lt?: KeyBound<Key> | undefined
  /** Includes only keys less than or equal to this one. */
  readonly lte?: KeyBound<Key> | undefined
}

/** The range of a deletion, in which no bound may be undefined. */
export type DeletedRange<Key = string> = {
  readonly [Name in keyof ViewRange<Key>]?: Exclude<ViewRange<Key>[Name], undefined>
}

/** `ScanOptions` with a range that is relative to the view's prefix. */
export type ViewScanOptions<Key = string> = Omit<ScanOptions, keyof ViewRange | 'keysOnly'> & ViewRange<Key>
/** `ClearOptions` with a range that is relative to the view's prefix. */
export type ViewClearOptions<Key = string> = Omit<ClearOptions, keyof ViewRange> & DeletedRange<Key>
/** `WatchOptions` with a key or range that is relative to the view's prefix. */
export type ViewWatchOptions<Key = string> = Omit<WatchOptions, keyof ViewRange | 'key'> &
  ViewRange<Key> &
  UnreadableOptions<Key> & {
    /** Watches only this key, which is relative to the view's prefix. */
    readonly key?: Key
  }
/** The options of a scan within a transaction. The transaction's own `signal` and `timeoutMs` apply to it. */
export type TransactionViewScanOptions<Key = string> = Omit<ViewScanOptions<Key>, keyof ReadOptions>

/** A `WatchEvent` with the relative key and the decoded value. */
export type ViewEvent<Value, Key = string> =
  | (ViewEntry<Value, Key> & { readonly type: 'put'; readonly isLast: boolean })
  | (Omit<WatchDelete, 'key'> & { readonly key: Key })
  | WatchBookmark

/** An operation of a view's `batch`. */
export type ViewOperation<Value, Key = string> =
  ({ readonly put: Key; readonly value: Value } & PutExpiryOptions) | { readonly delete: Key }

/** The new values for a view's `updateMany`, one per key. Null deletes the key, and undefined leaves it unchanged. */
export type ViewChanges<Value> = readonly (Value | null | undefined)[]

/** A `Watch` whose events carry the relative keys and decoded values of a view. */
export type ViewWatch<Value, Key = string> = Omit<Watch, typeof Symbol.asyncIterator> &
  AsyncIterable<ViewEvent<Value, Key>>

/** Options of `view.follow()`: those of a watch. */
export type FollowOptions<Key = string> = Omit<ViewWatchOptions<Key>, 'cursor'> & {
  /**
   * Resumes after the `cursor` of an earlier follower, whose range must contain this one (`BAD_CURSOR`). Default: start
   * with a load.
   */
  readonly cursor?: string | null | undefined
}

/**
 * An event of `view.follow()`. At `reset`, discard your copy and your saved cursor. The existing entries follow in key
 * order, as puts whose `isLast` is false. At `loaded`, the copy is complete and shows one point in time.
 */
export type FollowEvent<Value, Key = string> =
  ViewEvent<Value, Key> | { readonly type: 'reset' } | { readonly type: 'loaded'; readonly cursor: string }

/** The events of `view.follow()`, for one consumer. Leaving a `for await` loop early closes it. */
export interface ViewFollower<Value, Key = string> extends AsyncIterable<FollowEvent<Value, Key>>, AsyncDisposable {
  /** The consumer's position, as in a watch. It is undefined until a load is complete. */
  readonly cursor: string | undefined
  /** Stops following, and ends the iteration. The call is idempotent. */
  close(): Promise<void>
}

/** Selects one page of a range. Pass the same range and `reverse` for every page. */
export interface PageOptions<Key = string> extends ViewRange<Key> {
  /** The maximum number of entries of the page: an integer of at least 1. Default: 100. */
  readonly limit?: number | undefined
  /** The `next` or `previous` of another page. Undefined, null and the empty string select the first page. */
  readonly cursor?: string | null | undefined
  /** Lists the range in descending order. Default: false. */
  readonly reverse?: boolean | undefined
}

/** One page of a range. Its cursors consist of characters that need no escaping in a URL, and do not expire. */
export interface Page<Entry> {
  /** The entries of the page, in the requested order. */
  readonly entries: Entry[]
  /** The cursor of the following page, or undefined if this is the last page. */
  readonly next: string | undefined
  /** The cursor of the preceding page, or undefined if this is the first page. */
  readonly previous: string | undefined
}

/** Options of `view.buildIndexes()`. `timeoutMs` applies to each step separately; `signal` limits the whole call. */
export interface BuildIndexesOptions extends WaitOptions {
  /**
   * Also corrects the indexes that are ready: adds the entries that are missing, keeps entries from expiring before
   * their values, and deletes those that match no value. An index whose function has changed is built again, and the
   * processes with the earlier function are then refused. If it finds a duplicate, the index is not built for either
   * function. The entries that a build or a repair adds do not expire with their values. Default: false.
   */
  readonly repair?: boolean | undefined
}

/**
 * An index of a view. It lists the view's entries by index key, and entries with equal index keys by their own keys.
 * `Read` is the type of the options that control a read, which are absent within a transaction.
 *
 * Every call rejects with UnavailableError `INDEX_NOT_READY` if the index has not been built, and with
 * InvalidArgumentError `INDEX_KEY_TYPE` if it compares a date with strings, or if a bound has the wrong type (see
 * `ViewRange`). Any other type that the stored keys lack causes a warning.
 */
export interface ViewIndex<Entry, IndexKey, Read = ReadOptions> {
  /**
   * Iterates over the entries whose index key is in a range. `prefix` selects one index key, or its leading parts.
   * Outside a transaction, an entry whose index key changes during the scan may be missed or returned twice.
   *
   * @example
   * for await (const { key, value } of users.indexes.city.scan({ prefix: 'London' })) console.log(key, value)
   */
  scan(
    options?: TransactionViewScanOptions<IndexKey> & UnreadableOptions<KeyOfEntry<Entry>> & Read,
  ): AsyncIterable<Entry>
  /**
   * Reads one page of the entries that `scan` would return. Rejects with InvalidArgumentError `BAD_CURSOR` if the
   * cursor is corrupt, or belongs to another index, range or order.
   *
   * @example
   * const { entries, next } = await users.indexes.city.page({ prefix: 'London', limit: 20 })
   */
  page(options?: PageOptions<IndexKey> & UnreadableOptions<KeyOfEntry<Entry>> & Read): Promise<Page<Entry>>
  /**
   * Counts the entries that `scan` would return. It reads their values, so it costs as much as the scan.
   *
   * @example
   * const londoners = await users.indexes.city.count({ prefix: 'London' })
   */
  count(options?: TransactionViewScanOptions<IndexKey> & UnreadableOptions<KeyOfEntry<Entry>> & Read): Promise<number>
}

/** An index in which each index key belongs to at most one entry. */
export interface UniqueViewIndex<Entry, IndexKey, Read = ReadOptions> extends ViewIndex<Entry, IndexKey, Read> {
  /**
   * Resolves to the entry that has this index key, or to undefined if there is none. The read is linearizable.
   *
   * @example
   * const user = await users.indexes.email.get('ada@example.org')
   */
  get(
    indexKey: Readonly<IndexKey> | IndexKey,
    options?: Read extends WaitOptions ? WaitOptions : never,
  ): Promise<Entry | undefined>
}

/** The indexes of a view by name. `Indexes` records what `withIndex` and `withUniqueIndex` have declared. */
export type ViewIndexes<Entry, Indexes, Read = ReadOptions> = {
  readonly [Name in keyof Indexes]: Indexes[Name] extends { readonly unique: infer IndexKey }
    ? UniqueViewIndex<Entry, IndexKey, Read>
    : Indexes[Name] extends { readonly secondary: infer IndexKey }
      ? ViewIndex<Entry, IndexKey, Read>
      : never
}

/**
 * A view within a transaction, created by `tx.view(view)`. Its calls behave like those of `tx`, with the keys and
 * values of the view: reads and index lookups see the attempt's own writes, and writes are synchronous.
 *
 * Indexes are updated and checked after the function has returned. A violated unique index therefore rejects the
 * transaction with UniqueIndexError, and not the `put`.
 */
export interface TransactionView<Value, Key = string, Indexes = unknown, Input = Value> {
  /**
   * The view's indexes, for lookups within the transaction.
   *
   * @example
   * const user = await tx.view(users).indexes.email.get('ada@example.org')
   */
  readonly indexes: ViewIndexes<ViewEntry<Value, Key>, Indexes, unknown>
  /** Like `tx.get`: resolves to the key's decoded entry, or to undefined if it is absent. */
  get(key: Key): Promise<ViewEntry<Value, Key> | undefined>
  /** Like `tx.getMany`: reads several keys, and resolves to their entries in the same order. */
  getMany(keys: readonly Key[]): Promise<(ViewEntry<Value, Key> | undefined)[]>
  /** Like `tx.scan`: iterates over the decoded entries of the view, or of a range within it. */
  scan(options?: TransactionViewScanOptions<Key> & UnreadableOptions<Key>): AsyncIterable<ViewEntry<Value, Key>>
  /** Like `tx.keys`: iterates over the keys, without the view's prefix. */
  keys(options?: TransactionViewScanOptions<Key>): AsyncIterable<Key>
  /** Like `tx.count`: counts the keys of the view, or of a range within it. */
  count(options?: TransactionViewScanOptions<Key>): Promise<number>
  /** Like `view.page`: reads one page of the view, or of a range within it. */
  page(options?: PageOptions<Key> & UnreadableOptions<Key>): Promise<Page<ViewEntry<Value, Key>>>
  /** Like `tx.put`: encodes the value now, and writes it when the transaction commits. */
  put(key: Key, value: Input, options?: PutExpiryOptions): void
  /** Like `tx.delete`: deletes a key of the view when the transaction commits. */
  delete(key: Key): void
  /** Like `tx.increment`, for a view whose values are integers. */
  increment(key: Key, by?: number | bigint, options?: LifetimeOptions): Promise<{ readonly value: bigint }>
  /**
   * Like `tx.sum`, for a view whose values are integers. A view with an index, a schema, or another codec than JSON or
   * text throws InvalidArgumentError.
   */
  sum(key: Key, by: number | bigint, options?: LifetimeOptions): void
  /** @internal Makes the commit wait for `work`, and fail if it fails. */
  include<Result>(work: Promise<Result>): Promise<Result>
  /** @internal Reads a key without decoding it. Included work may call it after the function has returned. */
  getForWrite(key: Key): Promise<KeyValue | undefined>
  /** @internal Like `getForWrite`, for a range of the store's keys. */
  scanForWrite(options: TransactionScanOptions): AsyncIterable<KeyValue>
}
