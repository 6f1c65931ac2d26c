/** The options of the calls of the store and its views, and the groups of them that other layers take too. */
import {
  boolean,
  bytes,
  callback,
  defined,
  type Kind,
  keyBound,
  list,
  number,
  record,
  shape,
  signal,
  string,
  stringOrNull,
  waitShape,
} from '../base/options/option-kinds.js'

const allKeys = 'pass a value, or leave the option out to select all keys'
const noCondition = 'pass 0 for a key that must be absent, as in `entry?.revision ?? 0`, or leave the condition out'

export const keyPrefix = defined(bytes, allKeys)
export const fence = defined(
  // The fence is data rather than nested options, so that a key's entry can be passed as a fence.
  {
    ...record,
    expected: 'the `guard` of a lock (on a handle, call `guard()`), or an object with `key` and `revision`',
  },
  "the write would not be fenced. Pass the `guard` that a lock's function or a queue's handler (in its second argument) receives, or `guard()` of one lock's handle",
)
export const read = shape({ ...waitShape, consistency: string, onPosition: callback })
export const fenced = shape({ ...waitShape, fence })
export const conditions = shape({ ifVersion: defined(number, noCondition), ifRevision: defined(number, noCondition) })
export const expiry = shape({ ttlMs: number, lease: defined(record) })
export const putExpiry = shape({ ...expiry, keepExpiry: boolean })
export const write = shape({ ...fenced, ...conditions })
export const range = shape({ prefix: keyPrefix, gt: bytes, gte: bytes, lt: bytes, lte: bytes })
export const viewRange = shape({
  prefix: defined(keyBound, allKeys),
  gt: keyBound,
  gte: keyBound,
  lt: keyBound,
  lte: keyBound,
})
export const viewScan = shape({ ...read, ...range, reverse: boolean, limit: number, pageEntries: number })
export const writeLimits = shape({
  maxKeyBytes: number,
  maxValueBytes: number,
  maxBatchOperations: number,
  maxBatchBytes: number,
})
export const limits = shape({ ...writeLimits, maxPageEntries: number, maxPageBytes: number })

/** An option that narrows a deletion. */
export function narrowing(kind: Kind): Kind {
  return defined(kind, 'the call would delete more than you intend. Pass a value, or leave the option out')
}

/** The range of a deletion, whose bounds have this kind. */
export function deletedRange(kind: Kind): Readonly<Record<keyof typeof range, Kind>> {
  const bound = narrowing(kind)
  return { prefix: bound, gt: bound, gte: bound, lt: bound, lte: bound }
}

const viewSelection = shape({ ...viewRange, reverse: boolean, limit: number })
const deletion = shape({ ...fenced, reverse: boolean, limit: narrowing(number) })
const totalsRead = shape({ ...waitShape, consistency: string })
const changes = shape({ cursor: string, bookmarks: boolean, signal })

export const kvShapes = {
  read,
  write,
  put: shape({ ...write, ...putExpiry }),
  increment: shape({ ...write, ...expiry }),
  /** A write whose conditions are not options. */
  change: shape({ ...fenced, ...expiry }),
  update: shape({ ...fenced, ...putExpiry }),
  runTransaction: shape({ ...fenced, readOnly: boolean }),
  transactionPut: putExpiry,
  transactionSum: expiry,
  transactionScan: shape({ ...range, reverse: boolean, limit: number, pageEntries: number, keysOnly: boolean }),
  clear: shape({ ...deletion, ...deletedRange(bytes) }),
  partsClear: shape({ ...deletion, ...deletedRange(keyBound) }),
  lease: shape({ ttlMs: number, marginMs: number }),
  scan: shape({ ...viewScan, keysOnly: boolean }),
  viewScan,
  snapshot: shape({ ...waitShape, ...range, withCursor: boolean, id: string }),
  watch: shape({ key: keyPrefix, ...range, ...changes }),
  viewWatch: shape({ key: keyPrefix, ...range, ...changes, onUnreadable: callback }),
  partsWatch: shape({ key: defined(list, allKeys), ...viewRange, ...changes, onUnreadable: callback }),
  follow: shape({ key: viewRange.prefix, ...viewRange, ...changes, cursor: stringOrNull, onUnreadable: callback }),
  mirror: shape({
    ...waitShape,
    key: viewRange.prefix,
    ...viewRange,
    maxStaleMs: number,
    maxBytes: number,
    onUnreadable: callback,
  }),
  partsScan: shape({ ...viewScan, ...viewRange }),
  valueScan: shape({ ...viewScan, onUnreadable: callback }),
  partsValueScan: shape({ ...viewScan, ...viewRange, onUnreadable: callback }),
  transactionValueScan: shape({ ...viewSelection, pageEntries: number, onUnreadable: callback }),
  withSchema: shape({ upgrade: callback }),
  page: shape({ ...read, ...viewSelection, cursor: stringOrNull, onUnreadable: callback }),
  transactionViewScan: shape({ ...viewSelection, pageEntries: number }),
  transactionPage: shape({ ...viewSelection, cursor: stringOrNull, onUnreadable: callback }),
  buildIndexes: shape({ ...waitShape, repair: boolean }),
  totalsRead,
  totalsScan: shape({ ...totalsRead, ...viewSelection }),
  totalsPage: shape({ ...totalsRead, ...viewSelection, cursor: stringOrNull }),
  request: shape({ if: defined(list), then: list, else: list }),
  operation: shape({ get: bytes, put: bytes, delete: bytes, value: bytes, ...putExpiry }),
  condition: shape({
    key: bytes,
    version: conditions.ifVersion,
    revision: conditions.ifRevision,
    value: defined(bytes, 'pass a value, or `absent: true` for a key that must be absent'),
    absent: defined(boolean),
  }),
}
