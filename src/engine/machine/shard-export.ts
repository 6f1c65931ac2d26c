/** ShardExport reads a shard that is moving out of the group, in the form in which the other group receives it. */

import { Writer } from '../../base/codec.js'
import { encodeGuardChange } from '../../protocol/entries/command.js'
import type { MovedRecord, MovedShard } from '../../protocol/entries/move-entry.js'
import type { KeyedRecord, StateRecord } from '../storage/state/record-table.js'
import { isIndexKey, recordPrefixLength, valueKeyOf } from '../storage/state/state-layout.js'
import type { ChangedKeys, StateStore } from '../storage/state/state-store.js'
import type { Guards } from './guards.js'
import { movedGuardType, RecordType, shardKeyPrefix, shardPrefix } from './records/records.js'
import type { ShardCensus } from './shard-census.js'
import type { ShardStates } from './shard-states.js'
import type { WatchHistory } from './watch/history.js'

export class ShardExport {
  readonly #store: StateStore
  readonly #shards: ShardStates
  readonly #history: WatchHistory
  readonly #census: ShardCensus
  readonly #guards: Guards

  constructor(store: StateStore, shards: ShardStates, history: WatchHistory, census: ShardCensus, guards: Guards) {
    this.#store = store
    this.#shards = shards
    this.#history = history
    this.#census = census
    this.#guards = guards
  }

  /** Stores the shard's pending history and returns the shard's metadata, for a move. The history must be loaded. */
  metadata(shard: number): MovedShard {
    const state = this.#shards.get(shard)
    const { revision, expiryWatermark, forgottenMs, historyUntilMs, downtimeMs } = state
    const blocks = this.#history.storePending(shard)
    return {
      revision,
      expiryWatermark,
      forgottenMs,
      historyUntilMs,
      downtimeMs,
      timeMs: this.#shards.timeIn(state),
      blocks,
    }
  }

  /** Returns the index guards that a frozen shard takes with it. */
  guards(shard: number): MovedRecord[] {
    const type = String.fromCharCode(movedGuardType)
    return this.#guards
      .covering(shard)
      .map(({ prefix, revision }) => [type + prefix, encodeGuardChange(true, revision)])
  }

  /** Starts tracking which records of a shard change. */
  track(shard: number): ChangedKeys {
    return this.#store.trackChanges(shardKeyPrefix(shard))
  }

  /**
   * Returns the keys that changed since the previous call, except the shard's own record, which `metadata` covers,
   * and its size, which the other group derives.
   */
  takeChanges(changed: ChangedKeys): string[] {
    return [...changed.take()].filter((key) => {
      const type = key.charCodeAt(recordPrefixLength - 1)
      return type !== RecordType.shard && type !== RecordType.size
    })
  }

  untrack(changed: ChangedKeys): void {
    this.#store.untrackChanges(changed)
  }

  /**
   * Yields a shard's records of type `firstType` and above, a page at a time. By default that is all but its own
   * record. For a value it yields the index entry, which `movedRecord` resolves.
   */
  records(shard: number, firstType: number = RecordType.value): AsyncGenerator<KeyedRecord, void> {
    return this.#store.records(shardPrefix(shard, firstType), shardPrefix(shard, RecordType.size))
  }

  /** Yields the keys of all of a shard's records, without the shard prefix. */
  async *keys(shard: number): AsyncGenerator<string, void> {
    const records = this.#store.records(shardPrefix(shard, RecordType.shard), shardPrefix(shard, RecordType.size), true)
    for await (const { key } of records) yield key.slice(shardKeyPrefix(shard).length)
  }

  /** Encodes a record in the transfer form, for another group. `key` is a store key, as returned by `takeChanges`. */
  movedRecord(key: string, known?: StateRecord): MovedRecord {
    const record = isIndexKey(key) ? this.#store.peek(valueKeyOf(key)) : (known ?? this.#store.peek(key))
    if (record === undefined && isIndexKey(key)) this.#census.verifyValue(key)
    const name = key.slice(shardKeyPrefix(0).length)
    if (record === undefined || record instanceof Uint8Array) return [name, record ?? null]
    const writer = new Writer(record.sizeBytes)
    record.encode(writer)
    return [name, writer.view()]
  }
}
