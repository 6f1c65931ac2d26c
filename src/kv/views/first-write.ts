/**
 * Creates the catalog of a view at its first indexed write, which is also the first one after a `kv.clear`.
 *
 * Invariant: a new catalog lists every unique index that its writer declares, complete or not. The store cannot know
 * whether the application had built it before a `kv.clear`, and still relies on it.
 */

import { toLatin1 } from '../../base/bytes.js'
import { getOrCreate } from '../../base/get-or-create.js'
import type { KeyValue, ScanOptions } from '../kv.js'
import { knowsExpiry } from '../transactions/backend.js'
import { BufferedTransaction } from '../transactions/buffered-transaction.js'
import { type Catalog, emptyCatalog, failureFields, withRecords } from './catalog.js'
import type { IndexDeclaration, IndexSet } from './index-set.js'

/** The reads of an attempt, or of the store. */
export interface ValueSource {
  scan(options: ScanOptions): AsyncIterable<KeyValue>
  hasStored(prefix: string): Promise<boolean>
  readonly written?: BufferedTransaction['written']
}

/** A view with more values than this needs a build, whatever they are. */
const maxInspectedValues = 100
const unbuilt = failureFields('the view had values before its first indexed write', 1)

/** The result of `prepareCatalog` for each view. */
const prepared = new WeakMap<IndexSet, Promise<unknown>>()

/**
 * Creates the catalog in a transaction of its own, once per view. Otherwise all concurrent first writes would scan the
 * view and write the catalog, and would have to take turns. If it fails, they do so, and report their own errors.
 */
export function prepareCatalog(set: IndexSet): Promise<unknown> | undefined {
  const { kv } = set
  if (set.cachedCatalog !== undefined) return undefined
  return getOrCreate(prepared, set, () =>
    kv.transaction((tx) => openCatalog(BufferedTransaction.of(tx, kv), set)).catch(() => {}),
  )
}

/** Reads the catalog, or creates it. It also brings back the unique indexes that this process has seen erased. */
export async function openCatalog(attempt: BufferedTransaction, set: IndexSet): Promise<Catalog> {
  const found = set.parse(await attempt.peek(set.root))
  const erased = set.erasedIndexes
  if (found !== undefined && erased.length === 0) return found
  let catalog = found ?? emptyCatalog
  const complete = found === undefined ? await findEmptyIndexes(attempt, set) : []
  catalog = withRecords(catalog, complete, { state: 'ready', isProvisional: true }, attempt.runtime)
  for (const index of found === undefined ? set.declared : erased) {
    const fields = { ...unbuilt, wasReady: erased.includes(index) || undefined }
    if (index.isUnique && !complete.includes(index)) catalog = withRecords(catalog, [index], fields, attempt.runtime)
  }
  attempt.put(set.catalogKey, JSON.stringify(catalog))
  return catalog
}

/** Resolves to the declared indexes that list no stored value, and so are complete without a build. */
export async function findEmptyIndexes(source: ValueSource, set: IndexSet): Promise<readonly IndexDeclaration[]> {
  const { prefix } = set.format
  let empty = set.declared
  if (!(await source.hasStored(prefix))) return empty
  let count = 0
  for await (const { key, value } of source.scan({ prefix })) {
    const name = toLatin1(key)
    const write = source.written?.(name)
    // The attempt adds all entries of a value that it replaces.
    if (write !== undefined && knowsExpiry(write)) continue
    empty = empty.filter(
      (index) => set.knownPositionsOf(index, name, value)?.size === 0 || set.isCounter(index, name, value),
    )
    if (empty.length === 0 || ++count > maxInspectedValues) return []
  }
  return empty
}
