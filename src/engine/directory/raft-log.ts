/**
 * Opens the Raft log of a data directory: chooses where its files are, and migrates the log of a release before 0.2.0.
 *
 * Invariants:
 * 1. Until the log database's identity has the current version, the legacy records are the log, and any segment file is
 *    a leftover of an interrupted migration.
 * 2. One batch commits the migration, after all segments are durable. It raises the version, stores the anchor, and
 *    notes that the legacy records have yet to be deleted. The note is deleted last.
 */

import { keyAfter } from '../../base/bytes.js'
import { CorruptionError, messageOf, QuorateError } from '../../base/errors.js'
import { isDiskFull } from '../../base/file-system-space.js'
import { systemRuntime } from '../../base/runtime.js'
import { entryBytes } from '../../raft/log.js'
import type { Entry, HardState } from '../../raft/types.js'
import { legacyRange, readLegacyLog } from '../migrations/legacy-log.js'
import { type OnUpgrade, reportProgress } from '../migrations/upgrade-progress.js'
import { lastBytes, type SpaceKeeper } from '../space/space-keeper.js'
import { type Database, readPage } from '../storage/leveldb/database.js'
import { type Anchor, putAnchor, readAnchor, writeAnchor } from '../storage/log/anchor.js'
import { databaseFiles } from '../storage/log/database-files.js'
import { diskFiles } from '../storage/log/disk-files.js'
import type { FileCalls } from '../storage/log/file-calls.js'
import type { LogEnvironment, LogFiles, LogSpace } from '../storage/log/log-files.js'
import { LogStore } from '../storage/log/log-store.js'
import { currentIdentity, identityKey } from '../storage/metadata/format-version.js'
import { readReplicas } from '../storage/metadata/identity.js'

const maxSegmentBytes = 8 * 1024 * 1024
const minSegmentBytes = 256 * 1024
/** Present from the commit of a migration until the legacy records are gone. */
export const cleanupKey: Uint8Array = Buffer.from([0x00, 0x08])
/** The migration combines legacy records into writes of about this size. */
const migrationWriteBytes = 256 * 1024

/** A log database. That of a simulated disk brings its own files. */
export interface LogDatabase extends Database {
  readonly logEnvironment?: LogEnvironment
}

export interface RaftLogOptions {
  readonly database: LogDatabase
  /** The log database's directory, which also holds the segment files. */
  readonly location: string
  /** False if the database comes from a custom `openDatabase`, so that the directory need not exist. */
  readonly isOnDisk: boolean
  readonly onUpgrade?: OnUpgrade | undefined
  /** How files on disk are written. Default: through the thread pool of Node.js. */
  readonly calls?: FileCalls | undefined
  readonly space?: SpaceKeeper | undefined
}

/** Rejects with QuorateError `OPEN_FAILED` if the files cannot be read or written. Opening can then be repeated. */
export async function openRaftLog(options: RaftLogOptions): Promise<LogStore> {
  const { database, location, onUpgrade } = options
  try {
    const environment = database.logEnvironment ?? {
      files: await chooseFiles(options),
      segmentBytes: maxSegmentBytes,
      space: options.space && logSpaceOf(options.space),
      randomBytes: systemRuntime.randomBytes,
    }
    const replicas = (await readReplicas(database)).filter((each) => !each.isPendingDeletion).map(({ group }) => group)
    const identity = database.getSync(identityKey)
    const migratedIdentity = identity && currentIdentity(identity)
    if (migratedIdentity !== undefined) {
      const anchor = await writeSegments(database, environment, replicas, onUpgrade)
      const batch = database.batch()
      batch.put(identityKey, migratedIdentity)
      putAnchor(batch, anchor)
      batch.put(cleanupKey, Uint8Array.of(1))
      await batch.write({ sync: true })
    }
    if (database.getSync(cleanupKey) !== undefined) await deleteLegacyRecords(database)
    const storeAnchor = (anchor: Anchor) => writeAnchor(database, anchor)
    return await LogStore.open({ ...environment, replicas, anchor: readAnchor(database), storeAnchor })
  } catch (cause) {
    if (cause instanceof CorruptionError) throw cause
    throw new QuorateError('OPEN_FAILED', `The Raft log in ${location} cannot be opened: ${messageOf(cause)}`, false, {
      cause,
    })
  }
}

function logSpaceOf(space: SpaceKeeper): LogSpace {
  return {
    // Powers of two keep the size steady, so that files are reused.
    maxSegmentBytes: () => {
      let bytes = maxSegmentBytes
      while (bytes > minSegmentBytes && bytes > space.volume.freeBytes / 32) bytes /= 2
      return bytes
    },
    hasRoom: (bytes) => space.hasRoom(bytes + lastBytes),
    consume: (bytes) => space.consume(bytes),
    whenRoom: (bytes, allocate) => space.whenRoom(() => bytes + lastBytes, allocate, isUnallocated),
  }
}

/** Whether creating a file or writing zeros to it found the disk full. A failed sync is never repeated. */
function isUnallocated(error: unknown): boolean {
  const { syscall } = error as NodeJS.ErrnoException
  return isDiskFull(error) && (syscall === 'open' || syscall === 'write')
}

/** An existing log stays where it is, even if the directory is opened with and without `openDatabase` in turn. */
async function chooseFiles({ database, location, isOnDisk, calls }: RaftLogOptions): Promise<LogFiles> {
  const inDatabase = databaseFiles(database)
  if ((await inDatabase.list()).length > 0) return inDatabase
  const onDisk = diskFiles(location, calls)
  if (isOnDisk) return onDisk
  const hasSegments = (readAnchor(database)?.segment ?? 0) > 0
  return hasSegments && (await onDisk.list().catch(() => [])).length > 0 ? onDisk : inDatabase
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
