/**
 * The catalog of a view lists the indexes that exist in the store, as opposed to those that a process declares. It is
 * one key with a JSON value, and is read by every transaction that writes through an indexed view.
 *
 * Invariants:
 * 1. An id is never used twice, so a slow drop cannot delete the entries of a later index with the same name.
 * 2. Among the records that are not being dropped, names are distinct.
 */
import { asBuffer } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { KeyValue } from '../kv.js'

export interface IndexRecord {
  readonly name: string
  readonly isUnique: boolean
  /** Identifies one build of the index, and is the first part of the keys of its entries. */
  readonly id: number
  /** Writes maintain an index that is `building` or `ready`. Lookups need it to be `ready`. */
  readonly state: 'building' | 'ready' | 'dropping'
  /** Changes whenever `quorate import` writes values without their entries, which invalidates a running build. */
  readonly resetId?: string
}

export interface Catalog {
  readonly lastId: number
  readonly indexes: readonly IndexRecord[]
}

export const emptyCatalog: Catalog = { lastId: 0, indexes: [] }

export function parseCatalog(entry: KeyValue | undefined): Catalog | undefined {
  if (entry === undefined) return undefined
  try {
    const catalog = JSON.parse(asBuffer(entry.value).toString()) as Catalog
    if (Number.isSafeInteger(catalog.lastId) && Array.isArray(catalog.indexes)) return catalog
  } catch {
    // This is reported below.
  }
  throw new InvalidArgumentError(
    `The key ${JSON.stringify(asBuffer(entry.key).toString())} is reserved for a list of indexes, but has another value`,
    'UNREADABLE_VALUE',
  )
}

/** Returns the records that writes must maintain. */
export function liveRecords({ indexes }: Catalog): IndexRecord[] {
  return indexes.filter(({ state }) => state !== 'dropping')
}

/** Adds records for those of the indexes that have no live one. */
export function withRecords(
  catalog: Catalog,
  declared: readonly Pick<IndexRecord, 'name' | 'isUnique'>[],
  state: IndexRecord['state'],
): Catalog {
  const added = declared
    .filter(({ name }) => !liveRecords(catalog).some((record) => record.name === name))
    .map(({ name, isUnique }, at) => ({ name, isUnique, id: catalog.lastId + at + 1, state }))
  return { lastId: catalog.lastId + added.length, indexes: [...catalog.indexes, ...added] }
}

export function withState(
  catalog: Catalog,
  isChanged: (record: IndexRecord) => boolean,
  state: IndexRecord['state'],
): Catalog {
  return { ...catalog, indexes: catalog.indexes.map((record) => (isChanged(record) ? { ...record, state } : record)) }
}
