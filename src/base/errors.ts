/**
 * The errors that quorate throws to callers. There is one class for each way in which a caller should react. `code` is
 * stable across releases; messages are not.
 *
 * | class | what the caller should do |
 * |---|---|
 * | InvalidArgumentError | Fix the call. |
 * | ConditionFailedError | Read the key again, then decide. |
 * | UniqueIndexError | Choose another value. Another key has this one in a unique index. |
 * | UnavailableError | Retry later. The call had no effect. |
 * | OverloadedError | Slow down, then retry. The call had no effect. |
 * | NoSpaceError | Delete data or enlarge the volumes, then retry. The write had no effect. |
 * | OutcomeUnknownError | Read the key to find out whether the write took effect. |
 * | CompactedError | The watch missed events. Read the current state, then start a new watch. |
 * | LeaseLostError | The lease's keys are or will be deleted. Create a new lease and write them again. |
 * | ClosedError | Stop using this object. |
 * | RefusedError | Fix the deployment: a peer or data directory belongs to another cluster, node or version. |
 * | CorruptionError | Stop, and recover from a peer or a backup: stored bytes are corrupt. |
 *
 * docs/errors.md lists the codes of all layers, and a test keeps that list complete.
 *
 * `STORAGE_FAILED` is not thrown to callers. It is the `failure` of a node whose disk is broken. Fix the disk,
 * then open the node again.
 */

import { inspect } from 'node:util'
import type { ErrorCode } from './error-codes.js'
import { optionsNamedIn } from './message-text.js'

/** Options that the constructor of every quorate error accepts. */
export interface QuorateErrorOptions {
  /** The underlying error. */
  cause?: unknown
}

/** Marks an error as coming from this package, whichever loaded copy of the package created it. */
const brand = Symbol.for('quorate.error')

/**
 * Implements `instanceof` for quorate errors. An error from another copy of this package matches the class with the
 * same name. Several copies are common: test runners load one per file, and a store may come from a different copy than
 * the locks built on it.
 */
function isInstanceOf(errorClass: typeof QuorateError, value: unknown): boolean {
  if (Function.prototype[Symbol.hasInstance].call(errorClass, value)) return true
  if (typeof value !== 'object' || value === null || !(brand in value)) return false
  let ancestor: unknown = value.constructor
  while (typeof ancestor === 'function' && ancestor.name !== '' && ancestor.name !== errorClass.name)
    ancestor = Object.getPrototypeOf(ancestor)
  return typeof ancestor === 'function' && ancestor.name === errorClass.name
}

/** The base class of all quorate errors. It carries a stable `code`, the `cause`, and whether a retry may succeed. */
export class QuorateError extends Error {
  /** A stable identifier in SCREAMING_SNAKE_CASE, which is safe to switch on. */
  readonly code: ErrorCode
  /** True if the same call may succeed when it is repeated later. */
  readonly retryable: boolean

  constructor(code: string, message: string, retryable: boolean, options?: QuorateErrorOptions) {
    super(message, options)
    this.name = new.target.name
    this.code = code
    this.retryable = retryable
  }

  /**
   * The options and arguments that the message names in backticks, in its order. `name` is a name or a path, such as
   * `tls.cert`, and `value` is the JavaScript literal that the message gives for it, if any. A program that has names
   * of its own for them, such as flags, can look them up and show them beside the message.
   */
  get namedOptions(): readonly { readonly name: string; readonly value?: string }[] {
    return optionsNamedIn(this.message)
  }

  static {
    // The brand is not declared as a member, so that TypeScript keeps comparing these errors structurally.
    Object.defineProperty(QuorateError.prototype, brand, { value: true })
  }

  /** Makes `instanceof` also match errors from other loaded copies of this package. */
  static override [Symbol.hasInstance](value: unknown): boolean {
    // biome-ignore lint/complexity/noThisInStatic: `this` is the subclass on the right of `instanceof`
    return isInstanceOf(this, value)
  }
}

/**
 * An argument is invalid or exceeds a limit. Nothing was sent. Codes include `INVALID_ARGUMENT`, `KEY_TOO_LARGE`,
 * `VALUE_TOO_LARGE`, `EMPTY_KEY` and `CROSS_SHARD`.
 */
export class InvalidArgumentError extends QuorateError {
  constructor(message: string, code = 'INVALID_ARGUMENT', options?: QuorateErrorOptions) {
    super(code, message, false, options)
  }
}

/** The codes of `ConditionFailedError`, which identify the condition that failed. */
export type ConditionCode = 'CONDITION_FAILED' | 'FENCED' | 'NOT_A_NUMBER' | 'NUMBER_OUT_OF_RANGE'

/**
 * A condition of the write did not hold, and nothing was changed. Codes:
 * - `CONDITION_FAILED`: `ifVersion` or `ifRevision` did not match.
 * - `FENCED`: the fence did not match. `actualVersion` and `actualRevision` then describe the fence's key.
 * - `NOT_A_NUMBER` and `NUMBER_OUT_OF_RANGE`: `increment` or `sum` could not be applied to the stored value.
 */
export class ConditionFailedError extends QuorateError {
  /** Identifies the condition that failed. */
  declare readonly code: ConditionCode
  /** The key's current version, or 0 if the key does not exist. */
  readonly actualVersion: number
  /** The revision of the key's last write, or 0 if the key does not exist. */
  readonly actualRevision: number
  /** The full key in the store whose condition failed. For `FENCED`, it is the fence's key. */
  declare readonly key?: Uint8Array

  constructor(
    message: string,
    actualVersion: number,
    actualRevision: number,
    options?: QuorateErrorOptions & { code?: ConditionCode | undefined; key?: Uint8Array | undefined },
  ) {
    super(options?.code ?? 'CONDITION_FAILED', message, false, options)
    this.actualVersion = actualVersion
    this.actualRevision = actualRevision
    if (options?.key !== undefined) this.key = Buffer.from(options.key)
  }
}

/** Two keys of a view would have the same index key in a unique index. Nothing was written. Code: `NOT_UNIQUE`. */
export class UniqueIndexError extends QuorateError {
  /** The name of the index. */
  readonly index: string
  /** The index key, as the function of the index returned it. */
  readonly value: unknown
  /** The key of the view that already has this index key. */
  readonly holder: unknown

  constructor(message: string, options: QuorateErrorOptions & { index: string; value: unknown; holder: unknown }) {
    super('NOT_UNIQUE', message, false, options)
    this.index = options.index
    this.value = options.value
    this.holder = options.holder
  }
}

/** The cluster could not serve the call in time, and the call had no effect. Codes: `UNAVAILABLE`, `TIMEOUT`. */
export class UnavailableError extends QuorateError {
  constructor(message: string, code = 'UNAVAILABLE', options?: QuorateErrorOptions) {
    super(code, message, true, options)
  }
}

/** A bounded queue is full, and the call had no effect. Code: `OVERLOADED`. */
export class OverloadedError extends QuorateError {
  constructor(message: string, options?: QuorateErrorOptions) {
    super('OVERLOADED', message, true, options)
  }
}

/**
 * The write would add data, and free disk space is below the reserve. The write had no effect. Reads and deletes still
 * work, and writes resume when there is space. `retryable` is false, because waiting alone rarely helps. Code:
 * `NO_SPACE`.
 */
export class NoSpaceError extends QuorateError {
  constructor(message: string, options?: QuorateErrorOptions) {
    super('NO_SPACE', message, false, options)
  }
}

/**
 * The call timed out or was aborted before its result was known. The write may have taken effect, may still take
 * effect, or may never do so. Code: `OUTCOME_UNKNOWN`.
 */
export class OutcomeUnknownError extends QuorateError {
  constructor(message: string, options?: QuorateErrorOptions) {
    super('OUTCOME_UNKNOWN', message, false, options)
  }
}

/**
 * A watch needs a history that the store no longer has, because its cursor is too old, its consumer was too slow, or
 * the store was reverted to an older copy. Read the current state instead (`KV.watch` has an example). Code:
 * `COMPACTED`.
 */
export class CompactedError extends QuorateError {
  /** The oldest cursor from which the history is complete. A watch can resume here, but skips the events before it. */
  readonly oldest: string

  constructor(message: string, oldest: string, options?: QuorateErrorOptions) {
    super('COMPACTED', message, false, options)
    this.oldest = oldest
  }
}

/** The lease has expired or was revoked, so the write that depended on it was not applied. Code: `LEASE_LOST`. */
export class LeaseLostError extends QuorateError {
  constructor(message: string, options?: QuorateErrorOptions) {
    super('LEASE_LOST', message, false, options)
  }
}

/** The node, transport or handle has been closed. Code: `CLOSED`. */
export class ClosedError extends QuorateError {
  constructor(message: string, options?: QuorateErrorOptions) {
    super('CLOSED', message, false, options)
  }
}

/**
 * A peer or data directory belongs to another cluster, node or version. Codes include `WRONG_CLUSTER`, `WRONG_NODE`,
 * `WRONG_FOLDER`, `NO_DATA` and `FOLDER_IN_USE`.
 */
export class RefusedError extends QuorateError {
  constructor(code: string, message: string, options?: QuorateErrorOptions) {
    super(code, message, false, options)
  }
}

/** Stored or received bytes are corrupt. Codes: `CORRUPTION`, `MALFORMED`. */
export class CorruptionError extends QuorateError {
  /** The key whose stored value is corrupt. It is absent if the corruption concerns no single key. */
  declare readonly key?: Uint8Array

  constructor(message: string, code = 'CORRUPTION', options?: QuorateErrorOptions & { key?: Uint8Array | undefined }) {
    super(code, message, false, options)
    if (options?.key !== undefined) this.key = options.key
  }
}

/** Returns the message of an error from any realm. Any other thrown value is converted to a string. It never throws. */
export function messageOf(error: unknown): string {
  let subject = error
  try {
    // Code that copies a response onto an error can replace its message with any value.
    if (isError(error)) subject = error.message ?? `${error.name} without a message`
    const text = String(subject)
    if (!text.includes('[object Object]') || typeof subject === 'string') return text
  } catch {
    // An object without a prototype has no string form, and getters and proxies may throw.
  }
  try {
    return inspect(subject, { breakLength: Number.POSITIVE_INFINITY })
  } catch {
    return 'an unprintable value was thrown'
  }
}

/**
 * Whether a value that foreign code has thrown is an error. `instanceof` alone misses the errors of other realms.
 * `Error.isError` alone misses those that only inherit from `Error.prototype`, as in many older packages, and Bun's
 * DOMException.
 */
export function isError(value: unknown): value is Error {
  return value instanceof Error || Error.isError(value)
}

/**
 * Creates the `STORAGE_FAILED` error that a node reports after a failed disk write, with the system's error as its
 * cause.
 */
export function storageFailure(target: string, cause: unknown): QuorateError {
  return new QuorateError('STORAGE_FAILED', `${target} could not be written: ${messageOf(cause)}`, false, {
    cause,
  })
}
