/** `quorate/keyv`: the store behind Keyv, and behind whatever takes a Keyv. It imports nothing of Keyv's. */
import { EventEmitter } from 'node:events'
import { text } from '../base/options/option-kinds.js'
import { checkArgument } from '../base/options/options.js'
import type { Store } from '../engine/kv/store.js'
import type { View } from '../engine/kv/view.js'

export type * from '../engine/kv/kv.js'
export type * from '../engine/kv/store.js'
export type * from '../engine/kv/view.js'

const lifetimeOf = (ttlMs: number | undefined) => (ttlMs === undefined ? {} : { ttlMs })

/**
 * A storage adapter for Keyv 5. `prefix`: what its keys begin with in the store; default `keyv/`.
 *
 * Errors of the store reject; Keyv emits them as `error`, and throws them with its option `throwOnErrors`.
 *
 * @example
 * const cache = new Keyv({ store: new KeyvStore(node.kv), namespace: 'pages', ttl: 60_000 })
 */
export class KeyvStore extends EventEmitter {
  /** Keyv iterates over adapters of a fixed list alone; the name says that this is one. */
  readonly opts = { dialect: 'etcd', url: '' }
  /** Set by Keyv, which puts it before each key. */
  namespace: string | undefined
  readonly #entries: View<string>

  constructor(kv: Store, prefix = 'keyv/') {
    super()
    checkArgument('prefix', prefix, text)
    this.#entries = kv.view(prefix, 'text')
  }

  // biome-ignore lint/suspicious/noExplicitAny: Keyv has a type of its own for what it has written here
  async get(key: string): Promise<any> {
    return (await this.#entries.get(key))?.value
  }

  // biome-ignore lint/suspicious/noExplicitAny: as above
  async getMany(keys: string[]): Promise<any[]> {
    return (await this.#entries.getMany(keys)).map((entry) => entry?.value)
  }

  async set(key: string, value: string, ttlMs?: number): Promise<void> {
    await this.#entries.put(key, value, lifetimeOf(ttlMs))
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

  /** Whether all of them were there. */
  async deleteMany(keys: readonly string[]): Promise<boolean> {
    return (await Promise.all(keys.map((key) => this.delete(key)))).every((deleted) => deleted)
  }

  /** Of the namespace alone, when there is one. */
  async clear(): Promise<void> {
    await this.#entries.clear({ prefix: beginningOf(this.namespace) })
  }

  async *iterator(namespace?: string): AsyncGenerator<[string, string], void> {
    for await (const { key, value } of this.#entries.scan({ prefix: beginningOf(namespace) })) yield [key, value]
  }
}

function beginningOf(namespace: string | undefined): string {
  return namespace === undefined || namespace === '' ? '' : `${namespace}:`
}
