/**
 * The rules that keep an update from having a hidden effect, on every path that it can take: a compare-and-set, a shared
 * commit, or the transaction of an indexed view.
 *
 * Invariants:
 * 1. An update replaces or removes the expiry of a key only if its options say so.
 * 2. A function that changes its entry in place and does not return it is refused, because the change would be lost.
 */

import { asBuffer, copyOf, isBytes, toBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { checkOptions } from '../../base/options/options.js'
import { printableKey } from '../../base/printable.js'
import type { FenceOptions, KeyLike, KeyValue, LifetimeOptions } from '../kv.js'
import { kvShapes } from '../option-shapes.js'

export function namesExpiry({ ttlMs, lease }: LifetimeOptions): boolean {
  return ttlMs !== undefined || lease !== undefined
}

/** Validates the options of `touch`. Throws InvalidArgumentError. */
export function checkTouchOptions(
  rawOptions: (FenceOptions & LifetimeOptions) | undefined,
): FenceOptions & LifetimeOptions {
  const options = checkOptions(kvShapes.change, rawOptions)
  if (namesExpiry(options)) return options
  throw new InvalidArgumentError(
    '`touch` needs the new expiry: pass `ttlMs` or `lease`, or `ttlMs: Infinity` to make the key permanent',
    'EXPIRY_REQUIRED',
  )
}

/** Throws InvalidArgumentError if a key that is updated without a word about its expiry has this time left. */
export function checkPermanent(key: KeyLike, leftMs: number | undefined): void {
  if (leftMs === undefined || leftMs === Number.POSITIVE_INFINITY) return
  throw new InvalidArgumentError(
    `The key ${printableKey(toBytes(key))} expires, so its update must say what becomes of the expiry: pass \`keepExpiry: true\`, a new \`ttlMs\` or \`lease\`, or \`ttlMs: Infinity\` to make the key permanent`,
    'EXPIRY_REQUIRED',
  )
}

export function changedInPlaceError(result?: unknown): InvalidArgumentError {
  return new InvalidArgumentError(
    `The function of the update changed its entry but returned ${describe(result)}, so the change would be lost: return the new value`,
  )
}

/** Returns a check to call if an updater returns undefined for this entry. Call this before the updater. */
export function rememberValue(entry: KeyValue | undefined): () => void {
  const before = entry && copyOf(entry.value)
  return () => {
    if (before !== undefined && !(isBytes(entry!.value) && asBuffer(entry!.value).equals(before)))
      throw changedInPlaceError()
  }
}
