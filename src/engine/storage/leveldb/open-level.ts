/**
 * Opens a real LevelDB (classic-level) as a `Database`: behind the read-write lock, and with a write-ahead log if the
 * options request one. It also converts LevelDB's errors to QuorateErrors that name the directory.
 */
import { mkdir, readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { ClassicLevel } from 'classic-level'
import { CorruptionError, isError, messageOf, QuorateError, RefusedError } from '../../../base/errors.js'
import { systemRuntime } from '../../../base/runtime.js'
import { createCheckpoint, removeCheckpoint } from './checkpoint.js'
import type { DatabaseOptions, OpenDatabase, UnlockedDatabase } from './database.js'
import { withReadWriteLock } from './locked-database.js'
import type { WalFile } from './wal.js'
import { WalDatabase } from './wal-database.js'
import { openWalFile } from './wal-file.js'

/** A checkpoint is read once, sequentially. The large write buffer lets its log files become one table on opening. */
const checkpointOptions: DatabaseOptions = {
  cacheBytes: 1024 * 1024,
  writeBufferBytes: 64 * 1024 * 1024,
  maxOpenFiles: 100,
}

/**
 * Opens the LevelDB in a directory, which is created if it does not exist. Rejects with RefusedError `FOLDER_IN_USE` if
 * another process has it open, and with CorruptionError if it is corrupt.
 */
export const openLevel: OpenDatabase = async (location, options) => {
  await mkdir(location, { recursive: true })
  await checkCurrentFile(location)
  const database = withReadWriteLock(await openUnlocked(location, options))
  if (!options.isJournaled) return database
  let file: WalFile | undefined
  try {
    file = await openWalFile(join(location, 'journal'))
    return await WalDatabase.open({ database, file, randomBytes: systemRuntime.randomBytes })
  } catch (error) {
    await Promise.allSettled([file?.close(), database.close()])
    throw error
  }
}

/**
 * Throws CorruptionError if a directory contains records but no CURRENT file. LevelDB would treat it as a new database,
 * delete its tables, and continue with only the contents of its log files.
 */
export async function checkCurrentFile(location: string): Promise<void> {
  const names = await readdir(location)
  if (names.includes('CURRENT')) return
  for (const name of names)
    if (/^\d+\.(?:ldb|log)$/.test(name) && (await stat(join(location, name))).size > 0)
      throw new CorruptionError(`${location} is corrupt: its CURRENT file is missing`)
}

async function openUnlocked(location: string, options: DatabaseOptions): Promise<UnlockedDatabase> {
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
    throw toOpenError(location, cause)
  }
  return {
    getSync: (key) => {
      try {
        return level.getSync(key)
      } catch (cause) {
        throw toReadError(location, cause)
      }
    },
    iterate: ({ keysOnly = false, pageBytes = 256 * 1024, ...range }) => {
      const iterator = level.iterator({ ...range, values: !keysOnly, highWaterMarkBytes: pageBytes, fillCache: false })
      return {
        nextv: (count) =>
          iterator.nextv(count).catch((cause: unknown) => {
            throw toReadError(location, cause)
          }),
        close: () => iterator.close(),
      }
    },
    batch: () => level.batch(),
    storedBytes: ({ gte, lt }) => level.approximateSize(gte, lt),
    copy: async (to, pauseWrites) => {
      await createCheckpoint({ from: location, to, pauseWrites })
      const checkpoint = await openUnlocked(to, checkpointOptions).catch(async (error: unknown) => {
        // Opening writes a table. Without this cleanup, each attempt on a full disk would leave another checkpoint.
        await removeCheckpoint(to)
        throw error
      })
      return {
        getSync: checkpoint.getSync,
        iterate: checkpoint.iterate,
        close: async () => {
          await checkpoint.close()
          await removeCheckpoint(to)
        },
      }
    },
    close: () => level.close(),
  }
}

function toOpenError(location: string, cause: unknown): QuorateError {
  const inner = isError(cause) && isError(cause.cause) ? cause.cause : cause
  const code = (inner as { code?: unknown }).code
  const text = messageOf(inner)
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
 * Converts corruption found during a read to CorruptionError, so that callers can distinguish it from other errors,
 * such as a closed database. Other errors are returned unchanged.
 */
export function toReadError(location: string, cause: unknown): unknown {
  if (!isError(cause) || (cause as { code?: unknown }).code !== 'LEVEL_CORRUPTION') return cause
  return new CorruptionError(`${location} is corrupt: ${cause.message}`, 'CORRUPTION', { cause })
}
