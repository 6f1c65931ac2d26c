/**
 * Lists, guards, resets and deletes the indexes in a store. None of it needs the application's functions, so commands
 * can use it too.
 *
 * Invariants:
 * 1. An entry is deleted only in a transaction that has seen that it does not count, or that its index is dropped.
 *    Every call can therefore be interrupted and repeated, and can run beside writes.
 * 2. A catalog is deleted only in a transaction that has found neither values nor entries.
 */

import { asBuffer, fromLatin1, toLatin1 } from '../../base/bytes.js'
import { QuorateError } from '../../base/errors.js'
import { rangeOf } from '../../kv/calls/ranges.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { FenceOptions, KeyValue, KV, ScanOptions, WaitOptions } from '../../kv/kv.js'
import { rangesOf } from '../../kv/snapshots/source.js'
import type { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { textRangeOf } from '../../protocol/keys/footprint.js'
import { isCatalogName } from '../../protocol/keys/reserved-keys.js'
import { chunksOf, forEachChunk, keysPerDelete, runStep } from '../chunks.js'
import {
  type Catalog,
  cacheCatalog,
  currentRecords,
  emptyCatalog,
  type IndexRecord,
  isLive,
  isSameRecord,
  parseCatalog,
  withFields,
} from './catalog.js'
import { liftGuard, rewriteCatalog } from './guards.js'
import { baseOf, entriesOf, listedName, progressKeyOf, rootOf, viewPrefixOf } from './index-layout.js'

/** An index as operators see it. */
export interface IndexSummary {
  /** The prefix of its view. */
  readonly view: string
  readonly name: string
  readonly isUnique: boolean
  readonly isMulti: boolean
  readonly state: 'ready' | 'building' | 'failed' | 'dropping'
  /** The number of keys that a running build has visited. */
  readonly visitedKeys: number | null
  readonly failure: string | null
}

/** A page of this size covers many small views, and wastes little on the entries of a large one. */
const listPageEntries = 32
/** The guard of a view without a tag takes a command for each shard. */
const viewsPerChunk = 8

/** Yields the views that have a catalog or entries, and whose prefixes lie in a range. */
export async function* listCatalogs(
  kv: Pick<KV, 'scan'>,
  range: ScanOptions,
  wait: WaitOptions,
): AsyncGenerator<{ readonly root: string; readonly entry: KeyValue | undefined }, void, void> {
  const [, indexes] = rangesOf(textRangeOf(rangeOf(range)))
  if (indexes === undefined) return
  let { gte } = indexes
  while (gte < indexes.lt!) {
    let count = 0
    const page = kv.scan({ ...wait, gte: fromLatin1(gte), lt: fromLatin1(indexes.lt!), limit: listPageEntries })
    for await (const entry of page) {
      count++
      const name = toLatin1(entry.key)
      // Only the first key of each view matters.
      if (name < gte) continue
      const { root, end } = viewOf(name)
      gte = end
      if (root !== undefined) yield { root, entry: name === root ? entry : undefined }
    }
    if (count < listPageEntries) return
  }
}

/** Returns the root of a name, and the end of all names with that root. An application's own key may have no root. */
function viewOf(name: string): { readonly root: string | undefined; readonly end: string } {
  const separatorAt = name.indexOf('\0')
  if (separatorAt < 0) return { root: undefined, end: `${name}\0` }
  const stem = name.slice(0, separatorAt)
  return { root: `${stem}\0`, end: `${stem}\x01` }
}

/** Resolves to the catalogs of the views that have indexes and can have keys in a range, by the views' prefixes. */
export async function indexedViewsIn(kv: KV, range: ScanOptions, wait: WaitOptions): Promise<Map<string, Catalog>> {
  const views = new Map<string, Catalog>()
  const add = (entry: KeyValue | undefined) => {
    const catalog = parseCatalog(entry) ?? emptyCatalog
    if (currentRecords(catalog).length > 0) views.set(viewPrefixOf(toLatin1(entry!.key)), catalog)
  }
  // A view that begins before the range has a prefix of its first key. A restricted client may not read all of those,
  // and their guards then refuse its writes.
  const [first = ''] = toLatin1(rangeOf(range).gte).split('\0')
  const enclosing = Array.from(first, (_, at) =>
    kv.get(fromLatin1(rootOf(first.slice(0, at + 1))), wait).catch((error: unknown) => {
      if (error instanceof QuorateError && ['KEY_TOO_LARGE', 'NOT_ALLOWED'].includes(error.code)) return undefined
      throw error
    }),
  )
  for (const entry of await Promise.all(enclosing)) add(entry)
  for await (const { entry } of listCatalogs(kv, range, wait)) add(entry)
  return views
}

/**
 * Makes the indexes of a view fail, so that its values can be written without their entries. The new `resetId` also
 * ends a build that has already passed some keys.
 */
export async function resetIndexes(kv: ExtendedKV, view: string, wait: WaitOptions): Promise<void> {
  const resetId = asBuffer(kv.context.runtime.randomBytes(16)).toString('hex')
  const fields = { state: 'dropping', failure: 'an import or a restore has written the view', resetId } as const
  const reset = (entry: KeyValue | undefined) => {
    const catalog = parseCatalog(entry) ?? emptyCatalog
    return entry && JSON.stringify(withFields(catalog, catalog.indexes.filter(isLive), fields))
  }
  await kv.update(fromLatin1(rootOf(view)), reset, wait)
  await liftGuard(kv, rootOf(view), wait)
}

/** Guards every view that has a catalog, and changes no key. A guard that is not needed is lifted when a put meets it. */
export async function guardStoredViews(kv: ExtendedKV, wait: WaitOptions): Promise<void> {
  const guard = ({ root, entry }: { readonly root: string; readonly entry: KeyValue | undefined }) =>
    entry &&
    isCatalogName(root) &&
    kv.backend.changeGuard({ prefix: viewPrefixOf(root), revision: entry.revision }, true, wait)
  await forEachChunk(chunksOf(listCatalogs(kv, { prefix: '' }, wait), viewsPerChunk), (views) =>
    Promise.all(views.map(guard)),
  )
}

/** Yields the indexes of the views whose prefixes start with `prefix`. */
export async function* listIndexes(kv: KV, prefix: string, wait: WaitOptions): AsyncGenerator<IndexSummary> {
  for await (const { root, entry } of listCatalogs(kv, { prefix }, wait)) {
    const view = fromLatin1(viewPrefixOf(root)).toString()
    const catalog = parseCatalog(entry) ?? emptyCatalog
    for (const record of catalog.indexes) {
      const progress = record.state === 'building' ? await kv.get(progressKeyOf(root, record), wait) : undefined
      yield summaryOf(view, catalog, record, progress)
    }
  }
}

function summaryOf(view: string, catalog: Catalog, record: IndexRecord, progress: KeyValue | undefined): IndexSummary {
  const { name, isUnique, isMulti = false, state, failure } = record
  const visitedKeys = progress === undefined ? null : Number(asBuffer(progress.value).toString())
  const summary = { view, name, isUnique, isMulti, state, visitedKeys, failure: null }
  if (state === 'building' && progress === undefined)
    return { ...summary, state: 'failed', failure: 'no build is running' }
  // A failed index that another one has replaced only waits to be deleted.
  if (failure && currentRecords(catalog).includes(record)) return { ...summary, state: 'failed', failure }
  return summary
}

export type CatalogChange = (catalog: Catalog) => Catalog | Promise<Catalog>

/**
 * Changes a catalog, and resolves to the result. Processes that start together all want the same change. With a
 * conditional write, the losers find it made, whereas transactions would each wait for a turn.
 */
export async function changeCatalog(kv: KV, root: string, wait: WaitOptions, change: CatalogChange): Promise<Catalog> {
  const key = fromLatin1(root)
  let catalog = emptyCatalog
  await rewriteCatalog(kv, root, wait, async (before) => (catalog = await change(before)))
  if (catalog.lastId > 0) cacheCatalog(kv, root, { key, value: Buffer.from(JSON.stringify(catalog)) })
  return catalog
}

export async function deleteProgress(
  kv: KV,
  root: string,
  records: readonly IndexRecord[],
  wait: WaitOptions,
): Promise<void> {
  await Promise.all(records.map((record) => kv.delete(progressKeyOf(root, record), wait)))
}

/** Makes all writers ignore the selected indexes, and resolves to their records. */
export async function markDropped(
  kv: ExtendedKV,
  root: string,
  isSelected: (record: IndexRecord) => boolean,
  wait: WaitOptions,
): Promise<IndexRecord[]> {
  const { indexes } = await changeCatalog(kv, root, wait, (catalog) =>
    withFields(catalog, catalog.indexes.filter(isSelected), { state: 'dropping', failure: undefined }),
  )
  const dropped = indexes.filter(isSelected)
  if (dropped.length > 0) await liftGuard(kv, root, wait)
  return dropped
}

/** Deletes the selected indexes, and resolves to whether the catalog listed any. */
export async function dropIndexes(
  kv: ExtendedKV,
  root: string,
  isSelected: (record: IndexRecord) => boolean,
  wait: WaitOptions,
): Promise<boolean> {
  const dropped = await markDropped(kv, root, isSelected, wait)
  for (const record of dropped) {
    const isDropped = (each: IndexRecord) => isSameRecord(each, record)
    for await (const chunk of chunksOf(kv.keys({ ...wait, prefix: fromLatin1(baseOf(root, record)) }), keysPerDelete))
      await runStep(kv, chunk, wait, async (tx, keys) => {
        if (parseCatalog(await tx.get(fromLatin1(root)))?.indexes.some(isDropped))
          for (const key of keys) tx.delete(key)
      })
    await changeCatalog(kv, root, wait, async (catalog) => {
      await deleteProgress(kv, root, catalog.indexes.filter(isDropped), wait)
      return { ...catalog, indexes: catalog.indexes.filter((each) => !isDropped(each)) }
    })
  }
  return dropped.length > 0
}

/** Deletes those of the entries that do not count, given the value that they list. */
export async function deleteLeftovers(
  tx: BufferedTransaction,
  keys: readonly Uint8Array[],
  counts: (entry: KeyValue, listed: KeyValue) => boolean = () => true,
): Promise<void> {
  const entries = (await tx.getMany(keys)).filter((entry) => entry !== undefined)
  const values = await Promise.all(entries.map((entry) => tx.peek(listedName(entry))))
  for (const [at, entry] of entries.entries())
    if (values[at] === undefined || !counts(entry, values[at])) tx.delete(entry.key)
}

/** Deletes the entries, the catalog and the guard of a cleared view. What a later write needs of them stays. */
export async function deleteIndexesOfCleared(kv: ExtendedKV, root: string, options: FenceOptions): Promise<void> {
  const { signal, timeoutMs } = options
  const values = { prefix: fromLatin1(viewPrefixOf(root)), limit: 1 }
  const entries = chunksOf(kv.keys({ signal, timeoutMs, ...entriesOf(root) }), keysPerDelete)
  await forEachChunk(entries, (chunk) =>
    runStep(kv, chunk, options, async (tx, keys) => {
      if ((await tx.count(values)) > 0) return deleteLeftovers(tx, keys)
      for (const key of keys) tx.delete(key)
    }),
  )
  const deleted = await kv.transaction(async (tx) => {
    if ((await tx.count(values)) + (await tx.count({ ...entriesOf(root), limit: 1 })) > 0) return undefined
    const catalog = await tx.get(fromLatin1(root))
    // The catalog comes first. The other keys expire anyway.
    for await (const key of tx.keys({ prefix: fromLatin1(root), limit: listPageEntries })) tx.delete(key)
    return catalog
  }, options)
  if (deleted !== undefined) await liftGuard(kv, root, { signal, timeoutMs }, deleted.revision)
}
