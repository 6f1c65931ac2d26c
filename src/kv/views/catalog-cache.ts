/**
 * Remembers the last catalog of each view that a store has read. The cache belongs to the store, because applications
 * often create a new view for each request.
 *
 * Invariant: the cached catalog only says which keys to read, and the erased indexes only add checks. Forgetting either
 * makes no stored index wrong.
 */
import { toLatin1 } from '../../base/bytes.js'
import { getOrCreate } from '../../base/get-or-create.js'
import type { KeyValue } from '../kv.js'
import { type Catalog, descendsFrom, emptyCatalog, isEnforced, parseCatalog } from './catalog.js'

export interface CachedCatalog {
  readonly text: string | undefined
  readonly catalog: Catalog | undefined
  /** The names of the enforced indexes that have vanished with an earlier catalog, although nobody dropped them. */
  readonly erased: readonly string[]
}

const caches = new WeakMap<object, Map<string, CachedCatalog>>()
const maxCachedCatalogs = 10_000

export const cachedCatalogOf = (store: object, root: string): CachedCatalog | undefined => caches.get(store)?.get(root)

/** Parses and caches a catalog. If it has not changed, the result is the same object as before. */
export function cacheCatalog(
  store: object,
  root: string,
  entry: Pick<KeyValue, 'key' | 'value'> | undefined,
): Catalog | undefined {
  const before = cachedCatalogOf(store, root)
  const text = entry && toLatin1(entry.value)
  if (before?.text === text) return before?.catalog
  const catalog = parseCatalog(entry)
  const cache = getOrCreate(caches, store, () => new Map<string, CachedCatalog>())
  cache.delete(root)
  cache.set(root, { text, catalog, erased: before === undefined ? [] : erasedSince(before, catalog ?? emptyCatalog) })
  if (cache.size > maxCachedCatalogs) cache.delete(cache.keys().next().value!)
  return catalog
}

function erasedSince({ catalog: earlier = emptyCatalog, erased }: CachedCatalog, catalog: Catalog): string[] {
  const lost = descendsFrom(catalog, earlier) ? [] : earlier.indexes.filter(isEnforced).map(({ name }) => name)
  return [...erased, ...lost].filter((name) => !catalog.indexes.some((record) => record.name === name))
}
