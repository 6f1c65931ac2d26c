/**
 * The keys of the records in a group's state, and the decoder that picks a record's class by its key.
 *
 * A store key consists of the shard (2 bytes), the type (1 byte) and the rest. Shard ffff holds the group's own
 * records, and the values of all shards (storage/state/state-layout.ts).
 */

import { Reader } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { StateRecord } from '../../storage/state/record-table.js'
import { indexEntry, indexType, SizeRecord, sizeType, valuePrefix } from '../../storage/state/state-layout.js'
import { BarrierRecord } from './barrier-record.js'
import { ClocksRecord } from './clocks-record.js'
import { GuardsRecord } from './guards-record.js'
import { HistoryBlock } from './history-block.js'
import { DeadlineRecord, LeaseRecord } from './lease-record.js'
import { RestoreRecord } from './restore-record.js'
import { RunsRecord } from './runs-record.js'
import { SessionRecord } from './session-record.js'
import { OwnershipRecord } from './shard-ownership.js'
import { ShardRecord, TimeRecord } from './shard-record.js'
import { TransactionsRecord } from './transactions-record.js'
import { ValueRecord } from './value-record.js'

/**
 * `value` is the type of a value in the transfer form, and of its index entry in the store. `barrier`, `clocks`,
 * `guards`, `ownership`, `restore`, `time` and `run` are stored in shard ffff, next to the applied index.
 */
export const RecordType = {
  shard: 0,
  value: indexType,
  session: 2,
  history: 3,
  lease: 4,
  deadline: 5,
  transactions: 6,
  runs: 8,
  size: sizeType,
  barrier: 0x63,
  clocks: 0x64,
  guards: 0x67,
  ownership: 0x70,
  restore: 0x72,
  time: 0x74,
  run: 0x75,
} as const

/** The type under which an index guard travels with a shard. No stored record has it. */
export const movedGuardType = 7

/** The key of the state's log time. */
export const timeKey = '\xff\xff\x74'
/** The key of the group's current run. */
export const runKey = '\xff\xff\x75'
/** The key of the group's most recent barrier. */
export const barrierKey = '\xff\xff\x63'
/** The key of the members' saved wall clocks. */
export const clocksKey = '\xff\xff\x64'
/** The prefix of the keys of the buckets of index guards. */
export const guardsPrefix = '\xff\xff\x67'
/** The key of the record that names the backup from which the group was restored. */
export const restoreKey = '\xff\xff\x72'

/** The key of the record that lists the shards that the group has gained or lost since bootstrap. */
export const ownershipKey = '\xff\xff\x70'

const shardPrefixes: string[] = []
/** Returns the key prefix of a shard's records of one type. */
export function shardPrefix(shard: number, type: number): string {
  shardPrefixes[shard] ??= String.fromCharCode(shard >> 8, shard & 0xff)
  return shardPrefixes[shard] + String.fromCharCode(type)
}

/** Returns the key prefix of all of a shard's records. */
export function shardKeyPrefix(shard: number): string {
  return shardPrefix(shard, 0).slice(0, -1)
}

/** Decodes any record of the state store, according to the type in its key. */
export function decodeRecord(key: string, bytes: Uint8Array): StateRecord {
  if (key.startsWith(valuePrefix)) return ValueRecord.decode(bytes)
  const reader = new Reader(bytes)
  switch (key.charCodeAt(2)) {
    case RecordType.shard:
      return ShardRecord.decode(reader)
    case RecordType.value:
      return indexEntry
    case RecordType.size:
      return SizeRecord.decode(reader)
    case RecordType.session:
      return SessionRecord.decode(ownReader(bytes))
    case RecordType.history:
      return HistoryBlock.decode(reader)
    case RecordType.lease:
      return LeaseRecord.decode(reader)
    case RecordType.deadline:
      return DeadlineRecord.decode(reader)
    case RecordType.transactions:
      return TransactionsRecord.decode(ownReader(bytes))
    case RecordType.barrier:
      return BarrierRecord.decode(reader)
    case RecordType.clocks:
      return ClocksRecord.decode(reader)
    case RecordType.guards:
      return GuardsRecord.decode(reader)
    case RecordType.ownership:
      return OwnershipRecord.decode(reader)
    case RecordType.restore:
      return RestoreRecord.decode(reader)
    case RecordType.time:
      return TimeRecord.decode(reader)
    case RecordType.run:
    case RecordType.runs:
      return RunsRecord.decode(reader)
    default:
      throw new CorruptionError(`The state contains a record of unknown type ${key.charCodeAt(2)}`)
  }
}

/** For a record that keeps views of its bytes, which would otherwise retain a whole page or a slab of the pool. */
const ownReader = (bytes: Uint8Array) => new Reader(Buffer.from(new Uint8Array(bytes).buffer))
