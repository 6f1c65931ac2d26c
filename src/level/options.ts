/** The option types of `QuorateLevel`, which combine abstract-level's options with the store's. */
import type {
  AbstractBatchOptions,
  AbstractClearOptions,
  AbstractDatabaseOptions,
  AbstractDelOptions,
  AbstractGetManyOptions,
  AbstractGetOptions,
  AbstractHasManyOptions,
  AbstractHasOptions,
  AbstractIteratorOptions,
  AbstractKeyIteratorOptions,
  AbstractPutOptions,
  AbstractValueIteratorOptions,
} from 'abstract-level'
import type { Fence, FenceOptions, PutOptions, ReadOptions, WriteOptions } from '../kv/kv.js'

/** The options of `new QuorateLevel()`. */
export interface QuorateLevelOptions<K, V> extends AbstractDatabaseOptions<K, V> {
  /**
   * The prefix of this database's keys in the store. Nothing else may use keys with this prefix. Default: `{level}`, or
   * `level/` if `spread` is set.
   *
   * Without `spread`, the prefix must contain a `{tag}`. The tag keeps the database and its sublevels in one shard, so
   * that every batch is atomic. With `spread`, the prefix must not contain a `{`.
   */
  readonly prefix?: string | Uint8Array
  /**
   * Spreads the keys over all shards, for more data or throughput than one shard can handle. Only keys with the same
   * `{tag}` are then guaranteed to share a shard. Default: false.
   */
  readonly spread?: boolean | undefined
  /**
   * What happens to a batch that spans several shards. `refuse` (the default) rejects it with `LEVEL_NOT_SUPPORTED`.
   * `split` writes it in parts: one for each `{tag}`, and one for each key without a tag. Each part is atomic but the
   * batch is not, so some parts may have been written when it rejects. `atomic` writes it in one transaction, which
   * takes more round trips and needs a store with `transaction`.
   */
  readonly crossShardBatch?: 'refuse' | 'split' | 'atomic' | undefined
  /** The consistency of reads that do not specify their own. Default: `linearizable`. */
  readonly consistency?: ReadOptions['consistency'] | undefined
  /**
   * The timeout of operations that do not specify their own, in milliseconds. For an iterator, it applies to each page.
   * Default: the store's timeout.
   */
  readonly timeoutMs?: number | undefined
  /**
   * The fence of writes that do not specify their own, for a database with a single writer. A lock handle's `guard()`
   * returns one. Default: no fence.
   */
  readonly fence?: Fence
  /**
   * What `open()` waits for: `store` (the default) waits until the store serves a read, and `nothing` does not wait.
   */
  readonly waitFor?: 'store' | 'nothing' | undefined
}

/** The options of `get`: those of abstract-level, and those of a read of the store. */
export interface LevelGetOptions<K, V> extends AbstractGetOptions<K, V>, ReadOptions {}
/** The options of `getMany`: those of abstract-level, and those of a read of the store. */
export interface LevelGetManyOptions<K, V> extends AbstractGetManyOptions<K, V>, ReadOptions {}
/** The options of `has`: those of abstract-level, and those of a read of the store. */
export interface LevelHasOptions<K> extends AbstractHasOptions<K>, ReadOptions {}
/** The options of `hasMany`: those of abstract-level, and those of a read of the store. */
export interface LevelHasManyOptions<K> extends AbstractHasManyOptions<K>, ReadOptions {}
/** The options of `put`: those of abstract-level, and the store's conditions and expiry. */
export interface LevelPutOptions<K, V> extends AbstractPutOptions<K, V>, PutOptions {}
/** The options of `del`: those of abstract-level, and the store's conditions. */
export interface LevelDelOptions<K> extends AbstractDelOptions<K>, WriteOptions {}
/** The options of `batch`: those of abstract-level, and the store's conditions and expiry. */
export interface LevelBatchOptions<K, V> extends AbstractBatchOptions<K, V>, PutOptions {}
/** The options of `clear`: those of abstract-level, and the store's fence and timeout. */
export interface LevelClearOptions<K> extends AbstractClearOptions<K>, FenceOptions {}
/** The options of `iterator`: those of abstract-level, and those of a read of the store. */
export interface LevelIteratorOptions<K, V> extends AbstractIteratorOptions<K, V>, Omit<ReadOptions, 'signal'> {}
/** The options of `keys`: those of abstract-level, and those of a read of the store. */
export interface LevelKeyIteratorOptions<K> extends AbstractKeyIteratorOptions<K>, Omit<ReadOptions, 'signal'> {}
/** The options of `values`: those of abstract-level, and those of a read of the store. */
export interface LevelValueIteratorOptions<K, V>
  extends AbstractValueIteratorOptions<K, V>,
    Omit<ReadOptions, 'signal'> {}
