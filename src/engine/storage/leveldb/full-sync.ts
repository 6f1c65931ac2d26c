/**
 * Makes LevelDB's synced writes durable on macOS.
 *
 * There, LevelDB 1.20 calls `fsync`, which only hands the data to the drive's volatile cache. Node.js uses
 * `F_FULLFSYNC`, which flushes that cache, and so also persists what was fsynced earlier to any file on the drive.
 * Syncing the database's directory therefore covers the log file, its directory entry, and the tables and MANIFEST of
 * all finished compactions.
 *
 * Invariants:
 * 1. A synced write resolves only after a flush of the drive that began after LevelDB's own fsync had returned.
 * 2. The database is returned only after such a flush. Opening replays writes that a crashed process may not have
 *    flushed, and replaces the log files and MANIFEST.
 * 3. On other platforms, the database is returned unchanged.
 */
import { syncPath } from '../../../base/files.js'
import type { UnlockedDatabase } from './database.js'

/** Takes over an open database, and closes it if the first flush fails. Tests pass `platform` and `sync`. */
export async function withFullSync(
  database: UnlockedDatabase,
  location: string,
  platform: NodeJS.Platform = process.platform,
  sync: (path: string) => Promise<void> = syncPath,
): Promise<UnlockedDatabase> {
  if (platform !== 'darwin') return database
  try {
    await sync(location)
  } catch (error) {
    await database.close().catch(() => {})
    throw error
  }
  return {
    ...database,
    batch: () => {
      const batch = database.batch()
      return {
        put: (key, value) => batch.put(key, value),
        del: (key) => batch.del(key),
        write: async (options) => {
          await batch.write(options)
          if (options.sync) await sync(location)
        },
      }
    },
  }
}
