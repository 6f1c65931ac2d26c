/**
 * Updates the indexes of the keys that an attempt has written through indexed views. It runs once, after the function
 * of the transaction has returned, so only the final values count, and two keys can swap their unique index keys.
 *
 * Invariants:
 * 1. A value and its entries are committed together, and only if the catalog has not changed in the meantime.
 * 2. An entry is only a hint: it counts only while the key that it lists has a value with that position.
 * 3. An entry of a unique index is deleted only for the key that it lists, and replaced only if it no longer counts.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, UniqueIndexError } from '../../base/errors.js'
import { copyBytes } from '../calls/kv-arguments.js'
import { maxTtlMs } from '../codec/expiry.js'
import { keepExpiry } from '../footprint.js'
import type { KeyLike, LifetimeOptions } from '../kv.js'
import type { BufferedWrite } from '../transactions/backend.js'
import { BufferedTransaction } from '../transactions/buffered-transaction.js'
import { type Catalog, emptyCatalog, parseCatalog, withRecords } from './catalog.js'
import { describeParts } from './format.js'
import type { IndexSet, LiveIndex } from './index-set.js'

/** The entry that lists the key `name` in an index. */
export interface IndexEntry {
  readonly index: LiveIndex
  readonly position: string
  readonly name: string
}

/** Each group has its own log time, so an entry must outlive its value by a margin. */
const ttlFactor = 1.25
const ttlMarginMs = 60_000

/** The names that each attempt writes through indexed views, with the indexes of the view that did so last. */
const tracked = new WeakMap<BufferedTransaction, Map<string, IndexSet>>()

/** The result of `prepareCatalog` for each view. */
const prepared = new WeakMap<IndexSet, Promise<unknown>>()

/** Announces a write through an indexed view. Throws ClosedError if the function of the transaction has returned. */
export function track(attempt: BufferedTransaction, set: IndexSet, key: KeyLike): void {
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
  names.set(toLatin1(copyBytes(key, 'a key')), set)
}

/** Returns what the attempt has written so far through any indexed view with the prefix of this one. */
export function trackedWrites(attempt: BufferedTransaction, { format }: IndexSet): BufferedWrite[] {
  return [...(tracked.get(attempt) ?? [])].flatMap(([name, set]) =>
    set.format.prefix === format.prefix ? (attempt.written(name) ?? []) : [],
  )
}

async function maintain(attempt: BufferedTransaction, set: IndexSet, writes: readonly BufferedWrite[]): Promise<void> {
  if (!attempt.hasRead(toLatin1(set.catalogKey))) await prepareCatalog(set)
  const [catalog, stored] = await Promise.all([
    openCatalog(attempt, set),
    Promise.all(writes.map(async ({ name }) => attempt.stored(name))),
  ])
  const removed: IndexEntry[] = []
  const added: (IndexEntry & { readonly expiry: LifetimeOptions })[] = []
  for (const index of set.liveIn(catalog)) {
    for (const [at, write] of writes.entries()) {
      const { name } = write
      const before = set.storedPositionOf(index, name, stored[at]?.value)
      const after = set.positionOf(index, name, write.value)
      if (before !== undefined && before !== after && fits(attempt, index, before))
        removed.push({ index, position: before, name })
      // An entry that stays is written again, because the write replaces the value's expiry.
      if (after !== undefined && !(after === before && write.expiry === keepExpiry))
        added.push(checkSize(attempt, set, { index, position: after, name, expiry: entryExpiryOf(write) }))
    }
  }
  // Fetch in one round trip what the loops then read in order.
  await attempt.getMany([...removed, ...added].filter(({ index }) => index.isUnique).map(keyOfEntry))
  for (const entry of removed)
    if (!entry.index.isUnique || (await readListedName(attempt, set, entry)) === entry.name)
      attempt.delete(keyOfEntry(entry))
  for (const entry of added) await addEntry(attempt, set, entry, entry.expiry)
}

/**
 * Creates the catalog in a transaction of its own, once per view. Otherwise all concurrent first writes would scan the
 * view and write the catalog, and would have to take turns. If it fails, they do so, and report their own errors.
 */
export function prepareCatalog(set: IndexSet): Promise<unknown> {
  const { kv } = set
  if (!prepared.has(set))
    prepared.set(
      set,
      kv.transaction((tx) => openCatalog(BufferedTransaction.of(tx, kv), set)).catch(() => {}),
    )
  return prepared.get(set)!
}

/** Reads the catalog, or creates it. The indexes of an empty view are complete at once, and others need a build. */
async function openCatalog(attempt: BufferedTransaction, set: IndexSet): Promise<Catalog> {
  const found = parseCatalog(await attempt.get(set.catalogKey))
  if (found !== undefined) return found
  const catalog = (await attempt.hasStored(set.format.prefix))
    ? emptyCatalog
    : withRecords(emptyCatalog, set.declared, 'ready')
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
  const holder = index.isUnique ? await readListedName(attempt, set, entry) : undefined
  const held = holder === undefined || holder === name ? undefined : await attempt.get(fromLatin1(holder))
  if (held !== undefined && set.storedPositionOf(index, holder!, held.value) === position) {
    const value = set.indexKeyOf(index, holder!, held.value)
    const [first, second] = [held.key, fromLatin1(name)].map((key) => set.format.describeKey(key))
    throw new UniqueIndexError(
      `The ${set.describe(index)} has ${describeParts(value)} for the key ${first}, so the key ${second} cannot have it too`,
      { index: index.name, value, holder: set.format.relativeKey(held.key) },
    )
  }
  attempt.put(keyOfEntry(entry), fromLatin1(set.relativeName(name)), expiry)
}

/** Resolves to the name that is listed at the position of an entry, which may be another key's. */
export async function readListedName(
  attempt: BufferedTransaction,
  set: IndexSet,
  entry: IndexEntry,
): Promise<string | undefined> {
  const found = await attempt.get(keyOfEntry(entry))
  return found && set.listedName(found)
}

export function keyOfEntry({ index, position }: IndexEntry): Buffer {
  return fromLatin1(index.base + position)
}

/** Returns the entry. Throws InvalidArgumentError `KEY_TOO_LARGE` if the store cannot hold it. */
export function checkSize<Entry extends IndexEntry>(attempt: BufferedTransaction, set: IndexSet, entry: Entry): Entry {
  if (fits(attempt, entry.index, entry.position)) return entry
  throw new InvalidArgumentError(
    `The entry for the key ${set.format.describeKey(fromLatin1(entry.name))} in the ${set.describe(entry.index)} has ${keyOfEntry(entry).length} bytes, the limit is ${attempt.limits.maxKeyBytes}: index a shorter value, such as a hash`,
    'KEY_TOO_LARGE',
  )
}

function fits({ limits }: BufferedTransaction, { base }: LiveIndex, position: string): boolean {
  return base.length + position.length <= limits.maxKeyBytes
}

/** The expiry that an increment keeps is not known, so its entries are permanent. */
function entryExpiryOf({ expiry, lease }: BufferedWrite): LifetimeOptions {
  if (typeof expiry !== 'number') return { lease }
  const ttlMs = expiry * ttlFactor + ttlMarginMs
  return ttlMs <= maxTtlMs ? { ttlMs } : {}
}
