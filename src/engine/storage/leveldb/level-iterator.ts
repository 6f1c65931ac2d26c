/**
 * Reads a range of a classic-level database in pages.
 *
 * Invariant: a page is returned only if LevelDB could read everything up to its end. LevelDB skips a block or a table
 * that it cannot read, and only records the error. classic-level looks at that record only when an iterator ends, so a
 * page from the middle of a range would silently lack keys, or show their older versions. Each page therefore has its
 * own iterator, which is made to end with the page. The caller ensures that the database does not change in between.
 */
import type { ClassicLevel } from 'classic-level'
import { keyAfter } from '../../../base/bytes.js'
import type { DatabaseIterator, DatabaseRange } from './database.js'

type Entry = [Uint8Array, Uint8Array]
type Level = ClassicLevel<Uint8Array, Uint8Array>

/** The method through which abstract-level reads from an implementation. */
interface IteratorImplementation {
  _nextv(size: number, options: unknown): Promise<Entry[]>
}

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
    const signal = new NativeAbort()
    const iterator = level.iterator({
      gte,
      lt,
      reverse,
      limit,
      values: !keysOnly,
      highWaterMarkBytes: pageBytes,
      fillCache: false,
      signal: signal as unknown as AbortSignal,
    })
    const implementation = iterator as unknown as IteratorImplementation
    const read = implementation._nextv
    // The method is replaced rather than called, so that closing the database still waits for it.
    implementation._nextv = async (size, options) => {
      // Asking for more than the limit ends the iterator after a full page, at no extra cost.
      const page = await read.call(implementation, size + 1, options)
      let bytes = 0
      for (const [key, value] of page) bytes += key.length + (keysOnly ? 0 : value.length)
      if (bytes > pageBytes) {
        signal.abort()
        await read.call(implementation, 1, options).catch(ignoreAbort)
      } else if (page.length < size) hasEnded = true
      return page
    }
    try {
      const page = await iterator.nextv(limit)
      if (hasEnded) return page
      const [last] = page.at(-1)!
      if (reverse) lt = last
      else gte = keyAfter(last)
      return page
    } catch (cause) {
      throw toError(cause)
    } finally {
      await iterator.close()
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

/**
 * Ends an iterator that has stopped at its byte limit. classic-level then reports LevelDB's error, or else
 * LEVEL_ABORTED. This has only what classic-level uses of an AbortSignal, which would be costly to create for every
 * page.
 */
class NativeAbort {
  readonly aborted = false
  abort = (): void => {}

  addEventListener(_type: string, listener: () => void): void {
    this.abort = listener
  }

  removeEventListener(): void {}
}

function ignoreAbort(error: unknown): void {
  if ((error as { code?: unknown }).code !== 'LEVEL_ABORTED') throw error
}
