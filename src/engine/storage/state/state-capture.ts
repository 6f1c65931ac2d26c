/**
 * StateCapture: one group's state as a database holds it at one moment, to be sent to others: whole, in key order, in
 * pages.
 *
 * Invariant: the database does not change while a capture of it is read (a frozen copy, or one that nobody has open for
 * writing), so all pages are of one state: that at exactly its applied index.
 */
import { fromLatin1 } from '../../../base/bytes.js'
import { Reader } from '../../../base/codec.js'
import { type DatabaseReader, keyAfter } from '../leveldb/database.js'
import { readU64 } from '../leveldb/u64.js'
import { areaPrefix, readCurrentArea } from './state-area.js'

/** Where a group's applied index is, after the area's prefix. */
export const appliedKey = '\xff\xffa'

/** A run of records. */
export interface StatePage {
  readonly records: [key: Uint8Array, value: Uint8Array][]
  /** There are no records after these. */
  readonly isLast: boolean
}

export interface StateCapture {
  readonly index: number
  /**
   * Records in key order, those after a key (from the first for null), up to about `maxBytes` but at least one. Keys
   * are without group and area.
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

/** The applied index of the state in an area; 0 for none. */
export function readApplied(reader: DatabaseReader, prefix: string): number {
  const bytes = reader.getSync(fromLatin1(prefix + appliedKey))
  return bytes === undefined ? 0 : readU64(new Reader(bytes))
}
