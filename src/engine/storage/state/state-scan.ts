/**
 * Range reads of a group's state: the unflushed changes in memory, merged over the state database.
 *
 * Invariant: one call of `visitRange` shows the state at the time of the call. It copies the changes then, and
 * reads small pages at once. If it needs more, it requests the database's read lock before it returns, so no later
 * flush is written until it ends. A flush in flight makes no difference, because the changes include its records.
 */
import { asBuffer, copyOf, fromLatin1 } from '../../../base/bytes.js'
import type { Database } from '../leveldb/database.js'
import type { KeyedRecord, RecordTable, StateRecord } from './record-table.js'
import { verified, verifiedIn } from './stored-record.js'

/** The keys from `gte` (inclusive) to `lt` (exclusive), as latin1 strings. */
export interface KeyRange {
  readonly gte: string
  readonly lt: string
}

export interface RangeRead extends KeyRange {
  readonly reverse?: boolean
  /** The number of records that the caller expects to visit. The read may end after that many. */
  readonly limit: number
  /** The approximate size of each database read. */
  readonly pageBytes?: number
  /** The visitor keeps no bytes of a record and starts no other range read, so the bytes may be in a reused buffer. */
  readonly isBorrowing?: boolean
}

/** A record from memory, or the verified bytes of one from the database. */
export type FoundRecord = StateRecord | Uint8Array

/** Receives one record, and returns false to stop reading. */
export type RecordVisitor = (key: string, record: FoundRecord) => boolean

/** The most entries in one database read. Converting them blocks the event loop. */
const maxReadEntries = 512
/**
 * A read of up to this many records starts with small pages, which save the trip to the thread pool. A borrowing read
 * may be longer, because it saves the iterator's buffer too.
 */
const maxSmallReadEntries = 256
const maxBorrowingReadEntries = 1024
const smallPageEntries = 128

/**
 * Visits the records of a range in order, and resolves to whether it reached the end of the range. If it did not, it
 * has visited at least one record. The database keys of the state start with `prefix`.
 */
export async function visitRange(
  database: Database,
  prefix: string,
  table: RecordTable,
  { gte, lt, reverse = false, limit, pageBytes = 256 * 1024, isBorrowing }: RangeRead,
  visit: RecordVisitor,
): Promise<boolean> {
  const changes = table.changesIn(gte, lt, { reverse, limit })
  /** Memory may hold further changes once this many of the copied records have been visited. */
  let remaining = limit
  let next = 0
  /** Visits the changes up to and including a key, or all of them. Returns false to stop reading. */
  const visitChanges = (until: string | null): boolean => {
    for (; next < changes.length; next++) {
      const [key, record] = changes[next]!
      if (until !== null && (reverse ? key < until : key > until)) break
      if (record !== null && (!visit(key, record) || --remaining === 0)) return false
    }
    return true
  }
  const isChanged = (key: string) => next > 0 && changes[next - 1]![0] === key
  let unread = limit <= (isBorrowing ? maxBorrowingReadEntries : maxSmallReadEntries) ? limit + changes.length : 0
  while (unread > 0 && database.readSmallPage !== undefined) {
    let missing = Math.min(unread, smallPageEntries)
    const page = database.readSmallPage(prefix + gte, prefix + lt, reverse, missing)
    const bytes = isBorrowing ? page.bytes : copyOf(page.bytes)
    let key: string | undefined
    for (let at = 0; at < bytes.length; missing--, unread--) {
      const start = at + 8
      const keyEnd = start + bytes.readUInt32LE(at)
      at = keyEnd + bytes.readUInt32LE(at + 4)
      key = bytes.toString('latin1', start + prefix.length, keyEnd)
      if (!visitChanges(key)) return false
      if (!isChanged(key) && !visit(key, verifiedIn(bytes, start, keyEnd, at))) return false
    }
    if (page.isLast) return visitChanges(null)
    if (key !== undefined && reverse) lt = key
    else if (key !== undefined) gte = `${key}\0`
    if (missing > 0) break
  }
  const range = { gte: fromLatin1(prefix + gte), lt: fromLatin1(prefix + lt), reverse, pageBytes }
  const iterator = database.iterate(range)
  try {
    for (let count = Math.min(limit, maxReadEntries); ; count = Math.min(2 * count, maxReadEntries)) {
      const page = await iterator.nextv(count)
      if (page.length === 0) return visitChanges(null)
      for (const [keyBytes, value] of page) {
        const key = asBuffer(keyBytes).toString('latin1', prefix.length)
        if (!visitChanges(key)) return false
        if (!isChanged(key) && !visit(key, verified(keyBytes, value))) return false
      }
    }
  } finally {
    await iterator.close()
  }
}

/** The pages of `scanRecords` grow from the minimum to the maximum count. A page also ends at the byte limit. */
const minPageRecords = 32
const maxPageRecords = 512
const maxPageBytes = 256 * 1024

/** Yields the records of a range in key order. Flushes can run between its pages, and while the caller is busy. */
export async function* scanRecords(
  store: { visit(read: RangeRead, visit: RecordVisitor): Promise<boolean> },
  { gte, lt }: KeyRange,
  decode: ((key: string, bytes: Uint8Array) => StateRecord) | null,
): AsyncGenerator<KeyedRecord, void> {
  let from = gte
  for (let limit = minPageRecords; ; limit = Math.min(2 * limit, maxPageRecords)) {
    const records: KeyedRecord[] = []
    let bytes = 0
    const isLast = await store.visit({ gte: from, lt, limit }, (key, found) => {
      const record = found instanceof Uint8Array ? (decode?.(key, found) ?? undecoded) : found
      bytes += found instanceof Uint8Array ? Math.max(found.length, record.sizeBytes) : record.sizeBytes
      return records.push({ key, record }) < limit && bytes < maxPageBytes
    })
    yield* records
    if (isLast) return
    from = `${records.at(-1)!.key}\0`
  }
}

/** Stands for a record whose caller needs only its key. */
const undecoded: StateRecord = { encode: () => {}, sizeBytes: 0 }
