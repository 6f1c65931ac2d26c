/**
 * Updates the indexes of the keys that an attempt has written through indexed views. It runs once, after the function
 * of the transaction has returned, so only the final values count, and two keys can swap their unique index keys.
 *
 * Invariants:
 * 1. A value and its entries are committed together, and only if the catalog has not changed in the meantime.
 * 2. An entry is only a hint: it stops counting when the key that it lists is known to lack its position.
 * 3. An entry of a unique index is deleted only for the key that it lists, and replaced only if it no longer counts.
 * 4. A write that lacks a live index is refused, or marks the index as failed in the same commit.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, UniqueIndexError } from '../../base/errors.js'
import { getOrCreate } from '../../base/get-or-create.js'
import { copyBytes } from '../calls/kv-arguments.js'
import { keepExpiry } from '../footprint.js'
import type { KeyLike, LifetimeOptions } from '../kv.js'
import type { BufferedWrite } from '../transactions/backend.js'
import { BufferedTransaction } from '../transactions/buffered-transaction.js'
import { type Catalog, emptyCatalog, isLive, isRequired, withFailure, withRecords } from './catalog.js'
import { describeParts } from './format.js'
import { entryTtlMs, listedName, progressKeyOf } from './index-layout.js'
import type { IndexSet, MaintainedIndex, Positions } from './index-set.js'

/** The entry that lists the key `name` in an index. */
export interface IndexEntry {
  readonly index: MaintainedIndex
  readonly position: string
  readonly indexKey?: unknown
  readonly name: string
}

/** The most values that a write reads in place of a unique index that has become incomplete. */
const maxScannedValues = 10_000

/** The names that each attempt writes through indexed views, with the indexes of the view that did so last. */
const tracked = new WeakMap<BufferedTransaction, Map<string, IndexSet>>()

/** The result of `prepareCatalog` for each view. */
const prepared = new WeakMap<IndexSet, Promise<unknown>>()

/** Announces a write through an indexed view, and returns its name. Throws ClosedError if the function has returned. */
export function track(attempt: BufferedTransaction, set: IndexSet, key: KeyLike): string {
  attempt.checkRunning()
  const names = tracked.get(attempt) ?? new Map<string, IndexSet>()
  if (!tracked.has(attempt)) {
    tracked.set(attempt, names)
    attempt.defer(async () => {
      const writes = new Map([...names.values()].map((each) => [each, [] as BufferedWrite[]]))
      for (const [name, each] of names) {
        const write = attempt.written(name)
        if (write !== undefined) writes.get(each)!.push(write)
      }
      for (const [each, own] of writes) if (own.length > 0) await maintain(attempt, each, own)
    })
  }
  const name = toLatin1(copyBytes(key, 'a key'))
  names.set(name, set)
  return name
}

/** Returns what the attempt has written so far through any indexed view with the prefix of this one. */
export function trackedWrites(attempt: BufferedTransaction, { format }: IndexSet): BufferedWrite[] {
  return [...(tracked.get(attempt) ?? [])].flatMap(([name, set]) =>
    set.format.prefix === format.prefix ? (attempt.written(name) ?? []) : [],
  )
}

async function maintain(attempt: BufferedTransaction, set: IndexSet, writes: readonly BufferedWrite[]): Promise<void> {
  if (!attempt.hasRead(set.root)) await prepareCatalog(set)
  const [catalog, stored] = await Promise.all([
    openCatalog(attempt, set),
    Promise.all(writes.map(async ({ name }) => attempt.stored(name))),
    prefetchEntries(attempt, set, writes),
  ])
  await admitWriter(attempt, set, catalog)
  const removed: IndexEntry[] = []
  const added: (readonly [IndexEntry, LifetimeOptions])[] = []
  for (const index of set.indexesIn(catalog)) {
    const claimed = new Map<string, IndexEntry>()
    for (const [at, write] of writes.entries()) {
      const { name } = write
      // A value that cannot be indexed must not prevent its own replacement. Its entries stay behind.
      const before = set.knownPositionsOf(index, name, stored[at]?.value)
      const after = set.positionsOfWrite(index, write)
      for (const position of before?.keys() ?? [])
        if (!after.has(position) && fits(attempt, index, position)) removed.push({ index, position, name })
      for (const entry of entriesFor(attempt, set, index, name, after)) {
        const isNew = !before?.has(entry.position)
        if (isNew) claimed.set(entry.position, entry)
        // An entry that stays is written again, because the write replaces the value's expiry.
        if (isNew || write.expiry !== keepExpiry) added.push([entry, entryExpiryOf(write)])
      }
    }
    if (index.isUnique && index.isProvisional && index.state !== 'ready' && claimed.size > 0)
      await checkAllValues(attempt, set, index, claimed)
  }
  // Fetch in one round trip what the loops then read in order.
  const unique = [...removed, ...added.map(([entry]) => entry)].filter(({ index }) => index.isUnique)
  await Promise.all(unique.map(async ({ index, position }) => attempt.stored(index.base + position)))
  for (const entry of removed)
    if (!entry.index.isUnique || (await readListedName(attempt, entry)) === entry.name)
      attempt.delete(keyOfEntry(entry))
  for (const [entry, expiry] of added) await addEntry(attempt, set, entry, expiry)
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

/** Enforces a unique index by scanning the values. A writer has ignored the index, so some of them have no entry. */
async function checkAllValues(
  attempt: BufferedTransaction,
  set: IndexSet,
  index: MaintainedIndex,
  claimed: ReadonlyMap<string, IndexEntry>,
): Promise<void> {
  let count = 0
  for await (const { key, value } of attempt.scan({ prefix: set.format.prefix })) {
    if (++count > maxScannedValues)
      throw set.notReadyError(index, 'is incomplete, and cannot rule out a duplicate: call `buildIndexes()`')
    const name = toLatin1(key)
    for (const position of set.positionsOf(index, name, value).keys())
      if ((claimed.get(position)?.name ?? name) !== name) throw duplicateError(set, claimed.get(position)!, key)
  }
}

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

/** Reads the catalog, or creates it. The indexes of an empty view are complete at once, and others need a build. */
async function openCatalog(attempt: BufferedTransaction, set: IndexSet): Promise<Catalog> {
  const found = set.parse(await attempt.peek(set.root))
  if (found !== undefined) return found
  const catalog = (await attempt.hasStored(set.format.prefix))
    ? emptyCatalog
    : withRecords(emptyCatalog, set.declared, { state: 'ready', isProvisional: true }, attempt.runtime)
  attempt.put(set.catalogKey, JSON.stringify(catalog))
  return catalog
}

/** Writes an entry. Throws UniqueIndexError if another key holds its position. */
export async function addEntry(
  attempt: BufferedTransaction,
  set: IndexSet,
  entry: IndexEntry,
  expiry: LifetimeOptions,
): Promise<void> {
  const { index, position, name } = entry
  const holder = index.isUnique ? await readListedName(attempt, entry) : undefined
  const held = holder === undefined || holder === name ? undefined : await attempt.get(fromLatin1(holder))
  if (set.counts(index, position, held)) throw duplicateError(set, entry, held!.key)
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
function entryExpiryOf({ expiry, lease }: BufferedWrite): LifetimeOptions {
  return typeof expiry === 'number' ? { ttlMs: entryTtlMs(expiry) } : { lease }
}
