/**
 * The entry point `quorate/keyv`: a storage adapter for Keyv and the libraries built on it. It does not import Keyv.
 */
import { EventEmitter } from 'node:events'
import { string } from '../base/options/option-kinds.js'
import { checkArgument } from '../base/options/options.js'
import type { Store } from '../engine/kv/store.js'
import type { View } from '../engine/kv/view.js'

export type * from '../engine/kv/kv.js'
export type * from '../engine/kv/store.js'
export type * from '../engine/kv/view.js'

const expiryOf = (ttlMs: number | undefined) => (ttlMs === undefined ? {} : { ttlMs })

/**
 * A storage adapter for Keyv 5. `prefix` is the prefix of its keys in the store (default: `keyv/`).
 *
 * Its methods reject with the store's errors. Keyv emits those as `error` events, and throws them if its option
 * `throwOnErrors` is set.
 *
 * @example
 * const cache = new Keyv({ store: new KeyvStore(node.kv), namespace: 'pages', ttl: 60_000 })
 */
export class KeyvStore extends EventEmitter {
  /** Keyv enables iteration only for a fixed list of dialects, so this adapter claims to be one of them. */
  readonly opts = { dialect: 'etcd', url: '' }
  /** Keyv sets this, and prefixes every key with it. */
  namespace: string | undefined
  readonly #entries: View<string>

  constructor(kv: Store, prefix = 'keyv/') {
    super()
    checkArgument('prefix', prefix, string)
    this.#entries = kv.view(prefix, 'text')
  }

  // biome-ignore lint/suspicious/noExplicitAny: Keyv has its own type for the values that it stores
  async get(key: string): Promise<any> {
    return (await this.#entries.get(key))?.value
  }

  // biome-ignore lint/suspicious/noExplicitAny: as above
  async getMany(keys: string[]): Promise<any[]> {
    return (await this.#entries.getMany(keys)).map((entry) => entry?.value)
  }

  async set(key: string, value: string, ttlMs?: number): Promise<void> {
    await this.#entries.put(key, value, expiryOf(ttlMs))
  }

  async setMany(entries: readonly { readonly key: string; readonly value: string; readonly ttl?: number }[]) {
    await Promise.all(entries.map(({ key, value, ttl }) => this.set(key, value, ttl)))
  }

  async has(key: string): Promise<boolean> {
    return (await this.#entries.ttlMs(key)) !== undefined
  }

  async delete(key: string): Promise<boolean> {
    return (await this.#entries.delete(key)).deleted
  }

  /** Resolves to whether all of the keys existed. */
  async deleteMany(keys: readonly string[]): Promise<boolean> {
    return (await Promise.all(keys.map((key) => this.delete(key)))).every((deleted) => deleted)
  }

  /** Deletes the keys of the namespace, or all keys of this adapter if there is no namespace. */
  async clear(): Promise<void> {
    await this.#entries.clear({ prefix: namespacePrefix(this.namespace) })
  }

  async *iterator(namespace?: string): AsyncGenerator<[string, string], void> {
    for await (const { key, value } of this.#entries.scan({ prefix: namespacePrefix(namespace) })) yield [key, value]
  }
}

function namespacePrefix(namespace: string | undefined): string {
  return namespace === undefined || namespace === '' ? '' : `${namespace}:`
}
