/**
 * StateCapture reads a group's complete state from a database, page by page in key order, to send it to another node.
 *
 * Invariant: the database does not change while a capture is read. It is a checkpoint, or is not open for writing. All
 * pages therefore belong to one state, the one at exactly its applied index.
 */
import { fromLatin1 } from '../../../base/bytes.js'
import { Reader } from '../../../base/codec.js'
import { type DatabaseReader, keyAfter } from '../leveldb/database.js'
import { readU64 } from '../leveldb/u64.js'
import { areaPrefix, readCurrentArea } from './state-area.js'

/** The key of a group's applied index, relative to the area's prefix. */
export const appliedKey = '\xff\xffa'

/** Consecutive records of a state. */
export interface StatePage {
  readonly records: [key: Uint8Array, value: Uint8Array][]
  /** No records follow this page. */
  readonly isLast: boolean
}

export interface StateCapture {
  readonly index: number
  /**
   * Reads the records that follow the key `after`, or from the start if it is null. A page holds about `maxBytes`, but
   * at least one record. Keys exclude the group and area prefix.
   */
  read(after: Uint8Array | null, maxBytes: number): Promise<StatePage>
}

export function captureState(database: DatabaseReader, group: number): StateCapture {
  const area = readCurrentArea(database, group)
  const prefix = areaPrefix(group, area)
  const start = fromLatin1(prefix)
  const end = fromLatin1(areaPrefix(group, area + 1))
  return {
    index: readApplied(database, prefix),
    read: async (after, maxBytes) => {
      const iterator = database.iterate({
        gte: after === null ? start : keyAfter(Buffer.concat([start, after])),
        lt: end,
      })
      const records: StatePage['records'] = []
      try {
        for (let bytes = 0; bytes < maxBytes || records.length === 0; ) {
          const page = await iterator.nextv(256)
          if (page.length === 0) return { records, isLast: true }
          for (const [key, value] of page) {
            records.push([key.subarray(prefix.length), value])
            bytes += key.length + value.length
            if (bytes >= maxBytes) break
          }
        }
        return { records, isLast: false }
      } finally {
        await iterator.close()
      }
    },
  }
}

/** Reads the applied index of the state in an area, or returns 0 if there is none. */
export function readApplied(reader: DatabaseReader, prefix: string): number {
  const bytes = reader.getSync(fromLatin1(prefix + appliedKey))
  return bytes === undefined ? 0 : readU64(new Reader(bytes))
}
