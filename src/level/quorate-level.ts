/**
 * QuorateLevel exposes a key range of a store as an abstract-level database, so that the Level ecosystem works on a
 * cluster.
 *
 * Invariants:
 * 1. All keys of a database start with its prefix. No other key is ever read or written.
 * 2. A batch is atomic: its operations take effect in order at one point in time, or not at all. Otherwise the batch is
 *    rejected, unless the owner has opted in to splitting it.
 * 3. The manifest promises no more than the store does. Each page of an iterator is read at one point in time but the
 *    whole iteration is not, so there are neither implicit nor explicit snapshots.
 * 4. `close` waits for the operations in flight. It leaves the store open, because the database does not own it.
 */

import {
  type AbstractBatchOperation,
  type AbstractChainedBatch,
  type AbstractIterator,
  type AbstractKeyIterator,
  AbstractLevel,
  type AbstractOpenOptions,
  type AbstractValueIterator,
} from 'abstract-level'
import { asBuffer, toBytes } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { fullStore, store } from '../base/options/option-kinds.js'
import {
  checkArgument,
  checkPart,
  checkSurplus,
  noOptions,
  type ShapeOf,
  withoutUndefined,
} from '../base/options/options.js'
import type { Fence, FenceOptions, KV, PutOptions, ReadOptions, WaitOptions, WriteOptions } from '../kv/kv.js'
import { opensTag, tagOf } from '../protocol/keys/sharding.js'
import { splitByTag, type Write, writeAcrossShards, writeAtomically } from './batch.js'
import { toLevelError } from './errors.js'
import { type EncodedRange, LevelIterator, rangeWithin } from './iterator.js'
import { checkedRange, isOfOtherPackage, levelShapes, pickOptions } from './option-shapes.js'
import type {
  LevelBatchOptions,
  LevelClearOptions,
  LevelDelOptions,
  LevelGetManyOptions,
  LevelGetOptions,
  LevelHasManyOptions,
  LevelHasOptions,
  LevelIteratorOptions,
  LevelKeyIteratorOptions,
  LevelPutOptions,
  LevelValueIteratorOptions,
  QuorateLevelOptions,
} from './options.js'
import { type AnyLevel, Sublevel } from './sublevel.js'

/** How many keys `clear` deletes concurrently. */
const clearBatchSize = 1000

/** An operation of a batch. abstract-level merges the batch's options into each operation's own. */
interface EncodedOperation extends PutOptions {
  readonly type: 'put' | 'del'
  readonly key: Uint8Array
  readonly value?: Uint8Array
}

/** The methods that abstract-level requires of a database but does not declare. Keys and values arrive as buffers. */
interface PrivateLevelApi {
  _open(options: AbstractOpenOptions): Promise<void>
  _close(): Promise<void>
  _get(key: Uint8Array, options: ReadOptions): Promise<Buffer | undefined>
  _getMany(keys: readonly Uint8Array[], options: ReadOptions): Promise<(Buffer | undefined)[]>
  _has(key: Uint8Array, options: ReadOptions): Promise<boolean>
  _hasMany(keys: readonly Uint8Array[], options: ReadOptions): Promise<boolean[]>
  _put(key: Uint8Array, value: Uint8Array, options: WriteOptions): Promise<void>
  _del(key: Uint8Array, options: WriteOptions): Promise<void>
  _batch(operations: readonly EncodedOperation[], options: FenceOptions): Promise<void>
  _clear(options: EncodedRange & WaitOptions): Promise<void>
  _iterator(options: EncodedRange & ReadOptions & { readonly values?: boolean }): unknown
}

/**
 * An abstract-level database on the `kv` of a cluster or of a local store. It opens automatically, and
 * can be reopened after it is closed. Its operations reject with `LevelError`.
 *
 * An iterator returns keys in the byte order of their encoding, reads at most one page ahead, and ends its reads in
 * flight when its `signal` aborts. The `limit` and `reverse` of `clear` apply in that order too. The constructor's
 * defaults also apply to sublevels, and `close` waits for the operations in flight.
 *
 * @example
 * import { QuorateLevel } from 'quorate/level'
 *
 * const db = new QuorateLevel<string, unknown>(store.kv, { prefix: '{orders}', valueEncoding: 'json' })
 * const paid = db.sublevel('paid', { valueEncoding: 'json' })
 * await db.batch([
 *   { type: 'put', key: '7', value: { total: 30 } },
 *   { type: 'put', sublevel: paid, key: '7', value: true },
 * ])
 * for await (const [key, value] of db.iterator({ gte: '5', limit: 10 })) console.log(key, value)
 */
// biome-ignore lint/suspicious/noUnsafeDeclarationMerging: the interface declares only methods of AbstractLevel
export class QuorateLevel<KDefault = string, VDefault = string> extends AbstractLevel<
  Buffer | Uint8Array | string,
  KDefault,
  VDefault
> {
  readonly #kv: KV
  readonly #prefix: Buffer
  readonly #crossShardBatch: 'refuse' | 'split' | 'atomic'
  readonly #defaults: Pick<ReadOptions, 'consistency' | 'timeoutMs'>
  readonly #fence: Fence | undefined
  readonly #waitFor: 'store' | 'nothing'
  #inFlight = 0
  #onIdle: (() => void) | null = null

  /** Throws `InvalidArgumentError` if an option is invalid, or if `prefix` does not agree with `spread`. */
  constructor(kv: KV, options: QuorateLevelOptions<KDefault, VDefault> = noOptions) {
    checkSurplus('new QuorateLevel', 2, arguments)
    checkArgument('kv', kv, store)
    pickOptions<Omit<QuorateLevelOptions<KDefault, VDefault>, keyof AbstractOpenOptions>>(levelShapes.level, options)
    const {
      prefix,
      spread = false,
      crossShardBatch = 'refuse',
      consistency,
      timeoutMs,
      fence,
      waitFor = 'store',
      ...forward
    } = options
    // The constructor of AbstractLevel starts to open the database, so every check comes before it.
    checkChoice('crossShardBatch', crossShardBatch, ['refuse', 'split', 'atomic'])
    if (crossShardBatch === 'atomic') checkArgument('kv', kv, fullStore)
    checkChoice('waitFor', waitFor, ['store', 'nothing'])
    checkChoice('consistency', consistency ?? 'linearizable', ['linearizable', 'lease', 'stale'])
    if (!((timeoutMs ?? 0) >= 0))
      throw new InvalidArgumentError(`Expected \`timeoutMs\` to be a number of at least 0, got ${timeoutMs}`)
    const prefixBytes = checkPrefix(prefix ?? (spread ? 'level/' : '{level}'), spread)
    super(
      {
        encodings: { buffer: true },
        implicitSnapshots: false,
        explicitSnapshots: false,
        permanence: true,
        has: true,
        getSync: false,
        createIfMissing: false,
        errorIfExists: false,
        signals: { iterators: true },
      } as ConstructorParameters<typeof AbstractLevel>[0],
      forward,
    )
    this.#kv = kv
    this.#prefix = prefixBytes
    this.#crossShardBatch = crossShardBatch
    this.#defaults = { consistency, timeoutMs }
    this.#fence = fence
    this.#waitFor = waitFor
  }

  /** Returns an iterator over all entries, in key order. It does not read from a point-in-time snapshot. */
  override iterator(): AbstractIterator<this, KDefault, VDefault>
  /** Returns an iterator over the entries of a range. */
  override iterator<K = KDefault, V = VDefault>(options: LevelIteratorOptions<K, V>): AbstractIterator<this, K, V>
  override iterator(options?: object): unknown {
    return super.iterator(checkedRange('levelIterator', options as object))
  }

  /** Returns an iterator over all keys, in order. */
  override keys(): AbstractKeyIterator<this, KDefault>
  /** Returns an iterator over the keys of a range. */
  override keys<K = KDefault>(options: LevelKeyIteratorOptions<K>): AbstractKeyIterator<this, K>
  override keys(options?: object): unknown {
    return super.keys(checkedRange('levelIterator', options as object))
  }

  /** Returns an iterator over all values, in key order. */
  override values(): AbstractValueIterator<this, KDefault, VDefault>
  /** Returns an iterator over the values of a range. */
  override values<K = KDefault, V = VDefault>(
    options: LevelValueIteratorOptions<K, V>,
  ): AbstractValueIterator<this, K, V>
  override values(options?: object): unknown {
    return super.values(checkedRange('levelIterator', options as object))
  }

  /** Deletes all entries of the database. The call is not atomic. */
  override clear(): Promise<void>
  /** Deletes the entries of a range. The call is not atomic. */
  override clear<K = KDefault>(options: LevelClearOptions<K>): Promise<void>
  override async clear(options?: object): Promise<void> {
    return super.clear(checkedRange('levelClear', options as object))
  }

  /** @internal */
  async _open(options: AbstractOpenOptions): Promise<void> {
    pickOptions(levelShapes.levelOpen, options)
    // Without a quorum this read fails, and its error becomes the cause of LEVEL_DATABASE_NOT_OPEN.
    if (this.#waitFor === 'store') await this.#kv.get(this.#prefix, { timeoutMs: this.#defaults.timeoutMs })
  }

  /** @internal */
  async _close(): Promise<void> {
    if (this.#inFlight === 0) return
    await new Promise<void>((resolve) => {
      this.#onIdle = resolve
    })
  }

  /** Runs a store operation, makes `close` wait for it, and converts its errors to those of abstract-level. */
  async #run<T>(options: WaitOptions, operation: () => Promise<T>): Promise<T> {
    this.#inFlight++
    try {
      return await operation()
    } catch (error) {
      throw toLevelError(error, options.signal)
    } finally {
      if (--this.#inFlight === 0) this.#onIdle?.()
    }
  }

  /** Picks the options that the store understands, and fills in the database's defaults. */
  #readOptions(options: ReadOptions): ReadOptions {
    const {
      consistency = this.#defaults.consistency,
      timeoutMs = this.#defaults.timeoutMs,
      ...rest
    } = pickOptions<ReadOptions>(levelShapes.levelRead, options)
    return { consistency, timeoutMs, ...rest }
  }

  #keyOf(key: Uint8Array): Buffer {
    return Buffer.concat([this.#prefix, key])
  }

  /** @internal */
  _get(key: Uint8Array, options: ReadOptions): Promise<Buffer | undefined> {
    const own = this.#keyOf(key)
    return this.#run(options, async () => bytesOf(await this.#kv.get(own, this.#readOptions(options))))
  }

  /** @internal */
  _getMany(keys: readonly Uint8Array[], options: ReadOptions): Promise<(Buffer | undefined)[]> {
    const mapped = keys.map((key) => this.#keyOf(key))
    return this.#run(options, async () => (await this.#kv.getMany(mapped, this.#readOptions(options))).map(bytesOf))
  }

  /** @internal */
  async _has(key: Uint8Array, options: ReadOptions): Promise<boolean> {
    const own = this.#keyOf(key)
    // Reading the TTL avoids transferring the value.
    const ttlMs = await this.#run(options, async () => this.#kv.ttlMs(own, this.#readOptions(options)))
    return ttlMs !== undefined
  }

  /** @internal */
  async _hasMany(keys: readonly Uint8Array[], options: ReadOptions): Promise<boolean[]> {
    // Separate reads would not transfer the values, but could see half of a batch.
    return (await this._getMany(keys, options)).map((value) => value !== undefined)
  }

  /** Picks the options of a write, and fills in the database's defaults. */
  #writeOptions(shape: ShapeOf<FenceOptions>, options: object): PutOptions {
    const {
      timeoutMs = this.#defaults.timeoutMs,
      fence = this.#fence,
      ...rest
    } = pickOptions<FenceOptions>(shape, options)
    return { timeoutMs, ...(fence && { fence }), ...rest }
  }

  /** @internal */
  async _put(key: Uint8Array, value: Uint8Array, options: PutOptions): Promise<void> {
    const own = this.#keyOf(key)
    await this.#run(options, async () => this.#kv.put(own, value, this.#writeOptions(levelShapes.levelPut, options)))
  }

  /** @internal */
  async _del(key: Uint8Array, options: WriteOptions): Promise<void> {
    const own = this.#keyOf(key)
    await this.#run(options, async () => this.#kv.delete(own, this.#writeOptions(levelShapes.levelDelete, options)))
  }

  /** @internal */
  async _batch(operations: readonly EncodedOperation[], options: FenceOptions): Promise<void> {
    await this.#run(options, async () => {
      const writes = operations.map((operation) => this.#writeOf(operation, options.fence))
      const parts = this.#crossShardBatch === 'split' ? splitByTag(writes) : [writes]
      const write = this.#crossShardBatch === 'atomic' ? writeAcrossShards : writeAtomically
      const { signal, timeoutMs, fence } = this.#writeOptions(levelShapes.levelPut, options)
      const outcomes = await Promise.allSettled(
        parts.map((part) => write(this.#kv, part, withoutUndefined({ signal, timeoutMs, fence }))),
      )
      for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason
    })
  }

  #writeOf(encoded: EncodedOperation, fence: Fence | undefined): Write {
    const key = this.#keyOf(encoded.key)
    checkPart<object>(levelShapes.levelOperation, encoded, 'an operation', isOfOtherPackage)
    if (encoded.fence !== fence)
      throw new InvalidArgumentError(
        'A batch can have only one `fence`: pass it in the options of the batch, not on an operation',
      )
    const { type, value, ttlMs, lease, keepExpiry, ifVersion, ifRevision } = encoded
    const isConditional = ifVersion !== undefined || ifRevision !== undefined
    // The store would refuse these under the names that they have in a condition.
    if (isConditional)
      for (const [name, count = 0] of Object.entries({ ifVersion, ifRevision }))
        if (!(Number.isSafeInteger(count) && count >= 0))
          throw new InvalidArgumentError(`Expected \`${name}\` to be an integer of at least 0, got ${count}`)
    return {
      key,
      operation:
        type === 'put' ? { put: key, value: value!, ttlMs, keepExpiry, ...(lease && { lease }) } : { delete: key },
      condition: isConditional ? { key, ...withoutUndefined({ version: ifVersion, revision: ifRevision }) } : null,
    }
  }

  /** @internal */
  _sublevel(name: string, options: object): Sublevel {
    return new Sublevel(this as unknown as AnyLevel, name, options)
  }

  /** @internal Clearing is not atomic: keys that are written concurrently may be deleted too. */
  async _clear(options: EncodedRange & WaitOptions): Promise<void> {
    const { reverse, limit } = options
    await this.#run(options, async () => {
      const { signal, timeoutMs, fence } = this.#writeOptions(levelShapes.levelClear, options)
      const writeOptions = withoutUndefined({ signal, timeoutMs, fence })
      const range = {
        ...rangeWithin(this.#prefix, options),
        reverse,
        keysOnly: true,
        ...(limit < 0 ? {} : { limit }),
        signal,
        timeoutMs,
      }
      let keys: Uint8Array[] = []
      const remove = async () => {
        await Promise.all(keys.map((key) => this.#kv.delete(key, writeOptions)))
        keys = []
      }
      for await (const { key } of this.#kv.scan(range)) if (keys.push(key) === clearBatchSize) await remove()
      await remove()
    })
  }

  /** @internal */
  _iterator(
    options: EncodedRange & ReadOptions & { readonly values?: boolean },
  ): LevelIterator<this, KDefault, VDefault> {
    try {
      const { consistency, timeoutMs, signal, onPosition } = pickOptions<ReadOptions>(
        levelShapes.levelIterator,
        options,
      )
      const readOptions = this.#readOptions({ consistency, timeoutMs, signal, onPosition })
      return new LevelIterator<this, KDefault, VDefault>(this, options, {
        scan: (range) => this.#kv.scan(range),
        prefix: this.#prefix,
        readOptions,
      })
    } catch (error) {
      throw toLevelError(error, undefined)
    }
  }
}

/** @internal */
type Implements<Api, _Implementation extends Api> = Api
/**
 * @internal This type fails to compile if a method's signature differs from how abstract-level calls it. The published
 * declarations omit these methods.
 */
export type LevelMethods = Implements<PrivateLevelApi, QuorateLevel>

function bytesOf(entry: { readonly value: Uint8Array } | undefined): Buffer | undefined {
  return entry && asBuffer(entry.value)
}

function checkChoice(name: string, value: string, choices: readonly string[]): void {
  if (choices.includes(value)) return
  const expected = choices.map((choice) => `"${choice}"`).join(' or ')
  throw new InvalidArgumentError(`Expected \`${name}\` to be ${expected}, got ${JSON.stringify(value)}`)
}

function checkPrefix(prefix: string | Uint8Array, spread: boolean): Buffer {
  const bytes = Buffer.from(toBytes(prefix))
  if (bytes.length === 0) throw new InvalidArgumentError('Expected `prefix` to be at least one byte long')
  if (spread && opensTag(bytes))
    throw new InvalidArgumentError(
      `Expected \`prefix\` to contain no brace, because \`spread\` distributes the keys over all shards, got "${bytes}"`,
    )
  if (!spread && tagOf(bytes) === undefined)
    throw new InvalidArgumentError(
      `Expected \`prefix\` to contain a {tag}, which keeps the database in one shard, got "${bytes}": add a tag or set \`spread\``,
    )
  return bytes
}

// AbstractLevel implements these methods. They are redeclared only to add the store's options to their types.
export interface QuorateLevel<KDefault = string, VDefault = string> {
  /** Resolves to the value of a key, or to undefined if the key is absent. */
  get(key: KDefault): Promise<VDefault | undefined>
  /** Reads a key with options, such as `consistency`. */
  get<K = KDefault, V = VDefault>(key: K, options: LevelGetOptions<K, V>): Promise<V | undefined>
  /** Resolves to the values of several keys in the same order, with undefined for an absent key. */
  getMany(keys: KDefault[]): Promise<(VDefault | undefined)[]>
  /** Reads several keys with options, such as `consistency`. */
  getMany<K = KDefault, V = VDefault>(keys: K[], options: LevelGetManyOptions<K, V>): Promise<(V | undefined)[]>
  /** Resolves to whether a key exists. */
  has(key: KDefault): Promise<boolean>
  /** Checks a key with options, such as `consistency`. */
  has<K = KDefault>(key: K, options: LevelHasOptions<K>): Promise<boolean>
  /** Resolves to whether each of several keys exists. */
  hasMany(keys: KDefault[]): Promise<boolean[]>
  /** Checks several keys with options, such as `consistency`. */
  hasMany<K = KDefault>(keys: K[], options: LevelHasManyOptions<K>): Promise<boolean[]>
  /** Writes a key, and resolves when the write is durable. */
  put(key: KDefault, value: VDefault): Promise<void>
  /** Writes a key with options, such as `ttlMs` or `ifVersion`. */
  put<K = KDefault, V = VDefault>(key: K, value: V, options: LevelPutOptions<K, V>): Promise<void>
  /** Deletes a key. Deleting an absent key is not an error. */
  del(key: KDefault): Promise<void>
  /** Deletes a key with options, such as `ifVersion`. */
  del<K = KDefault>(key: K, options: LevelDelOptions<K>): Promise<void>
  /** Writes and deletes several keys atomically. For keys in several shards, see the option `crossShardBatch`. */
  batch(operations: AbstractBatchOperation<this, KDefault, VDefault>[]): Promise<void>
  /** Writes a batch with options, such as `fence`. */
  batch<K = KDefault, V = VDefault>(
    operations: AbstractBatchOperation<this, K, V>[],
    options: LevelBatchOptions<K, V>,
  ): Promise<void>
  /** Returns a chained batch, which collects operations until its `write` is called. */
  batch(): AbstractChainedBatch<this, KDefault, VDefault>
}
