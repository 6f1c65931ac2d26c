/** Opens the Raft log of a data directory, after choosing where its files are. */

import { CorruptionError, messageOf, QuorateError } from '../../base/errors.js'
import { isDiskFull } from '../../base/file-system-space.js'
import { systemRuntime } from '../../base/runtime.js'
import { migrateLog } from '../migrations/migrate-log.js'
import type { OnUpgrade } from '../migrations/upgrade-progress.js'
import { lastBytes, type SpaceKeeper } from '../space/space-keeper.js'
import type { Database } from '../storage/leveldb/database.js'
import { type Anchor, readAnchor, writeAnchor } from '../storage/log/anchor.js'
import { databaseFiles } from '../storage/log/database-files.js'
import { diskFiles } from '../storage/log/disk-files.js'
import type { FileCalls } from '../storage/log/file-calls.js'
import type { LogEnvironment, LogFiles, LogSpace } from '../storage/log/log-files.js'
import { LogStore } from '../storage/log/log-store.js'
import { readReplicas } from '../storage/metadata/identity.js'

const maxSegmentBytes = 8 * 1024 * 1024
const minSegmentBytes = 256 * 1024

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
    await migrateLog(database, environment, replicas, onUpgrade)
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
