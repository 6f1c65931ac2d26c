/** Reads the records of a closed data directory in any released layout, so that tests can compare them. */
import { join } from 'node:path'
import { expect } from 'chai'
import { toOldState } from '../../../sim/nodes/old-state.js'
import { toLatin1 } from '../../../src/base/bytes.js'
import { Reader } from '../../../src/base/codec.js'
import { DataDirectory } from '../../../src/engine/directory/data-directory.js'
import { isRelinquished } from '../../../src/engine/machine/moves.js'
import { ownershipKey } from '../../../src/engine/machine/records/records.js'
import { OwnershipRecord } from '../../../src/engine/machine/records/shard-ownership.js'
import { readValueFields } from '../../../src/engine/machine/records/value-record.js'
import { directoryKinds } from '../../../src/engine/migrations/upgrade.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { indexedLocalVersion, nodeVersion } from '../../../src/engine/storage/metadata/format-version.js'
import { SizeRecord, shardOfRecord, sizeType } from '../../../src/engine/storage/state/state-layout.js'
import { checksumBytes } from '../../../src/engine/storage/state/stored-record.js'
import type { Kind } from './upgrade-steps.js'

/** Values by their keys, which are latin1 strings. */
type Records = Map<string, Uint8Array>

export interface DirectoryRecords {
  /** The identity of each database, in hexadecimal. */
  readonly identities: string[]
  /** Whether the state has the current layout. That is the commit point of the migration. */
  readonly isMigrated: boolean
  /** The records of the log database, except its identity and the write-ahead log's position. */
  readonly log: Records
  /** The records of the state database, except its identity. */
  readonly stored: Records
  /** The current area of each group in the transfer form. The keys have the group, but no area. */
  readonly state: Records
}

/** Opening the log database replays its write-ahead log. */
export async function recordsOf(location: string, kind: Kind): Promise<DirectoryRecords> {
  const identities: string[] = []
  const log: Records = new Map()
  const stored: Records = new Map()
  for (const name of directoryKinds[kind].databases) {
    const options = { cacheBytes: 1 << 20, writeBufferBytes: 1 << 24, isJournaled: name === 'log' }
    const database = await openLevel(join(location, name), options)
    try {
      const iterator = database.iterate({ gte: new Uint8Array(0), lt: Buffer.alloc(16, 0xff) })
      for (let page = await iterator.nextv(1000); page.length > 0; page = await iterator.nextv(1000)) {
        for (const [key, value] of page) {
          if (toLatin1(key) === '\0') identities.push(Buffer.from(value).toString('hex'))
          else if (toLatin1(key) !== '\xff') (name === 'log' ? log : stored).set(toLatin1(key), value)
        }
      }
      await iterator.close()
    } finally {
      await database.close()
    }
  }
  const identity = Buffer.from(identities.at(-1)!, 'hex')
  const isMigrated = kind === 'local' ? identity[1]! >= indexedLocalVersion : identity[0] === nodeVersion
  return { identities, isMigrated, log, stored, state: currentAreas(isMigrated ? toOldState(stored) : stored) }
}

/** Opens a node's directory, which upgrades it, and returns the hard state, base and entries of each replica's log. */
export async function raftLogsOf(location: string): Promise<string> {
  const directory = await DataDirectory.open(location, undefined, 1 << 20)
  try {
    const logs: unknown[] = []
    for (const { group } of await directory.replicas()) {
      const { hardState, base, lastIndex } = (await directory.raftLog.load(group))!
      const entries = lastIndex > base.index ? await directory.raftLog.read(group, base.index + 1, lastIndex, 1e9) : []
      logs.push({ hardState, base, entries: entries.map((entry) => ({ ...entry, data: toLatin1(entry.data) })) })
    }
    return JSON.stringify(logs)
  } finally {
    await directory.close()
  }
}

function currentAreas(stored: Records): Records {
  const areaOf = (key: string) => stored.get(`${key.slice(0, 2)}\xff`)?.[1] ?? 0
  const current = [...stored].filter(([key]) => key.charCodeAt(2) === areaOf(key))
  return new Map(current.map(([key, value]) => [key.slice(0, 2) + key.slice(3), value]))
}

/** Compares in hexadecimal, which is much faster than a deep comparison of bytes and gives a readable difference. */
export function expectSameRecords(actual: Records, expected: Records, message?: string): void {
  const lines = (records: Records) =>
    [...records].map(
      ([key, value]) => `${Buffer.from(key, 'latin1').toString('hex')} ${Buffer.from(value).toString('hex')}`,
    )
  expect(lines(actual).join('\n'), message).to.equal(lines(expected).join('\n'))
}

/** Returns the values in the transfer form of a state, with the group and shard that hold each. */
export function valuesOf(state: Records): { group: string; shard: string; key: string; value: Uint8Array }[] {
  return [...state]
    .filter(([key]) => key.charCodeAt(4) === 1)
    .map(([key, record]) => ({
      group: key.slice(0, 2),
      shard: key.slice(2, 4),
      key: key.slice(5),
      value: readValueFields(record).value,
    }))
}

/** Whether the group has given up the shard, but has not yet applied the last step of its purge. */
function isBeingPurged(state: Records, groupAndShard: string): boolean {
  const record = state.get(groupAndShard.slice(0, 2) + ownershipKey)
  const ownership =
    record && OwnershipRecord.decode(new Reader(record)).ownerships.get(shardOfRecord(groupAndShard.slice(2)))
  return ownership !== undefined && isRelinquished(ownership) && !ownership.isClean
}

/**
 * Checks that the size records of a migrated state agree with its values. A purge resets a shard's size only in its
 * last step, so a node that is closed before that step keeps the size of a shard whose values are all deleted.
 */
export function checkShardSizes({ stored, state }: DirectoryRecords): void {
  const counted = new Map<string, { keys: number; bytes: number }>()
  for (const { group, shard, key, value } of valuesOf(state)) {
    const { keys, bytes } = counted.get(group + shard) ?? { keys: 0, bytes: 0 }
    counted.set(group + shard, { keys: keys + 1, bytes: bytes + key.length + value.length })
  }
  const sizes = [...currentAreas(stored)]
    .filter(([key]) => key.charCodeAt(4) === sizeType)
    .filter(([key]) => counted.has(key.slice(0, 4)) || !isBeingPurged(state, key.slice(0, 4)))
    .map(([key, record]) => {
      const { keys, bytes } = SizeRecord.decode(new Reader(record.subarray(0, -checksumBytes)))
      return [key.slice(0, 4), { keys, bytes }]
    })
  expect(sizes).to.deep.equal([...counted])
}
