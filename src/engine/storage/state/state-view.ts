/**
 * Range reads of a group's state: the unflushed changes in memory, merged over a snapshot of the state database.
 *
 * Invariant: a view shows one point in time. It holds the database's read lock, so flushes wait until it is closed.
 */
import { fromLatin1 } from '../../../base/bytes.js'
import type { Database } from '../leveldb/database.js'
import { type CursorOptions, MergedCursor } from '../leveldb/merged-cursor.js'
import type { ChangesOptions, KeyedRecord, PendingEntry, RecordTable, StateRecord } from './record-table.js'

export interface ViewCursorOptions extends Omit<CursorOptions, 'prefixLength'> {
  /** Reads only the keys from the database. Its records are returned as empty placeholders. */
  readonly keysOnly?: boolean
  /** The approximate size of each database read. */
  readonly pageBytes?: number
}

export interface StateView {
  /**
   * Returns the unflushed changes in [gte, lt) as of this call. Call it synchronously after opening the view, so that
   * they match the view's snapshot of the database.
   */
  changes(gte: string, lt: string, options: ChangesOptions): readonly PendingEntry[]
  /** Reads [gte, lt) from the database, merged with `changes`, which must cover the same range. */
  read(gte: string, lt: string, changes: readonly PendingEntry[], options: ViewCursorOptions): MergedCursor<StateRecord>
  close(): Promise<void>
}

/** A scan's pages grow from the minimum to the maximum count. A page also ends once it exceeds the byte limit. */
const minPageRecords = 32
const maxPageRecords = 512
const maxPageBytes = 256 * 1024

/** The placeholder for a record of which only the key was requested. */
const placeholder: StateRecord = { encode: () => {}, sizeBytes: 0 }

/** Opens a view of the state whose database keys start with `prefix`, and whose unflushed changes are in `table`. */
export function openView(
  database: Database,
  prefix: string,
  table: RecordTable,
  decode: (key: string, bytes: Uint8Array) => StateRecord,
): StateView {
  const snapshot = database.snapshot()
  return {
    changes: (gte, lt, options) => table.changesIn(gte, lt, options),
    read: (gte, lt, changes, { keysOnly = false, pageBytes, ...options }) => {
      const range = { gte: fromLatin1(prefix + gte), lt: fromLatin1(prefix + lt), reverse: options.reverse, keysOnly }
      const iterator = snapshot.iterate(pageBytes === undefined ? range : { ...range, pageBytes })
      return new MergedCursor(
        iterator,
        changes,
        { ...options, prefixLength: prefix.length },
        keysOnly ? () => placeholder : decode,
      )
    },
    close: () => snapshot.close(),
  }
}

/** Yields the records in [gte, lt) in key order. It opens a new view for each page, so flushes can run in between. */
export async function* scanRecords(
  store: { view(): StateView },
  gte: string,
  lt: string,
  keysOnly: boolean,
): AsyncGenerator<KeyedRecord, void> {
  let from = gte
  for (let limit = minPageRecords; ; limit = Math.min(2 * limit, maxPageRecords)) {
    const { records, isLast } = await readPageAndClose(store.view(), from, lt, limit, keysOnly)
    yield* records
    if (isLast) return
    from = `${records.at(-1)!.key}\0`
  }
}

async function readPageAndClose(
  view: StateView,
  gte: string,
  lt: string,
  limit: number,
  keysOnly: boolean,
): Promise<{ readonly records: readonly KeyedRecord[]; readonly isLast: boolean }> {
  try {
    const changes = view.changes(gte, lt, { limit })
    const isTruncated = changes.filter(([, record]) => record !== null).length === limit
    const cursor = view.read(gte, lt, changes, {
      reverse: false,
      firstEntries: limit,
      isTruncated: isTruncated,
      keysOnly,
    })
    const records: KeyedRecord[] = []
    for (let bytes = 0; records.length < limit && bytes < maxPageBytes; ) {
      const found = await cursor.next()
      if (found === undefined) return { records, isLast: !cursor.isTruncated }
      records.push(found)
      bytes += found.record.sizeBytes
    }
    return { records, isLast: false }
  } finally {
    await view.close()
  }
}
