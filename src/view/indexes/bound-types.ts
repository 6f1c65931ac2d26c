/**
 * Notices a lookup whose key or bound has a type that the index keys lack. Parts sort by their type first, so such a
 * lookup finds nothing, or everything. That is right in an index of mixed types, so it usually causes only a warning.
 * The entries are the evidence, whichever release has written them.
 *
 * Invariants:
 * 1. A part is compared only with the keys that have the same earlier parts, as in `[provider, id]`.
 * 2. Once a type has been found, it costs no further read until the catalog changes.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { KeyValue, ScanOptions } from '../../kv/kv.js'
import { type Bounds, decodeParts, type EncodedRange, encodeParts, escapeBraces, typeOfPart } from '../key-parts.js'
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
}

const anyType: EncodedRange = { gte: '\x01', lt: '\xff' }
const foundTypes = new WeakMap<Catalog, Set<string>>()

const partsOf = (indexKey: unknown): readonly unknown[] => (Array.isArray(indexKey) ? indexKey : [indexKey])

/** Warns, or throws InvalidArgumentError `INDEX_KEY_TYPE`. The bounds must be valid. */
export async function checkBoundTypes(
  set: IndexSet,
  index: IndexDeclaration,
  bounds: Bounds,
  evidence: TypeEvidence,
): Promise<void> {
  for (const bound of ['prefix', 'gt', 'gte', 'lt', 'lte'] as const) {
    const parts = partsOf(bounds[bound] ?? [])
    for (const [at, part] of parts.entries()) {
      const stored = await findOtherType(index, parts, at, evidence)
      if (stored === undefined) continue
      const [type, storedType] = [typeOfPart(part).name, typeOfPart(stored).name]
      const problem = `has a ${storedType} as part ${at + 1} of its keys, but a lookup has a ${type} there`
      const refuse = (remedy: string) =>
        new InvalidArgumentError(`The ${set.describe(index)} ${problem}. ${remedy}`, 'INDEX_KEY_TYPE')
      if (type === 'Date' && storedType === 'string')
        throw refuse("JSON stores a date as a string: convert it in the index function, or use the codec 'msgpack'")
      if (bound !== 'prefix' && isQuantity(part) && isQuantity(stored))
        throw refuse('They would not be compared by value, so convert the bound')
      set.warn(index, `${problem}. Parts of different types never match`)
    }
  }
}

/** Whether a part is a number or a time, in any of its forms. */
function isQuantity(part: unknown): boolean {
  if (typeof part === 'string') return /^-?\d+(\.\d+)?$|^\d{4}-\d\d-\d\d/.test(part)
  return Number.isFinite(part) || ['bigint', 'Date'].includes(typeOfPart(part).name)
}

/** Resolves to the part of a key that has the bound's earlier parts, if all such keys have another type there. */
async function findOtherType(
  index: IndexDeclaration,
  parts: readonly unknown[],
  at: number,
  evidence: TypeEvidence,
): Promise<unknown> {
  const type = typeOfPart(parts[at])
  const found = foundTypes.getOrInsertComputed(evidence.catalog, () => new Set<string>())
  const id = `${at} ${type.name} ${index.name}`
  if (found.has(id)) return undefined
  const leading = encodeParts(parts.slice(0, at))
  const after = ({ gte, lt }: EncodedRange) => ({ gte: leading + gte, lt: leading + lt })
  const written = (range: EncodedRange) =>
    partsOf(evidence.own?.within({ ...range, reverse: false, limit: 1 })[0]?.indexKey ?? [])[at]
  const stored = async (range: EncodedRange) => (await firstStoredKey(index, range, evidence))[at]
  if (written(after(type)) !== undefined) return undefined
  const neighbor = (await stored(after(type))) ?? (await stored(after(anyType))) ?? written(after(anyType))
  // Without a neighbor, any other key can show the type, and spare later lookups these reads.
  const example = neighbor ?? (at > 0 ? await stored(anyType) : undefined)
  if (example === undefined || typeOfPart(example) !== type) return neighbor
  found.add(id)
  return undefined
}

async function firstStoredKey(
  { isUnique }: IndexDeclaration,
  { gte, lt }: EncodedRange,
  { base, scan }: TypeEvidence,
): Promise<readonly unknown[]> {
  if (base === undefined) return []
  for await (const { key, value } of scan({ gte: fromLatin1(base + gte), lt: fromLatin1(base + lt), limit: 1 })) {
    const suffix = isUnique ? '' : escapeBraces(toLatin1(value))
    return decodeParts(toLatin1(key).slice(base.length, -1 - suffix.length)) ?? []
  }
  return []
}
