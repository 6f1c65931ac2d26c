/**
 * Updates the indexes of the keys that an attempt has written through indexed views. It runs once, after the function
 * of the transaction has returned, so only the final values count, and two keys can swap their unique index keys.
 *
 * Invariants:
 * 1. A value and its entries are committed together, and only if the catalog has not changed in the meantime.
 * 2. An entry of a unique index is deleted only for the key that it lists.
 * 3. A write that lacks a live index is refused, or marks the index as failed in the same commit.
 * 4. A write takes a key of a unique index only if the index is built.
 * 5. A put passes the guard of its view only after all this.
 */

import { toLatin1 } from '../../base/bytes.js'
import { copyBytes } from '../../kv/calls/copies.js'
import { permanent } from '../../kv/calls/update-rules.js'
import type { KeyLike, KeyValue, LifetimeOptions } from '../../kv/kv.js'
import { type BufferedWrite, knowsExpiry } from '../../kv/transactions/backend.js'
import type { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { type Catalog, emptyCatalog, isLive, withFailure, withFields } from './catalog.js'
import { bypassFailure, findRequired } from './guards.js'
import { addEntry, entriesFor, fits, type IndexEntry, keyOfEntry, readListedName } from './index-entries.js'
import { entryTtlMs } from './index-layout.js'
import { prepareFirstWrite, prepareIndexes } from './index-preparation.js'
import type { IndexSet, MaintainedIndex } from './index-set.js'

/** What the writes of an attempt change in the indexes of one view. */
interface EntryChanges {
  readonly removed: IndexEntry[]
  readonly added: (readonly [IndexEntry, LifetimeOptions])[]
}

/** The names that each attempt writes through indexed views, with the indexes of the view that did so last. */
const tracked = new WeakMap<BufferedTransaction, Map<string, IndexSet>>()

/** Announces a write through an indexed view, and returns its name. Throws ClosedError if the function has returned. */
export function track(attempt: BufferedTransaction, set: IndexSet, key: KeyLike): string {
  attempt.checkRunning()
  const names = tracked.get(attempt) ?? startTracking(attempt)
  const name = toLatin1(copyBytes(key, 'a key'))
  names.set(name, set)
  return name
}

/** Returns the indexes of the view through which the attempt has last written a key, if it has. */
export const trackedSetOf = (attempt: BufferedTransaction, name: string): IndexSet | undefined =>
  tracked.get(attempt)?.get(name)

function startTracking(attempt: BufferedTransaction): Map<string, IndexSet> {
  const names = new Map<string, IndexSet>()
  tracked.set(attempt, names)
  // An entry must expire with its value.
  attempt.readTimesLeft()
  attempt.defer(async () => {
    for (const [set, writes] of writesByView(attempt, names))
      if (writes.length > 0) await maintain(attempt, set, writes)
  })
  return names
}

/** A tracked name has no write if its call has failed, or has left the key as it is. */
function writesByView(
  attempt: BufferedTransaction,
  names: ReadonlyMap<string, IndexSet>,
): Map<IndexSet, BufferedWrite[]> {
  const writes = new Map<IndexSet, BufferedWrite[]>()
  for (const [name, set] of names) {
    if (!writes.has(set)) writes.set(set, [])
    const write = attempt.written(name)
    if (write !== undefined) writes.get(set)!.push(write)
  }
  return writes
}

async function maintain(attempt: BufferedTransaction, set: IndexSet, writes: readonly BufferedWrite[]): Promise<void> {
  const puts = writes.filter(({ value }) => value !== null)
  if (puts.length > 0 && !attempt.hasRead(set.root)) await prepareFirstWrite(set)
  const [entry, stored] = await Promise.all([
    attempt.peek(set.root),
    Promise.all(writes.map(async ({ name }) => attempt.stored(name))),
    prefetchEntries(attempt, set, writes),
  ])
  const catalog = set.parse(entry) ?? emptyCatalog
  if (puts.length > 0) {
    const preparation = prepareIndexes(set, catalog, !stored.some(Boolean))
    if (preparation !== undefined && (await preparation)) attempt.restart(set.root)
  }
  let next = await admitWriter(attempt, set, catalog)
  if (puts.length > 0) {
    checkIndexes(set, catalog, writes, stored)
    next = withChecksDue(set, next)
  }
  if (next !== catalog) attempt.put(set.catalogKey, JSON.stringify(next), permanent)

  const changes: EntryChanges = { removed: [], added: [] }
  for (const index of set.indexesIn(catalog)) collectChanges(attempt, set, index, writes, stored, changes)
  await fetchUniqueEntries(attempt, changes)
  for (const entry of changes.removed) {
    const isOwn = !entry.index.isUnique || (await readListedName(attempt, entry)) === entry.name
    if (isOwn) attempt.delete(keyOfEntry(entry))
  }
  for (const [entry, expiry] of changes.added) await addEntry(attempt, set, entry, expiry)
  for (const put of puts) attempt.markIndexed(put, set.format.encodedPrefix.length)
}

/** Throws if the view's function for an index is refused, or if a write needs the uniqueness of an unbuilt index. */
function checkIndexes(
  set: IndexSet,
  catalog: Catalog,
  writes: readonly BufferedWrite[],
  stored: readonly (KeyValue | undefined)[],
): void {
  const refused = set.indexesIn(catalog).find(({ isRefused }) => isRefused)
  if (refused !== undefined) throw set.changedError(refused)
  for (const index of set.unbuiltIn(catalog))
    for (const [at, write] of index.isUnique ? writes.entries() : []) {
      const before = set.knownPositionsOf(index, write.name, stored[at]?.value)
      if ([...set.positionsOfWrite(index, write).keys()].some((position) => !before?.has(position)))
        throw set.unbuiltError(index, catalog, ', so a duplicate cannot be ruled out')
    }
}

/**
 * Compares the positions of the written values in one index with those of the `stored` values that they replace, and
 * adds the difference to `changes`.
 */
function collectChanges(
  attempt: BufferedTransaction,
  set: IndexSet,
  index: MaintainedIndex,
  writes: readonly BufferedWrite[],
  stored: readonly (KeyValue | undefined)[],
  changes: EntryChanges,
): void {
  for (const [at, write] of writes.entries()) {
    const { name } = write
    // A value that cannot be indexed must not prevent its own replacement. Its entries stay behind.
    const before = set.knownPositionsOf(index, name, stored[at]?.value)
    const after = set.positionsOfWrite(index, write)
    for (const position of before?.keys() ?? [])
      if (!after.has(position) && fits(attempt, index, position)) changes.removed.push({ index, position, name })
    for (const entry of entriesFor(attempt, set, index, name, after)) {
      const isNew = !before?.has(entry.position)
      // An entry that stays is written again, because the write replaces the value's expiry.
      if (isNew || knowsExpiry(write)) changes.added.push([entry, entryExpiryOf(write)])
    }
  }
}

/** Fetches in one round trip the entries that are then read one by one. */
function fetchUniqueEntries(attempt: BufferedTransaction, { removed, added }: EntryChanges): Promise<unknown> {
  const unique = [...removed, ...added.map(([entry]) => entry)].filter(({ index }) => index.isUnique)
  return Promise.all(unique.map(async ({ index, position }) => attempt.stored(index.base + position)))
}

/** Reads the unique entries that the cached catalog predicts, so that they share the round trip of the values. */
export function prefetchEntries(
  attempt: BufferedTransaction,
  set: IndexSet,
  writes: readonly BufferedWrite[],
): Promise<unknown> {
  const reads: Promise<unknown>[] = []
  try {
    for (const index of set.indexesIn(set.cachedCatalog ?? emptyCatalog))
      for (const write of index.isUnique ? writes : [])
        for (const position of set.positionsOfWrite(index, write).keys())
          if (fits(attempt, index, position)) reads.push(attempt.stored(index.base + position))
  } catch {
    // `maintain` meets the same error, unless the index is gone or a condition fails first.
  }
  return Promise.all(reads)
}

/**
 * Resolves to the catalog in which the indexes that the view lacks have failed. Throws RefusedError `INDEX_MISMATCH` if
 * one of them is built, or its build is running.
 */
async function admitWriter(attempt: BufferedTransaction, set: IndexSet, catalog: Catalog): Promise<Catalog> {
  const lacking = catalog.indexes.filter((record) => isLive(record) && !set.declarationOf(record))
  if (lacking.length === 0) return catalog
  const required = await findRequired(set.root, lacking, (key) => attempt.get(key))
  if (required !== undefined) throw set.mismatchError(required)
  return withFailure(catalog, lacking, bypassFailure)
}

/** Another function may need other entries for the values of this put, so its next build checks it again. */
function withChecksDue(set: IndexSet, catalog: Catalog): Catalog {
  let next = catalog
  for (const index of set.indexesIn(catalog)) {
    if (index.rivals.length === 0) continue
    const due = Object.fromEntries(index.rivals.map((digest) => [digest, 'due' as const]))
    next = withFields(next, [index], { functions: { ...index.functions, ...due } })
  }
  return next
}

/** The expiry that an increment keeps is not known, so its entries are permanent. */
function entryExpiryOf({ expiry, lease, leftMs }: BufferedWrite): LifetimeOptions {
  const ttlMs = typeof expiry === 'number' ? expiry : (leftMs ?? Number.POSITIVE_INFINITY)
  if (Number.isFinite(ttlMs)) return { ttlMs: entryTtlMs(ttlMs) }
  return lease === undefined ? permanent : { lease }
}
