/**
 * The Store interface: what a node, a client and a local store have as `kv`: the KV interface, and above it the calls
 * that applications write most. Those need nothing of an implementation but KV, which stays as small as it is for
 * whoever implements it.
 */
import type { ExtendedKV } from './extended-kv.js'
import type { ValueCodec, View } from './view.js'

export type { ClearOptions, ManyUpdater } from './extended-kv.js'

/**
 * The key-value store of a node, a client or a local store. It has every call of `KV`, and also `view`, `clear`, `touch`
 * and `updateMany`.
 */
export interface Store extends ExtendedKV {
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
}
