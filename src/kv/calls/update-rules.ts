/**
 * The rules that keep a write which depends on a key's state from having a hidden effect, on every path that it can
 * take: a compare-and-set, a shared commit, or a transaction.
 *
 * Invariants:
 * 1. Such a write replaces or removes the expiry of a key only if its options say so.
 * 2. A function that changes its entry in place and does not return it is refused, because the change would be lost.
 */

import { asBuffer, copyOf, isBytes, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { checkOptions } from '../../base/options/options.js'
import type { ExpiryRule } from '../../protocol/entries/expiry.js'
import type { KeyCondition } from '../../protocol/entries/transaction.js'
import type { FenceOptions, KeyValue, LifetimeOptions, PutExpiryOptions, WriteOptions } from '../kv.js'
import { kvShapes } from '../option-shapes.js'

export function namesExpiry({ ttlMs, lease }: LifetimeOptions): boolean {
  return ttlMs !== undefined || lease !== undefined
}

/** Whether the conditions of a put hold only for a key that exists, and so show that the caller has read that key. */
export function dependsOnKey({ ifVersion, ifRevision }: WriteOptions): boolean {
  return Boolean(ifVersion || ifRevision)
}

/** Returns the rule of a put. `isDerived` means that the put depends on the state of its key. */
export function expiryRuleOf(options: PutExpiryOptions, isDerived: boolean): ExpiryRule | undefined {
  return options.keepExpiry ? 'keep' : isDerived && !namesExpiry(options) ? 'refuse' : undefined
}

/** Returns the keys on whose state the puts of a branch depend. Those of `then` cannot depend on an absent key. */
export function comparedKeys(compares: readonly KeyCondition[], branch: 'then' | 'else'): Set<string> {
  const names = new Set<string>()
  for (const { key, version, revision, value } of compares)
    if (branch === 'then' ? version || revision || value : (version ?? revision ?? value) !== undefined)
      names.add(toLatin1(key))
  return names
}

/** For quorate's own keys, whose writes must neither be refused nor wait for a check of the expiry. */
export const permanent = { ttlMs: Number.POSITIVE_INFINITY } as const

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
