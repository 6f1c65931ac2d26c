/**
 * View: the keys with a prefix as texts, and their values as what they stand for.
 *
 * Invariant: every call is the one of the store that has its name, with the same promises; a view only translates.
 */
import { asBuffer, toBytes } from '../../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { callback, codec, list, record, text } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions, optionTable } from '../../base/options/options.js'
import type { ClearOptions, ExtendedKV } from './extended-kv.js'
import type {
  BatchOperation,
  DeleteResult,
  FenceOptions,
  KeyValue,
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

/** How values of a kind become bytes and come back. What `decode` throws is the cause of `UNREADABLE_VALUE`. */
export interface ValueCodec<Value> {
  encode(value: Value): ValueLike
  decode(bytes: Uint8Array): Value
}

/** A key of a view, without the view's prefix, with what was last written to it. */
export interface ViewEntry<Value> {
  readonly key: string
  readonly value: Value
  readonly version: number
  readonly revision: number
}

/** The bounds are keys of the view. */
export interface ViewRange {
  readonly prefix?: string | undefined
  readonly gt?: string | undefined
  readonly gte?: string | undefined
  readonly lt?: string | undefined
  readonly lte?: string | undefined
}

export type ViewScanOptions = Omit<ScanOptions, keyof ViewRange | 'keysOnly'> & ViewRange
export type ViewClearOptions = Omit<ClearOptions, keyof ViewRange> & ViewRange
export type ViewWatchOptions = Omit<WatchOptions, keyof ViewRange | 'key'> & ViewRange & { readonly key?: string }

export type ViewEvent<Value> =
  | (ViewEntry<Value> & { readonly type: 'put'; readonly isLast: boolean })
  | (Omit<WatchDelete, 'key'> & { readonly key: string })
  | WatchBookmark

/** An operation of a view's `batch`. */
export type ViewOperation<Value> =
  | ({ readonly put: string; readonly value: Value } & LifetimeOptions)
  | { readonly delete: string }

/** What `updateMany` of a view is to write, for each key: null deletes it, undefined leaves it as it is. */
export type ViewChanges<Value> = readonly (Value | null | undefined)[]

/** A `Watch` whose events have the keys and values of a view. */
export type ViewWatch<Value> = Omit<Watch, typeof Symbol.asyncIterator> & AsyncIterable<ViewEvent<Value>>

const json: ValueCodec<unknown> = {
  encode(value) {
    const encoded = JSON.stringify(value) as string | undefined
    if (encoded === undefined) throw new TypeError(`JSON has no ${typeof value}`)
    return encoded
  },
  decode: (bytes) => JSON.parse(asBuffer(bytes).toString()),
}

const plainText: ValueCodec<string> = {
  encode(value) {
    if (typeof value !== 'string') throw new TypeError(`it is no text but of type ${typeof value}`)
    return value
  },
  decode: (bytes) => asBuffer(bytes).toString(),
}

/**
 * Made by `kv.view()`. Keys are texts of any form: for one of several parts write `${customer}/${order}`, and
 * `encodeURIComponent` around a part that may have a slash in it. With a tag in the prefix (`'{order 7}/'`) all keys of
 * a view are in one shard.
 *
 * A value that the view cannot write is refused with InvalidArgumentError `INVALID_ARGUMENT`, one that it finds and
 * cannot read with `UNREADABLE_VALUE`.
 */
export class View<Value> {
  readonly prefix: string
  readonly #kv: ExtendedKV
  readonly #values: ValueCodec<Value>

  /** @internal */
  constructor(kv: ExtendedKV, prefix: string, values: 'json' | 'text' | ValueCodec<Value> = 'json') {
    checkArgument('prefix', prefix, text)
    checkArgument('values', values, codec)
    this.#kv = kv
    this.prefix = prefix
    this.#values = (values === 'json' ? json : values === 'text' ? plainText : values) as ValueCodec<Value>
  }

  /** The store's key for a key of this view: for transactions, fences and leases. */
  keyOf(key: string): string {
    checkArgument('key', key, text)
    return this.prefix + key
  }

  /**
   * The bytes of a value, for transactions.
   *
   * @example
   * await kv.batch([{ put: orders.keyOf('7'), value: orders.encode(order) }, { delete: drafts.keyOf('7') }])
   */
  encode(value: Value): Uint8Array {
    try {
      return toBytes(this.#values.encode(value))
    } catch (cause) {
      throw new InvalidArgumentError(`The value cannot be written: ${messageOf(cause)}`, 'INVALID_ARGUMENT', { cause })
    }
  }

  /** An entry of the store as one of this view: what a transaction has found, for example. */
  decode({ key, value, version, revision }: KeyValue): ViewEntry<Value> {
    const name = this.#nameOf(key)
    try {
      return { key: name, value: this.#values.decode(value), version, revision }
    } catch (cause) {
      const what = `The value of ${JSON.stringify(this.prefix + name)} is not what this view has`
      throw new InvalidArgumentError(`${what}: ${messageOf(cause)}`, 'UNREADABLE_VALUE', { cause })
    }
  }

  #nameOf(key: Uint8Array): string {
    return asBuffer(key).toString().slice(this.prefix.length)
  }

  #decodeFound(entry: KeyValue | undefined): ViewEntry<Value> | undefined {
    return entry && this.decode(entry)
  }

  /** Options of the store from those of the view. */
  #within<Options extends ViewRange>(options: Options): Options {
    checkArgument('options', options, record)
    const bounds: Record<string, string> = { prefix: this.keyOf(options.prefix ?? '') }
    for (const name of ['gt', 'gte', 'lt', 'lte'] as const)
      if (options[name] !== undefined) bounds[name] = this.keyOf(options[name])
    return { ...options, ...bounds }
  }

  async get(key: string, options?: ReadOptions): Promise<ViewEntry<Value> | undefined> {
    return this.#decodeFound(await this.#kv.get(this.keyOf(key), options))
  }

  async getMany(keys: readonly string[], options?: ReadOptions): Promise<(ViewEntry<Value> | undefined)[]> {
    const entries = await this.#kv.getMany(Array.isArray(keys) ? keys.map((key) => this.keyOf(key)) : keys, options)
    return entries.map((entry) => this.#decodeFound(entry))
  }

  async put(key: string, value: Value, options?: PutOptions): Promise<WriteResult> {
    return this.#kv.put(this.keyOf(key), this.encode(value), options)
  }

  async delete(key: string, options?: WriteOptions): Promise<DeleteResult> {
    return this.#kv.delete(this.keyOf(key), options)
  }

  /** As `kv.getOrPut`; a function as `value` is called for the value. */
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
    return { ...this.decode(entry), created: entry.created }
  }

  /**
   * As `kv.update`: null deletes the key, undefined leaves it as it is.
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
   * As `kv.updateMany`: keys of one shard, all or none.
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
      checkArgument('what change gives', values, list)
      return values.map((value) => this.#encodeChange(value))
    }
    const own = keys.map((key) => this.keyOf(key))
    return (await this.#kv.updateMany(own, changed, options)).map((entry) => this.#decodeFound(entry))
  }

  #encodeChange(value: Value | null | undefined): Uint8Array | null | undefined {
    return value == null ? (value as null | undefined) : this.encode(value)
  }

  /** As `kv.batch`: keys of one shard, all or none. */
  async batch(operations: readonly ViewOperation<Value>[], options?: FenceOptions): ReturnType<ExtendedKV['batch']> {
    checkArgument('operations', operations, list)
    const own = operations.map((operation): BatchOperation => {
      checkArgument('operation', operation, record)
      return 'put' in operation
        ? { ...operation, put: this.keyOf(operation.put), value: this.encode(operation.value) }
        : { ...operation, delete: this.keyOf(operation.delete) }
    })
    return this.#kv.batch(own, options)
  }

  /** As `kv.increment`, where the values are whole numbers: JSON writes them as the store does. */
  async increment(
    key: string,
    by?: number | bigint,
    options?: PutOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    return this.#kv.increment(this.keyOf(key), by, options)
  }

  async touch(key: string, options?: FenceOptions & LifetimeOptions): Promise<boolean> {
    return this.#kv.touch(this.keyOf(key), options)
  }

  async ttlMs(key: string, options?: ReadOptions): Promise<number | undefined> {
    return this.#kv.ttlMs(this.keyOf(key), options)
  }

  async *scan(options: ViewScanOptions = {}): AsyncGenerator<ViewEntry<Value>, void, void> {
    for await (const entry of this.#kv.scan({ ...this.#within(options), keysOnly: false })) yield this.decode(entry)
  }

  async *keys(options: ViewScanOptions = {}): AsyncGenerator<string, void, void> {
    for await (const key of this.#kv.keys(this.#within(options))) yield this.#nameOf(key)
  }

  async *values(options: ViewScanOptions = {}): AsyncGenerator<Value, void, void> {
    for await (const { value } of this.scan(options)) yield value
  }

  async count(options: ViewScanOptions = {}): Promise<number> {
    return this.#kv.count(this.#within(options))
  }

  /** Deletes all keys of the view, or of a range in it. */
  async clear(options: ViewClearOptions = {}): Promise<number> {
    const range = this.#within(options)
    // `watch` takes it as a bound. Passed over here, it would cost the whole view.
    if ('key' in range) throw new InvalidArgumentError('`clear` has no option `key`: one key goes by `delete`')
    return this.#kv.clear(range)
  }

  /** As `kv.watch`: of the whole view, a key, or a range in it. */
  watch(given: ViewWatchOptions = {}): ViewWatch<Value> {
    const { key, ...options } = checkOptions(optionTable.watch, given)
    const watch = this.#kv.watch(key === undefined ? this.#within(options) : { ...options, key: this.keyOf(key) })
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
      else if (event.type === 'delete') yield { ...event, key: this.#nameOf(event.key) }
      else yield { ...this.decode(event), type: 'put', isLast: event.isLast }
    }
  }
}
