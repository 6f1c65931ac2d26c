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
  /** What the database has comes without what its records hold. */
  readonly keysOnly?: boolean
  /** The database is read in pages of about so many bytes. */
  readonly pageBytes?: number
}

export interface StateView {
  /**
   * What is newer than the database in [gte, lt). To be asked for in the turn in which the view was made: it is of the
   * moment of the call.
   */
  changes(gte: string, lt: string, options: ChangesOptions): readonly PendingEntry[]
  /** Reads [gte, lt) through the changes of that range. */
  read(gte: string, lt: string, changes: readonly PendingEntry[], options: ViewCursorOptions): MergedCursor<StateRecord>
  close(): Promise<void>
}

/** A page of `records` ends with so many, the first one with few, or with the one that brings it over so many bytes. */
const leastPageRecords = 32
const mostPageRecords = 512
const mostPageBytes = 256 * 1024

/** Stands for a record of which only the key was asked for. */
const unread: StateRecord = { encode: () => {}, sizeBytes: 0 }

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
        keysOnly ? () => unread : decode,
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
  for (let most = leastPageRecords; ; most = Math.min(2 * most, mostPageRecords)) {
    const { records, isLast } = await readPageAndClose(store.view(), from, lt, most, keysOnly)
    yield* records
    if (isLast) return
    from = `${records.at(-1)!.key}\0`
  }
}

async function readPageAndClose(
  view: StateView,
  gte: string,
  lt: string,
  most: number,
  keysOnly: boolean,
): Promise<{ readonly records: readonly KeyedRecord[]; readonly isLast: boolean }> {
  try {
    const changes = view.changes(gte, lt, { most })
    const isCut = changes.filter(([, record]) => record !== null).length === most
    const cursor = view.read(gte, lt, changes, { reverse: false, firstEntries: most, isCut, keysOnly })
    const records: KeyedRecord[] = []
    for (let bytes = 0; records.length < most && bytes < mostPageBytes; ) {
      const found = await cursor.next()
      if (found === undefined) return { records, isLast: !cursor.isCut }
      records.push(found)
      bytes += found.record.sizeBytes
    }
    return { records, isLast: false }
  } finally {
    await view.close()
  }
}
