/**
 * Does for a write what needs no call by the application: it builds the indexes of an empty view, and guards those whose
 * stored records have no guard.
 *
 * Invariant: it works outside the write's transaction, which must run again if it has read the catalog before.
 */
import { QuorateError } from '../../base/errors.js'
import { type Catalog, emptyCatalog } from './catalog.js'
import { guardView, needsGuard, sharedStep } from './guards.js'
import { buildIndexes } from './index-build.js'
import type { IndexSet } from './index-set.js'

/** Spares the first write of a process a second run. */
export function prepareFirstWrite(set: IndexSet): Promise<unknown> | undefined {
  if (set.hasSeenCatalog) return undefined
  return sharedStep(set.kv, `first ${set.id}`, async () =>
    prepareIndexes(set, set.parse(await set.kv.get(set.catalogKey)) ?? emptyCatalog, true),
  )
}

/** Resolves to whether the catalog may have changed. Returns undefined if there is certainly nothing to do. */
export function prepareIndexes(set: IndexSet, catalog: Catalog, mayBeEmpty: boolean): Promise<boolean> | undefined {
  const { kv, format, root } = set
  if (needsGuard(catalog)) return sharedStep(kv, root, () => guardView(kv, root, {}).then(() => true))
  if (!mayBeEmpty || set.unbuiltIn(catalog).length === 0) return undefined
  return sharedStep(kv, set.id, async () => {
    if ((await kv.count({ prefix: format.prefix, limit: 1 })) > 0) return false
    await buildIndexes(set, {}).catch((error: unknown) => {
      // The view is being deleted, or another process has interfered. The write's next run sees what is left.
      if (!(error instanceof QuorateError && error.code === 'INDEX_NOT_READY')) throw error
    })
    return true
  })
}
