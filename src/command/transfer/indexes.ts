/**
 * Keeps the indexes of views from being silently wrong after an import, which writes values without their index
 * entries. Only the application has the functions that compute those entries (docs/internals/indexes.md).
 *
 * Invariant: a reset index has failed, so it is not used until `buildIndexes()` has visited every key.
 */

import { randomUUID } from 'node:crypto'
import { toLatin1 } from '../../base/bytes.js'
import { RefusedError } from '../../base/errors.js'
import { printableKey } from '../../base/printable.js'
import type { KeyValue, KV, WaitOptions } from '../../kv/kv.js'
import { indexPrefix } from '../../kv/reserved-keys.js'
import { currentRecords, emptyCatalog, isLive, parseCatalog, withFields } from '../../kv/views/catalog.js'
import { liftGuard } from '../../kv/views/guards.js'

const root = Buffer.from(indexPrefix)
const catalogKeyOf = (view: Uint8Array) => Buffer.concat([root, view, Buffer.of(0)])

export const describeView = (view: Uint8Array) => `the view ${printableKey(view)}`

/** Returns the prefix of the view whose catalog has this key, or undefined for any other key. */
export function viewOfCatalog(key: Uint8Array): Uint8Array | undefined {
  const isCatalog = key.indexOf(0) === key.length - 1 && toLatin1(key).startsWith(indexPrefix)
  return isCatalog ? key.subarray(root.length, -1) : undefined
}

/**
 * Lists the prefixes of the views that have indexes, as far as the caller may read them. A client does not know the
 * prefix to which it is restricted, so ever longer parts of `keyPrefix`, which it wants to write to, are tried.
 */
export async function listIndexedViews(kv: KV, keyPrefix: Uint8Array, wait: WaitOptions): Promise<Uint8Array[]> {
  for (let length = 0; ; length++) {
    try {
      return await listViewsUnder(kv, keyPrefix.subarray(0, length), wait)
    } catch (error) {
      if (!(error instanceof RefusedError && error.code === 'NOT_ALLOWED') || length === keyPrefix.length) throw error
    }
  }
}

async function listViewsUnder(kv: KV, prefix: Uint8Array, wait: WaitOptions): Promise<Uint8Array[]> {
  const { listCatalogs } = await import('../../kv/views/stored-indexes.js')
  const views: Uint8Array[] = []
  for await (const { entry } of listCatalogs(kv, { prefix }, wait))
    if (currentRecords(parseCatalog(entry) ?? emptyCatalog).length > 0) views.push(viewOfCatalog(entry!.key)!)
  return views
}

/** Marks the indexes of a view as unbuilt. A new `resetId` also fails a build that has already passed some keys. */
export async function resetIndexes(kv: KV, view: Uint8Array, wait: WaitOptions): Promise<void> {
  const fields = { state: 'dropping', failure: 'an import has written the view', resetId: randomUUID() } as const
  const reset = (entry: KeyValue | undefined) => {
    const catalog = parseCatalog(entry) ?? emptyCatalog
    return entry && JSON.stringify(withFields(catalog, catalog.indexes.filter(isLive), fields))
  }
  await kv.update(catalogKeyOf(view), reset, wait)
  await liftGuard(kv, toLatin1(catalogKeyOf(view)), wait)
}
