/**
 * Migrates the Raft log of a release before 0.2.0, from the records of the log database to segment files.
 *
 * Invariants:
 * 1. Until the log database's identity has the current version, the legacy records are the log, and any segment file is
 *    a leftover of an interrupted migration.
 * 2. One batch commits the migration, after all segments are durable. It raises the version, stores the anchor, and
 *    notes that the legacy records have yet to be deleted. The note is deleted last.
 */
import { keyAfter } from '../../base/bytes.js'
import { CorruptionError } from '../../base/errors.js'
import { entryBytes } from '../../raft/log.js'
import type { Entry, HardState } from '../../raft/types.js'
import { type Database, readPage } from '../storage/leveldb/database.js'
import { type Anchor, putAnchor } from '../storage/log/anchor.js'
import type { LogEnvironment, LogFiles } from '../storage/log/log-files.js'
import { LogStore } from '../storage/log/log-store.js'
import { currentIdentity, identityKey } from '../storage/metadata/format-version.js'
import { legacyRange, readLegacyLog } from './legacy-log.js'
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
