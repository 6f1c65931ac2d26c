/**
 * ShardCensus counts the keys in a shard's index while the shard is being written, and compares them with its size.
 * That reveals a key that was lost or has reappeared, although every remaining record has a valid checksum.
 *
 * Invariant: the count always equals the number of keys up to the cursor, because writes behind the cursor adjust it.
 */
import { CorruptionError } from '../../base/errors.js'
import { lostValue } from '../storage/state/corrupt-record.js'
import { shardOfRecord, valueKeyOf } from '../storage/state/state-layout.js'
import type { StateStore } from '../storage/state/state-store.js'
import { RecordType, shardKeyPrefix, shardPrefix } from './records/records.js'
import type { IndexListener, Values } from './values.js'

export interface CensusOptions {
  /** Also reads the value of every key. */
  readonly readsValues: boolean
  /** Is awaited after each page, and rejects to end the census. */
  readonly pace: () => Promise<void>
}

const keysPerPage = 512
/** The group's own records follow all shards. */
const afterShards = shardKeyPrefix(0xffff)

export class ShardCensus {
  readonly #store: StateStore
  readonly #values: Values
  readonly #serves: (shard: number) => boolean

  constructor(store: StateStore, values: Values, serves: (shard: number) => boolean) {
    this.#store = store
    this.#values = values
    this.#serves = serves
  }

  /** Verifies every shard that has records. */
  async verifyAll(options: CensusOptions): Promise<void> {
    for (let next = 0; ;) {
      let shard = -1
      await this.#store.visit({ gte: shardKeyPrefix(next), lt: afterShards, limit: 1 }, (key) => {
        shard = shardOfRecord(key)
        return false
      })
      if (shard < 0) return
      await this.verify(shard, options)
      next = shard + 1
    }
  }

  /** Rejects with CorruptionError if the shard's index contradicts its size or its values. */
  async verify(shard: number, { readsValues, pace }: CensusOptions): Promise<void> {
    const store = this.#store
    const { indexListeners } = this.#values
    const lt = shardPrefix(shard, RecordType.value + 1)
    let cursor = shardPrefix(shard, RecordType.value)
    let count = 0
    /** The writes at or after the cursor since the current page was requested, which that page does not show. */
    let unseen: [key: string, change: number][] = []
    const listener: IndexListener = (key, exists) => {
      if (shardOfRecord(key) !== shard) return
      if (key < cursor) count += exists ? 1 : -1
      else unseen.push([key, exists ? 1 : -1])
    }
    indexListeners.add(listener)
    try {
      while (cursor < lt) {
        const keys: string[] = []
        unseen = []
        const read = { gte: cursor, lt, limit: keysPerPage }
        const isLast = await store.visit(read, (key) => keys.push(key) < keysPerPage)
        cursor = isLast ? lt : `${keys.at(-1)}\0`
        count += keys.length
        for (const [key, change] of unseen) if (key < cursor) count += change
        await pace()
        if (readsValues) for (const key of keys) this.verifyValue(key)
      }
      // A Raft snapshot removes the listener. The size of a shard that is being purged is not exact.
      if (!indexListeners.has(listener) || !this.#serves(shard)) return
      const { keys } = this.#values.sizeOf(shard)
      if (count !== keys)
        throw new CorruptionError(`Shard ${shard} should have ${keys} keys, but its index has ${count}`)
    } finally {
      indexListeners.delete(listener)
    }
  }

  /** Throws CorruptionError if an index entry exists without its value. */
  verifyValue(indexKey: string): void {
    const key = valueKeyOf(indexKey)
    if (this.#store.peek(key) === undefined && this.#store.peek(indexKey) !== undefined) throw lostValue(key)
  }
}
