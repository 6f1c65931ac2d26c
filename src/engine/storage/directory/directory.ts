/**
 * Folder: a data folder in the hands of its one owner.
 *
 * Who opens a folder locks the file `owner` in it first (file-lock.ts). LevelDB's own locks stay below that, and keep
 * out earlier versions, which know no other.
 *
 * Invariants:
 * 1. No other file of the folder is touched by who does not have the lock.
 * 2. The file `owner` is never deleted or replaced: who had the old one locked and who locks the new one would both own
 *    the folder.
 * 3. The location is made absolute and real once, when the folder is opened: what the process's current folder is
 *    later, and where links lead then, changes nothing.
 * 4. Whatever keeps the folder from being opened is a QuorateError that names it.
 */
import { closeSync, constants, fstatSync, mkdirSync, openSync, realpathSync, statSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { InvalidArgumentError, messageOf, QuorateError, RefusedError } from '../../../base/errors.js'
import { removeCopy } from '../leveldb/checkpoint.js'
import type { OpenDatabase } from '../leveldb/database.js'
import { openLevel } from '../leveldb/open-level.js'
import { type LockFile, lockFile } from './file-lock.js'
import { type FolderKind, type OnUpgrade, upgradeFolder } from './upgrade.js'

const ownerFile = 'owner'
/** Copies of a database lie here while they are read. It is removed at each open: no application has such a name. */
export const copiesFolder = 'quorate-copies'
/** How often a folder may be replaced while it is being opened. */
const mostAttempts = 10

export interface Folder {
  /** Absolute and real, unless the databases are somebody else's. */
  readonly location: string
  readonly openDatabase: OpenDatabase
  /** Lets others have the folder. Its databases must be closed. */
  close(): Promise<void>
}

export interface FolderOptions {
  readonly location: string
  readonly kind: FolderKind
  /**
   * The caller's own: then there need not be any folder on a disk, and nothing is made, resolved, locked or upgraded.
   */
  readonly openDatabase?: OpenDatabase | undefined
  readonly onUpgrade?: OnUpgrade | undefined
  /** Default: the best way that this machine has. */
  readonly lock?: LockFile | undefined
}

/**
 * Makes the caller the owner of a folder, which is made when it is not there, and brings its databases up to date.
 *
 * Rejects with RefusedError `FOLDER_IN_USE`, QuorateError `OPEN_FAILED`, CorruptionError, InvalidArgumentError for what
 * is no path.
 */
export async function openFolder({
  location,
  kind,
  openDatabase,
  onUpgrade,
  lock = lockFile,
}: FolderOptions): Promise<Folder> {
  if (typeof location !== 'string' || location === '' || location.includes('\0'))
    throw new InvalidArgumentError('Expected `location` to name the data folder')
  if (openDatabase !== undefined) return { location, openDatabase, close: async () => {} }
  const folder = own(location, lock)
  try {
    // Those that a crash left.
    await removeCopy(join(folder.location, copiesFolder))
    await upgradeFolder(folder.location, kind, onUpgrade)
    return folder
  } catch (error) {
    await folder.close()
    throw describeFailure(folder.location, error)
  }
}

/** Synchronous, because it is a few short calls, and `process.chdir` cannot come between them. */
function own(location: string, lock: LockFile): Folder {
  try {
    for (let attempt = 1; attempt <= mostAttempts; attempt++) {
      const path = resolve(location)
      mkdirSync(path, { recursive: true })
      const real = realpathSync(path)
      const file = join(real, ownerFile)
      // A number, not a FileHandle: that would be closed, and the lock be lost, when nobody refers to it any more.
      const descriptor = openSync(file, constants.O_RDWR | constants.O_CREAT)
      let free: (() => void) | undefined
      try {
        free = lock(descriptor)
        if (free === undefined) throw new RefusedError('FOLDER_IN_USE', `${real} is open in another process or node`)
        if (leadsTo(file, descriptor)) return ownedFolder(real, descriptor, free)
      } catch (error) {
        free?.()
        closeSync(descriptor)
        throw error
      }
      // The folder was moved or removed meanwhile: what is locked is not what is there.
      free()
      closeSync(descriptor)
    }
    throw new Error('it is being replaced again and again')
  } catch (error) {
    throw describeFailure(location, error)
  }
}

/** By the file's number, which no other file on the disk gets while this one is open. */
function leadsTo(path: string, descriptor: number): boolean {
  return statSync(path, { bigint: true, throwIfNoEntry: false })?.ino === fstatSync(descriptor, { bigint: true }).ino
}

function ownedFolder(location: string, descriptor: number, free: () => void): Folder {
  let isOpen = true
  return {
    location,
    openDatabase: async (path, options) => {
      try {
        return await openLevel(path, options)
      } catch (error) {
        throw describeFailure(path, error)
      }
    },
    close: async () => {
      // Once: the number may be another file's afterwards.
      if (!isOpen) return
      isOpen = false
      free()
      closeSync(descriptor)
    },
  }
}

function describeFailure(location: string, cause: unknown): QuorateError {
  if (cause instanceof QuorateError) return cause
  return new QuorateError('OPEN_FAILED', `${location} cannot be opened: ${messageOf(cause)}`, false, { cause })
}
