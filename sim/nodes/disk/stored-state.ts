/** Looks into the state database on a simulated disk from outside its node, in order to check or damage it. */
import { toLatin1 } from '../../../src/base/bytes.js'
import { Reader } from '../../../src/base/codec.js'
import { RecordType, shardPrefix } from '../../../src/engine/machine/records/records.js'
import { ValueRecord } from '../../../src/engine/machine/records/value-record.js'
import type { DatabaseReader } from '../../../src/engine/storage/leveldb/database.js'
import { identityKey, nodeVersion } from '../../../src/engine/storage/metadata/format-version.js'
import { areaPrefix, pointerKey } from '../../../src/engine/storage/state/state-area.js'
import { readApplied } from '../../../src/engine/storage/state/state-capture.js'
import { indexEntry, SizeRecord, sizeKey, valuePrefix } from '../../../src/engine/storage/state/state-layout.js'
import { checksumBytes, RecordBatch } from '../../../src/engine/storage/state/stored-record.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import type { DatabaseFile } from './disk.js'
import type { BatchOperation } from './sorted-records.js'

export type StoredRecords = Pick<DatabaseFile, 'get'>

/** Returns whether the database has the current layout. */
export function isMigrated(database: DatabaseFile): boolean {
  return database.get(toLatin1(identityKey))?.[0] === nodeVersion
}

/** Returns the prefix of the keys in a group's current state area. */
export function currentPrefix(database: StoredRecords, group: number): string {
  return areaPrefix(group, database.get(pointerKey(group))?.[1] ?? 0)
}

/** Returns the applied index of a group's current state, or 0 if it has none. */
export function appliedIndexIn(records: StoredRecords, group: number): number {
  const reader: Pick<DatabaseReader, 'getSync'> = { getSync: (key) => records.get(toLatin1(key)) }
  return readApplied(reader as DatabaseReader, currentPrefix(records, group))
}

/** Returns a key's record in a group's current state. */
export function storedValue(records: StoredRecords, group: number, key: string): ValueRecord | undefined {
  const stored = records.get(currentPrefix(records, group) + valuePrefix + key)
  return stored && ValueRecord.decode(stored.subarray(0, -checksumBytes))
}

/** Returns a write that flips one bit of a record, most often of a value. Returns undefined if the group has none. */
export function flippedRecord(database: DatabaseFile, group: number, random: SeededRandom): BatchOperation | undefined {
  const prefix = currentPrefix(database, group)
  const all = database.view.keys.filter((key) => key.startsWith(prefix) || key === pointerKey(group))
  const values = all.filter((key) => key.startsWith(prefix + valuePrefix))
  const keys = values.length > 0 && random.chance(0.6) ? values : all
  if (keys.length === 0) return undefined
  const key = random.pick(keys)
  const value = Buffer.from(database.get(key)!)
  value[random.integer(0, value.length - 1)]! ^= 1 << random.integer(0, 7)
  return { key, value }
}

/**
 * Returns writes with valid checksums that lose a key, make it stale, or resurrect the key `deleted` of the same shard.
 * The first write is that of the value. In half of the cases the index and the size are adjusted too, so that only a
 * comparison with other replicas reveals the damage. Returns undefined if the group's state lacks the key.
 */
export function alteredRecords(
  database: DatabaseFile,
  { group, shard, key, deleted }: { group: number; shard: number; key: string; deleted: string },
  random: SeededRandom,
): { kind: string; operations: BatchOperation[] } | undefined {
  const prefix = currentPrefix(database, group)
  const read = (name: string) => database.get(prefix + name)?.subarray(0, -checksumBytes)
  const stored = read(valuePrefix + key)
  if (stored === undefined) return undefined
  const record = ValueRecord.decode(stored)
  const operations: BatchOperation[] = []
  const batch = new RecordBatch({
    put: (name, value) => operations.push({ key: toLatin1(name), value: Buffer.from(value) }),
    del: (name) => operations.push({ key: toLatin1(name), value: null }),
    write: async () => {},
  })
  const kind = random.pick(['lost', 'stale', 'resurrected'])
  const name = kind === 'resurrected' ? deleted : key
  const write = (at: string, content: ValueRecord | typeof indexEntry) =>
    kind === 'lost' ? batch.del(prefix + at) : batch.put(prefix + at, content)
  write(valuePrefix + name, new ValueRecord(record.version, record.revision - 1, record.value))
  const storedSize = read(sizeKey(shard))
  if (kind !== 'stale' && storedSize !== undefined && random.chance(0.5)) {
    write(shardPrefix(shard, RecordType.value) + name, indexEntry)
    const { keys, bytes } = SizeRecord.decode(new Reader(storedSize))
    const sign = kind === 'lost' ? -1 : 1
    const size = { keys: keys + sign, bytes: bytes + sign * (name.length + record.valueBytes) }
    batch.put(prefix + sizeKey(shard), new SizeRecord(size))
  }
  return { kind, operations }
}
