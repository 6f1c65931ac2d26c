/**
 * The Store interface: the type of `kv` on a node, a client and a local store. It extends `KV` with common
 * application-level calls. kv-store.ts implements it.
 */
import type { ExtendedKV } from '../kv/extended-kv.js'
import type { ValueCodec, View } from './view.js'

export type { ClearOptions } from '../kv/extended-kv.js'
export type * from '../kv/snapshot.js'

/**
 * The key-value store of a node, a client or a local store. It has every call of `KV`, and also `transaction`,
 * `snapshot`, `view`, `clear`, `touch` and `updateMany`.
 */
export interface Store extends ExtendedKV {
  /**
   * Returns a typed view of the keys with a prefix. In the view, keys are strings without the prefix, and values are
   * encoded as JSON (the default), as MessagePack, which keeps dates, bytes and bigints, as text, or by a custom codec.
   * The view has all key-related calls of the store.
   *
   * @example
   * const users = kv.view<{ name: string }>('users/')
   * await users.put('7', { name: 'Ada' })
   * console.log((await users.get('7'))?.value.name) // Ada
   * const notes = kv.view('notes/', 'text')
   */
  view<Value = unknown>(prefix: string, values?: 'json' | 'msgpack'): View<Value>
  /** Returns a view of the keys with a prefix, whose values are strings that are stored as UTF-8. */
  view(prefix: string, values: 'text'): View<string>
  /** Returns a view of the keys with a prefix, whose values are converted by a custom codec. */
  view<Value>(prefix: string, values: ValueCodec<Value>): View<Value>
}
