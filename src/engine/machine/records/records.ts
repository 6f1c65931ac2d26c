/**
 * The records of a group's state: their keys, and which class a stored one is.
 *
 * Keys in the state store: shard (2 bytes), type (1 byte), rest. Shard ffff holds what is the group's own.
 */
import { Reader } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { StateRecord } from '../../storage/state/record-table.js'
import { CutRecord } from './barrier-record.js'
import { HistoryBlock } from './history-block.js'
import { DeadlineRecord, LeaseRecord } from './lease-record.js'
import { RestoreRecord } from './restore-record.js'
import { SessionRecord } from './session-record.js'
import { PlacesRecord } from './shard-ownership.js'
import { ShardRecord } from './shard-record.js'
import { TimeRecord } from './time-record.js'
import { ValueRecord } from './value-record.js'

/** `cut`, `places`, `restore` and `time` lie in shard ffff, beside the applied index. */
export const RecordType = {
  ...{ shard: 0, value: 1, session: 2, history: 3, lease: 4, deadline: 5 },
  ...{ cut: 0x63, places: 0x70, restore: 0x72, time: 0x74 },
} as const

/** Where the log time stands at which the state is. */
export const timeKey = '\xff\xff\x74'
/** Where the last cut through the group's log stands. */
export const cutKey = '\xff\xff\x63'
/** Where it stands from which backup the group came. */
export const restoreKey = '\xff\xff\x72'

/** Where it stands which shards the group has that it had not at first, and has not that it had. */
export const placesKey = '\xff\xff\x70'

const shardPrefixes: string[] = []
/** What the keys of a shard's records of one type begin with. */
export function shardPrefix(shard: number, type: number): string {
  shardPrefixes[shard] ??= String.fromCharCode(shard >> 8, shard & 0xff)
  return shardPrefixes[shard] + String.fromCharCode(type)
}

/** What the keys of all records of a shard begin with. */
export function shardKeys(shard: number): string {
  return shardPrefix(shard, 0).slice(0, -1)
}

/** Decodes any record of the state store by its key's type. */
export function decodeRecord(key: string, bytes: Uint8Array): StateRecord {
  const reader = new Reader(bytes)
  switch (key.charCodeAt(2)) {
    case RecordType.shard:
      return ShardRecord.decode(reader)
    case RecordType.value:
      return ValueRecord.decode(reader)
    case RecordType.session:
      return SessionRecord.decode(reader)
    case RecordType.history:
      return HistoryBlock.decode(reader)
    case RecordType.lease:
      return LeaseRecord.decode(reader)
    case RecordType.deadline:
      return DeadlineRecord.decode(reader)
    case RecordType.cut:
      return CutRecord.decode(reader)
    case RecordType.places:
      return PlacesRecord.decode(reader)
    case RecordType.restore:
      return RestoreRecord.decode(reader)
    case RecordType.time:
      return TimeRecord.decode(reader)
    default:
      throw new CorruptionError(`unknown record type ${key.charCodeAt(2)}`)
  }
}
