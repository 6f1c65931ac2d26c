/**
 * The errors of a write whose condition does not hold. A plain write gets its verdict from the state machine, and a
 * transaction works it out from its reads, but the caller sees the same errors. Each function takes the current
 * version and revision of the key, which are 0 if it is absent.
 */

import { ConditionFailedError, InvalidArgumentError } from '../../base/errors.js'
import type { PartialOptions } from '../../base/options/option-kinds.js'
import { printableKey } from '../../base/printable.js'
import type { CommandFence } from '../../protocol/entries/command.js'
import type { WriteOptions, WriteResult } from '../kv.js'

export function conditionError(
  key: Uint8Array,
  { ifVersion, ifRevision }: PartialOptions<Pick<WriteOptions, 'ifVersion' | 'ifRevision'>>,
  { version, revision }: WriteResult,
): ConditionFailedError {
  const expected = (ifVersion ?? version) === version ? `revision ${ifRevision}` : `version ${ifVersion}`
  const message = `Expected ${expected}, but the key ${printableKey(key)} has version ${version} and revision ${revision}`
  return new ConditionFailedError(message, version, revision, { key })
}

export function fenceError(
  { key, revision: expected }: CommandFence,
  { version, revision }: WriteResult,
): ConditionFailedError {
  const message = `Expected the fence ${printableKey(key)} to have revision ${expected}, but it has revision ${revision}. If it is the guard of a lock or a queue job, the caller no longer holds that lock or job`
  return new ConditionFailedError(message, version, revision, { code: 'FENCED', key })
}

/** The error of a write that is derived from an expiring key, and says nothing about the expiry. */
export function expiryRequiredError(key: Uint8Array): InvalidArgumentError {
  return new InvalidArgumentError(
    `The key ${printableKey(key)} expires, so a write that depends on its current state must say what becomes of the expiry: pass \`keepExpiry: true\`, a new \`ttlMs\` or \`lease\`, or \`ttlMs: Infinity\` to make the key permanent`,
    'EXPIRY_REQUIRED',
  )
}

export function notANumberError(key: Uint8Array, { version, revision }: WriteResult): ConditionFailedError {
  const message = `Cannot increment the key ${printableKey(key)}: the value is not a decimal integer`
  return new ConditionFailedError(message, version, revision, { code: 'NOT_A_NUMBER', key })
}

export function outOfRangeError(key: Uint8Array, { version, revision }: WriteResult): ConditionFailedError {
  const message = `Cannot increment the key ${printableKey(key)}: the sum does not fit in a 64-bit integer`
  return new ConditionFailedError(message, version, revision, { code: 'NUMBER_OUT_OF_RANGE', key })
}
