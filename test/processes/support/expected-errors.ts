/** Decides which errors the load may get while faults are injected. */
import { isTransient } from '../../../src/base/retry.js'
import { NoSpaceError } from '../../../src/index.js'

/**
 * One full disk must refuse no write. On a busy machine, however, a second member can miss its heartbeats meanwhile, and
 * the refusal is then right.
 */
export function isExpected(error: unknown): boolean {
  if (error instanceof NoSpaceError) return error.message.includes('there is no response from')
  return isTransient(error, { idempotent: true })
}
