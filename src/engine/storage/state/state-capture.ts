/**
 * StateCapture reads a group's complete state from a database, page by page, to send it to another node. It
 * returns the transfer form (state-layout.ts) in key order, and verifies every record.
 *
 * Invariant: the database does not change while a capture is read. It is a checkpoint, or is not open for writing. All
 * pages therefore belong to one state, the one at exactly its applied index.
 */

import { asBuffer, fromLatin1, keyAfter } from '../../../base/bytes.js'
import { Reader } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { DatabaseReader } from '../leveldb/database.js'
import { readU64 } from '../leveldb/u64.js'
import { areaPrefix, readCurrentArea } from './state-area.js'
import { isIndexKey, sizeType, valueKeyOf, valuePrefix } from './state-layout.js'
import { readRecord, verified } from './stored-record.js'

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
  const end = fromLatin1(prefix + valuePrefix)
  return {
    index: readApplied(database, prefix),
    read: async (after, maxBytes) => {
      const iterator = database.iterate({
        gte: after === null ? start : keyAfter(Buffer.concat([start, after])),
        lt: end,
      })
      const records: StatePage['records'] = []
      try {
        for (let bytes = 0; bytes < maxBytes || records.length === 0;) {
          const page = await iterator.nextv(256)
          if (page.length === 0) return { records, isLast: true }
          for (const [key, stored] of page) {
            const name = asBuffer(key).toString('latin1', prefix.length)
            const own = verified(key, stored)
            if (name.charCodeAt(2) === sizeType) continue
            const value = isIndexKey(name) ? readRecord(database, prefix + valueKeyOf(name)) : own
            if (value === undefined)
              throw new CorruptionError(`The state of group ${group} has lost a value that its index lists`)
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
  const bytes = readRecord(reader, prefix + appliedKey)
  return bytes === undefined ? 0 : readU64(new Reader(bytes))
}
