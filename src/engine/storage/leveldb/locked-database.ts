/**
 * takeTurns(): a LevelDB whose reads and writes take turns, whoever its callers are.
 *
 * Invariant: while a write is under way, from the call of LevelDB's own until it settles, no iterator is open, and so
 * no snapshot. (`getSync` holds none.)
 *
 * Why: LevelDB 1.20, which classic-level 3 ships, gives back old values when a compaction meets two versions of a key
 * that a snapshot tells apart. It may put them into two tables, and a later compaction then leaves the older one on
 * top. Each iterator of classic-level holds a snapshot. As long as all that is written is older than every snapshot, no
 * compaction tells versions apart.
 */
import { ClosedError } from '../../../base/errors.js'
import type { Hold } from './checkpoint-files.js'
import type { Database, DatabaseIterator, DatabaseSnapshot, PlainDatabase } from './database.js'
import { Turns } from './read-write-lock.js'

export function takeTurns(plain: PlainDatabase): Database {
  const turns = new Turns()
  const snapshot = (): DatabaseSnapshot => {
    const turn = turns.take('read')
    const iterators: DatabaseIterator[] = []
    return {
      iterate: (range) => {
        const iterator = openLater(turn.begun, () => plain.iterate(range))
        iterators.push(iterator)
        return iterator
      },
      close: async () => {
        try {
          await Promise.all(iterators.map((iterator) => iterator.close()))
        } finally {
          turn.end()
        }
      },
    }
  }
  /** Runs something while nobody writes. */
  const hold: Hold = async (run) => {
    const turn = turns.take('read')
    try {
      await turn.begun
      return await run()
    } finally {
      turn.end()
    }
  }
  return {
    getSync: (key) => plain.getSync(key),
    snapshot,
    iterate: (range) => {
      const { iterate, close } = snapshot()
      const iterator = iterate(range)
      return { nextv: (count) => iterator.nextv(count), close }
    },
    batch: () => {
      const batch = plain.batch()
      return {
        put: (key, value) => batch.put(key, value),
        del: (key) => batch.del(key),
        write: async (options) => {
          const turn = turns.take('write')
          try {
            await turn.begun
            await batch.write(options)
          } finally {
            turn.end()
          }
        },
      }
    },
    // It asks the tables for their sizes, and holds no snapshot.
    ...(plain.storedBytes && { storedBytes: (range) => plain.storedBytes!(range) }),
    copy: (location) => plain.copy(location, hold),
    close: () => plain.close(),
  }
}

/** An iterator that is opened when it is first asked, and not before its turn. */
function openLater(begun: Promise<void>, open: () => DatabaseIterator): DatabaseIterator {
  let iterator: DatabaseIterator | null = null
  let isClosed = false
  return {
    nextv: async (count) => {
      await begun
      if (isClosed) throw new ClosedError('the iterator is closed')
      iterator ??= open()
      return iterator.nextv(count)
    },
    close: async () => {
      isClosed = true
      await iterator?.close()
    },
  }
}
