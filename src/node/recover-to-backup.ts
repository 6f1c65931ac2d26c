/**
 * Opens the data directories of stopped nodes for a recovery into a backup.
 *
 * Invariants:
 * 1. The directories are only read, so they may be on a read-only file system. Opening a database or a log writes to it,
 *    and may upgrade it, so only working copies are opened. Links would not do: LevelDB overwrites a table that a crash
 *    left unfinished.
 * 2. No node can open a directory from before the first is copied until the call ends.
 * 3. The working copies are deleted when the call ends.
 */

import { constants, existsSync, realpathSync } from 'node:fs'
import { chmod, copyFile, mkdir, readdir, stat, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, sep } from 'node:path'
import type { Writable } from 'node:stream'
import { keysToWrite } from '../backup/archive/settings.js'
import { checkDestination } from '../backup/backup.js'
import { isDirectory, lockForReading } from '../backup/salvage/source-directory.js'
import { CorruptionError, InvalidArgumentError, messageOf, QuorateError, RefusedError } from '../base/errors.js'
import { isDiskFull } from '../base/file-system-space.js'
import { appendToMessage } from '../base/message-text.js'
import { ballastName, realPathOf } from '../base/owned-paths.js'
import { systemRuntime as runtime } from '../base/runtime.js'
import { signalOf } from '../base/signals.js'
import { type MergeOptions, mergeSurvivors } from '../cluster/survivors/merge.js'
import type { RecoverToBackupOptions, RecoverySummary, SkippedReplica } from '../cluster/survivors/summary.js'
import { examineSurvivor, noClusterData, type Survivor } from '../cluster/survivors/survivor.js'
import { DataDirectory, localDatabaseName } from '../engine/directory/data-directory.js'
import { toOpenError } from '../engine/directory/directory.js'
import { isDamage } from '../engine/storage/metadata/format-version.js'
import { RunDirectory } from './run-directory.js'

const databases = ['log', 'state']
/** Closing a descriptor of `LOCK` could release its lock. The others are large, and hold nothing of use. */
const omitted = new RegExp(`^(?:LOCK|${ballastName}|lost\\+found|state\\.corrupt|corrupt-.*)$`)
const cacheBytes = 8 * 1024 * 1024

/** Implements the public function of this name (offline.ts), which has checked the options. */
export async function recoverToBackup(
  locations: readonly string[],
  writable: Writable,
  options: RecoverToBackupOptions,
): Promise<RecoverySummary> {
  checkDestination(writable)
  // An invalid key is refused before the directories are copied.
  keysToWrite(options)
  const { temporaryFolder = tmpdir() } = options
  const { signal, release } = signalOf(options, runtime, 'The recovery did not finish')
  const releases = [release]
  try {
    signal.throwIfAborted()
    checkLocations(locations, temporaryFolder)
    for (const location of locations) releases.push(lock(location))
    const scratch = new RunDirectory(temporaryFolder)
    await scratch.create().catch((cause: unknown) => Promise.reject(toOpenError(temporaryFolder, cause)))
    return await scratch.use((path) => mergeCopies(locations, path, writable, { ...options, runtime, signal }))
  } finally {
    for (const each of releases) each()
  }
}

function checkLocations(locations: readonly string[], temporaryFolder: string): void {
  const isPath = (path: unknown) => typeof path === 'string' && path !== '' && !path.includes('\0')
  if (!Array.isArray(locations) || locations.length === 0 || ![...locations].every(isPath))
    throw new InvalidArgumentError('Expected `locations` to be an array with the paths of one or more data directories')
  if (!isPath(temporaryFolder))
    throw new InvalidArgumentError('Expected `temporaryFolder` to be the path of a directory')
  const seen = new Set<string>()
  for (const location of locations) {
    if (isDirectory(join(location, localDatabaseName)))
      throw new RefusedError('WRONG_FOLDER', `${location} belongs to a local store: back it up, or salvage it`)
    if (!databases.some((name) => isDirectory(join(location, name)))) throw noClusterData(location)
    const path = realpathSync(location)
    // This is probably a typing error, which would leave out another survivor.
    if (seen.has(path)) throw new InvalidArgumentError(`${path} is named twice: name each survivor's directory once`)
    seen.add(path)
    if (`${realPathOf(temporaryFolder)}${sep}`.startsWith(`${path}${sep}`))
      throw new InvalidArgumentError(
        `${temporaryFolder} is inside ${location}, which must not be changed: set \`temporaryFolder\` to another directory`,
      )
  }
}

function lock(location: string): () => void {
  try {
    return lockForReading(location, join(location, 'log'))
  } catch (cause) {
    throw toOpenError(location, cause)
  }
}

async function mergeCopies(
  locations: readonly string[],
  scratch: string,
  writable: Writable,
  options: Omit<MergeOptions, 'unreadable'>,
): Promise<RecoverySummary> {
  const opened: DataDirectory[] = []
  const survivors: Survivor[] = []
  const unreadable: SkippedReplica[] = []
  try {
    for (const [position, location] of locations.entries()) {
      const copy = join(realpathSync(scratch), String(position))
      await copyDirectory(location, copy, options.signal)
      try {
        const directory = await DataDirectory.open(copy, undefined, cacheBytes)
        opened.push(directory)
        survivors.push(await examineSurvivor(directory, runtime, location))
      } catch (error) {
        // Other errors, such as a full disk, do concern the copy.
        if (error instanceof CorruptionError || error instanceof RefusedError)
          appendToMessage(error, ` (${copy} is a temporary copy of ${location})`)
        if (!isDamage(error)) throw error
        unreadable.push({ location, group: null, reason: error.message })
      }
    }
    if (survivors.length === 0)
      throw new CorruptionError(`No directory is readable: ${unreadable.map(({ reason }) => reason).join('; ')}`)
    return await mergeSurvivors(survivors, writable, { ...options, unreadable })
  } finally {
    await Promise.allSettled(opened.map((directory) => directory.close()))
  }
}

async function copyDirectory(location: string, copy: string, signal: AbortSignal): Promise<void> {
  try {
    await mkdir(copy, { mode: 0o700 })
    await writeFile(join(copy, 'owner'), '')
    for (const name of databases)
      if (existsSync(join(location, name))) await copyTree(join(location, name), join(copy, name), signal)
  } catch (cause) {
    signal.throwIfAborted()
    const remedy = isDiskFull(cause) ? '; set `temporaryFolder` to a directory with space for all survivors' : ''
    throw new QuorateError('OPEN_FAILED', `${location} cannot be copied: ${messageOf(cause)}${remedy}`, false, {
      cause,
    })
  }
}

/** Follows symbolic links, because a copied link would lead back to the original. */
async function copyTree(from: string, to: string, signal: AbortSignal): Promise<void> {
  signal.throwIfAborted()
  const found = await stat(from)
  if (found.isFile()) {
    await copyFile(from, to, constants.COPYFILE_FICLONE)
    await chmod(to, 0o600)
  } else if (found.isDirectory()) {
    await mkdir(to, { mode: 0o700 })
    for (const name of await readdir(from))
      if (!omitted.test(name)) await copyTree(join(from, name), join(to, name), signal)
  }
}
