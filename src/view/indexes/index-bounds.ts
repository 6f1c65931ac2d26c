/**
 * Presents the entries of an index to the check of a lookup's types, whichever release has written them.
 *
 * Invariant: the types that have been found are forgotten when the catalog changes.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { warnOnce } from '../../base/warn-once.js'
import type { KeyValue, ScanOptions } from '../../kv/kv.js'
import { checkBoundTypes, partsOf, type TypedKeys } from '../bound-types.js'
import { type Bounds, decodeParts, escapeBraces, typeOfPart } from '../key-parts.js'
import type { Catalog } from './catalog.js'
import type { IndexDeclaration, IndexSet } from './index-set.js'
import type { OwnEntries } from './own-entries.js'

export interface TypeEvidence {
  readonly catalog: Catalog
  /** The prefix of the index's entries, unless it has none yet. */
  readonly base: string | undefined
  readonly scan: (options: ScanOptions) => AsyncIterable<KeyValue>
  /** What the lookup's transaction has written. */
  readonly own: OwnEntries | undefined
  /** The first entry that the lookup has read. */
  readonly first: KeyValue | undefined
}

const foundTypes = new WeakMap<Catalog, Map<string, Set<string>>>()

/** Warns, or throws InvalidArgumentError `INDEX_KEY_TYPE`. The bounds must be valid. */
export function checkIndexBounds(
  set: IndexSet,
  index: IndexDeclaration,
  bounds: Bounds,
  { catalog, base, scan, own, first }: TypeEvidence,
): Promise<void> {
  const indexKeyOf = (entry: KeyValue | undefined) => {
    if (entry === undefined || base === undefined) return undefined
    const suffix = index.isUnique ? '' : escapeBraces(toLatin1(entry.value))
    return decodeParts(toLatin1(entry.key).slice(base.length, -1 - suffix.length))
  }
  const byBase = foundTypes.getOrInsertComputed(catalog, () => new Map())
  const keys: TypedKeys = {
    describe: () => set.describe(index),
    code: 'INDEX_KEY_TYPE',
    found: base === undefined ? new Set() : byBase.getOrInsertComputed(base, () => new Set()),
    async firstIn({ gte, lt }) {
      const [written] = own?.within({ gte, lt, reverse: false, limit: 1 }) ?? []
      if (written !== undefined) return partsOf(written.indexKey)
      if (base === undefined) return undefined
      const [entry] = await Array.fromAsync(scan({ gte: fromLatin1(base + gte), lt: fromLatin1(base + lt), limit: 1 }))
      return indexKeyOf(entry)
    },
    onDoubt(problem, part, stored) {
      if (typeOfPart(part).name !== 'Date' || typeof stored !== 'string') return warnOnce('QUORATE_INDEX', problem)
      throw new InvalidArgumentError(
        `The lookup has the wrong type: ${problem}. JSON stores a date as a string: convert it in the index function, or use the codec 'msgpack'`,
        'INDEX_KEY_TYPE',
      )
    },
  }
  return checkBoundTypes(keys, bounds, { first: indexKeyOf(first) })
}
