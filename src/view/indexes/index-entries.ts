/**
 * Reads and adds the entries of indexes, for writes and for builds.
 *
 * Invariants:
 * 1. An entry is only a hint: it stops counting when the key that it lists is known to lack its position.
 * 2. An entry of a unique index is replaced only if it no longer counts.
 */
import { fromLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError, UniqueIndexError } from '../../base/errors.js'
import type { LifetimeOptions } from '../../kv/kv.js'
import type { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { describeParts } from '../format.js'
import type { IndexKind } from './catalog.js'
import { listedName } from './index-layout.js'
import type { IndexSet, MaintainedIndex, Positions } from './index-set.js'

/** The entry that lists the key `name` in an index. */
export interface IndexEntry {
  readonly index: MaintainedIndex
  readonly position: string
  readonly indexKey?: unknown
  readonly name: string
}

/** Writes an entry, unless it is known to be stored just so. Throws UniqueIndexError if another key holds its position. */
export async function addEntry(
  attempt: BufferedTransaction,
  set: IndexSet,
  entry: IndexEntry,
  expiry: LifetimeOptions,
): Promise<void> {
  const { index, name } = entry
  const holder = index.isUnique ? await readListedName(attempt, entry) : undefined
  if (holder !== undefined && holder !== name) {
    // Neither copies the value, so its positions are computed once for all entries.
    const { value } = attempt.written(holder) ?? (await attempt.stored(holder)) ?? {}
    if (set.counts(index, entry.position, holder, value)) throw duplicateError(set, entry, fromLatin1(holder))
  }
  const entryName = index.base + entry.position
  const isPermanent = expiry.ttlMs === Number.POSITIVE_INFINITY
  if (holder === name && isPermanent && attempt.isPermanent(entryName) && !attempt.written(entryName)) return
  attempt.put(keyOfEntry(entry), fromLatin1(set.relativeName(name)), expiry)
}

export function duplicateError(
  set: IndexSet,
  { index, indexKey, name }: Pick<IndexEntry, 'indexKey' | 'name'> & { readonly index: IndexKind },
  holder: Uint8Array,
): UniqueIndexError {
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

export function fits({ limits }: BufferedTransaction, { base }: MaintainedIndex, position: string): boolean {
  return base.length + position.length <= limits.maxKeyBytes
}
