/**
 * Migrates the Raft logs that directory versions 2 and 3 keep as records of the log database to segment files.
 * docs/internals/log.md gives both layouts.
 *
 * Invariants:
 * 1. Until the log database's identity has the current version, the legacy records are the log, and any segment file is
 *    a leftover of an interrupted migration.
 * 2. One batch commits the migration, after all segments are durable. It raises the version, stores the anchor, and
 *    notes that the legacy records have yet to be deleted. The note is deleted last.
 * 3. Every legacy value ends with a checksum, and each record holds the checksum of its predecessor. A value that is
 *    corrupt, or missing before another, throws CorruptionError.
 */

import { crc32 } from 'node:zlib'
import { keyAfter } from '../../base/bytes.js'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { entryBytes } from '../../raft/log.js'
import { decodeConfiguration, decodeEntries } from '../../raft/message-codec.js'
import type { Entry, HardState } from '../../raft/types.js'
import { type Database, readPage } from '../storage/leveldb/database.js'
import { readU64, writeU64 } from '../storage/leveldb/u64.js'
import { type Anchor, putAnchor } from '../storage/log/anchor.js'
import type { LogEnvironment, LogFiles } from '../storage/log/log-files.js'
import type { LogBase } from '../storage/log/log-records.js'
import { LogStore } from '../storage/log/log-store.js'
import { currentIdentity, identityKey } from '../storage/metadata/format-version.js'
import { type OnUpgrade, reportProgress } from './upgrade-progress.js'

/** Present from the commit of a migration until the legacy records are gone. */
export const cleanupKey: Uint8Array = Buffer.from([0x00, 0x08])
/** The migration combines legacy records into writes of about this size. */
const migrationWriteBytes = 256 * 1024

/** Starts or completes the migration of these groups' logs. It does nothing to a log that is in the current format. */
export async function migrateLog(
  database: Database,
  environment: LogEnvironment,
  groups: readonly number[],
  onUpgrade: OnUpgrade | undefined,
): Promise<void> {
  const identity = database.getSync(identityKey)
  const migratedIdentity = identity && currentIdentity(identity)
  if (migratedIdentity !== undefined) {
    const anchor = await writeSegments(database, environment, groups, onUpgrade)
    const batch = database.batch()
    batch.put(identityKey, migratedIdentity)
    putAnchor(batch, anchor)
    batch.put(cleanupKey, Uint8Array.of(1))
    await batch.write({ sync: true })
  }
  if (database.getSync(cleanupKey) !== undefined) await deleteLegacyRecords(database)
}

/** Writes the legacy logs of these groups to new segment files, and returns the anchor for them. */
async function writeSegments(
  database: Database,
  environment: LogEnvironment,
  groups: readonly number[],
  onUpgrade: OnUpgrade | undefined,
): Promise<Anchor> {
  const totalBytes = (await database.storedBytes?.(legacyRange)) ?? 0
  let doneBytes = 0
  const onWritten = (bytes: number) => {
    doneBytes = Math.min(totalBytes, doneBytes + bytes)
    reportProgress(onUpgrade, { database: 'log', doneBytes, totalBytes })
  }
  onWritten(0)
  await removeAll(environment.files)
  try {
    let anchor: Anchor | undefined
    const storeAnchor = async (latest: Anchor) => {
      anchor = latest
    }
    const store = await LogStore.open({ ...environment, replicas: [], anchor, storeAnchor })
    try {
      for (const group of groups) await copyLog(database, store, group, onWritten)
    } finally {
      await store.close()
    }
    onWritten(totalBytes)
    return anchor!
  } catch (error) {
    // The disk may be full, so give the space back.
    await removeAll(environment.files).catch(() => {})
    throw error
  }
}

async function removeAll(files: LogFiles): Promise<void> {
  for (const { id } of await files.list()) await files.remove(id)
}

/** Copies one group's log, or marks the group as corrupt. */
async function copyLog(
  database: Database,
  store: LogStore,
  group: number,
  onWritten: (bytes: number) => void,
): Promise<void> {
  const write = (hardState: HardState | null, entries: readonly Entry[]) =>
    store.write([{ group, work: { sequence: 0, hardState, reset: null, truncateFrom: null, entries } }])
  try {
    const legacy = await readLegacyLog(database, group)
    if (legacy === undefined) return
    await store.create(group, legacy.base)
    let pending: Entry[] = []
    let bytes = 0
    for await (const entries of legacy.records) {
      while (pending.length > 0 && pending.at(-1)!.index >= entries[0]!.index) pending.pop()
      for (const entry of entries) {
        pending.push(entry)
        bytes += entryBytes(entry)
      }
      if (bytes < migrationWriteBytes) continue
      await write(null, pending)
      onWritten(bytes)
      pending = []
      bytes = 0
    }
    await write(legacy.hardState, pending)
  } catch (error) {
    if (!(error instanceof CorruptionError)) throw error
    await store.markCorrupt(group, error.message)
  }
}

async function deleteLegacyRecords(database: Database): Promise<void> {
  for (let gte: Uint8Array = legacyRange.gte; ;) {
    const page = await readPage(database, { ...legacyRange, gte, keysOnly: true }, 10_000)
    if (page.length === 0) break
    gte = keyAfter(page.at(-1)![0])
    const batch = database.batch()
    for (const [key] of page) batch.del(key)
    await batch.write({ sync: true })
  }
  // The database gets too few writes from now on to ever compact by itself.
  await database.compact?.(legacyRange)
  const batch = database.batch()
  batch.del(cleanupKey)
  await batch.write({ sync: true })
}

export const LegacyKey = { hardState: 0x01, record: 0x02, base: 0x03, corruption: 0x04 } as const
/** The keys of all legacy logs. */
export const legacyRange = { gte: Buffer.from([LegacyKey.hardState]), lt: Buffer.from([LegacyKey.corruption + 1]) }
const version = 1

interface LegacyLog {
  readonly hardState: HardState
  readonly base: LogBase
  /** The entries after the base, record by record. A record that starts inside an earlier one supersedes its rest. */
  readonly records: AsyncIterable<readonly Entry[]>
}

export function legacyKey(type: number, group: number, firstIndex?: number): Uint8Array {
  const writer = new Writer(11).u8(type).u16(group)
  return (firstIndex === undefined ? writer : writeU64(writer, firstIndex)).view()
}

function recordsFrom(group: number, firstIndex: number): { gte: Uint8Array; lt: Uint8Array } {
  const lt = legacyKey(LegacyKey.record, group, Number.MAX_SAFE_INTEGER)
  return { gte: legacyKey(LegacyKey.record, group, firstIndex), lt }
}

function corrupt(group: number, reason: string): CorruptionError {
  return new CorruptionError(`The log of group ${group} is corrupt: ${reason}`)
}

function checksumOf(value: Uint8Array): number {
  return new Reader(value, value.length - 4).u32()
}

/** Verifies a value's checksum and returns a reader for its contents. `label` names the value in errors. */
function checkedReader(group: number, value: Uint8Array | undefined, label: string): Reader {
  if (value === undefined) throw corrupt(group, `${label} is missing`)
  const end = value.length - 4
  if (end < 0 || crc32(value.subarray(0, end)) !== checksumOf(value))
    throw corrupt(group, `${label} has a wrong checksum`)
  return new Reader(value, 0, end)
}

/** Returns undefined if the group has no log. Throws CorruptionError if the log is corrupt or marked as corrupt. */
async function readLegacyLog(database: Database, group: number): Promise<LegacyLog | undefined> {
  const [mark, baseValue, hardStateValue] = [LegacyKey.corruption, LegacyKey.base, LegacyKey.hardState].map((type) =>
    database.getSync(legacyKey(type, group)),
  )
  if (mark !== undefined) throw new CorruptionError(checkedReader(group, mark, 'its corruption mark').text())
  if (baseValue === undefined && hardStateValue === undefined) {
    if ((await readPage(database, { ...recordsFrom(group, 0), keysOnly: true }, 1)).length === 0) return undefined
  }
  const reader = checkedReader(group, baseValue, 'its base')
  if (reader.u8() !== version) throw corrupt(group, 'its base has an unknown version')
  const [index, term, firstRecord, previousChecksum] = [reader.varint(), reader.varint(), reader.varint(), reader.u32()]
  const base = { index, term, configuration: decodeConfiguration(reader.bytes()) }
  const hardState = checkedReader(group, hardStateValue, 'its hard state')
  return {
    hardState: { term: hardState.varint(), vote: hardState.text() || null },
    base,
    records: readRecords(database, group, index, firstRecord, previousChecksum),
  }
}

/** `firstRecord` is the first index of the record in which the log starts. Earlier records are leftovers. */
async function* readRecords(
  database: Database,
  group: number,
  baseIndex: number,
  firstRecord: number,
  firstChecksum: number,
): AsyncGenerator<readonly Entry[]> {
  // If the log starts inside a record, that record must exist.
  if (firstRecord <= baseIndex && database.getSync(legacyKey(LegacyKey.record, group, firstRecord)) === undefined)
    throw corrupt(group, `its first record, at index ${firstRecord}, is missing`)
  let lastIndex = baseIndex
  let checksum = firstChecksum
  for (const range = recordsFrom(group, firstRecord); ;) {
    const page = await readPage(database, range, 512)
    if (page.length === 0) return
    range.gte = keyAfter(page.at(-1)![0])
    for (const [key, value] of page) {
      const first = readU64(new Reader(key, 3))
      const label = `the record at index ${first}`
      const reader = checkedReader(group, value, label)
      if (reader.u8() !== version) throw corrupt(group, `${label} has an unknown version`)
      if (reader.u32() !== checksum || first > lastIndex + 1)
        throw corrupt(group, `a record is missing before index ${first}`)
      const entries = decodeEntries(reader)
      // A valid record under the wrong key is corruption too (hazard d7).
      if (entries[0]?.index !== first) throw corrupt(group, `${label} holds entries that do not start at that index`)
      checksum = checksumOf(value)
      lastIndex = Math.max(baseIndex, entries.at(-1)!.index)
      if (lastIndex > baseIndex) yield entries.filter(({ index }) => index > baseIndex)
    }
  }
}
