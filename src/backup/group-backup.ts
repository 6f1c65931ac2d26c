/**
 * GroupBackup reads the keys of one group, as they were at one log index, from a `ReplayedState`.
 *
 * Invariants:
 * 1. Reading can restart from any key, because nothing is kept between pages.
 * 2. It contains exactly the shards that the group serves at that index, so each shard appears once over all groups. A
 *    shard that is frozen for a move may already belong to another group, so no backup is possible then.
 */

import { fromLatin1, toLatin1 } from '../base/bytes.js'
import { Writer } from '../base/codec.js'
import { UnavailableError } from '../base/errors.js'
import type { KvMachine } from '../engine/machine/kv-machine.js'
import { RecordType, shardKeyPrefix } from '../engine/machine/records/records.js'
import { OwnershipPhase } from '../engine/machine/records/shard-ownership.js'
import { ShardRecord } from '../engine/machine/records/shard-record.js'
import { readValueFields, type ValueRecord } from '../engine/machine/records/value-record.js'
import { ReplayedState, type ReplayedStateOptions } from '../engine/replayed-state.js'
import { lostValue } from '../engine/storage/state/corrupt-record.js'
import type { KeyedRecord, StateRecord } from '../engine/storage/state/record-table.js'
import type { StatePage } from '../engine/storage/state/state-capture.js'
import { isIndexKey, recordPrefixLength, shardOfRecord, valueKeyOf } from '../engine/storage/state/state-layout.js'
import type { StateStore } from '../engine/storage/state/state-store.js'
import { type SavedExpiry, writeSavedEntry } from '../protocol/entries/saved-entry.js'
import { isClaimName } from '../protocol/keys/reserved-keys.js'
import { RaftSnapshotErrorCode } from '../snapshot/messages.js'
import { RestoreInProgressError } from './backup.js'
import type { UnfinishedTransactions } from './messages.js'

const maxSkippedRecords = 8
/** The prefix of the store's internal keys, which sort after all shards of the key space. */
const internalKeysPrefix = '\xff\xfe'

export class GroupBackup {
  readonly state: ReplayedState
  readonly #store: StateStore
  readonly #machine: KvMachine
  /** The time between the group's last entry and the time of the backup, which counts against the TTLs. */
  lagMs = 0

  constructor(state: ReplayedState) {
    this.state = state
    this.#store = state.store
    this.#machine = state.machine
  }

  static async open(options: ReplayedStateOptions): Promise<GroupBackup> {
    return new GroupBackup(await ReplayedState.open(options))
  }

  /** Lists the unfinished transactions. `shards` is the store's number of shards. */
  unfinished(shards: number): UnfinishedTransactions {
    const records = this.#served(shards).flatMap((shard) => this.#machine.locks.recordOf(shard) ?? [])
    const parts = records.flatMap(({ parts }) => [...parts.values()].filter(({ writes }) => writes.length > 0))
    return { prepared: parts.map(({ id }) => id), committed: records.flatMap(({ commits }) => [...commits.keys()]) }
  }

  /** Applies the prepared writes of the transactions that have committed, and discards all others. */
  settle(shards: number, committed: ReadonlySet<string>): void {
    const { locks, transactions } = this.#machine
    for (const shard of this.#served(shards))
      for (const id of [...(locks.recordOf(shard)?.parts.keys() ?? [])])
        transactions.resolve(shard, id, committed.has(id))
  }

  /** The result includes shards that the group never had, which have no records here. */
  #served(shards: number): number[] {
    return Array.from({ length: shards }, (_, shard) => shard).filter((shard) => this.#machine.serves(shard))
  }

  /**
   * Completes the backup after the last entry has been applied. Throws UnavailableError if a shard is between two
   * groups, or the group is being restored.
   */
  finish(): void {
    if (this.#machine.restoration.isOpen) throw new RestoreInProgressError()
    for (const [shard, { phase }] of this.#machine.ownerships)
      if (phase === OwnershipPhase.leaving)
        throw new UnavailableError(`Shard ${shard} is being moved`, RaftSnapshotErrorCode.none)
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
      const value = isIndexKey(key) ? this.#encode(shard, key) : encodeRevision(record)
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
    for (let from: string | null = first; from !== null;) {
      const records = this.#store.records(from, internalKeysPrefix)
      let skipped = 0
      from = null
      for await (const { key, record } of records) {
        const shard = shardOfRecord(key)
        if (this.#machine.serves(shard) && key.charCodeAt(recordPrefixLength - 1) <= RecordType.value) {
          skipped = 0
          yield { shard, key, record }
        } else if (++skipped > maxSkippedRecords) {
          from = shardKeyPrefix(shard + 1)
          break
        }
      }
    }
  }

  /** Encodes the value that an index entry refers to. */
  #encode(shard: number, key: string): Uint8Array {
    const found = this.#store.peek(valueKeyOf(key))
    if (found === undefined) throw lostValue(valueKeyOf(key))
    const { version, revision, expiry, value } =
      found instanceof Uint8Array ? readValueFields(found) : (found as ValueRecord)
    const writer = new Writer(value.length + key.length + 32)
    writeSavedEntry(writer, {
      key: fromLatin1(key.slice(recordPrefixLength)),
      version,
      revision,
      expiry: this.#savedExpiry(shard, key.slice(recordPrefixLength), expiry),
      value,
    })
    return writer.finish()
  }

  #savedExpiry(shard: number, name: string, expiry: ValueRecord['expiry']): SavedExpiry {
    if (typeof expiry !== 'number') return expiry === undefined ? undefined : 'lease'
    const timeMs = this.#machine.timeMs + (isClaimName(name) ? 0 : this.lagMs)
    return Math.max(this.#machine.toLogTimeMs(shard, name, expiry) - timeMs, 0)
  }

  close(): Promise<void> {
    return this.#store.close()
  }
}

/** Encodes the revision of a shard record. Returns null for internal records: sessions, leases and history. */
function encodeRevision(record: StateRecord): Uint8Array | null {
  return record instanceof ShardRecord ? new Writer(8).varint(record.revision).finish() : null
}
