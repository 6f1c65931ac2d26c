/**
 * GroupMoment: the keys of one group as they were at one index of its log: a frozen copy of the state from before it,
 * and over that, in memory, what the log says from there on.
 *
 * Invariants:
 * 1. It is made by the state machine itself, so it is the state that every replica had at that index.
 * 2. Memory holds what came between copy and index, and a page; never the whole state.
 * 3. It can be read again from any place: nothing is kept between pages.
 * 4. It has the shards that the group serves then, and no others: over all groups each is there once. A shard that is
 *    frozen may be another group's already, so there is no moment then.
 */
import { fromLatin1, toLatin1 } from '../base/bytes.js'
import { Writer } from '../base/codec.js'
import { UnavailableError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { type SavedLifetime, writeSavedEntry } from '../engine/kv/codec/saved-entry.js'
import { KvMachine } from '../engine/machine/kv-machine.js'
import { decodeRecord, RecordType, shardKeys } from '../engine/machine/records/records.js'
import { PlacePhase } from '../engine/machine/records/shard-ownership.js'
import { ShardRecord } from '../engine/machine/records/shard-record.js'
import { ValueRecord } from '../engine/machine/records/value-record.js'
import type { Database, DatabaseIterator, DatabaseReader } from '../engine/storage/leveldb/database.js'
import type { KeyedRecord } from '../engine/storage/leveldb/merged-cursor.js'
import type { StateRecord } from '../engine/storage/state/record-table.js'
import type { StatePage } from '../engine/storage/state/state-capture.js'
import { type StateOwner, StateStore } from '../engine/storage/state/state-store.js'
import { type Entry, EntryKind } from '../raft/types.js'
import { SnapshotErrorCode } from '../snapshot/messages.js'

export interface GroupMomentOptions {
  readonly copy: DatabaseReader
  readonly group: number
  readonly runtime: Runtime
}

const prefixChars = 3
const mostPassedRecords = 8
/** Of a state that is never flushed. */
const nobody: StateOwner = {
  durableIndex: 0,
  heldBackBytes: 0,
  beforeFlush: () => {},
  onFlushed: () => {},
  onFailure: () => {},
}
/** After all shards of the key space. */
const ownKeys = '\xff\xfe'

/** What a store has while it is being restored must not pass for a whole backup. */
export class HalfRestoredError extends UnavailableError {
  constructor() {
    super('the store is being restored, and has only a part of its keys')
  }
}

export class GroupMoment {
  readonly #store: StateStore
  readonly #machine: KvMachine

  private constructor(store: StateStore) {
    this.#store = store
    this.#machine = new KvMachine(store, { historyBytes: 0 })
  }

  static async open({ copy, group, runtime }: GroupMomentOptions): Promise<GroupMoment> {
    const store = new StateStore({
      database: readOnly(copy),
      isFrozen: true,
      group,
      runtime,
      decode: decodeRecord,
      cacheBytes: () => 0,
      flushBytes: Number.POSITIVE_INFINITY,
      flushAfterMs: Number.POSITIVE_INFINITY,
      owner: nobody,
    })
    await store.open()
    return new GroupMoment(store)
  }

  get index(): number {
    return this.#store.appliedIndex
  }

  /** Goes on by an entry of the log. */
  apply({ index, kind, data }: Entry): void {
    if (kind === EntryKind.command) this.#machine.apply(data)
    this.#store.advance(index)
  }

  /**
   * The log has told all that belongs to the moment. Throws UnavailableError when a shard is between two groups, or the
   * group is being restored.
   */
  finish(): void {
    if (this.#machine.restoration.isOpen) throw new HalfRestoredError()
    for (const [shard, { phase }] of this.#machine.places)
      if (phase === PlacePhase.leaving)
        throw new UnavailableError(`shard ${shard} is being moved`, SnapshotErrorCode.none)
    this.#machine.saveShards()
  }

  /**
   * Records in the order of shards and keys, those after a key, up to about `maxBytes` but at least one: the revision
   * of each shard, and its entries.
   */
  async read(after: Uint8Array | null, maxBytes: number): Promise<StatePage> {
    const records: StatePage['records'] = []
    let bytes = 0
    const from = after === null ? '' : `${toLatin1(after)}\0`
    for await (const { shard, key, record } of this.#wanted(from)) {
      const value = record instanceof ValueRecord ? this.#encode(shard, key, record) : encodeRevision(record)
      if (value === null) continue
      records.push([fromLatin1(key), value])
      bytes += key.length + value.length
      if (bytes >= maxBytes) return { records, isLast: false }
    }
    return { records, isLast: true }
  }

  /** Leaps over long runs of what is left out: a shard that moves may be too large to be read for one portion. */
  async *#wanted(first: string): AsyncGenerator<KeyedRecord & { readonly shard: number }, void> {
    for (let from: string | null = first; from !== null; ) {
      const records = this.#store.records(from, ownKeys)
      let passed = 0
      from = null
      for await (const { key, record } of records) {
        const shard = key.charCodeAt(0) * 256 + key.charCodeAt(1)
        if (this.#machine.serves(shard) && key.charCodeAt(prefixChars - 1) <= RecordType.value) {
          passed = 0
          yield { shard, key, record }
        } else if (++passed > mostPassedRecords) {
          from = shardKeys(shard + 1)
          break
        }
      }
    }
  }

  #encode(shard: number, key: string, { version, revision, lifetime, value }: ValueRecord): Uint8Array {
    const writer = new Writer(value.length + key.length + 32)
    writeSavedEntry(writer, {
      key: fromLatin1(key.slice(prefixChars)),
      version,
      revision,
      lifetime: this.#leftOf(shard, lifetime),
      value,
    })
    return writer.finish()
  }

  #leftOf(shard: number, lifetime: ValueRecord['lifetime']): SavedLifetime {
    const { timeMs } = this.#machine
    if (typeof lifetime === 'number') return Math.max(lifetime - this.#machine.offsetMs(shard) - timeMs, 0)
    return lifetime === undefined ? undefined : 'lease'
  }

  close(): Promise<void> {
    return this.#store.close()
  }
}

/** Whether the record of this key is the revision of a shard, and no entry. */
export function isRevision(key: Uint8Array): boolean {
  return key.length === prefixChars
}

/** Of a shard; null for what is the store's own business: sessions, leases, history. */
function encodeRevision(record: StateRecord): Uint8Array | null {
  return record instanceof ShardRecord ? new Writer(8).varint(record.revision).finish() : null
}

/** A copy as a database that is never written to. */
function readOnly(copy: DatabaseReader): Database {
  return {
    getSync: (key) => copy.getSync(key),
    iterate: (range) => copy.iterate(range),
    snapshot: () => {
      const iterators: DatabaseIterator[] = []
      return {
        iterate: (range) => {
          const iterator = copy.iterate(range)
          iterators.push(iterator)
          return iterator
        },
        close: async () => {
          for (const iterator of iterators) await iterator.close()
        },
      }
    },
    batch: () => {
      throw new Error('a frozen copy is not written to')
    },
    close: async () => {},
  }
}
