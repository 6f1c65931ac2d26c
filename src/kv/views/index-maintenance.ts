/**
 * Updates the indexes of the keys that an attempt has written through indexed views. It runs once, after the function
 * of the transaction has returned, so only the final values count, and two keys can swap their unique index keys.
 *
 * Invariants:
 * 1. A value and its entries are committed together, and only if the catalog has not changed in the meantime.
 * 2. An entry is only a hint: it stops counting when the key that it lists is known to lack its position.
 * 3. An entry of a unique index is deleted only for the key that it lists, and replaced only if it no longer counts.
 * 4. A write that lacks a live index is refused, or marks the index as failed in the same commit.
 * 5. A write that takes a key of a unique index rules out a duplicate, or is refused, or warns.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, UniqueIndexError } from '../../base/errors.js'
import { noOptions } from '../../base/options/options.js'
import { copyBytes } from '../calls/copies.js'
import type { KeyLike, KeyValue, LifetimeOptions } from '../kv.js'
import { type BufferedWrite, knowsExpiry } from '../transactions/backend.js'
import type { BufferedTransaction } from '../transactions/buffered-transaction.js'
import { type Catalog, emptyCatalog, isEnforced, isLive, isRequired, withFailure } from './catalog.js'
import { openCatalog, prepareCatalog } from './first-write.js'
import { describeParts } from './format.js'
import { findHolders } from './incomplete-indexes.js'
import { entryTtlMs, listedName, progressKeyOf } from './index-layout.js'
import type { IndexSet, MaintainedIndex, Positions } from './index-set.js'

/** The entry that lists the key `name` in an index. */
export interface IndexEntry {
  readonly index: MaintainedIndex
  readonly position: string
  readonly indexKey?: unknown
  readonly name: string
}

/** What the writes of an attempt change in the indexes of one view. */
interface EntryChanges {
  readonly removed: IndexEntry[]
  readonly added: (readonly [IndexEntry, LifetimeOptions])[]
}

const mayAcceptDuplicates = 'is not built, so writes can create duplicates: call `buildIndexes()` on the view'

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
  if (!attempt.hasRead(set.root)) await prepareCatalog(set)
  const [catalog, stored] = await Promise.all([
    openCatalog(attempt, set),
    Promise.all(writes.map(async ({ name }) => attempt.stored(name))),
    prefetchEntries(attempt, set, writes),
  ])
  await admitWriter(attempt, set, catalog)
  warnOfAbsentIndexes(set, catalog, writes)

  const changes: EntryChanges = { removed: [], added: [] }
  for (const index of set.indexesIn(catalog)) {
    const claimed = collectChanges(attempt, set, index, writes, stored, changes)
    // The entries of an incomplete index cannot rule out a duplicate.
    if (index.isUnique && index.state !== 'ready' && claimed.length > 0) await checkValues(attempt, set, index, claimed)
  }

  await fetchUniqueEntries(attempt, changes)
  for (const entry of changes.removed) {
    const isOwn = !entry.index.isUnique || (await readListedName(attempt, entry)) === entry.name
    if (isOwn) attempt.delete(keyOfEntry(entry))
  }
  for (const [entry, expiry] of changes.added) await addEntry(attempt, set, entry, expiry)
}

/**
 * Compares the positions of the written values in one index with those of the `stored` values that they replace, and
 * adds the difference to `changes`. Returns the entries at new positions.
 */
function collectChanges(
  attempt: BufferedTransaction,
  set: IndexSet,
  index: MaintainedIndex,
  writes: readonly BufferedWrite[],
  stored: readonly (KeyValue | undefined)[],
  changes: EntryChanges,
): IndexEntry[] {
  const claimed: IndexEntry[] = []
  for (const [at, write] of writes.entries()) {
    const { name } = write
    // A value that cannot be indexed must not prevent its own replacement. Its entries stay behind.
    const before = set.knownPositionsOf(index, name, stored[at]?.value)
    const after = set.positionsOfWrite(index, write)
    for (const position of before?.keys() ?? [])
      if (!after.has(position) && fits(attempt, index, position)) changes.removed.push({ index, position, name })
    for (const entry of entriesFor(attempt, set, index, name, after)) {
      const isNew = !before?.has(entry.position)
      if (isNew) claimed.push(entry)
      // An entry that stays is written again, because the write replaces the value's expiry.
      if (isNew || knowsExpiry(write)) changes.added.push([entry, entryExpiryOf(write)])
    }
  }
  return claimed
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

/** Throws RefusedError `INDEX_MISMATCH` if the view lacks an index that is required, or whose build is running. */
async function admitWriter(attempt: BufferedTransaction, set: IndexSet, catalog: Catalog): Promise<void> {
  const lacking = catalog.indexes.filter((record) => isLive(record) && !set.declarationOf(record))
  if (lacking.length === 0) return
  for (const record of lacking)
    if (isRequired(record) || (record.state === 'building' && (await attempt.get(progressKeyOf(set.root, record)))))
      throw set.mismatchError(record)
  const failure = 'a process that does not declare it has written the view'
  attempt.put(set.catalogKey, JSON.stringify(withFailure(catalog, lacking, failure)))
}

function warnOfAbsentIndexes(set: IndexSet, catalog: Catalog, writes: readonly BufferedWrite[]): void {
  const maintained = set.indexesIn(catalog)
  if (maintained.length === set.declared.length || writes.every(({ value }) => value === null)) return
  for (const index of set.declared)
    if (index.isUnique && !maintained.some(({ name }) => name === index.name)) set.warn(index, mayAcceptDuplicates)
}

/** Checks new keys of an incomplete unique index against the values, if the application relies on it. */
async function checkValues(
  attempt: BufferedTransaction,
  set: IndexSet,
  index: MaintainedIndex,
  claimed: readonly IndexEntry[],
): Promise<void> {
  const holders = isEnforced(index) ? await findHolders(set, index) : null
  if (holders === null && index.isProvisional)
    throw set.notReadyError(index, 'is incomplete, and cannot rule out a duplicate: call `buildIndexes()`')
  if (holders === null) return set.warn(index, mayAcceptDuplicates)
  set.warn(index, 'is incomplete, so writes read the whole view: call `buildIndexes()` on it')
  for (const entry of claimed)
    for (const holder of holders.get(entry.position) ?? []) await checkHolder(attempt, set, entry, holder)
}

/** Throws UniqueIndexError if another key still has the position of an entry. */
async function checkHolder(
  attempt: BufferedTransaction,
  set: IndexSet,
  entry: IndexEntry,
  holder: string,
): Promise<void> {
  if (holder === entry.name) return
  // Neither copies the value, so its positions are computed once for all entries.
  const { value } = attempt.written(holder) ?? (await attempt.stored(holder)) ?? {}
  if (set.counts(entry.index, entry.position, holder, value)) throw duplicateError(set, entry, fromLatin1(holder))
}

/** Writes an entry. Throws UniqueIndexError if another key holds its position. */
export async function addEntry(
  attempt: BufferedTransaction,
  set: IndexSet,
  entry: IndexEntry,
  expiry: LifetimeOptions,
): Promise<void> {
  const { index, name } = entry
  const holder = index.isUnique ? await readListedName(attempt, entry) : undefined
  if (holder !== undefined) await checkHolder(attempt, set, entry, holder)
  attempt.put(keyOfEntry(entry), fromLatin1(set.relativeName(name)), expiry)
}

function duplicateError(set: IndexSet, { index, indexKey, name }: IndexEntry, holder: Uint8Array): UniqueIndexError {
  const [first, second] = [holder, fromLatin1(name)].map((key) => set.format.describeKey(key))
  return new UniqueIndexError(
    `The ${set.describe(index)} has ${describeParts(indexKey)} for the key ${first}, so the key ${second} cannot have it too`,
    { index: index.name, value: indexKey, holder: set.format.relativeKey(holder) },
  )
}

/** Resolves to the name that is listed at the position of an entry, which may be another key's. */
export async function readListedName(
  attempt: BufferedTransaction,
  { index, position }: IndexEntry,
): Promise<string | undefined> {
  const found = await attempt.peek(index.base + position)
  return found && listedName(found)
}

export function keyOfEntry({ index, position }: IndexEntry): Buffer {
  return fromLatin1(index.base + position)
}

/** Returns the entries of a key. Throws InvalidArgumentError `KEY_TOO_LARGE` if the store cannot hold one. */
export function entriesFor(
  attempt: BufferedTransaction,
  set: IndexSet,
  index: MaintainedIndex,
  name: string,
  positions: Positions,
): IndexEntry[] {
  return [...positions].map(([position, indexKey]) => {
    if (fits(attempt, index, position)) return { index, position, indexKey, name }
    throw new InvalidArgumentError(
      `The entry for the key ${set.format.describeKey(fromLatin1(name))} in the ${set.describe(index)} has ${index.base.length + position.length} bytes, the limit is ${attempt.limits.maxKeyBytes}: index a shorter value, such as a hash`,
      'KEY_TOO_LARGE',
    )
  })
}

function fits({ limits }: BufferedTransaction, { base }: MaintainedIndex, position: string): boolean {
  return base.length + position.length <= limits.maxKeyBytes
}

/** The expiry that an increment keeps is not known, so its entries are permanent. */
function entryExpiryOf({ expiry, lease, leftMs }: BufferedWrite): LifetimeOptions {
  const ttlMs = typeof expiry === 'number' ? expiry : (leftMs ?? Number.POSITIVE_INFINITY)
  if (Number.isFinite(ttlMs)) return { ttlMs: entryTtlMs(ttlMs) }
  return lease === undefined ? noOptions : { lease }
}
