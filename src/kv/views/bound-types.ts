/**
 * Refuses a lookup whose bound has a type that the index keys lack. Parts sort by their type first, so such a lookup
 * would silently find nothing, or everything. The entries are the evidence, whichever release has written them.
 *
 * Invariant: once a type has been found, it costs no further read until the catalog changes.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { getOrCreate } from '../../base/get-or-create.js'
import type { KeyValue, ScanOptions } from '../kv.js'
import type { Catalog } from './catalog.js'
import type { IndexDeclaration, IndexSet } from './index-set.js'
import { decodeParts, type EncodedRange, encodeParts, escapeBraces, rangeOfParts, typeOfPart } from './key-parts.js'

export interface TypeEvidence {
  readonly catalog: Catalog
  /** The prefix of the index's entries, unless it has none yet. */
  readonly base: string | undefined
  readonly scan: (options: ScanOptions) => AsyncIterable<KeyValue>
  /** Returns the index keys that the lookup's transaction has written. */
  readonly written: () => readonly unknown[]
}

const sampleEntries = 1000
const foundTypes = new WeakMap<Catalog, Set<string>>()

const partsOf = (indexKey: unknown): readonly unknown[] => (Array.isArray(indexKey) ? indexKey : [indexKey])

/** Throws InvalidArgumentError `INDEX_KEY_TYPE`. The bounds must be valid key parts, arrays of them, or undefined. */
export async function checkBoundTypes(
  set: IndexSet,
  index: IndexDeclaration,
  bounds: readonly unknown[],
  evidence: TypeEvidence,
): Promise<void> {
  const found = getOrCreate(foundTypes, evidence.catalog, () => new Set<string>())
  for (const parts of bounds.map((bound) => partsOf(bound ?? [])))
    for (const [at, part] of parts.entries()) {
      const { name } = typeOfPart(part)
      const id = `${at} ${name} ${index.name}`
      if (found.has(id)) continue
      const stored = await storedTypes(index, parts, at, evidence)
      if (stored.includes(name)) found.add(id)
      const all = new Set([...stored, ...typesAt(evidence.written().map(partsOf), at)])
      if (all.size === 0 || all.has(name)) continue
      const advice =
        name === 'Date'
          ? ". JSON stores a date as a string: convert it in the index function, or use the codec 'msgpack'"
          : ''
      throw new InvalidArgumentError(
        `Part ${at + 1} of the keys in the ${set.describe(index)} is a ${[...all].join(' or a ')}, but the lookup has a ${name} there${advice}`,
        'INDEX_KEY_TYPE',
      )
    }
}

/** Resolves to the types of a part among the keys that have the bound's earlier parts, and in a sample of all keys. */
async function storedTypes(
  { isUnique }: IndexDeclaration,
  parts: readonly unknown[],
  at: number,
  { base, scan }: TypeEvidence,
): Promise<string[]> {
  if (base === undefined) return []
  const read = async (prefix: string, { gte, lt }: EncodedRange, limit: number) => {
    const keys: unknown[][] = []
    for await (const { key, value } of scan({ gte: fromLatin1(prefix + gte), lt: fromLatin1(prefix + lt), limit })) {
      const suffix = isUnique ? '' : escapeBraces(toLatin1(value))
      keys.push(decodeParts(toLatin1(key).slice(base.length, -1 - suffix.length)) ?? [])
    }
    return keys
  }
  const type = typeOfPart(parts[at])
  const leading = base + encodeParts(parts.slice(0, at))
  if ((await read(leading, type, 1)).length > 0) return [type.name]
  const sample = await read(base, rangeOfParts({}), sampleEntries)
  const sampled = typesAt(sample, at)
  if (sample.length < sampleEntries || sampled.includes(type.name)) return sampled
  // An earlier part may determine the type, as in [field, value], so a part of the index proves no absence.
  return typesAt(await read(leading, { gte: '\x01', lt: '\xff' }, 1), at)
}

function typesAt(keys: readonly (readonly unknown[])[], at: number): string[] {
  return keys.flatMap((parts) => (at < parts.length ? typeOfPart(parts[at]).name : []))
}
