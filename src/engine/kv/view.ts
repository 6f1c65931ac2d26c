/**
 * View gives typed access to the keys with a prefix: keys are strings, and values pass through a codec.
 *
 * Invariant: every call delegates to the store's call of the same name and has the same guarantees. A view only
 * translates keys and values.
 */
import { asBuffer, isBytes, toBytes } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { bytes, callback, codec, list, record, string } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions, optionTable } from '../../base/options/options.js'
import type { ClearOptions, ExtendedKV } from './extended-kv.js'
import type {
  BatchOperation,
  DeleteResult,
  FenceOptions,
  KeyValue,
  KV,
  LifetimeOptions,
  PutOptions,
  ReadOptions,
  ScanOptions,
  ValueLike,
  Watch,
  WatchBookmark,
  WatchDelete,
  WatchOptions,
  WriteOptions,
  WriteResult,
} from './kv.js'

/**
 * Converts the values of a view to and from bytes. An error thrown by `decode` becomes the `cause` of an
 * InvalidArgumentError `UNREADABLE_VALUE`.
 */
export interface ValueCodec<Value> {
  encode(value: Value): ValueLike
  decode(bytes: Uint8Array): Value
}

/** An entry of a view: the key without the view's prefix, and the decoded value. */
export interface ViewEntry<Value> {
  readonly key: string
  readonly value: Value
  readonly version: number
  readonly revision: number
}

/** A range within a view. The prefix and the bounds are relative to the view's prefix. */
export interface ViewRange {
  readonly prefix?: string | undefined
  readonly gt?: string | undefined
  readonly gte?: string | undefined
  readonly lt?: string | undefined
  readonly lte?: string | undefined
}

/** `ScanOptions` with a range that is relative to the view's prefix. */
export type ViewScanOptions = Omit<ScanOptions, keyof ViewRange | 'keysOnly'> & ViewRange
/** `ClearOptions` with a range that is relative to the view's prefix. */
export type ViewClearOptions = Omit<ClearOptions, keyof ViewRange> & ViewRange
/** `WatchOptions` with a key or range that is relative to the view's prefix. */
export type ViewWatchOptions = Omit<WatchOptions, keyof ViewRange | 'key'> & ViewRange & { readonly key?: string }

/** A `WatchEvent` with the relative key and the decoded value. */
export type ViewEvent<Value> =
  | (ViewEntry<Value> & { readonly type: 'put'; readonly isLast: boolean })
  | (Omit<WatchDelete, 'key'> & { readonly key: string })
  | WatchBookmark

/** An operation of a view's `batch`. */
export type ViewOperation<Value> =
  | ({ readonly put: string; readonly value: Value } & LifetimeOptions)
  | { readonly delete: string }

/** The new values for a view's `updateMany`, one per key. Null deletes the key, and undefined leaves it unchanged. */
export type ViewChanges<Value> = readonly (Value | null | undefined)[]

/** A `Watch` whose events carry the relative keys and decoded values of a view. */
export type ViewWatch<Value> = Omit<Watch, typeof Symbol.asyncIterator> & AsyncIterable<ViewEvent<Value>>

type ViewPut<Value> = Extract<ViewOperation<Value>, { readonly put: string }>

const json: ValueCodec<unknown> = {
  encode(value) {
    const encoded = JSON.stringify(value) as string | undefined
    if (encoded === undefined) throw new TypeError(`JSON cannot represent a value of type ${typeof value}`)
    return encoded
  },
  decode: (bytes) => JSON.parse(asBuffer(bytes).toString()),
}

const plainText: ValueCodec<string> = {
  encode(value) {
    if (typeof value !== 'string') throw new TypeError(`expected a string, got a value of type ${typeof value}`)
    return value
  },
  decode: (bytes) => asBuffer(bytes).toString(),
}

/**
 * A typed view of the keys with a prefix, created by `kv.view()`.
 *
 * Keys are arbitrary strings. For a composite key, write `${customer}/${order}`, and apply `encodeURIComponent` to any
 * part that may contain a slash. If the prefix contains a tag (`'{order 7}/'`), all keys of the view are in one shard.
 *
 * A value that cannot be encoded is rejected with InvalidArgumentError `INVALID_ARGUMENT`. A stored value that cannot
 * be decoded is reported as InvalidArgumentError `UNREADABLE_VALUE`.
 */
export class View<Value> {
  /** The prefix that all keys of the view have in the store. */
  readonly prefix: string
  readonly #kv: ExtendedKV
  readonly #values: ValueCodec<Value>

  /** @internal */
  constructor(kv: ExtendedKV, prefix: string, values: 'json' | 'text' | ValueCodec<Value> = 'json') {
    checkArgument('prefix', prefix, string)
    checkArgument('values', values, codec)
    this.#kv = kv
    this.prefix = prefix
    this.#values = (values === 'json' ? json : values === 'text' ? plainText : values) as ValueCodec<Value>
  }

  /** Returns the full store key for a key of this view, for use in transactions, fences and leases. */
  keyOf(key: string): string {
    checkArgument('key', key, string)
    return this.prefix + key
  }

  /**
   * Encodes a value as the view would store it, for use in transactions.
   *
   * @example
   * await kv.batch([{ put: orders.keyOf('7'), value: orders.encode(order) }, { delete: drafts.keyOf('7') }])
   */
  encode(value: Value): Uint8Array {
    try {
      const encoded = this.#values.encode(value)
      checkArgument('the result of encode', encoded, bytes)
      return toBytes(encoded)
    } catch (cause) {
      throw new InvalidArgumentError(`The value cannot be encoded: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
    }
  }

  /** Converts an entry of the store, such as the result of a transaction's get, to an entry of this view. */
  decode(entry: KeyValue): ViewEntry<Value> {
    if (!isBytes(entry?.key) || !isBytes(entry.value))
      throw new InvalidArgumentError(`Expected an entry of the store, got ${describe(entry)}`)
    return this.#decode(entry)
  }

  #decode({ key, value, version, revision }: KeyValue): ViewEntry<Value> {
    const name = this.#relativeKey(key)
    try {
      return { key: name, value: this.#values.decode(value), version, revision }
    } catch (cause) {
      const message = `The value of ${JSON.stringify(this.prefix + name)} cannot be decoded by this view`
      throw new InvalidArgumentError(`${message}: ${messageOf(cause)}`, 'UNREADABLE_VALUE', { cause })
    }
  }

  #relativeKey(key: Uint8Array): string {
    return asBuffer(key).toString().slice(this.prefix.length)
  }

  #decodeFound(entry: KeyValue | undefined): ViewEntry<Value> | undefined {
    return entry && this.#decode(entry)
  }

  /** Adds the view's prefix to the range in `options`, which must have been checked. */
  #withPrefix<Options extends ViewRange>(options: Options): Options {
    const bounds: Record<string, string> = { prefix: this.keyOf(options.prefix ?? '') }
    for (const name of ['gt', 'gte', 'lt', 'lte'] as const)
      if (options[name] !== undefined) bounds[name] = this.keyOf(options[name])
    return { ...options, ...bounds }
  }

  #scanOptions(options: ViewScanOptions): ViewScanOptions {
    return this.#withPrefix(checkOptions(optionTable.viewScan, options))
  }

  /** Like `kv.get`: resolves to the key's decoded entry, or to undefined if it is absent. */
  async get(key: string, options?: ReadOptions): Promise<ViewEntry<Value> | undefined> {
    return this.#decodeFound(await this.#kv.get(this.keyOf(key), options))
  }

  /** Like `kv.getMany`: reads several keys, and resolves to their entries in the same order. */
  async getMany(keys: readonly string[], options?: ReadOptions): Promise<(ViewEntry<Value> | undefined)[]> {
    const entries = await this.#kv.getMany(Array.isArray(keys) ? keys.map((key) => this.keyOf(key)) : keys, options)
    return entries.map((entry) => this.#decodeFound(entry))
  }

  /** Like `kv.put`: encodes the value and writes it. */
  async put(key: string, value: Value, options?: PutOptions): Promise<WriteResult> {
    return this.#kv.put(this.keyOf(key), this.encode(value), options)
  }

  /** Like `kv.delete`: deletes a key of the view. */
  async delete(key: string, options?: WriteOptions): Promise<DeleteResult> {
    return this.#kv.delete(this.keyOf(key), options)
  }

  /** Like `kv.getOrPut`. If `value` is a function, it is called to compute the value. */
  async getOrPut(
    key: string,
    value: Value | (() => Value | Promise<Value>),
    options?: FenceOptions & LifetimeOptions,
  ): Promise<ViewEntry<Value> & { readonly created: boolean }> {
    const source =
      typeof value === 'function'
        ? async () => this.encode(await (value as () => Value | Promise<Value>)())
        : this.encode(value)
    const entry = await this.#kv.getOrPut(this.keyOf(key), source, options)
    return { ...this.#decode(entry), created: entry.created }
  }

  /**
   * Like `kv.update`. `change` returns the new value, null to delete the key, or undefined to leave it unchanged.
   *
   * @example
   * await users.update('7', (user) => user && { ...user.value, visits: user.value.visits + 1 })
   */
  async update(
    key: string,
    change: (current: ViewEntry<Value> | undefined) => Value | null | undefined | Promise<Value | null | undefined>,
    options?: FenceOptions & LifetimeOptions,
  ): Promise<ViewEntry<Value> | undefined> {
    checkArgument('change', change, callback)
    const changed = async (current: KeyValue | undefined) =>
      this.#encodeChange(await change(this.#decodeFound(current)))
    return this.#decodeFound(await this.#kv.update(this.keyOf(key), changed, options))
  }

  /**
   * Like `kv.updateMany`: atomically updates several keys of one shard.
   *
   * @example
   * await kv.view<number>('{bank}/').updateMany(['ada', 'bob'], ([ada, bob]) => [ada.value - 10, bob.value + 10])
   */
  async updateMany(
    keys: readonly string[],
    change: (current: readonly (ViewEntry<Value> | undefined)[]) => ViewChanges<Value> | Promise<ViewChanges<Value>>,
    options?: FenceOptions & LifetimeOptions,
  ): Promise<(ViewEntry<Value> | undefined)[]> {
    checkArgument('keys', keys, list)
    checkArgument('change', change, callback)
    const changed = async (current: readonly (KeyValue | undefined)[]) => {
      const values = await change(current.map((entry) => this.#decodeFound(entry)))
      checkArgument('the result of change', values, list)
      return values.map((value) => this.#encodeChange(value))
    }
    const own = keys.map((key) => this.keyOf(key))
    return (await this.#kv.updateMany(own, changed, options)).map((entry) => this.#decodeFound(entry))
  }

  #encodeChange(value: Value | null | undefined): Uint8Array | null | undefined {
    return value == null ? (value as null | undefined) : this.encode(value)
  }

  /** Like `kv.batch`: atomically writes several keys of one shard. */
  async batch(
    operations: readonly ViewOperation<Value>[],
    options?: FenceOptions & LifetimeOptions,
  ): ReturnType<KV['batch']> {
    checkArgument('operations', operations, list)
    const own = operations.map((operation): BatchOperation => {
      checkArgument('operation', operation, record)
      const { put, delete: deleted, value, ttlMs, lease } = operation as Partial<ViewPut<Value> & { delete: string }>
      if (put !== undefined)
        return { ...operation, put: this.keyOf(put), value: this.encode(value as Value), ttlMs, lease }
      // The store reports an operation that is neither a put nor a delete.
      return deleted === undefined ? (operation as BatchOperation) : { ...operation, delete: this.keyOf(deleted) }
    })
    return this.#kv.batch(own, options)
  }

  /**
   * Like `kv.increment`, for a view whose values are integers. JSON encodes an integer in the same way as the store.
   */
  async increment(
    key: string,
    by?: number | bigint,
    options?: PutOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    return this.#kv.increment(this.keyOf(key), by, options)
  }

  /** Like `kv.touch`: replaces a key's expiry, and resolves to whether the key existed. */
  async touch(key: string, options?: FenceOptions & LifetimeOptions): Promise<boolean> {
    return this.#kv.touch(this.keyOf(key), options)
  }

  /** Like `kv.ttlMs`: resolves to a key's remaining time to live in milliseconds. */
  async ttlMs(key: string, options?: ReadOptions): Promise<number | undefined> {
    return this.#kv.ttlMs(this.keyOf(key), options)
  }

  /** Like `kv.scan`: iterates over the decoded entries of the view, or of a range within it. */
  async *scan(options: ViewScanOptions = {}): AsyncGenerator<ViewEntry<Value>, void, void> {
    for await (const entry of this.#kv.scan(this.#scanOptions(options))) yield this.#decode(entry)
  }

  /** Like `kv.keys`: iterates over the keys, without the view's prefix. */
  async *keys(options: ViewScanOptions = {}): AsyncGenerator<string, void, void> {
    for await (const key of this.#kv.keys(this.#scanOptions(options))) yield this.#relativeKey(key)
  }

  /** Like `kv.values`: iterates over the decoded values. */
  async *values(options: ViewScanOptions = {}): AsyncGenerator<Value, void, void> {
    for await (const { value } of this.scan(options)) yield value
  }

  /** Like `kv.count`: counts the keys of the view, or of a range within it. */
  async count(options: ViewScanOptions = {}): Promise<number> {
    return this.#kv.count(this.#scanOptions(options))
  }

  /** Deletes all keys of the view, or of a range within it, and resolves to the number deleted. It is not atomic. */
  async clear(options: ViewClearOptions = {}): Promise<number> {
    const range = this.#withPrefix(checkOptions(optionTable.clear, options))
    // Undefined counts as omitted elsewhere, but here it would turn a mistake into deleting the whole view.
    for (const name of ['key', 'keys'])
      if (name in options)
        throw new InvalidArgumentError(`\`${name}\` is not an option of clear(): use \`delete\` or \`batch\``)
    return this.#kv.clear(range)
  }

  /** Like `kv.watch`: watches the whole view, one key, or a range within the view. */
  watch(watchOptions: ViewWatchOptions = {}): ViewWatch<Value> {
    const { key, ...options } = checkOptions(optionTable.watch, watchOptions)
    const watch = this.#kv.watch(key === undefined ? this.#withPrefix(options) : { ...options, key: this.keyOf(key) })
    const events = () => this.#eventsOf(watch)
    return {
      ready: watch.ready,
      get cursor() {
        return watch.cursor
      },
      close: () => watch.close(),
      [Symbol.asyncIterator]: events,
      [Symbol.asyncDispose]: () => watch.close(),
    }
  }

  async *#eventsOf(watch: Watch): AsyncGenerator<ViewEvent<Value>, void, void> {
    for await (const event of watch) {
      if (event.type === 'bookmark') yield event
      else if (event.type === 'delete') yield { ...event, key: this.#relativeKey(event.key) }
      else yield { ...this.#decode(event), type: 'put', isLast: event.isLast }
    }
  }
}
