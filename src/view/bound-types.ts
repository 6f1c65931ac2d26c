/**
 * Checks the bounds of a range against the types of the stored keys, for views, indexes and totals. Parts sort by their
 * type first, so a bound of the wrong type selects all keys or none. Nothing records types: the keys are the evidence.
 *
 * Invariants:
 * 1. A part is compared only with the keys that have the bound's earlier parts, as in `[provider, id]`.
 * 2. A read is never refused if one of these keys has the part's type. A deletion is, if it covers one that has not.
 * 3. An exact part, which the prefix or both ends of the range fix, is never refused here.
 * 4. A read whose first key has the types of its bounds costs no further read.
 */
import { InvalidArgumentError } from '../base/errors.js'
import { type Bounds, type EncodedRange, encodeParts, rangeOfParts, typeOfPart } from './key-parts.js'

type Parts = readonly unknown[]

/** The keys of a view, an index or totals. */
export interface TypedKeys {
  /** Names them in a message, as in `view "orders/"`. */
  describe(): string
  /** The code of a refusal. */
  readonly code: 'INVALID_ARGUMENT' | 'INDEX_KEY_TYPE'
  /** The types that earlier checks have found. It spares a repeated empty read its probes. */
  readonly found: Set<string>
  /** Reads the parts of the first key in a range. It must add nothing to the footprint of a transaction. */
  firstIn(range: EncodedRange): Promise<Parts | undefined>
  /** Receives a mismatch whose empty result may be right. Without it, exact parts are not checked. */
  onDoubt?(problem: string, part: unknown, stored: unknown): void
}

export interface RangeUse {
  /** The parts of the first key that the read has found. */
  readonly first?: Parts | undefined
  readonly deletes?: boolean
}

interface BoundPart {
  /** Identifies it among the found types. */
  readonly id: string
  /** The encoded parts before it. */
  readonly leading: string
  readonly at: number
  readonly type: EncodedRange
  readonly isExact: boolean
}

export const boundNames = ['prefix', 'gt', 'gte', 'lt', 'lte'] as const
const anyType: EncodedRange = { gte: '\x01', lt: '\xff' }
const maxFoundTypes = 100

export const partsOf = (bound: unknown = []): Parts => (Array.isArray(bound) ? bound : [bound])
const after = (leading: string, { gte, lt }: EncodedRange) => ({ gte: leading + gte, lt: leading + lt })

/** Whether a range has more than a prefix. */
export const hasBounds = ({ gt, gte, lt, lte }: Bounds): boolean => (gt ?? gte ?? lt ?? lte) !== undefined

/** Throws InvalidArgumentError if a bound would be compared with the keys by type instead of by value. */
export async function checkBoundTypes(keys: TypedKeys, bounds: Bounds, { first, deletes }: RangeUse): Promise<void> {
  const checked = new Set<string>()
  for (const name of boundNames) {
    const parts = partsOf(bounds[name])
    for (const [at, part] of parts.entries()) {
      const type = typeOfPart(part)
      const seen = first?.[at]
      if (seen !== undefined && typeOfPart(seen) === type) continue
      const leading = encodeParts(parts.slice(0, at))
      const isExact = fixes(bounds, leading + encodeParts(part))
      if (isExact && keys.onDoubt === undefined) continue
      // An exact part causes only a doubt, for which any key with its type at that position is evidence enough.
      const id = isExact ? `${at} ${type.name}` : leading + type.gte
      if (checked.has(id)) continue
      checked.add(id)

      const problem = (subject: string, stored: unknown) =>
        `the keys of the ${keys.describe()} have a ${typeOfPart(stored).name} as part ${at + 1}, but ${subject} has a ${type.name} there`
      const refusal = (stored: unknown) =>
        new InvalidArgumentError(
          `The range has the wrong type${deletes ? ', so nothing was deleted' : ''}: ${problem(`\`${name}\``, stored)}. They would not be compared by value, so convert the bound${isQuantity(part) && isQuantity(stored) ? '' : ' or, for keys of mixed types, give both ends of the range one type'}`,
          keys.code,
        )
      const findCovered = async () => (await firstCoveredOfOtherType(keys, bounds, leading, type))?.[at]
      const deleted = deletes ? await findCovered() : undefined
      if (deleted !== undefined) throw refusal(deleted)

      if (seen === undefined && keys.found.has(id)) continue
      const stored = await findOtherType(keys, { id, leading, at, type, isExact })
      if (stored === undefined) continue
      if (!isExact && ((isQuantity(part) && isQuantity(stored)) || (await findCovered()) !== undefined))
        throw refusal(stored)
      keys.onDoubt?.(`${problem('a lookup', stored)}. Parts of different types never match`, part, stored)
    }
  }
}

/** Resolves to the part of a key that has the bound's earlier parts, if all such keys have another type there. */
async function findOtherType(keys: TypedKeys, { id, leading, at, type, isExact }: BoundPart): Promise<unknown> {
  const neighbor = (await keys.firstIn(after(leading, anyType)))?.[at]
  // Without a neighbor, any other key can show the type, and spare later lookups these reads.
  const example = neighbor ?? (isExact && at > 0 ? (await keys.firstIn(anyType))?.[at] : undefined)
  if (example === undefined) return undefined
  const isFound = typeOfPart(example) === type || (neighbor !== undefined && (await keys.firstIn(after(leading, type))))
  if (!isFound) return neighbor
  if (keys.found.size === maxFoundTypes) keys.found.clear()
  keys.found.add(id)
  return undefined
}

/** Whether the prefix, or a lower and an upper bound, start with these encoded parts. */
function fixes({ prefix, gt, gte, lt, lte }: Bounds, leading: string): boolean {
  const startsWith = (bound: unknown) => {
    const encoded = encodeParts(partsOf(bound))
    return leading <= encoded && encoded < `${leading}\xff`
  }
  return startsWith(prefix) || ([gt, gte].some(startsWith) && [lt, lte].some(startsWith))
}

/** Returns a key within the bounds that has the leading parts, followed by a part of another type. */
async function firstCoveredOfOtherType(
  keys: TypedKeys,
  bounds: Bounds,
  leading: string,
  type: EncodedRange,
): Promise<Parts | undefined> {
  const range = rangeOfParts(bounds)
  for (const others of [
    after(leading, { gte: anyType.gte, lt: type.gte }),
    after(leading, { gte: type.lt, lt: anyType.lt }),
  ]) {
    const gte = [others.gte, range.gte].sort()[1]!
    const lt = [others.lt, range.lt].sort()[0]!
    const key = gte < lt ? await keys.firstIn({ gte, lt }) : undefined
    if (key !== undefined) return key
  }
  return undefined
}

/**
 * Whether a part is a number or a time, in any of its forms. Keys mix these with names, such as `[order, 'header']` and
 * `[order, 1]`, where finding no number is a valid answer. Two forms of a quantity are a slip.
 */
function isQuantity(part: unknown): boolean {
  if (typeof part === 'string') return /^-?\d+(\.\d+)?$|^\d{4}-\d\d-\d\d/.test(part)
  return Number.isFinite(part) || ['bigint', 'Date'].includes(typeOfPart(part).name)
}
