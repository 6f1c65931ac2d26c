/**
 * GroupSnapshot contains the keys of one group as they were at one log index. It consists of an earlier checkpoint of
 * the state, with the subsequent log entries applied on top of it in memory.
 *
 * Invariants:
 * 1. The real state machine applies the entries, so the result is the state that every replica had at that index.
 * 2. Memory holds only the changes between the checkpoint and the index, and one page. It never holds the whole state.
 * 3. Reading can restart from any key, because nothing is kept between pages.
 * 4. It contains exactly the shards that the group serves at that index, so each shard appears once over all groups. A
 *    shard that is frozen for a move may already belong to another group, so no snapshot is possible then.
 */
import { fromLatin1, toLatin1 } from '../base/bytes.js'
import { Writer } from '../base/codec.js'
import { UnavailableError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { type SavedExpiry, writeSavedEntry } from '../engine/kv/codec/saved-entry.js'
import { KvMachine } from '../engine/machine/kv-machine.js'
import { decodeRecord, RecordType, shardKeyPrefix } from '../engine/machine/records/records.js'
import { OwnershipPhase } from '../engine/machine/records/shard-ownership.js'
import { ShardRecord } from '../engine/machine/records/shard-record.js'
import { ValueRecord } from '../engine/machine/records/value-record.js'
import type { Database, DatabaseIterator, DatabaseReader } from '../engine/storage/leveldb/database.js'
import type { KeyedRecord, StateRecord } from '../engine/storage/state/record-table.js'
import type { StatePage } from '../engine/storage/state/state-capture.js'
import { type StateOwner, StateStore } from '../engine/storage/state/state-store.js'
import { type Entry, EntryKind } from '../raft/types.js'
import { SnapshotErrorCode } from '../snapshot/messages.js'

export interface GroupSnapshotOptions {
  readonly checkpoint: DatabaseReader
  readonly group: number
  readonly runtime: Runtime
}

const prefixChars = 3
const maxSkippedRecords = 8
/** The owner of a state that is never flushed. */
const inertOwner: StateOwner = {
  durableIndex: 0,
  bufferedBytes: 0,
  beforeFlush: () => {},
  onFlushed: () => {},
  onFailure: () => {},
}
/** The prefix of the store's internal keys, which sort after all shards of the key space. */
const internalKeysPrefix = '\xff\xfe'

/** Refuses a backup during a restore: the partial contents of the store must not be mistaken for a complete backup. */
export class RestoreInProgressError extends UnavailableError {
  constructor() {
    super('The store is being restored and has only part of its keys; finish the restore before taking a backup')
  }
}

export class GroupSnapshot {
  readonly #store: StateStore
  readonly #machine: KvMachine

  private constructor(store: StateStore) {
    this.#store = store
    this.#machine = new KvMachine(store, { historyBytes: 0 })
  }

  static async open({ checkpoint, group, runtime }: GroupSnapshotOptions): Promise<GroupSnapshot> {
    const store = new StateStore({
      database: readOnly(checkpoint),
      isReadOnly: true,
      group,
      runtime,
      decode: decodeRecord,
      cacheBytes: () => 0,
      flushBytes: Number.POSITIVE_INFINITY,
      flushAfterMs: Number.POSITIVE_INFINITY,
      owner: inertOwner,
    })
    await store.open()
    return new GroupSnapshot(store)
  }

  get index(): number {
    return this.#store.appliedIndex
  }

  /** Applies the next log entry. */
  apply({ index, kind, data }: Entry): void {
    if (kind === EntryKind.command) this.#machine.apply(data)
    this.#store.advance(index)
  }

  /**
   * Completes the snapshot after the last entry has been applied. Throws UnavailableError if a shard is between two
   * groups, or the group is being restored.
   */
  finish(): void {
    if (this.#machine.restoration.isOpen) throw new RestoreInProgressError()
    for (const [shard, { phase }] of this.#machine.ownerships)
      if (phase === OwnershipPhase.leaving)
        throw new UnavailableError(`Shard ${shard} is being moved`, SnapshotErrorCode.none)
    this.#machine.saveShards()
  }

  /**
   * Reads the records after the key `after`, ordered by shard and key, up to about `maxBytes` but at least one. The
   * records are each shard's revision and its entries.
   */
  async read(after: Uint8Array | null, maxBytes: number): Promise<StatePage> {
    const records: StatePage['records'] = []
    let bytes = 0
    const from = after === null ? '' : `${toLatin1(after)}\0`
    for await (const { shard, key, record } of this.#backupRecords(from)) {
      const value = record instanceof ValueRecord ? this.#encode(shard, key, record) : encodeRevision(record)
      if (value === null) continue
      records.push([fromLatin1(key), value])
      bytes += key.length + value.length
      if (bytes >= maxBytes) return { records, isLast: false }
    }
    return { records, isLast: true }
  }

  /**
   * Yields the records that belong in a backup. It seeks past long runs of other records, because a moving shard may be
   * too large to read through for one chunk.
   */
  async *#backupRecords(first: string): AsyncGenerator<KeyedRecord & { readonly shard: number }, void> {
    for (let from: string | null = first; from !== null; ) {
      const records = this.#store.records(from, internalKeysPrefix)
      let skipped = 0
      from = null
      for await (const { key, record } of records) {
        const shard = key.charCodeAt(0) * 256 + key.charCodeAt(1)
        if (this.#machine.serves(shard) && key.charCodeAt(prefixChars - 1) <= RecordType.value) {
          skipped = 0
          yield { shard, key, record }
        } else if (++skipped > maxSkippedRecords) {
          from = shardKeyPrefix(shard + 1)
          break
        }
      }
    }
  }

  #encode(shard: number, key: string, { version, revision, expiry, value }: ValueRecord): Uint8Array {
    const writer = new Writer(value.length + key.length + 32)
    writeSavedEntry(writer, {
      key: fromLatin1(key.slice(prefixChars)),
      version,
      revision,
      expiry: this.#savedExpiry(shard, expiry),
      value,
    })
    return writer.finish()
  }

  #savedExpiry(shard: number, expiry: ValueRecord['expiry']): SavedExpiry {
    const { timeMs } = this.#machine
    if (typeof expiry === 'number') return Math.max(expiry - this.#machine.offsetMs(shard) - timeMs, 0)
    return expiry === undefined ? undefined : 'lease'
  }

  close(): Promise<void> {
    return this.#store.close()
  }
}

/** Whether the record with this key is a shard's revision rather than an entry. */
export function isRevision(key: Uint8Array): boolean {
  return key.length === prefixChars
}

/** Encodes the revision of a shard record. Returns null for internal records: sessions, leases and history. */
function encodeRevision(record: StateRecord): Uint8Array | null {
  return record instanceof ShardRecord ? new Writer(8).varint(record.revision).finish() : null
}

/** Wraps a checkpoint as a read-only database. */
function readOnly(checkpoint: DatabaseReader): Database {
  return {
    getSync: (key) => checkpoint.getSync(key),
    iterate: (range) => checkpoint.iterate(range),
    snapshot: () => {
      const iterators: DatabaseIterator[] = []
      return {
        iterate: (range) => {
          const iterator = checkpoint.iterate(range)
          iterators.push(iterator)
          return iterator
        },
        close: async () => {
          for (const iterator of iterators) await iterator.close()
        },
      }
    },
    batch: () => {
      throw new Error('A checkpoint is read-only')
    },
    close: async () => {},
  }
}
