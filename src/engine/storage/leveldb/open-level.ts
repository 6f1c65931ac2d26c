/**
 * Opens a real LevelDB (classic-level) as a `Database`: behind the read-write lock, and with a write-ahead log if the
 * options request one. It also converts LevelDB's errors to QuorateErrors that name the directory.
 */
import { mkdir, readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { ClassicLevel } from 'classic-level'
import { CorruptionError, isError, messageOf, QuorateError, RefusedError } from '../../../base/errors.js'
import { systemRuntime } from '../../../base/runtime.js'
import { copyLevel, removeCopy } from './checkpoint.js'
import type { DatabaseOptions, OpenDatabase, PlainDatabase } from './database.js'
import { takeTurns } from './locked-database.js'
import type { JournalFile } from './wal.js'
import { JournaledDatabase } from './wal-database.js'
import { openJournalFile } from './wal-file.js'

/** A copy is read once, from one end to the other. Its log files go into one table when it is opened. */
const copyOptions: DatabaseOptions = { cacheBytes: 1024 * 1024, writeBufferBytes: 64 * 1024 * 1024, maxOpenFiles: 100 }

/**
 * Opens a LevelDB folder, made when it is not there. Rejects with RefusedError `FOLDER_IN_USE` when another process has
 * it open, CorruptionError when it is damaged.
 */
export const openLevel: OpenDatabase = async (location, options) => {
  await mkdir(location, { recursive: true })
  await checkNotLost(location)
  const database = takeTurns(await openPlain(location, options))
  if (!options.isJournaled) return database
  let file: JournalFile | undefined
  try {
    file = await openJournalFile(join(location, 'journal'))
    return await JournaledDatabase.open({ database, file, randomBytes: systemRuntime.randomBytes })
  } catch (error) {
    await Promise.allSettled([file?.close(), database.close()])
    throw error
  }
}

/**
 * Throws CorruptionError when a folder has records, but no file CURRENT. LevelDB would take it for a new database,
 * delete its tables, and go on with what its log files hold.
 */
export async function checkNotLost(location: string): Promise<void> {
  const names = await readdir(location)
  if (names.includes('CURRENT')) return
  for (const name of names)
    if (/^\d+\.(?:ldb|log)$/.test(name) && (await stat(join(location, name))).size > 0)
      throw new CorruptionError(`${location} is damaged: its file CURRENT is missing`)
}

async function openPlain(location: string, options: DatabaseOptions): Promise<PlainDatabase> {
  const level = new ClassicLevel<Uint8Array, Uint8Array>(location, {
    keyEncoding: 'buffer',
    valueEncoding: 'buffer',
    cacheSize: options.cacheBytes,
    writeBufferSize: options.writeBufferBytes,
    maxOpenFiles: options.maxOpenFiles ?? 1000,
    compression: true,
  })
  try {
    await level.open()
  } catch (cause) {
    throw describeOpenFailure(location, cause)
  }
  return {
    getSync: (key) => {
      try {
        return level.getSync(key)
      } catch (cause) {
        throw describeReadFailure(location, cause)
      }
    },
    iterate: ({ keysOnly = false, pageBytes = 256 * 1024, ...range }) => {
      const iterator = level.iterator({ ...range, values: !keysOnly, highWaterMarkBytes: pageBytes, fillCache: false })
      return {
        nextv: (count) =>
          iterator.nextv(count).catch((cause: unknown) => {
            throw describeReadFailure(location, cause)
          }),
        close: () => iterator.close(),
      }
    },
    batch: () => level.batch(),
    storedBytes: ({ gte, lt }) => level.approximateSize(gte, lt),
    copy: async (to, hold) => {
      await copyLevel({ from: location, to, hold })
      const copy = await openPlain(to, copyOptions).catch(async (error: unknown) => {
        // Opening writes a table. On a full disk each attempt would leave one more copy.
        await removeCopy(to)
        throw error
      })
      return {
        getSync: copy.getSync,
        iterate: copy.iterate,
        close: async () => {
          await copy.close()
          await removeCopy(to)
        },
      }
    },
    close: () => level.close(),
  }
}

function describeOpenFailure(location: string, cause: unknown): QuorateError {
  const inner = isError(cause) && isError(cause.cause) ? cause.cause : cause
  const code = (inner as { code?: unknown }).code
  const text = messageOf(inner)
  if (code === 'LEVEL_LOCKED')
    return new RefusedError('FOLDER_IN_USE', `${location} is open in another process or node`, { cause })
  if (code === 'LEVEL_CORRUPTION')
    return new CorruptionError(`${location} is damaged: ${text}`, 'CORRUPTION', { cause })
  return new QuorateError('OPEN_FAILED', `${location} cannot be opened: ${text}`, false, { cause })
}

/** Damage that is met when reading, which callers tell from a database that is closed, and the like. */
export function describeReadFailure(location: string, cause: unknown): unknown {
  if (!isError(cause) || (cause as { code?: unknown }).code !== 'LEVEL_CORRUPTION') return cause
  return new CorruptionError(`${location} is damaged: ${cause.message}`, 'CORRUPTION', { cause })
}
