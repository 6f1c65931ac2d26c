/**
 * In-memory databases for tests that are not about the disk. Writes need no sync, and are lost when the process exits.
 */

import { lowerBoundOf, type RecordView, SortedRecords, valueIn } from '../../sim/nodes/disk/sorted-records.js'
import { fromLatin1, toLatin1 } from '../../src/base/bytes.js'
import { type Runtime, systemRuntime } from '../../src/base/runtime.js'
import type {
  Database,
  DatabaseIterator,
  DatabaseRange,
  OpenDatabase,
} from '../../src/engine/storage/leveldb/database.js'

/** Returns an `OpenDatabase` that keeps each location's records across close and reopen. */
export function memoryDatabases(runtime: Runtime = systemRuntime): OpenDatabase {
  const all = new Map<string, SortedRecords>()
  return async (location) => {
    const records = all.get(location) ?? new SortedRecords()
    all.set(location, records)
    return open(records, runtime)
  }
}

function open(records: SortedRecords, runtime: Runtime): Database {
  return {
    getSync: (key) => records.get(toLatin1(key)),
    batch: () => {
      const operations: [string, Uint8Array | null][] = []
      return {
        put: (key, value) => operations.push([toLatin1(key), Buffer.from(value)]),
        del: (key) => operations.push([toLatin1(key), null]),
        write: async () => {
          // Complete in a later tick, as a disk would.
          await new Promise<void>((resolve) => runtime.defer(resolve))
          for (const [key, value] of operations) {
            if (value === null) records.delete(key)
            else records.put(key, value)
          }
        },
      }
    },
    iterate: (range) => iterate(records.view(), range),
    snapshot: () => {
      const view = records.view()
      return { iterate: (range) => iterate(view, range), close: async () => {} }
    },
    copy: async () => {
      const view = records.view()
      return {
        getSync: (key) => valueIn(view, toLatin1(key)),
        iterate: (range) => iterate(view, range),
        close: async () => {},
      }
    },
    close: async () => {},
  }
}

function iterate(
  { keys, values }: RecordView,
  { gte, lt, reverse = false, keysOnly = false }: DatabaseRange,
): DatabaseIterator {
  const start = lowerBoundOf(keys, toLatin1(gte))
  const end = lowerBoundOf(keys, toLatin1(lt))
  let returned = 0
  return {
    nextv: async (count) => {
      const page: [Uint8Array, Uint8Array][] = []
      for (; page.length < count && start + returned < end; returned++) {
        const at = reverse ? end - 1 - returned : start + returned
        page.push([fromLatin1(keys[at]!), keysOnly ? (undefined as unknown as Uint8Array) : values[at]!])
      }
      return page
    },
    close: async () => {},
  }
}
