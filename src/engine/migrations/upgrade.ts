/**
 * Upgrades a data directory of 0.1.0-preview before its databases are opened. Each database is copied into a new
 * one, which then replaces it.
 *
 * For example, `log` is copied into `log/copy`. Once the copy is complete and durable, `log/CURRENT` is removed.
 * LevelDB has no database without that file, so this is the commit point. The remaining old files are then deleted,
 * `copy` is renamed to `whole`, and its files are moved up. The files are moved rather than the directory, because a
 * database's directory may be a symbolic link or a mount point.
 *
 * 0.1.0-preview creates an empty database where it finds none. To prevent that, a guard file exists during the
 * switch, named like a database of the other kind of data directory. 0.1.0-preview refuses such a directory.
 *
 * Invariants:
 * 1. Before the commit point, the old database is complete and in place. A copy from an earlier attempt is discarded,
 *    because 0.1.0-preview may have written since.
 * 2. After the commit point, the new database is complete, and the next open resumes from there.
 * 3. Each step is idempotent, and is durable before the next one starts.
 * 4. The log is upgraded first, because an upgraded log alone makes 0.1.0-preview refuse the directory.
 */
import { existsSync, statSync } from 'node:fs'
import { copyFile, readdir, readFile, rename, rm, stat, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { CorruptionError, QuorateError } from '../../base/errors.js'
import { spaceOf } from '../../base/file-system-space.js'
import { syncPath } from '../../base/files.js'
import { systemRuntime } from '../../base/runtime.js'
import { openLevel } from '../storage/leveldb/open-level.js'
import {
  currentIdentity,
  identityKey,
  isMarkedUpToDate,
  markUpToDate,
  upgradeIdentity,
} from '../storage/metadata/format-version.js'
import { salvageKeys } from '../storage/metadata/remains.js'
import { cacheBytes, MigrationSource, writeBufferBytes } from './migration-source.js'
import { type DatabaseName, type OnUpgrade, reportProgress } from './upgrade-progress.js'

export interface DirectoryKind {
  /** The directory's databases, in upgrade order. */
  readonly databases: readonly DatabaseName[]
  /** The guard file's name: a database of the other kind. 0.1.0-preview refuses a directory that contains it. */
  readonly guard: DatabaseName
}

export const directoryKinds = {
  node: { databases: ['log', 'state'], guard: 'local' },
  local: { databases: ['local'], guard: 'log' },
} as const satisfies Record<string, DirectoryKind>

const copyName = 'copy'
const committedName = 'whole'
/** Matches the files that make up a database. Other files, such as LevelDB's LOCK and LOG, are left alone. */
const databaseFiles = /^(?:\d+\.(?:log|ldb|sst|dbtmp)|MANIFEST-\d+|CURRENT|journal)$/
/** The guard file's contents. `isGuardOrAbsent` compares them exactly, so they must not change between releases. */
const guardText =
  'This data folder is being upgraded. If that was cut short, open it with the release that began it, or a later one.\n'

/**
 * Upgrades a directory's databases to this release's format, if needed. The caller must own the directory and have none
 * of its databases open. A new directory, or one of the other kind, is left alone.
 *
 * Rejects with QuorateError `OPEN_FAILED` if there is too little disk space or a write fails; the directory is then
 * unchanged. Other errors are the same as for opening the databases. `checkIdentity` gets the identity record of each
 * database before anything is copied, and may throw to refuse the directory.
 */
export async function upgradeDirectory(
  location: string,
  kind: DirectoryKind,
  onUpgrade: OnUpgrade = () => {},
  checkIdentity?: (identity: Uint8Array) => void,
): Promise<void> {
  const { databases } = kind
  const guard = join(location, kind.guard)
  const present = databases.filter((name) => existsSync(join(location, name)))
  // A directory without its first database is either new or incomplete. The code that opens it decides which.
  if (present[0] !== databases[0] || !(await isGuardOrAbsent(guard))) return
  for (const name of present) await finishOrRollBack(join(location, name))
  await removeGuard(guard)
  if (await isMarkedUpToDate(location, databases)) return
  const neededBytes = new Map<DatabaseName, number>()
  for (const name of present) neededBytes.set(name, await estimateCopyBytes(join(location, name)))
  const outdated = new Map<DatabaseName, MigrationSource>()
  try {
    let isAssigned = false
    let isCurrent = false
    for (const name of present) {
      const source = await openSource(join(location, name), neededBytes.get(name)!)
      outdated.set(name, source)
      // Beside a current log, a state that cannot be read is rebuilt while the node runs.
      const identity = await source.identity().catch((error: unknown) => {
        if (isCurrent && error instanceof CorruptionError) return null
        throw error
      })
      if (name === databases[0]) [isAssigned, isCurrent] = [!!identity, !!identity && !currentIdentity(identity)]
      // A database without an identity may still have records, if its node was killed right after it first started.
      if (identity === undefined ? !isCurrent && (await source.first()) : identity && upgradeIdentity(identity)) {
        if (identity) checkIdentity?.(identity)
        continue
      }
      outdated.delete(name)
      await source.close()
    }
    for (const name of outdated.keys()) await checkFreeSpace(join(location, name), neededBytes.get(name)!)
    for (const [name, source] of outdated) {
      const directory = join(location, name)
      const reportsProgress = (await source.identity()) !== undefined
      const isCopyAssigned = await copyDatabase(directory, source, name === 'log', (doneBytes, totalBytes) => {
        if (reportsProgress) reportProgress(onUpgrade, { database: name, doneBytes, totalBytes })
      })
      if (name === databases[0]) isAssigned = isCopyAssigned
      await putGuard(location, guard)
      outdated.delete(name)
      await source.close()
      await rm(join(directory, 'CURRENT'))
      await syncPath(directory)
      await finishOrRollBack(directory)
      await removeGuard(guard)
    }
    // An unassigned directory is not marked, because 0.1.0-preview may still assign it. If writing the marker fails,
    // the next open merely repeats the check.
    if (isAssigned) await markUpToDate(location, databases).catch(() => {})
  } finally {
    for (const source of outdated.values()) await source.close().catch(() => {})
  }
}

/**
 * Estimates the disk space that a copy of a database needs. The database must be closed, because an open LevelDB adds
 * and removes files at any time.
 */
async function estimateCopyBytes(directory: string): Promise<number> {
  let bytes = 0
  for (const name of await readdir(directory))
    if (databaseFiles.test(name)) bytes += (await stat(join(directory, name))).size
  return copyBytesOf(bytes)
}

/** Returns the disk space that a copy of this many stored bytes needs. */
export function copyBytesOf(bytes: number): number {
  // LevelDB also keeps the most recent writes, uncompressed, in its log file.
  return bytes + Math.min(bytes, 2 * writeBufferBytes) + 1024 * 1024
}

/** Opens a database. If an old one does not open for lack of disk space, it reports the same error as its copy would. */
async function openSource(directory: string, neededBytes: number): Promise<MigrationSource> {
  try {
    return await MigrationSource.open(directory)
  } catch (error) {
    if ((error as { code?: unknown }).code !== 'OPEN_FAILED') throw error
    const [identity] = await salvageKeys(systemRuntime, directory, [identityKey])
    if (identity !== undefined && currentIdentity(identity) !== undefined) await checkFreeSpace(directory, neededBytes)
    throw error
  }
}

/** Throws unless the disk has enough free space for a copy of the database. */
export async function checkFreeSpace(directory: string, neededBytes: number): Promise<void> {
  const { freeBytes, totalBytes } = await spaceOf(directory)
  // Some file systems do not report their size.
  if (totalBytes === 0 || freeBytes >= neededBytes) return
  throw new QuorateError(
    'OPEN_FAILED',
    `${directory} must be copied once to upgrade it for this release, which needs ${neededBytes} bytes of free disk space, but only ${freeBytes} are available`,
    false,
  )
}

/**
 * Durably copies a database into its `copy` subdirectory in this release's format, and returns whether it has an
 * identity. On failure, the subdirectory is removed.
 */
async function copyDatabase(
  directory: string,
  source: MigrationSource,
  isJournaled: boolean,
  onProgress: (doneBytes: number, totalBytes: number) => void,
): Promise<boolean> {
  const target = join(directory, copyName)
  try {
    await source.copyTo(target, onProgress)
    const journal = join(directory, 'journal')
    if (existsSync(journal)) await copyFile(journal, join(target, 'journal'))
    // Opening replays the write-ahead log. It also moves the contents of LevelDB's own log file, which was not fully
    // synced, into tables, which are synced.
    const database = await openLevel(target, { cacheBytes, writeBufferBytes, isJournaled })
    let identity: Uint8Array | undefined
    try {
      identity = database.getSync(identityKey)
      const upgraded = identity === undefined ? undefined : upgradeIdentity(identity)
      if (upgraded !== undefined) {
        const batch = database.batch()
        batch.put(identityKey, upgraded)
        await batch.write({ sync: true })
      }
    } finally {
      await database.close()
    }
    for (const name of await readdir(target)) await syncPath(join(target, name))
    await syncPath(target)
    await syncPath(directory)
    return identity !== undefined
  } catch (cause) {
    await rm(target, { recursive: true, force: true }).catch(() => {})
    if (cause instanceof CorruptionError) throw cause
    throw new QuorateError(
      'OPEN_FAILED',
      `${directory} could not be copied to upgrade it for this release: ${cause instanceof Error ? cause.message : String(cause)}`,
      false,
      { cause },
    )
  }
}

/** Completes an upgrade that has passed the commit point, or removes the copy of one that has not. */
async function finishOrRollBack(directory: string): Promise<void> {
  const copied = join(directory, copyName)
  const committed = join(directory, committedName)
  if (existsSync(copied)) {
    if (existsSync(join(directory, 'CURRENT'))) return rm(copied, { recursive: true })
    for (const name of await readdir(directory)) if (databaseFiles.test(name)) await rm(join(directory, name))
    // Sync the deletions first. If an old log file reappeared beside the new files, LevelDB would replay it.
    await syncPath(directory)
    await rename(copied, committed)
    await syncPath(directory)
  }
  if (!existsSync(committed)) return
  for (const name of await readdir(committed))
    if (databaseFiles.test(name)) await rename(join(committed, name), join(directory, name))
  await syncPath(committed)
  await syncPath(directory)
  await rm(committed, { recursive: true })
}

async function putGuard(location: string, guard: string): Promise<void> {
  // Write and then rename, so that the guard file is always complete and can be told apart from any other file.
  const temporary = join(location, 'upgrade')
  await writeFile(temporary, guardText)
  await syncPath(temporary)
  await rename(temporary, guard)
  await syncPath(location)
}

/** Whether the path is unused, or holds only the file that `putGuard` wrote. */
async function isGuardOrAbsent(guard: string): Promise<boolean> {
  const found = statSync(guard, { throwIfNoEntry: false })
  return (
    found === undefined ||
    (found.isFile() && found.size === guardText.length && (await readFile(guard, 'utf8')) === guardText)
  )
}

async function removeGuard(guard: string): Promise<void> {
  if (!existsSync(guard)) return
  await rm(guard)
  await syncPath(dirname(guard))
}
