/**
 * Takes exclusive ownership of a data directory.
 *
 * Opening a directory first locks its `owner` file (file-lock.ts). LevelDB's own locks remain in use as well. They keep
 * out 0.1.0-preview, which does not know the `owner` file.
 *
 * Invariants:
 * 1. No other file in the directory is changed without holding the lock, except that `quorate init` creates its own.
 * 2. The `owner` file is never deleted or replaced. Otherwise one process could lock the old file and another the new
 *    one, and both would own the directory.
 * 3. The location is resolved to a real, absolute path once, on opening. Later changes to the working directory or to
 *    symbolic links have no effect.
 * 4. Every failure to open the directory is a QuorateError that names it.
 */

import {
  closeSync,
  constants,
  existsSync,
  fstatSync,
  openSync,
  readdirSync,
  readFileSync,
  realpathSync,
  statSync,
} from 'node:fs'
import { rm, stat, writeFile } from 'node:fs/promises'
import { join, resolve } from 'node:path'
import { CorruptionError, InvalidArgumentError, messageOf, QuorateError, RefusedError } from '../../base/errors.js'
import { syncPath } from '../../base/files.js'
import {
  isLeftAlone,
  orUndefined,
  refuseReservedPath,
  storeEntries,
  warnOfSharedDirectory,
} from '../../base/owned-paths.js'
import { systemRuntime } from '../../base/runtime.js'
import { type DirectoryKind, directoryKinds, upgradeDirectory } from '../migrations/upgrade.js'
import type { OnUpgrade } from '../migrations/upgrade-progress.js'
import { fitDatabase, fitOptions } from '../space/fitted-database.js'
import { withReclaim } from '../space/reclaim/reclaimer.js'
import { SpaceKeeper } from '../space/space-keeper.js'
import { Volume } from '../space/volume.js'
import { type LevelDbBuild, loadBinding } from '../storage/leveldb/binding.js'
import { removeCheckpoint } from '../storage/leveldb/checkpoint.js'
import { disableCorruptBlocks } from '../storage/leveldb/corruption/before-open.js'
import { verifyFiles } from '../storage/leveldb/corruption/verify-files.js'
import type { OpenDatabase } from '../storage/leveldb/database.js'
import { createPrivateDirectory, syncWithAncestors } from '../storage/leveldb/directories.js'
import { openLevel } from '../storage/leveldb/open-level.js'
import { type LockFile, lockFile } from './file-lock.js'
import { hasInitFile, initFileIn } from './init-file.js'
import { finishSettingAside } from './set-aside.js'

const ownerFile = 'owner'
/** The subdirectory for checkpoints. It is removed on every open, so it has a name that no application would use. */
export const checkpointsDirectory = 'quorate-copies'
/** The number of attempts to lock a directory that is being replaced concurrently. */
const maxAttempts = 10

export interface OwnedDirectory {
  /** The real, absolute path. With a custom `openDatabase` it is the location as passed. */
  readonly location: string
  readonly openDatabase: OpenDatabase
  /** Absent with a custom `openDatabase`. */
  readonly leveldb?: LevelDbBuild
  /** Absent if the file system reports no size, and with a custom `openDatabase` that brings no volume. */
  readonly volume?: Volume | undefined
  /** Present with `volume`. */
  readonly space?: SpaceKeeper | undefined
  /** Releases the lock. The directory's databases must be closed first. */
  close(): Promise<void>
}

export interface DirectoryOptions {
  readonly location: string
  readonly kind: DirectoryKind
  /**
   * A custom database implementation. If it is set, the directory need not exist on disk, and nothing is created,
   * resolved, locked or upgraded. A simulated disk may bring its own volume.
   */
  readonly openDatabase?: (OpenDatabase & { readonly volume?: Volume }) | undefined
  readonly onUpgrade?: OnUpgrade | undefined
  /** Gets the identity record of each database that is about to be copied, and may throw to refuse the directory. */
  readonly checkIdentity?: (identity: Uint8Array, location: string) => void
  /** Default: the best locking method that this machine supports. */
  readonly lock?: LockFile | undefined
}

/**
 * Takes ownership of a directory, which is created if it does not exist, and upgrades its databases.
 *
 * Rejects with RefusedError `FOLDER_IN_USE` or `WRONG_FOLDER`, QuorateError `OPEN_FAILED` or CorruptionError, and with
 * InvalidArgumentError if `location` is not a path.
 */
export async function openDirectory({
  location,
  kind,
  openDatabase,
  onUpgrade,
  checkIdentity,
  lock = lockFile,
}: DirectoryOptions): Promise<OwnedDirectory> {
  if (typeof location !== 'string' || location === '' || location.includes('\0'))
    throw new InvalidArgumentError(
      'Expected `location` to be the path of the data directory: a non-empty string without NUL characters',
    )
  if (openDatabase !== undefined) {
    const space = openDatabase.volume && new SpaceKeeper(openDatabase.volume, location, [])
    return { location, openDatabase, volume: space?.volume, space, close: async () => space?.close() }
  }
  // The working directory may change while the binary loads, and a refusal must come before anything is created.
  const path = resolve(location)
  const { leveldb } = await loadBinding()
  const directory = lockDirectory(path, lock, kind)
  let space: SpaceKeeper | undefined
  try {
    // Remove the checkpoints that a crash left behind.
    await removeCheckpoint(join(directory.location, checkpointsDirectory))
    space = await openSpace(directory.location, kind)
    if (kind === directoryKinds.node) {
      await finishSettingAside(directory.location)
      await examineTables(directory.location, leveldb)
    }
    await upgradeDirectory(directory.location, kind, onUpgrade, (found) => checkIdentity?.(found, directory.location))
    return withSpace({ ...directory, leveldb }, space)
  } catch (error) {
    const explained = await space?.explain(error)
    await directory.close()
    throw toOpenError(directory.location, explained ?? error)
  }
}

async function openSpace(location: string, kind: DirectoryKind): Promise<SpaceKeeper | undefined> {
  const databases = kind.databases.map((name) => join(location, name))
  // A database may be a mount point, or a link to another file system.
  const volume = await Volume.of(...databases.map((path) => (existsSync(path) ? path : location)))
  const space = volume && new SpaceKeeper(volume, location, databases)
  await space?.beforeOpening()
  return space
}

/** Makes a directory's databases fit their volume, and give back the space of their garbage. */
function withSpace(directory: OwnedDirectory, space: SpaceKeeper | undefined): OwnedDirectory {
  const reservesSpace = directory.leveldb?.build === 'quorate' && process.platform === 'linux'
  const openDatabase: OpenDatabase = async (location, requested) => {
    const options = fitOptions(requested, space?.volume.totalBytes)
    const opened = await directory.openDatabase(location, options).catch(async (error: unknown) => {
      throw (await space?.explain(error)) ?? error
    })
    const database = space === undefined ? opened : fitDatabase(opened, options, space, reservesSpace)
    return withReclaim(database, { ...options, location, volume: space?.forCompactions })
  }
  const close = async () => {
    await space?.close()
    await directory.close()
  }
  return { ...directory, space, volume: space?.volume, openDatabase, close }
}

/** Locks the directory. The few short calls are synchronous, so that `process.chdir` cannot run between them. */
export function lockDirectory(location: string, lock: LockFile = lockFile, kind?: DirectoryKind): OwnedDirectory {
  try {
    for (let attempt = 1; attempt <= maxAttempts; attempt++) {
      const path = resolve(location)
      refuseForeignFiles(path, kind)
      createPrivateDirectory(path)
      const realPath = realpathSync(path)
      const file = join(realPath, ownerFile)
      // Use a raw descriptor. A FileHandle would be closed by the garbage collector, which would release the lock.
      const descriptor = openSync(file, constants.O_RDWR | constants.O_CREAT)
      let unlock: (() => void) | undefined
      try {
        unlock = lock(descriptor)
        if (unlock === undefined)
          throw new RefusedError(
            'FOLDER_IN_USE',
            `${realPath} is open in another process or node; close that one first, or use another directory, or wait for it with \`directoryTimeoutMs\``,
          )
        if (isSameFile(file, descriptor)) return ownedDirectory(realPath, descriptor, unlock)
      } catch (error) {
        unlock?.()
        closeSync(descriptor)
        throw error
      }
      // The directory was moved or removed in the meantime, so the locked file is no longer the one at this path.
      unlock()
      closeSync(descriptor)
    }
    throw new Error('it was replaced during every attempt to lock it')
  } catch (error) {
    throw toOpenError(location, error)
  }
}

/** Whether `path` names the open file. It compares inode numbers, which are not reused while a file is open. */
function isSameFile(path: string, descriptor: number): boolean {
  return statSync(path, { bigint: true, throwIfNoEntry: false })?.ino === fstatSync(descriptor, { bigint: true }).ino
}

function ownedDirectory(location: string, descriptor: number, unlock: () => void): OwnedDirectory {
  let isOpen = true
  return {
    location,
    openDatabase: async (path, options) => {
      try {
        return await openLevel(path, options)
      } catch (error) {
        throw toOpenError(path, error)
      }
    },
    close: async () => {
      // Close only once, because the descriptor number may belong to another file afterwards.
      if (!isOpen) return
      isOpen = false
      await markClosed(location)
      unlock()
      closeSync(descriptor)
    },
  }
}

export function toOpenError(location: string, cause: unknown): QuorateError {
  if (cause instanceof QuorateError) return cause
  return new QuorateError('OPEN_FAILED', `${location} cannot be opened: ${messageOf(cause)}`, false, { cause })
}

/** Creates the directory too. It takes no lock, because an initial member may be waiting for the file. */
export async function createInitFile(location: string): Promise<void> {
  refuseReservedPath(location)
  try {
    createPrivateDirectory(location)
    await writeFile(initFileIn(location), '', { flag: 'a' })
    await syncWithAncestors(location)
  } catch (error) {
    throw toOpenError(location, error)
  }
}

export async function removeInitFile(location: string): Promise<void> {
  if (!hasInitFile(location)) return
  try {
    await rm(initFileIn(location), { force: true })
    await syncPath(location)
  } catch (error) {
    throw toOpenError(location, error)
  }
}

/**
 * Keeps a new store from adopting another program's files, such as an application's own `state` directory.
 *
 * Invariant: a store starts with no file in its subdirectories that it may later replace or delete.
 *
 * Throws unless `location` is a data directory already, or can become one. It changes nothing.
 */
function refuseForeignFiles(location: string, kind: DirectoryKind | undefined): void {
  const namesIn = (entry: string) => orUndefined(() => readdirSync(join(location, entry))) ?? []
  // A mounted volume or a checked-out directory is rarely quite empty.
  const isContent = (name: string) => name !== 'lost+found' && !name.startsWith('.')
  const files = storeEntries.flatMap((entry) =>
    namesIn(entry)
      .filter(isContent)
      .map((name) => [entry, name] as const),
  )
  // This is read second, because a process that is creating the store at the same time writes it first.
  const owner = orUndefined(() => readFileSync(join(location, 'owner'), 'latin1'))
  if (owner === '' || owner?.startsWith('quorate ')) return
  // 0.1.0-preview wrote no `owner` file.
  if (['log', 'local'].flatMap(namesIn).some((name) => /^(?:CURRENT|LOCK|MANIFEST-\d+)$/.test(name))) return
  refuseReservedPath(location)
  // The name of the other kind's database would keep the store from opening.
  const used = files.find(([entry, name]) => kind === undefined || entry === kind.guard || !isLeftAlone(entry, name))
  if (used !== undefined)
    throw new RefusedError(
      'WRONG_FOLDER',
      `${location} is incomplete or not a data directory, and a new store would take over its "${join(...used)}": use an empty directory`,
    )
  if (files[0] !== undefined) warnOfSharedDirectory(join(location, ...files[0]))
}

/** An empty file, which LevelDB ignores. It exists from the opening of the directory until it is closed. */
const runningFile = join('state', 'running')
/** A crash this soon after a start may be part of a loop. Supervisors commonly wait up to five minutes to restart. */
const crashLoopMs = 10 * 60_000
const metadataRange = { gte: Uint8Array.of(0x00), lt: Uint8Array.of(0x01) }

/**
 * Examines the tables of a node's databases before LevelDB opens them. Afterwards would be too late, because the
 * stock binary may start a compaction at once, which aborts the process on some damage and gives other damage a valid
 * checksum. quorate's build needs no such help with the state.
 *
 * Invariants:
 * 1. A node never starts with corrupt metadata, which has no checksums of its own.
 * 2. Corrupt tables in the state never prevent the start, because the replicas can be rebuilt.
 *
 * Throws CorruptionError if the metadata is corrupt. Call `markClosed` when the directory is closed.
 */
async function examineTables(location: string, leveldb: LevelDbBuild): Promise<void> {
  const log = join(location, 'log')
  // Opening the database reports a corrupt MANIFEST, and creates one that does not exist yet.
  const corrupt = (await verifyFiles(log, undefined, metadataRange)).find(({ keys }) => keys !== null)
  if (corrupt !== undefined) throw new CorruptionError(`${log} is corrupt: in ${corrupt.file}, ${corrupt.reason}`)
  if (leveldb.build === 'quorate') return
  const running = join(location, runningFile)
  const lastStart = await stat(running).catch(() => undefined)
  const mayBeCrashLoop = lastStart !== undefined && systemRuntime.wallClockMs() - lastStart.mtimeMs < crashLoopMs
  // Verifying a large state takes long. If a startup probe kills the process meanwhile, the next start is quick.
  await markClosed(location)
  await disableCorruptBlocks(join(location, 'state'), mayBeCrashLoop ? 'all' : 'indexes')
  await writeFile(running, '').catch(() => {})
}

async function markClosed(location: string): Promise<void> {
  await rm(join(location, runningFile), { force: true }).catch(() => {})
}
