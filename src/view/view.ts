/**
 * View gives typed access to the keys with a prefix: keys are strings or arrays of parts, and values pass through a
 * codec.
 *
 * Invariants:
 * 1. A view without indexes only translates keys and values. Every call that the store has too delegates to that call,
 *    and has the same guarantees and cost.
 * 2. A view with indexes sends every write through `IndexedWrites`.
 * 3. A view is immutable. Declaring something returns a new view.
 */

import { isDeepStrictEqual } from 'node:util'
import { isBytes } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { callback, list, record, string, waitShape } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, takeOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import { BatchSize } from '../kv/calls/kv-arguments.js'
import { stepOptions, withCopiedFence } from '../kv/calls/kv-conveniences.js'
import { checkRangeOptions } from '../kv/calls/ranges.js'
import { changedInPlaceError } from '../kv/calls/update-rules.js'
import type { ClearOptions, ExtendedKV } from '../kv/extended-kv.js'
import type {
  BatchOperation,
  DeleteResult,
  FenceOptions,
  KeyLike,
  KeyValue,
  KV,
  LifetimeOptions,
  PutOptions,
  ReadOptions,
  UpdateOptions,
  WaitOptions,
  WatchOptions,
  WriteOptions,
  WriteResult,
} from '../kv/kv.js'
import { range as kvRange, kvShapes } from '../kv/option-shapes.js'
import type { Snapshot } from '../kv/snapshot.js'
import { OpenSnapshot } from '../kv/snapshots/open-snapshot.js'
import type { Transaction, TransactionOptions } from '../kv/transaction.js'
import { BufferedTransaction } from '../kv/transactions/buffered-transaction.js'
import { type ViewDeclaration, viewDeclaration } from './declaration.js'
import { Follower, type FollowSource } from './follow.js'
import { type CodecName, type StoreBounds, ViewFormat } from './format.js'
import { buildIndexes } from './indexes/index-build.js'
import { lookupsOf } from './indexes/index-lookup.js'
import { type IndexDeclaration, IndexSet } from './indexes/index-set.js'
import { IndexedWrites, type ViewWrites } from './indexes/indexed-writes.js'
import { dropIndexes } from './indexes/stored-indexes.js'
import { openMirror } from './mirror/mirror.js'
import type { Mirror, MirrorOptions } from './mirror/types.js'
import { checkViewBounds, laterBoundsCheck, type Probe, probeOf, RangeReads, snapshotProbeOf } from './range-reads.js'
import { SchemaCodec, type UpdateCheck, validatorOf } from './schema-codec.js'
import { dropTotals, dropTotalsWithin, totalsRootOf } from './stored-totals.js'
import { AttemptView } from './transaction-view.js'
import type {
  BuildIndexesOptions,
  FollowOptions,
  KeyPart,
  KeyParts,
  Page,
  PageOptions,
  SchemaOptions,
  StandardSchema,
  TransactionView,
  UnreadableOptions,
  ValueCodec,
  ViewChanges,
  ViewClearOptions,
  ViewEntry,
  ViewFollower,
  ViewIndexes,
  ViewOperation,
  ViewRange,
  ViewScanOptions,
  ViewWatch,
  ViewWatchOptions,
} from './types.js'
import { decodedWatch } from './view-watch.js'

export type * from './mirror/types.js'
export type * from './types.js'

type ViewPut<Value, Key> = { readonly put: Key; readonly value: Value }

const readCalls = ['get', 'getMany', 'ttlMs', 'scan', 'keys', 'values', 'count', 'page'] as const

/** The reading calls and the indexes of a view, at the time of a snapshot. */
export type SnapshotView<Value, Key = string, Indexes = unknown> = Pick<
  View<Value, Key, Indexes>,
  'indexes' | 'get' | 'getMany' | 'ttlMs' | 'scan' | 'keys' | 'values' | 'count' | 'page'
>

/**
 * A typed view of the keys with a prefix, created by `kv.view()`.
 *
 * Keys are arbitrary strings, or arrays of parts after `withKeyParts`. If the prefix contains a tag (`'{order 7}/'`),
 * all keys of the view are in one shard.
 *
 * A value that cannot be encoded is rejected with InvalidArgumentError `INVALID_ARGUMENT`. A stored value that cannot
 * be decoded is reported as InvalidArgumentError `UNREADABLE_VALUE`. `Input`, the type of written values, differs from
 * `Value` only if a schema has defaults or conversions.
 *
 * If the view declares indexes, each write is a transaction that also updates them. It can then reject with
 * UniqueIndexError, with UnavailableError `INDEX_NOT_READY` if it needs a unique index that is not built, and with the
 * errors of `kv.transaction()`. A process's concurrent `put`, `delete`, `increment` and `batch` calls for one key keep
 * their order. A put through any view rejects with RefusedError `INDEX_MISMATCH` if the store has an index for its key
 * that the view does not declare. So does a delete through a view that declares other indexes.
 */
export class View<Value, Key = string, Indexes = unknown, Input = Value> {
  /** The prefix that all keys of the view have in the store. */
  readonly prefix: string
  /**
   * The declared indexes, by name.
   *
   * @example
   * const user = await users.indexes.email.get('ada@example.org')
   */
  readonly indexes: ViewIndexes<ViewEntry<Value, Key>, Indexes>
  readonly #kv: ExtendedKV
  readonly #format: ViewFormat<Value, Key>
  readonly #set: IndexSet | undefined
  readonly #writes: ViewWrites
  readonly #probe: Probe
  readonly #ranges: RangeReads<Value, Key>

  /** @internal */
  constructor(
    kv: ExtendedKV,
    prefix: string,
    values: CodecName | ValueCodec<Value> = 'json',
    hasParts = false,
    declared: readonly IndexDeclaration[] = [],
    probe = probeOf(kv),
  ) {
    this.#kv = kv
    this.#format = new ViewFormat(prefix, values, hasParts)
    this.#set = declared.length === 0 ? undefined : new IndexSet(kv, this.#format, declared)
    this.#writes = this.#set === undefined ? kv : new IndexedWrites(this.#set)
    this.#probe = probe
    this.#ranges = new RangeReads(kv, probe, this.#format)
    this.prefix = prefix
    this.indexes = lookupsOf(this.#set) as typeof this.indexes
  }

  /** @internal */
  get [viewDeclaration](): ViewDeclaration {
    return {
      kv: this.#kv,
      format: this.#format,
      indexes: this.#set?.declared ?? [],
      boundsCheck: (range, use) => laterBoundsCheck(this.#probe, this.#format, range, use),
    }
  }

  /**
   * Returns a view of the same prefix whose keys are arrays of parts. They sort by the value of each part in turn.
   * Parts never form a tag, even if they contain braces. Do not mix such keys with string keys under one prefix.
   *
   * @example
   * const orders = kv.view<{ total: number }>('orders/').withKeyParts<[user: string, placed: Date, number: number]>()
   * await orders.put(['ada', new Date(), 42], { total: 30 })
   */
  withKeyParts<Parts extends KeyParts>(): View<Value, Readonly<Parts>, Indexes, Input> {
    return new View(this.#kv, this.prefix, this.#format.values, true, this.#set?.declared)
  }

  /**
   * Returns a view whose values have the type of a Standard Schema (zod, Valibot, ArkType), which must be synchronous.
   * A write that does not match it rejects with InvalidArgumentError `INVALID_VALUE`, and a read with
   * `UNREADABLE_VALUE`. It replaces an earlier schema. Declare it before the indexes, so that they get its type.
   *
   * Only the schema's output is stored, and every read runs the schema again. A write is refused if that would change
   * the value, so put a conversion such as hashing into `withInput`.
   *
   * An update keeps the stored fields that the schema strips if it passes on the object that it has read, as in
   * `{ ...value, name }`. It is refused if it would drop one: with a new object, or within an array. An update is a call
   * of `update` or `updateMany`, or a `put` in a transaction that has read the key or scanned a view. A `put` with
   * `ifVersion` or `ifRevision` costs one more read, and is refused whenever the stored value has such a field.
   *
   * @example
   * import { z } from 'zod'
   *
   * const User = z.looseObject({ name: z.string(), roles: z.array(z.string()) })
   * const users = kv.view('users/').withSchema(User, { upgrade: (stored) => ({ roles: [], ...stored }) })
   * await users.put('ada', { name: 'Ada', roles: ['admin'] })
   */
  withSchema<Written, Read>(
    schema: StandardSchema<Written, Read>,
    options?: SchemaOptions,
  ): View<Read, Key, Indexes, Written> {
    const { upgrade } = checkOptions(kvShapes.withSchema, options)
    const { values } = this.#format
    if (this.#format.convertsInput)
      throw new InvalidArgumentError('A new schema would remove the conversion: call `withSchema` before `withInput`')
    return this.#withCodec<Read, Written>(new SchemaCodec(values, { schema, upgrade }))
  }

  /**
   * Returns a view whose writes first pass through a synchronous Standard Schema, which converts them once. Only its
   * output is stored, and reads do not run it. Write a value that you have read through the original view: this one
   * refuses an update that would convert a field again, with InvalidArgumentError `INVALID_VALUE`.
   *
   * Throws InvalidArgumentError unless `withSchema` has declared the stored values. It replaces an earlier conversion.
   *
   * @example
   * import { z } from 'zod'
   *
   * const prices = kv.view('prices/').withSchema(z.int())
   * await prices.withInput(z.number().transform((euros) => Math.round(euros * 100))).put('tea', 19.99)
   * console.log((await prices.get('tea'))?.value) // 1999
   */
  withInput<Written>(schema: StandardSchema<Written, unknown>): View<Value, Key, Indexes, Written> {
    const convertInput = validatorOf(schema)
    const { values } = this.#format
    if (!(values instanceof SchemaCodec))
      throw new InvalidArgumentError(
        'The view has no schema for its stored values: call `withSchema` before `withInput`',
      )
    return this.#withCodec<Value, Written>(new SchemaCodec(values, { ...values.declaration, convertInput }))
  }

  #withCodec<Read, Written>(codec: ValueCodec<Read>): View<Read, Key, Indexes, Written> {
    return new View(this.#kv, this.prefix, codec, this.#format.hasParts, this.#set?.declared)
  }

  /**
   * Returns a view that also maintains a secondary index. `indexKeyOf` receives a value as it would be read back, and
   * its key if it declares a second parameter without a default. It returns the index key: one part, an array of parts,
   * or undefined or null to leave the value out. It must be synchronous, and depend only on its arguments. If you change
   * what it returns, give the index a new name.
   *
   * A write calls the function twice, and rejects with InvalidArgumentError if it throws, or if its results are invalid
   * or differ. The index key, together with the view's prefix and, for a secondary index, the value's key, must fit in
   * a key of the store.
   *
   * If the view already has data, call `buildIndexes`. Throws InvalidArgumentError if the name is empty or taken, or if
   * the view's prefix overlaps `quorate/index/`.
   *
   * @example
   * const users = kv.view<{ city: string; age: number }>('users/').withIndex('city', (user) => [user.city, user.age])
   * await users.buildIndexes()
   * const adults = await users.indexes.city.count({ prefix: ['London'], gte: ['London', 18] })
   */
  withIndex<Name extends string, IndexKey extends KeyPart | KeyParts>(
    name: Name,
    indexKeyOf: (value: Value, key: Key) => IndexKey | null | undefined,
  ): View<Value, Key, Indexes & Record<Name, { readonly secondary: IndexKey }>, Input> {
    return this.#withIndex({ name, isUnique: false, indexKeyOf })
  }

  /**
   * Like `withIndex`, but a write that would give two keys the same index key rejects with UniqueIndexError. On a view
   * that already has data, a write that takes a new index key rejects with UnavailableError `INDEX_NOT_READY` until
   * `buildIndexes` has resolved.
   *
   * @example
   * const users = kv.view<{ email: string }>('users/').withUniqueIndex('email', (user) => user.email.toLowerCase())
   * await users.buildIndexes()
   * const user = await users.indexes.email.get('ada@example.org')
   */
  withUniqueIndex<Name extends string, IndexKey extends KeyPart | KeyParts>(
    name: Name,
    indexKeyOf: (value: Value, key: Key) => IndexKey | null | undefined,
  ): View<Value, Key, Indexes & Record<Name, { readonly unique: IndexKey }>, Input> {
    return this.#withIndex({ name, isUnique: true, indexKeyOf })
  }

  /**
   * Like `withIndex`, but `indexKeysOf` returns an array or a set of index keys, and the value is listed once under
   * each. A range that covers several of them returns the value several times.
   *
   * @example
   * const bookings = kv.view<{ guests: string[] }>('bookings/').withMultiIndex('guest', (booking) => booking.guests)
   * await bookings.put('7', { guests: ['ada', 'bob'] })
   * console.log(await bookings.indexes.guest.count({ prefix: 'bob' })) // 1
   */
  withMultiIndex<Name extends string, IndexKey extends KeyPart | KeyParts>(
    name: Name,
    indexKeysOf: (value: Value, key: Key) => readonly IndexKey[] | ReadonlySet<IndexKey> | null | undefined,
  ): View<Value, Key, Indexes & Record<Name, { readonly secondary: IndexKey }>, Input> {
    return this.#withIndex({ name, isUnique: false, isMulti: true, indexKeyOf: indexKeysOf })
  }

  /**
   * Like `withMultiIndex`, but each index key belongs to at most one key, as with `withUniqueIndex`.
   *
   * @example
   * const tickets = kv.view<{ seats: string[] }>('tickets/').withUniqueMultiIndex('seat', (ticket) => ticket.seats)
   * await tickets.put('7', { seats: ['12A', '12B'] })
   * console.log((await tickets.indexes.seat.get('12B'))?.key) // 7
   */
  withUniqueMultiIndex<Name extends string, IndexKey extends KeyPart | KeyParts>(
    name: Name,
    indexKeysOf: (value: Value, key: Key) => readonly IndexKey[] | ReadonlySet<IndexKey> | null | undefined,
  ): View<Value, Key, Indexes & Record<Name, { readonly unique: IndexKey }>, Input> {
    return this.#withIndex({ name, isUnique: true, isMulti: true, indexKeyOf: indexKeysOf })
  }

  #withIndex<Declared>(index: IndexDeclaration): View<Value, Key, Declared, Input> {
    const { values, hasParts } = this.#format
    return new View(this.#kv, this.prefix, values, hasParts, [...(this.#set?.declared ?? []), index])
  }

  /**
   * Builds the declared indexes that are not ready, and checks every value if the text of a function has changed.
   * Otherwise it costs one read. It can be repeated after a failure, and several processes can call it at once. While it
   * runs and once it has succeeded, puts that do not maintain these indexes are refused. If it fails, they are accepted
   * again.
   *
   * @throws UniqueIndexError if the data violates a unique index.
   * @throws InvalidArgumentError if a value cannot be indexed.
   * @throws RefusedError `INDEX_MISMATCH` if the store has a built index that the view does not declare, or if a function
   * returns other index keys than the one with which its index was built.
   * @throws UnavailableError `INDEX_NOT_READY` if an index is dropped in the meantime.
   * @throws OutcomeUnknownError if it is aborted or times out during a write. Call it again.
   *
   * @example
   * await users.buildIndexes()
   */
  async buildIndexes(rawOptions?: BuildIndexesOptions): Promise<void> {
    const options = checkOptions(kvShapes.buildIndexes, rawOptions)
    if (this.#set === undefined)
      throw new InvalidArgumentError(
        'The view declares no index: call `buildIndexes` on the view that `withIndex` or `withUniqueIndex` returns',
      )
    return buildIndexes(this.#set, options)
  }

  /**
   * Deletes an index from the store, and resolves to whether it existed. The view need not declare it. Writes go on,
   * and lookups in it reject with UnavailableError `INDEX_NOT_READY`. After a failure, call it again. `timeoutMs`
   * applies to each step separately.
   *
   * @example
   * await users.dropIndex('city')
   */
  async dropIndex(name: string, options?: WaitOptions): Promise<boolean> {
    checkArgument('name', name, string)
    const set = this.#set ?? new IndexSet(this.#kv, this.#format, [])
    return dropIndexes(this.#kv, set.root, (record) => record.name === name, checkOptions(waitShape, options))
  }

  /**
   * Deletes the view's totals of this name from the store, and resolves to whether they existed. Their open objects then
   * reject with RefusedError `TOTALS_DROPPED`. After a failure, call it again. `timeoutMs` applies to each step
   * separately.
   *
   * @example
   * await users.dropTotals('cities')
   */
  async dropTotals(name: string, options?: WaitOptions): Promise<boolean> {
    checkArgument('name', name, string)
    return dropTotals(this.#kv, totalsRootOf(this.#format.encodedPrefix, name), checkOptions(waitShape, options))
  }

  /**
   * Like `kv.transaction`. `run` receives this view within the transaction, and the transaction itself for other keys.
   *
   * @example
   * await kv.view<number>('accounts/').transaction(async (accounts) => {
   *   if ((await accounts.increment('ada', -10)).value < 0n) throw new Error('Insufficient funds')
   *   await accounts.increment('bob', 10)
   * })
   */
  async transaction<Result>(
    run: (view: TransactionView<Value, Key, Indexes, Input>, tx: Transaction) => Result | PromiseLike<Result>,
    options?: TransactionOptions,
  ): Promise<Result> {
    checkArgument('run', run, callback)
    return this.#kv.transaction((tx) => run(this.within(tx), tx), options)
  }

  /**
   * Returns this view within a transaction, as `tx.view(view)` does. Throws InvalidArgumentError if the transaction
   * belongs to another store.
   *
   * @example
   * await kv.transaction((tx) => users.within(tx).delete('bob'))
   */
  within(transaction: Transaction): TransactionView<Value, Key, Indexes, Input> {
    return new AttemptView(BufferedTransaction.of(transaction, this.#kv), this.#format, this.#set)
  }

  /**
   * Returns this view at the time of a snapshot, as `snapshot.view(view)` does. Throws InvalidArgumentError if the
   * snapshot belongs to another store.
   *
   * @example
   * await using snapshot = await kv.snapshot()
   * const { entries } = await users.at(snapshot).page({ limit: 10 })
   */
  at(snapshot: Snapshot): SnapshotView<Value, Key, Indexes> {
    OpenSnapshot.check(snapshot, this.#kv)
    const { values, hasParts } = this.#format
    const probe = snapshotProbeOf(snapshot, this.#probe)
    // The reading calls of a view need only those of its store.
    const view = new View(snapshot as unknown as ExtendedKV, this.prefix, values, hasParts, this.#set?.declared, probe)
    return Object.fromEntries([['indexes', view.indexes], ...readCalls.map((name) => [name, view[name].bind(view)])])
  }

  /**
   * Returns the full store key for a key of this view, for use in `txn`, fences and leases. If the view has indexes, a put
   * that names this key directly rejects with RefusedError `INDEX_MISMATCH`.
   */
  keyOf(key: Key): Key extends string ? string : Uint8Array {
    return this.#format.keyOf(key) as Key extends string ? string : Uint8Array
  }

  /**
   * Encodes a value as the view would store it, for use in `txn` and `batch` of the store.
   *
   * @example
   * const orders = kv.view<{ total: number }>('{shop}/orders/')
   * await kv.batch([{ put: orders.keyOf('7'), value: orders.encode({ total: 30 }) }, { delete: '{shop}/drafts/7' }])
   */
  encode(value: Input): Uint8Array {
    return this.#format.encode(value)
  }

  /** Converts an entry of the store, such as the result of a get in `txn`, to an entry of this view. */
  decode(entry: KeyValue): ViewEntry<Value, Key> {
    if (!isBytes(entry?.key) || !isBytes(entry.value))
      throw new InvalidArgumentError(`Expected an entry of the store, got ${describe(entry)}`)
    return this.#format.decode(entry)
  }

  #scanOptions(options?: ViewScanOptions<Key>): ViewScanOptions<Key> {
    return checkOptions(this.#format.hasParts ? kvShapes.partsScan : kvShapes.viewScan, options)
  }

  /** Like `kv.get`: resolves to the key's decoded entry, or to undefined if it is absent. */
  async get(key: Key, options?: ReadOptions): Promise<ViewEntry<Value, Key> | undefined> {
    return this.#format.decodeFound(await this.#kv.get(this.#format.keyOf(key), options))
  }

  /** Like `kv.getMany`: reads several keys at one point in time, and resolves to their entries in the same order. */
  async getMany(keys: readonly Key[], options?: ReadOptions): Promise<(ViewEntry<Value, Key> | undefined)[]> {
    const entries = await this.#kv.getMany(this.#format.keysOf(keys), options)
    return entries.map((entry) => this.#format.decodeFound(entry))
  }

  /** Like `kv.put`: encodes the value and writes it. */
  async put(key: Key, value: Input, options?: PutOptions): Promise<WriteResult> {
    const own = this.#format.keyOf(key)
    const { bytes, checkUpdate } = this.#format.prepare(value)
    // A condition on the current value shows that the caller has read it.
    if (checkUpdate && (options?.ifRevision || options?.ifVersion))
      return this.#putChecked(own, bytes, checkUpdate, checkOptions(kvShapes.put, options))
    return this.#writes.put(own, bytes, options)
  }

  async #putChecked(key: KeyLike, bytes: Uint8Array, check: UpdateCheck, options: PutOptions): Promise<WriteResult> {
    const next = stepOptions({ runtime: this.#kv.context.runtime }, withCopiedFence({ ...options }))
    const { signal, timeoutMs, ifVersion, ifRevision } = next()
    const current = await this.#kv.get(key, { signal, timeoutMs })
    if (current?.version === ifVersion || current?.revision === ifRevision) check(current?.value)
    return this.#writes.put(key, bytes, next())
  }

  /** Like `kv.delete`: deletes a key of the view. */
  async delete(key: Key, options?: WriteOptions): Promise<DeleteResult> {
    return this.#writes.delete(this.#format.keyOf(key), options)
  }

  /** Like `kv.getOrPut`. If `value` is a function, it is called to compute the value. */
  async getOrPut(
    key: Key,
    value: Input | (() => Input | Promise<Input>),
    options?: FenceOptions & LifetimeOptions,
  ): Promise<ViewEntry<Value, Key> & { readonly created: boolean }> {
    const source =
      typeof value === 'function'
        ? async () => this.encode(await (value as () => Input | Promise<Input>)())
        : this.encode(value)
    const entry = await this.#writes.getOrPut(this.#format.keyOf(key), source, options)
    return { ...this.#format.decode(entry), created: entry.created }
  }

  /**
   * Like `kv.update`. `change` returns the new value, null to delete the key, or undefined to leave it unchanged.
   *
   * @example
   * await users.update('ada', (user) => user && { ...user.value, age: user.value.age + 1 })
   */
  async update(
    key: Key,
    change: (
      current: ViewEntry<Value, Key> | undefined,
    ) => Input | null | undefined | Promise<Input | null | undefined>,
    options?: UpdateOptions,
  ): Promise<ViewEntry<Value, Key> | undefined> {
    checkArgument('change', change, callback)
    const changed = async (current: KeyValue | undefined) => {
      const given = this.#decodeForUpdate(current)
      return this.#encodeChange(await change(given), current, given)
    }
    return this.#format.decodeFound(await this.#writes.update(this.#format.keyOf(key), changed, options))
  }

  /**
   * Like `kv.updateMany`: atomically updates several keys of one shard.
   *
   * @example
   * const balances = kv.view<number>('{bank}/')
   * await balances.updateMany(['ada', 'bob'], ([ada, bob]) => [(ada?.value ?? 0) - 10, (bob?.value ?? 0) + 10])
   */
  async updateMany(
    keys: readonly Key[],
    change: (
      current: readonly (ViewEntry<Value, Key> | undefined)[],
    ) => ViewChanges<Input> | Promise<ViewChanges<Input>>,
    options?: UpdateOptions,
  ): Promise<(ViewEntry<Value, Key> | undefined)[]> {
    checkArgument('keys', keys, list)
    checkArgument('change', change, callback)
    const changed = async (current: readonly (KeyValue | undefined)[]) => {
      const given = current.map((entry) => this.#decodeForUpdate(entry))
      const values = await change([...given])
      checkArgument('the result of change', values, list)
      const size = BatchSize.for(this.#kv, values.length)
      return Array.from(values, (value, at) => size.add(this.#encodeChange(value, current[at], given[at])))
    }
    const keySize = BatchSize.for(this.#kv, keys.length)
    const own = keys.map((key) => keySize.add(this.#format.keyOf(key)))
    return (await this.#writes.updateMany(own, changed, options)).map((entry) => this.#format.decodeFound(entry))
  }

  /** The entry is its own scope, because each run of an update's function gets a new one. */
  #decodeForUpdate(current: KeyValue | undefined): ViewEntry<Value, Key> | undefined {
    return this.#format.decodeFound(current, current)
  }

  #encodeChange(
    value: Input | null | undefined,
    current: KeyValue | undefined,
    given: ViewEntry<Value, Key> | undefined,
  ): Uint8Array | null | undefined {
    // An arrow function such as `(entry) => entry.value.count++` returns a number by accident.
    const isNoObject = value !== null && typeof value !== 'object' && typeof given?.value === 'object'
    if ((value === undefined || isNoObject) && !isDeepStrictEqual(given?.value, this.#decodeForUpdate(current)?.value))
      throw changedInPlaceError(value)
    if (given !== undefined && value === given)
      throw new InvalidArgumentError(
        'The function of the update returned its entry: return the new value, not the entry',
      )
    if (value == null) return value as null | undefined
    const { bytes, checkUpdate } = this.#format.prepare(value, current && { scope: current, key: current.key })
    checkUpdate?.(current?.value)
    return bytes
  }

  /** Like `kv.batch`: atomically writes several keys of one shard. */
  async batch(
    operations: readonly ViewOperation<Input, Key>[],
    options?: FenceOptions & LifetimeOptions,
  ): ReturnType<KV['batch']> {
    checkArgument('operations', operations, list)
    const size = BatchSize.for(this.#kv, operations.length)
    const own = operations.map((operation): BatchOperation => {
      checkArgument('operation', operation, record)
      const { put, delete: deleted, value } = operation as Partial<ViewPut<Input, Key> & { delete: Key }>
      if (put !== undefined)
        return { ...operation, put: this.#format.keyOf(put), value: size.add(this.encode(value as Input)) }
      // The store reports an operation that is neither a put nor a delete.
      return deleted === undefined
        ? (operation as BatchOperation)
        : { ...operation, delete: this.#format.keyOf(deleted) }
    })
    return this.#writes.batch(own, options)
  }

  /**
   * Like `kv.increment`, for a view whose values are integers. JSON encodes an integer in the same way as the store. A
   * view with a schema, or another codec than JSON or text, rejects with InvalidArgumentError.
   */
  async increment(
    key: Key,
    by?: number | bigint,
    options?: WriteOptions & LifetimeOptions,
  ): Promise<WriteResult & { readonly value: bigint }> {
    this.#format.checkCounter('increment')
    return this.#writes.increment(this.#format.keyOf(key), by, options)
  }

  /** Like `kv.touch`: replaces a key's expiry, and resolves to whether the key existed. */
  async touch(key: Key, options: FenceOptions & LifetimeOptions): Promise<boolean> {
    return this.#writes.touch(this.#format.keyOf(key), options)
  }

  /** Like `kv.ttlMs`: resolves to a key's remaining time to live in milliseconds. */
  async ttlMs(key: Key, options?: ReadOptions): Promise<number | undefined> {
    return this.#kv.ttlMs(this.#format.keyOf(key), options)
  }

  /** Like `kv.scan`: iterates over the decoded entries of the view, or of a range within it. */
  scan(options?: ViewScanOptions<Key> & UnreadableOptions<Key>): AsyncGenerator<ViewEntry<Value, Key>, void, void> {
    const shape = this.#format.hasParts ? kvShapes.partsValueScan : kvShapes.valueScan
    return this.#ranges.scan(() => checkOptions(shape, options))
  }

  /** Like `kv.keys`: iterates over the keys, without the view's prefix. */
  keys(options?: ViewScanOptions<Key>): AsyncGenerator<Key, void, void> {
    return this.#ranges.keys(() => this.#scanOptions(options))
  }

  /** Like `kv.values`: iterates over the decoded values. */
  async *values(options?: ViewScanOptions<Key> & UnreadableOptions<Key>): AsyncGenerator<Value, void, void> {
    for await (const { value } of this.scan(options)) yield value
  }

  /** Like `kv.count`: counts the keys of the view, or of a range within it. */
  async count(options?: ViewScanOptions<Key>): Promise<number> {
    return this.#ranges.count(this.#scanOptions(options))
  }

  /**
   * Reads one page of the view, or of a range within it. Rejects with InvalidArgumentError `BAD_CURSOR` if the cursor
   * is corrupt, or belongs to another view, range or order. A cursor never leads outside the range of the call.
   *
   * @example
   * const first = await users.page({ limit: 1 })
   * const second = await users.page({ limit: 1, cursor: first.next })
   * console.log(first.entries[0]?.key, second.entries[0]?.key) // ada bob
   */
  async page(options?: PageOptions<Key> & UnreadableOptions<Key> & ReadOptions): Promise<Page<ViewEntry<Value, Key>>> {
    return this.#ranges.page(checkOptions(kvShapes.page, options))
  }

  /**
   * Deletes the keys of a range within the view, and resolves to the number deleted. It is not atomic.
   *
   * @throws InvalidArgumentError if the range, one of its bounds or `limit` is undefined; if a bound has the wrong type, or
   * covers keys whose parts have another type; or if there is no range and the view's prefix is empty or ends in a letter or
   * digit, so that `tenant1` would take the keys of `tenant10`.
   * @example
   * await users.clear({ prefix: 'guest-' })
   */
  clear(options: ViewClearOptions<Key>): Promise<number>
  /** Deletes all keys of the view, and resolves to the number deleted. */
  clear(): Promise<number>
  async clear(rawOptions?: ViewClearOptions<Key>): Promise<number> {
    const format = this.#format
    if (arguments.length > 0 && rawOptions === undefined)
      throw new InvalidArgumentError('The range of clear() is undefined: to delete the whole view, pass no argument')
    const options = takeOptions<ViewClearOptions<Key>>(
      format.hasParts ? kvShapes.partsClear : kvShapes.clear,
      rawOptions,
    )
    if (!Object.keys(kvRange).some((name) => name in options)) format.checkWholeDeletion('clear()')
    const range = format.withPrefix(withCopiedFence(options)) as ClearOptions
    if (format.hasParts) await checkViewBounds(this.#probe, format, options, { deletes: true })
    return this.#writes.clear(range)
  }

  /**
   * Deletes the view completely: all keys with its prefix, and all their indexes and totals, declared or not. It
   * resolves to the number of deleted keys. After a failure, call it again. A value that is written meanwhile may
   * remain, with its indexes. `timeoutMs` applies to each step separately.
   *
   * @throws InvalidArgumentError if the prefix is empty or ends in a letter or digit: `tenant1` would take `tenant10`.
   * @example
   * await kv.view('tenants/acme/').destroy()
   */
  async destroy(options?: WaitOptions): Promise<number> {
    const wait = checkOptions(waitShape, options)
    this.#format.checkWholeDeletion('destroy()')
    await dropTotalsWithin(this.#kv, this.#format.encodedPrefix, wait)
    return this.#kv.clear({ ...wait, prefix: this.prefix })
  }

  /** Like `kv.watch`: watches the whole view, one key, or a range within the view. */
  watch(watchOptions?: ViewWatchOptions<Key>): ViewWatch<Value, Key> {
    const shape = this.#format.hasParts ? kvShapes.partsWatch : kvShapes.viewWatch
    const { key, onUnreadable, ...options } = checkOptions(shape, watchOptions)
    const watch = this.#kv.watch(
      key === undefined
        ? this.#format.withPrefix(options)
        : { ...(options as WatchOptions), key: this.#format.keyOf(key) },
    )
    return decodedWatch(watch, this.#format, { onUnreadable })
  }

  /**
   * Loads the view, one key or a range, and then watches it, with no gap and no duplicate. It delivers `reset`, a `put`
   * for each existing entry, `loaded`, and then every change. With a `cursor` it delivers only the changes after that.
   * Whenever the history does not reach back far enough, it starts over with `reset`. It waits through outages.
   * With `onUnreadable`, a key that is overwritten with an unreadable value is delivered as a `delete`. For a copy in
   * memory, use `mirror`.
   *
   * It throws like `watch`, except for CompactedError. A load that `shutdown` cuts short throws ClosedError, so that a
   * partial copy does not look complete.
   *
   * @example
   * for await (const event of users.follow()) {
   *   if (event.type === 'put') console.log(event.key, event.value.name)
   *   if (event.type === 'loaded') break // A service would go on.
   * }
   */
  follow(rawOptions?: FollowOptions<Key>): ViewFollower<Value, Key> {
    const options = checkOptions(kvShapes.follow, rawOptions)
    const { bookmarks, cursor, signal, onUnreadable } = options
    const range = this.#followedRange(options)
    const checkBounds = laterBoundsCheck(this.#probe, this.#format, options, { deletes: false })
    const source: FollowSource<Value, Key> = {
      runtime: this.#kv.context.runtime,
      shutdown: this.#kv.context.work.watching.signal,
      format: this.#format,
      onUnreadable,
      snapshot: async (signal) => {
        if (checkBounds) await checkBounds(signal)
        return this.#kv.snapshot({ ...range, withCursor: true, signal })
      },
      watch: (cursor, signal) =>
        decodedWatch(this.#kv.watch({ ...range, cursor, bookmarks, signal }), this.#format, {
          onUnreadable,
          isCopy: true,
        }),
    }
    return new Follower(source, cursor, signal)
  }

  /**
   * Loads the view, one key or a range into this thread's memory, and keeps that copy up to date until it is closed.
   * Its reads are synchronous, and throw instead of returning a value that may be older than `maxStaleMs`.
   *
   * It rejects with RefusedError `MIRROR_TOO_LARGE` if the range exceeds `maxBytes`, and otherwise like `kv.snapshot()`.
   *
   * @example
   * const copy = await users.mirror({ maxStaleMs: 5000 })
   * console.log(copy.get('ada')?.name)
   * await copy.close()
   */
  async mirror(rawOptions?: MirrorOptions<Key>): Promise<Mirror<Value, Key>> {
    const options = checkOptions(kvShapes.mirror, rawOptions)
    const range = this.#followedRange(options)
    if (this.#format.hasParts) await checkViewBounds(this.#probe, this.#format, options)
    return openMirror(this.#kv, this.#format, range, options)
  }

  #followedRange(options: ViewRange<Key> & { readonly key?: Key | undefined }): StoreBounds {
    checkRangeOptions(options)
    const { key, prefix, gt, gte, lt, lte } = options
    if (key === undefined) return this.#format.withPrefix({ prefix, gt, gte, lt, lte })
    const only = this.#format.keyOf(key)
    return { gte: only, lte: only }
  }
}

publicMethods(View.prototype, { subject: 'store' })
