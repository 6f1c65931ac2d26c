/**
 * Wraps a LevelDB in a read-write lock, so that iterators and writes never overlap, whatever the callers do.
 *
 * Invariants:
 * 1. From the call of LevelDB's own `write` until it settles, no iterator is open, and therefore no database snapshot
 *    exists. `getSync` and `readSmallPage` hold no database snapshot and need no lock.
 * 2. No write reaches LevelDB after one has failed. LevelDB would append it to the torn record in its log and
 *    acknowledge it, but drop it when the database is opened again. A write that had no effect is the exception.
 *
 * The lock works around a bug in LevelDB 1.20, which classic-level 3 ships. When a database snapshot separates two
 * versions of a key, a compaction may put them into two tables, and a later compaction then leaves the older version on
 * top, so reads return a stale value. Every classic-level iterator holds a database snapshot. As long as every write is
 * older than every database snapshot, no compaction keeps two versions. quorate's build has corrected the bug, but the
 * stock binary has not. A page also relies on the lock to show one state across its iterators.
 */
import { ClosedError } from '../../../base/errors.js'
import type { PauseWrites } from './checkpoint-files.js'
import type { Database, DatabaseIterator, DatabaseSnapshot, UnlockedDatabase } from './database.js'
import { isUnwritten } from './file-names.js'
import { ReadWriteLock } from './read-write-lock.js'

export function withReadWriteLock(unlocked: UnlockedDatabase): Database {
  const lock = new ReadWriteLock()
  /** Writes run one after another. After a failure, later ones reject with the same error (invariant 2). */
  let lastWrite = Promise.resolve()
  const snapshot = (): DatabaseSnapshot => {
    const request = lock.acquire('read')
    const iterators: DatabaseIterator[] = []
    return {
      iterate: (range) => {
        const iterator = lazyIterator(request.granted, () => unlocked.iterate(range))
        iterators.push(iterator)
        return iterator
      },
      close: async () => {
        try {
          await Promise.all(iterators.map((iterator) => iterator.close()))
        } finally {
          request.release()
        }
      },
    }
  }
  /** Runs a function under the read lock, which pauses writes. */
  const pauseWrites: PauseWrites = async (run) => {
    const request = lock.acquire('read')
    try {
      await request.granted
      return await run()
    } finally {
      request.release()
    }
  }
  return {
    getSync: (key) => unlocked.getSync(key),
    snapshot,
    iterate: (range) => {
      const { iterate, close } = snapshot()
      const iterator = iterate(range)
      return { nextv: (count) => iterator.nextv(count), close }
    },
    batch: () => {
      const batch = unlocked.batch()
      return {
        put: (key, value) => batch.put(key, value),
        del: (key) => batch.del(key),
        write: async (options) => {
          const request = lock.acquire('write')
          try {
            await request.granted
            const write = () => batch.write(options)
            lastWrite = lastWrite.then(write, (error: unknown) =>
              isUnwritten(error) ? write() : Promise.reject(error),
            )
            await lastWrite
          } finally {
            request.release()
          }
        },
      }
    },
    // These hold no database snapshot and write no record, so they need no lock.
    ...(unlocked.readSmallPage && { readSmallPage: unlocked.readSmallPage }),
    ...(unlocked.compact && { compact: (range) => unlocked.compact!(range) }),
    ...(unlocked.storedBytes && { storedBytes: (range) => unlocked.storedBytes!(range) }),
    ...(unlocked.verifyFiles && { verifyFiles: (pace, range) => unlocked.verifyFiles!(pace, range) }),
    copy: (location) => unlocked.copy(location, pauseWrites),
    close: () => unlocked.close(),
  }
}

/** Returns an iterator that is opened on its first read, once the lock has been granted. */
function lazyIterator(granted: Promise<void>, open: () => DatabaseIterator): DatabaseIterator {
  let iterator: DatabaseIterator | null = null
  let isClosed = false
  return {
    nextv: async (count) => {
      await granted
      if (isClosed) throw new ClosedError('The iterator is closed')
      iterator ??= open()
      return iterator.nextv(count)
    },
    close: async () => {
      isClosed = true
      await iterator?.close()
    },
  }
}
