/**
 * The errors of a write whose condition does not hold. A plain write gets its verdict from the state machine, and a
 * transaction works it out from its reads, but the caller sees the same errors. Each function takes the current
 * version and revision of the key, which are 0 if it is absent.
 */
import { ConditionFailedError } from '../../base/errors.js'
import type { WriteOptions, WriteResult } from '../kv.js'

export function conditionError(
  { ifVersion, ifRevision }: Pick<WriteOptions, 'ifVersion' | 'ifRevision'>,
  { version, revision }: WriteResult,
): ConditionFailedError {
  const expected = (ifVersion ?? version) === version ? `revision ${ifRevision}` : `version ${ifVersion}`
  const message = `Expected ${expected}, but the key has version ${version} and revision ${revision}`
  return new ConditionFailedError(message, version, revision)
}

export function fenceError(
  expectedRevision: number | undefined,
  { version, revision }: WriteResult,
): ConditionFailedError {
  const message = `Expected the fence to have revision ${expectedRevision}, but it has revision ${revision}. If it is the guard of a lock or a queue job, the caller no longer holds that lock or job`
  return new ConditionFailedError(message, version, revision, { code: 'FENCED' })
}

export function notANumberError({ version, revision }: WriteResult): ConditionFailedError {
  const message = 'Cannot increment: the value is not a decimal integer'
  return new ConditionFailedError(message, version, revision, { code: 'NOT_A_NUMBER' })
}

export function outOfRangeError({ version, revision }: WriteResult): ConditionFailedError {
  const message = 'Cannot increment: the sum does not fit in a 64-bit integer'
  return new ConditionFailedError(message, version, revision, { code: 'NUMBER_OUT_OF_RANGE' })
}
