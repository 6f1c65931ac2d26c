/**
 * Reads a range of a LevelDB in pages.
 *
 * Invariant: a page is returned only if LevelDB could read everything up to its end. LevelDB skips a block or a table
 * that it cannot read, and only records the error. The addon looks at that record only when an iterator ends, so a
 * page from the middle of a range would silently lack keys, or show their older versions. Each page therefore has its
 * own iterator, which is made to end with the page. The caller ensures that the database does not change in between.
 */
import { keyAfter } from '../../../base/bytes.js'
import type { Entry } from './binding.js'
import type { DatabaseIterator, DatabaseRange } from './database.js'
import type { Level, LevelIterator } from './level.js'

export function iterateLevel(
  level: Level,
  range: DatabaseRange,
  toError: (cause: unknown) => unknown,
): DatabaseIterator {
  const { reverse = false, keysOnly = false, pageBytes = 256 * 1024 } = range
  let { gte, lt } = range
  let hasEnded = false
  let reading: Promise<unknown> = Promise.resolve()
  const readPage = async (limit: number): Promise<Entry[]> => {
    let iterator: LevelIterator | undefined
    try {
      iterator = level.iterator({ gte, lt, reverse, limit, values: !keysOnly, highWaterMarkBytes: pageBytes })
      // Asking for more than the limit ends the iterator after a full page, at no extra cost.
      const page = await iterator.nextv(limit + 1)
      let bytes = 0
      for (const entry of page) bytes += entry[0].length + entry[1].length
      if (bytes > pageBytes) await iterator.end()
      else if (page.length < limit) hasEnded = true
      if (hasEnded) return page
      const [last] = page.at(-1)!
      if (reverse) lt = last
      else gte = keyAfter(last)
      return page
    } catch (cause) {
      throw toError(cause)
    } finally {
      iterator?.close()
    }
  }
  return {
    nextv: (count) => {
      if (hasEnded) return Promise.resolve([])
      const page = readPage(count)
      reading = page
      return page
    },
    close: async () => {
      hasEnded = true
      await reading.catch(() => {})
    },
  }
}
