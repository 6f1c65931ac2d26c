/**
 * The Store interface: what a node, a client and a local store have as `kv`: the KV interface, and above it the calls
 * that applications write most. Those need nothing of an implementation but KV, which stays as small as it is for
 * whoever implements it.
 */
import type { FenceOptions, KeyLike, KeyValue, KV, LifetimeOptions, ValueLike } from './kv.js'
import type { ValueCodec, View } from './view.js'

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

export interface Store extends KV {
  /**
   * The keys with a prefix as texts, and their values as what they stand for: JSON, text, or what a codec makes of
   * them. It has all calls of the store that are about keys.
   *
   * @example
   * const users = kv.view<User>('users/')
   * await users.put('7', { name: 'Ada' })
   * const { value: { name } } = await users.get('7')
   * const notes = kv.view('notes/', 'text')
   */
  view<Value = unknown>(prefix: string, values?: 'json'): View<Value>
  view(prefix: string, values: 'text'): View<string>
  view<Value>(prefix: string, values: ValueCodec<Value>): View<Value>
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
