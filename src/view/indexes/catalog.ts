/**
 * The catalog of a view lists the indexes that exist in the store, as opposed to those that a process declares. It is
 * one key with a JSON value, and is read by every transaction that writes through an indexed view.
 *
 * Invariants:
 * 1. A catalog never uses an id twice, and only the last record with a name can be live.
 * 2. An index that a writer has ignored is not live, so no process completes its build or looks anything up in it.
 * 3. Only records gain fields: a process keeps unknown fields of a record, but not those of the catalog.
 * 4. A cached catalog only says which keys to read. Forgetting it makes no stored index wrong.
 */
import { asBuffer, fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { printableKey } from '../../base/printable.js'
import type { Runtime } from '../../base/runtime.js'
import type { KeyValue, KV } from '../../kv/kv.js'

/** What a declaration and a record must agree on. */
export interface IndexKind {
  readonly name: string
  readonly isUnique: boolean
  /** Whether a value can have several index keys. */
  readonly isMulti?: true | undefined
}

/**
 * - `checking`: a build is applying it to every value, and no other function has written since that began.
 * - `agrees`: the index has all its entries, and no other function has written since.
 * - `due`: it has missed no entry so far, but must be checked again.
 * - `differs`: it has missed an entry, or another function has repaired one. A process that has it cannot use the index.
 */
export type Verdict = 'checking' | 'agrees' | 'due' | 'differs'

export interface IndexRecord extends IndexKind {
  /** The first part of the keys of its entries. */
  readonly id: number
  /** Distinguishes it from a record with the same id in a catalog that has been deleted. */
  readonly nonce?: string | undefined
  /** An index is live unless it is `dropping`. Lookups need it to be `ready`. */
  readonly state: 'building' | 'ready' | 'dropping'
  /** Whether the view's guard has been set since the index became live (guards.ts). */
  readonly isGuarded?: true | undefined
  /** What builds have found about its functions, by digest, oldest first. Records of 0.4.0 have none. */
  readonly functions?: Readonly<Record<string, Verdict>> | undefined
  /** The digest of the function that last began to build or repair it. That stops the builds of all others. */
  readonly builder?: string | undefined
  /** Only 0.3.0 and 0.4.0 have set it. It changes nothing, and a build removes it. */
  readonly isProvisional?: true | undefined
  /** Why a `dropping` index is incomplete, if nobody has dropped it. Its entries stay, and a build revives it. */
  readonly failure?: string | undefined
  /** How often it has failed. */
  readonly failures?: number | undefined
  /** Changes whenever values may be written without their entries, which invalidates a running build. */
  readonly resetId?: string | undefined
}

export interface Catalog {
  readonly lastId: number
  readonly indexes: readonly IndexRecord[]
}

export const emptyCatalog: Catalog = { lastId: 0, indexes: [] }

export function parseCatalog(entry: Pick<KeyValue, 'key' | 'value'> | undefined): Catalog | undefined {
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

export const isLive = ({ state }: IndexRecord): boolean => state !== 'dropping'

const isCurrent = (record: IndexRecord): boolean => isLive(record) || record.failure !== undefined

export const isSameKind = (one: IndexKind, other: IndexKind): boolean =>
  one.name === other.name && one.isUnique === other.isUnique && one.isMulti === other.isMulti

/** `prefix` is a Latin-1 string. */
export const describeView = (prefix: string): string => `the view ${printableKey(fromLatin1(prefix))}`

export function describeIndex(view: string, { name, isUnique }: IndexKind): string {
  return `${isUnique ? 'unique ' : ''}index ${JSON.stringify(name)} of the view ${JSON.stringify(view)}`
}

export const isSameRecord = (one: IndexRecord, other: IndexRecord): boolean =>
  one.id === other.id && one.nonce === other.nonce

/** Returns the live and the failed records, which the writers that declare them maintain. Their names are distinct. */
export function currentRecords({ indexes }: Catalog): IndexRecord[] {
  return indexes.filter(
    (record) => isCurrent(record) && indexes.findLast(({ name }) => name === record.name) === record,
  )
}

export function withRecords(
  catalog: Catalog,
  kinds: readonly IndexKind[],
  fields: Omit<IndexRecord, keyof IndexKind | 'id'>,
  runtime: Runtime,
): Catalog {
  const nonce = asBuffer(runtime.randomBytes(6)).toString('base64url')
  let { lastId } = catalog
  const added = kinds.map(({ name, isUnique, isMulti }) => ({
    name,
    isUnique,
    isMulti,
    id: ++lastId,
    nonce,
    ...fields,
  }))
  return { lastId, indexes: [...catalog.indexes, ...added] }
}

export function withFields(catalog: Catalog, records: readonly IndexRecord[], fields: Partial<IndexRecord>): Catalog {
  const isChanged = (record: IndexRecord) => records.some((each) => isSameRecord(each, record))
  return { ...catalog, indexes: catalog.indexes.map((each) => (isChanged(each) ? { ...each, ...fields } : each)) }
}

/** The status page shows `failure`, so it must contain no key or value. */
export function withFailure(catalog: Catalog, records: readonly IndexRecord[], failure: string): Catalog {
  const failures = Math.max(0, ...records.map((record) => record.failures ?? 0)) + 1
  return withFields(catalog, records, { state: 'dropping', failure, failures, resetId: `failure ${failures}` })
}

/** Both are undefined if the view had no catalog. */
export interface CachedCatalog {
  readonly text: string | undefined
  readonly catalog: Catalog | undefined
}

/**
 * The last catalog of each view that a store has read. The cache belongs to the store, because applications often
 * create a new view for each request.
 */
const cacheOf = (kv: KV) => kv.context.caches.of('catalogs', () => new Map<string, CachedCatalog>())
const maxCachedCatalogs = 10_000

export const cachedCatalogOf = (kv: KV, root: string): CachedCatalog | undefined => cacheOf(kv).get(root)

/** Parses and caches a catalog. If it has not changed, the result is the same object as before. */
export function cacheCatalog(
  kv: KV,
  root: string,
  entry: Pick<KeyValue, 'key' | 'value'> | undefined,
): Catalog | undefined {
  const before = cachedCatalogOf(kv, root)
  const text = entry && toLatin1(entry.value)
  if (before !== undefined && before.text === text) return before.catalog
  const catalog = parseCatalog(entry)
  const cache = cacheOf(kv)
  cache.delete(root)
  cache.set(root, { text, catalog })
  if (cache.size > maxCachedCatalogs) cache.delete(cache.keys().next().value!)
  return catalog
}
