/**
 * Remembers the last catalog of each view that a store has read. The cache belongs to the store, because applications
 * often create a new view for each request.
 *
 * Invariant: the cached catalog only says which keys to read. Forgetting it makes no stored index wrong.
 */
import { toLatin1 } from '../../base/bytes.js'
import { getOrCreate } from '../../base/get-or-create.js'
import type { KeyValue } from '../../kv/kv.js'
import { type Catalog, parseCatalog } from './catalog.js'

/** Both are undefined if the view had no catalog. */
export interface CachedCatalog {
  readonly text: string | undefined
  readonly catalog: Catalog | undefined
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
  if (before !== undefined && before.text === text) return before.catalog
  const catalog = parseCatalog(entry)
  const cache = getOrCreate(caches, store, () => new Map<string, CachedCatalog>())
  cache.delete(root)
  cache.set(root, { text, catalog })
  if (cache.size > maxCachedCatalogs) cache.delete(cache.keys().next().value!)
  return catalog
}
