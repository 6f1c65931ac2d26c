/** The entry point `quorate/lock`: locks with leases and fencing tokens. */

export type { ErrorCode } from '../base/error-codes.js'
export type { QuorateError, QuorateErrorOptions } from '../base/errors.js'
export type { Cancel, Runtime } from '../base/runtime.js'
export type * from '../kv/kv.js'
export { LockLostError, type LockLostReason, LockNotHeldError, LockTimeoutError } from './errors.js'
export { createFence, type TokenFence } from './fence.js'
export { createLocks } from './locks.js'
export type { LocksOptions } from './options.js'
export type { LockMode } from './queue-entries.js'
export type {
  AcquireOptions,
  Election,
  Leader,
  ListOptions,
  LockGroup,
  LockHandle,
  LockHolder,
  LockInspection,
  Locks,
  LocksEvents,
  LockWaiter,
  NamedLock,
  ReleaseResult,
  RunOptions,
  RunScope,
} from './types.js'
