/** Calls the application's function of an index, and turns its result into positions. */

import { types } from 'node:util'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { encodeParts } from '../key-parts.js'
import { containsCurrentTime, hasCurrentTimePart, letClockAdvance, synchronous, takesKey } from '../user-functions.js'
import type { IndexKind } from './catalog.js'

export interface IndexDeclaration extends IndexKind {
  readonly indexKeyOf: (value: never, key: never) => unknown
}

/** The index keys of a value, by position. */
export type Positions = ReadonlyMap<string, unknown>

/** The arguments of an index function. Each call gets its own, because the function may modify them. */
export interface IndexedValue {
  readonly value: () => unknown
  readonly key: () => unknown
  /** What follows the index key in a position. */
  readonly suffix: string
}

/** The functions that have returned the current time, and have still returned the same a millisecond later. */
const clockFreeFunctions = new WeakSet<object>()

/** Throws what the function throws, or an error for an invalid result. */
export function computePositions(
  index: IndexDeclaration,
  subject: IndexedValue,
  withKey = takesKey(index.indexKeyOf),
): Positions {
  const indexKeyOf = index.indexKeyOf as (value: unknown, key?: unknown) => unknown
  const value = synchronous(subject.value(), "the codec's `decode`")
  const result = synchronous(withKey ? indexKeyOf(value, subject.key()) : indexKeyOf(value), 'it')
  const indexKeys = index.isMulti ? (result ?? []) : [result]
  if (!Array.isArray(indexKeys) && !types.isSet(indexKeys))
    throw new TypeError(`Expected an array or a set of index keys, got ${describe(result)}`)
  const positions = new Map<string, unknown>()
  for (const each of indexKeys) if (each != null) positions.set(uniquePositionOf(each) + subject.suffix, each)
  return positions
}

/**
 * Computes the positions again, and throws if they differ: no lookup would then find the value. Returns false if it
 * matters whether the function gets the key, although it does not declare a parameter for it.
 */
export function confirmPositions(index: IndexDeclaration, subject: IndexedValue, positions: Positions): boolean {
  const mayReadClock =
    !clockFreeFunctions.has(index.indexKeyOf) &&
    hasCurrentTimePart([...positions.values()]) &&
    !containsCurrentTime(subject.value())
  if (mayReadClock) letClockAdvance()
  const repeats = (withKey: boolean) => {
    try {
      const again = computePositions(index, subject, withKey)
      return again.size === positions.size && [...again.keys()].every((position) => positions.has(position))
    } catch {
      return false
    }
  }
  // Usually one call shows both that the result repeats, and that an undeclared key makes no difference.
  const declaresKey = index.indexKeyOf.length >= 2
  const isClear = repeats(declaresKey || !takesKey(index.indexKeyOf))
  if (!isClear && (declaresKey || !repeats(takesKey(index.indexKeyOf))))
    throw new TypeError(
      'it has returned different index keys for the same stored value. Store whatever depends on time or chance in the value',
    )
  if (mayReadClock) clockFreeFunctions.add(index.indexKeyOf)
  return isClear
}

/** The zero byte ends the index key, and sorts before any further part. Throws InvalidArgumentError. */
export function uniquePositionOf(indexKey: unknown): string {
  const encoded = encodeParts(indexKey)
  if (encoded === '') throw new InvalidArgumentError('Expected an index key to have at least one part, got none')
  return `${encoded}\0`
}
