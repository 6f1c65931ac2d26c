/**
 * Takes snapshots and follows the load's keys while a fault is active.
 *
 * Invariants:
 * 1. A snapshot is one point in time of the round's history, as a backup is, and shows the same whenever it is read.
 * 2. A follower gets each version of a key once and in order, and ends with the store's contents.
 */
import { deepStrictEqual } from 'node:assert'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { isTransient } from '../../../src/base/retry.js'
import type { KV, Store } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import { collect } from '../../integration/transactions/support.js'
import { until } from '../../support/conditions.js'
import type { Load } from './load.js'
import { type BackupContent, readRestored } from './point-in-time.js'

export class Snapshots {
  readonly contents: BackupContent[] = []
  failed = 0
  readonly #load: Load
  readonly #prefix: string
  readonly #stores: readonly Store[]
  readonly #random: SeededRandom
  readonly #stop = new AbortController()
  readonly #versions = new Map<string, number>()
  readonly #following: Promise<void>

  constructor(load: Load, prefix: string, stores: readonly Store[], random: SeededRandom) {
    this.#load = load
    this.#prefix = prefix
    this.#stores = stores
    this.#random = random
    this.#following = this.#follow()
    this.#following.catch(() => {})
  }

  async #follow(): Promise<void> {
    let isLoaded = false
    for await (const event of this.#stores[0]!.view(this.#prefix, 'text').follow({ signal: this.#stop.signal })) {
      if (event.type === 'reset' || event.type === 'loaded') isLoaded = event.type === 'loaded'
      if (event.type === 'reset') this.#versions.clear()
      if (event.type === 'delete') deepStrictEqual(this.#versions.delete(event.key), true, `${event.key} deleted twice`)
      if (event.type !== 'put') continue
      if (isLoaded) deepStrictEqual([event.key, event.version], [event.key, (this.#versions.get(event.key) ?? 0) + 1])
      this.#versions.set(event.key, event.version)
    }
  }

  /** Each client takes snapshots until `work` settles. */
  async during(work: Promise<unknown>): Promise<void> {
    let isDone = false
    void work.finally(() => {
      isDone = true
    })
    const onError = (error: unknown) => {
      if (!isTransient(error, { idempotent: true })) throw error
      this.failed++
    }
    const loop = async (kv: Store) => {
      while (!isDone) {
        await this.#take(kv).catch(onError)
        await this.#load.rest(2, work)
      }
    }
    await Promise.all(this.#stores.map(loop))
  }

  async #take(kv: Store): Promise<void> {
    const { history, transactions, keys } = this.#load
    await kv.put(`expiring/${this.#random.integer(0, 9)}`, '', { ttlMs: 50 })
    const startMs = history.now()
    await using snapshot = await kv.snapshot()
    const endMs = history.now()
    const scan = () => Promise.all([this.#prefix, 'expiring/'].map((prefix) => collect(snapshot.scan({ prefix }))))
    const first = await scan()
    await sleep(this.#random.integer(0, 400))
    await transactions.readCopy(snapshot, startMs, endMs)
    this.contents.push({ reads: await readRestored(snapshot as unknown as KV, keys), startMs, endMs })
    deepStrictEqual(await scan(), first)
  }

  /** Call it after the load has stopped. */
  async checkFollower(): Promise<void> {
    const isCurrent = async () => {
      const entries = await collect(this.#stores[0]!.view(this.#prefix, 'text').scan())
      return isDeepStrictEqual(new Map(entries.map(({ key, version }) => [key, version])), this.#versions)
    }
    await Promise.race([this.#following, until(isCurrent, 'the follower has the contents of the store')])
  }

  close(): void {
    this.#stop.abort()
  }
}
