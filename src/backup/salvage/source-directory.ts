/**
 * Checks and locks a data directory that is to be salvaged or recovered.
 *
 * Invariants:
 * 1. Nothing in the directory is created or opened for writing, so it may be on a read-only file system.
 * 2. No store can open the directory until it is released.
 */
import { closeSync, existsSync, openSync, realpathSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { InvalidArgumentError, RefusedError } from '../../base/errors.js'
import { localDatabaseName } from '../../engine/directory/data-directory.js'
import { toOpenError } from '../../engine/directory/directory.js'
import { lockFileShared } from '../../engine/directory/file-lock.js'

export interface SourceDirectory {
  /** The real path of the directory's database. */
  readonly database: string
  release(): void
}

export const isDirectory = (path: string) => existsSync(path) && statSync(path).isDirectory()

/** Throws InvalidArgumentError, or RefusedError `NO_DATA`, `WRONG_FOLDER` or `FOLDER_IN_USE`. */
export function lockSource(location: string): SourceDirectory {
  if (typeof location !== 'string' || location === '' || location.includes('\0'))
    throw new InvalidArgumentError('Expected `location` to be the path of the data directory of a local store')
  if (isDirectory(join(location, 'log')) || isDirectory(join(location, 'state')))
    throw new RefusedError(
      'WRONG_FOLDER',
      `${location} belongs to a node of a cluster, whose state may lag behind its log; replace the node so that it is rebuilt from the other replicas, or restore a backup into a new cluster`,
    )
  if (!isDirectory(join(location, localDatabaseName)))
    throw new RefusedError('NO_DATA', `There is no local store in ${location}`)
  const directory = realpathSync(location)
  const database = join(directory, localDatabaseName)
  const release = lockForReading(directory, database)
  // See engine/migrations/upgrade.ts.
  if (
    existsSync(join(database, 'whole')) ||
    (existsSync(join(database, 'copy')) && !existsSync(join(database, 'CURRENT')))
  ) {
    release()
    throw new RefusedError(
      'WRONG_FOLDER',
      `The upgrade of ${directory} was interrupted; open the store once to complete it`,
    )
  }
  return { database, release }
}

/** Keeps stores and nodes out of a directory until the result is called. Throws RefusedError `FOLDER_IN_USE`. */
export function lockForReading(directory: string, database: string): () => void {
  const releases: (() => void)[] = []
  const release = () => {
    for (const each of releases.splice(0).reverse()) each()
  }
  try {
    // The oldest release holds only LevelDB's lock. Closing that file would unlock it in this process, so it is second.
    for (const file of [join(directory, 'owner'), join(database, 'LOCK')]) {
      if (!existsSync(file)) continue
      const descriptor = openSync(file, 'r')
      releases.push(() => closeSync(descriptor))
      const unlock = lockFileShared(descriptor)
      if (unlock === undefined)
        throw new RefusedError(
          'FOLDER_IN_USE',
          `${directory} is open in another process or store; close that one first`,
        )
      releases.push(unlock)
    }
    return release
  } catch (error) {
    release()
    throw toOpenError(directory, error)
  }
}
