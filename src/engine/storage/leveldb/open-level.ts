/**
 * Opens a real LevelDB as a `Database`, behind the read-write lock. It also converts LevelDB's errors
 * to QuorateErrors that name the directory.
 */
import { readdir } from 'node:fs/promises'
import { CorruptionError, messageOf, QuorateError, RefusedError } from '../../../base/errors.js'
import { spaceOf } from '../../../base/file-system-space.js'
import { availableResources } from '../../../base/resources.js'
import { createCheckpoint, removeCheckpoint } from './checkpoint.js'
import { checkBeforeOpen } from './corruption/before-open.js'
import { verifyFiles } from './corruption/verify-files.js'
import type { DatabaseOptions, OpenDatabase, UnlockedDatabase } from './database.js'
import { CorruptFileError } from './database.js'
import { createPrivateDirectory, syncWithAncestors } from './directories.js'
import { withFullSync } from './full-sync.js'
import { absorbJournal } from './legacy-journal.js'
import { Level } from './level.js'
import { iterateLevel } from './level-iterator.js'
import { withReadWriteLock } from './locked-database.js'

/** Four times the default, for fewer files. */
export const maxTableBytes = 8 * 1024 * 1024

/**
 * A read from a table that is not open first loads its index and filter, which take about 100 KiB. So all tables stay
 * open, up to a tenth of the memory. LevelDB keeps descriptors for only a fifth of the process's limit of open files,
 * and opens the files of the other tables for each read.
 */
export function maxOpenTables(memoryBytes: number): number {
  return Math.min(Math.max(1000, Math.floor(memoryBytes / 2 ** 20)), 50_000)
}

/** A checkpoint is read once, sequentially. The large write buffer lets its log files become one table on opening. */
const checkpointOptions: DatabaseOptions = {
  cacheBytes: 1024 * 1024,
  writeBufferBytes: 64 * 1024 * 1024,
  maxOpenFiles: 100,
}

/** LevelDB reports a missing table, a read beyond the end of a table, and a bad sector as I/O errors. */
const unreadableTable =
  /^IO error: .*\.ldb: (?:No such file or directory|Invalid argument|Input\/output error|I\/O error)$/s

/**
 * Opens the LevelDB in a directory, which is created if it does not exist. Rejects with RefusedError `FOLDER_IN_USE` if
 * another process has it open, and with CorruptionError if it is corrupt.
 */
export const openLevel: OpenDatabase = async (location, options) => {
  createPrivateDirectory(location)
  await checkBeforeOpen(location)
  const database = withReadWriteLock(await withFullSync(await openUnlocked(location, options), location))
  try {
    // LevelDB syncs neither the path to the database nor the rename by which opening replaces CURRENT.
    await syncWithAncestors(location)
    if (options.isJournaled) await absorbJournal(database, location)
    return database
  } catch (error) {
    await database.close().catch(() => {})
    throw error
  }
}

async function openUnlocked(location: string, options: DatabaseOptions): Promise<UnlockedDatabase> {
  const level = await Level.open(location, {
    // The addon keeps only the low 32 bits, so 4 GiB would mean no cache.
    cacheSize: Math.min(options.cacheBytes, 2 ** 32 - 1),
    writeBufferSize: options.writeBufferBytes,
    maxOpenFiles: options.maxOpenFiles ?? maxOpenTables(availableResources().memoryBytes),
    maxFileSize: options.tableBytes ?? maxTableBytes,
  }).catch((cause: unknown) => Promise.reject(toOpenError(location, cause)))
  // The write buffer holds everything that the log files do, so converting it to a table replaces a corrupt log file.
  const replaceLogs = () => level.compactRange(new Uint8Array(0), new Uint8Array(0))
  return {
    getSync: (key) => {
      try {
        return level.getSync(key)
      } catch (cause) {
        throw toReadError(location, cause)
      }
    },
    readSmallPage: (gte, lt, reverse, count) => {
      try {
        return level.readSmallPage(gte, lt, reverse, count)
      } catch (cause) {
        throw toReadError(location, cause)
      }
    },
    iterate: (range) => iterateLevel(level, range, (cause) => toReadError(location, cause)),
    verifyFiles: async (pace, range) => {
      const found = await verifyFiles(location, pace, range)
      if (!found.some(({ file }) => file.endsWith('.log'))) return found
      await replaceLogs()
      // LevelDB does not report that a requested flush has failed.
      const logs = (await readdir(location)).filter((name) => name.endsWith('.log'))
      return found.map((each) => (logs.includes(each.file) ? { ...each, remains: true } : each))
    },
    batch: () => {
      const batch = level.batch()
      return {
        put: (key, value) => batch.put(key, value),
        del: (key) => batch.del(key),
        write: (how) => batch.write(how).catch((cause: unknown) => Promise.reject(toWriteError(location, cause))),
      }
    },
    storedBytes: ({ gte, lt }) => level.approximateSize(gte, lt),
    compact: ({ gte, lt }) => level.compactRange(gte, lt),
    copy: async (to, pauseWrites) => {
      const create = () => createCheckpoint({ from: location, to, pauseWrites })
      await create().catch(async (error: unknown) => {
        if (!(error instanceof CorruptionError)) throw error
        await replaceLogs()
        await create()
      })
      const checkpoint = await openUnlocked(to, checkpointOptions).catch(async (error: unknown) => {
        // Opening writes a table. Without this cleanup, each attempt on a full disk would leave another checkpoint.
        await removeCheckpoint(to)
        throw error
      })
      return {
        getSync: checkpoint.getSync,
        iterate: checkpoint.iterate,
        verifyFiles: (pace, range) => verifyFiles(to, pace, range),
        diskSpace: () => spaceOf(to),
        close: async () => {
          await checkpoint.close()
          await removeCheckpoint(to)
        },
      }
    },
    close: () => level.close(),
  }
}

export function toOpenError(location: string, cause: unknown): QuorateError {
  const { code } = cause as { code?: unknown }
  const text = messageOf(cause)
  if (code === 'LEVEL_LOCKED')
    return new RefusedError(
      'FOLDER_IN_USE',
      `${location} is open in another process or node; close that one first, or use another directory`,
      { cause },
    )
  if (code === 'LEVEL_CORRUPTION')
    return new CorruptionError(`${location} is corrupt: ${text}`, 'CORRUPTION', { cause })
  return new QuorateError('OPEN_FAILED', `${location} cannot be opened: ${text}`, false, { cause })
}

/**
 * After a compaction has failed to read a table, every write fails with that error. A device error is not converted,
 * because it may come from the table that was being written.
 */
function toWriteError(location: string, cause: unknown): unknown {
  return /(?:Input\/output|I\/O) error$/.test(messageOf(cause)) ? cause : toReadError(location, cause)
}

/**
 * Converts corruption found during a read to CorruptionError, so that callers can distinguish it from other errors,
 * such as a closed database. Other errors are returned unchanged.
 */
export function toReadError(location: string, cause: unknown): unknown {
  if (!Error.isError(cause)) return cause
  if ((cause as { code?: unknown }).code !== 'LEVEL_CORRUPTION' && !unreadableTable.test(cause.message)) return cause
  return new CorruptFileError(`${location} is corrupt: ${cause.message}`, 'CORRUPTION', { cause })
}
