/**
 * The calls that `Store` adds to `KV`, except for `view`. A `View` is built on this interface, and `Store` in turn
 * returns views.
 */
import type { FenceOptions, KeyLike, KeyValue, KV, LifetimeOptions, ValueLike } from './kv.js'

/** Which keys to delete: at least one bound. `timeoutMs` is for each page of keys. */
export interface ClearOptions extends FenceOptions {
  readonly prefix?: KeyLike | undefined
  readonly gt?: KeyLike | undefined
  readonly gte?: KeyLike | undefined
  readonly lt?: KeyLike | undefined
  readonly lte?: KeyLike | undefined
  /** At most so many: the first ones, or with `reverse` the last. */
  readonly limit?: number | undefined
  readonly reverse?: boolean | undefined
}

/**
 * What several keys are to hold, given what they hold, in the order of the keys: for each a value, null to delete it,
 * or undefined to leave it as it is.
 */
export type ManyUpdater = (
  current: readonly (KeyValue | undefined)[],
) => readonly (ValueLike | null | undefined)[] | Promise<readonly (ValueLike | null | undefined)[]>

/** `KV` with the calls that are composed from its operations. Applications use it as `Store`. */
export interface ExtendedKV extends KV {
  /**
   * Deletes all keys of a range, and resolves to how many there were. Not one point in time: what is written meanwhile
   * may stay or go, and when it rejects a part is gone. With `{ prefix: '' }` it deletes everything, locks included;
   * without any bound it is refused.
   */
  clear(options: ClearOptions): Promise<number>
  /**
   * Has a key last for a new time, or with a lease, or for ever, and keep its value. Resolves to whether it was there.
   * This is a write: the key's version rises, and watches are told.
   *
   * @example
   * await kv.touch(`session/${id}`, { ttlMs: 20 * 60_000 })
   */
  touch(key: KeyLike, options?: FenceOptions & LifetimeOptions): Promise<boolean>
  /**
   * `update` for several keys of one shard, all or none. The function sees all of them as they were at one point in
   * time, 2 MiB of values at most (`RESULT_TOO_LARGE`), and is called again when one of them was written meanwhile.
   * Resolves to the entries as they are left.
   *
   * @example
   * await kv.updateMany(['{bank}/ada', '{bank}/bob'], ([ada, bob]) => [`${amount(ada) - 10}`, `${amount(bob) + 10}`])
   */
  updateMany(
    keys: readonly KeyLike[],
    change: ManyUpdater,
    options?: FenceOptions & LifetimeOptions,
  ): Promise<(KeyValue | undefined)[]>
}
