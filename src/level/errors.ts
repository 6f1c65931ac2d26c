/**
 * Converts the store's errors to the error codes of abstract-level. The original error becomes the `cause`.
 *
 * | code | cause |
 * |---|---|
 * | LEVEL_ABORTED | the reason of the caller's signal |
 * | LEVEL_CONNECTION_LOST | UnavailableError: the operation had no effect |
 * | LEVEL_DATABASE_NOT_OPEN | ClosedError: the underlying store was closed |
 * | LEVEL_INVALID_KEY, LEVEL_INVALID_VALUE | InvalidArgumentError: the key or value violates a size limit |
 * | LEVEL_NOT_SUPPORTED | InvalidArgumentError: a batch spans several shards, or exceeds a batch limit |
 * | LEVEL_CORRUPTION | CorruptionError |
 * | LEVEL_REMOTE_ERROR | any other QuorateError, such as OutcomeUnknownError, OverloadedError or ConditionFailedError |
 *
 * Invalid options cause a TypeError without a code, as elsewhere in abstract-level.
 */
import type { LevelErrorCode } from '../base/error-codes.js'
import { ClosedError, CorruptionError, InvalidArgumentError, QuorateError, UnavailableError } from '../base/errors.js'

/** A database error with an abstract-level error code. Its `cause` is the store's error. */
export class LevelError extends Error {
  /** A stable code that starts with `LEVEL_`. */
  readonly code: LevelErrorCode
  /** Whether the same call may succeed later. */
  readonly transient: boolean

  constructor(
    code: string,
    message: string,
    options: { readonly cause: unknown; readonly transient?: boolean | undefined },
  ) {
    super(message, { cause: options.cause })
    this.name = code === 'LEVEL_ABORTED' ? 'AbortError' : new.target.name
    this.code = code
    this.transient = options.transient ?? false
  }
}

const argumentErrorCodes: Readonly<Record<string, string>> = {
  EMPTY_KEY: 'LEVEL_INVALID_KEY',
  KEY_TOO_LARGE: 'LEVEL_INVALID_KEY',
  VALUE_TOO_LARGE: 'LEVEL_INVALID_VALUE',
  CROSS_SHARD: 'LEVEL_NOT_SUPPORTED',
  TOO_MANY_OPERATIONS: 'LEVEL_NOT_SUPPORTED',
  BATCH_TOO_LARGE: 'LEVEL_NOT_SUPPORTED',
}

function codeOf(error: QuorateError): string | undefined {
  if (error instanceof InvalidArgumentError) return argumentErrorCodes[error.code]
  if (error instanceof UnavailableError) return 'LEVEL_CONNECTION_LOST'
  if (error instanceof ClosedError) return 'LEVEL_DATABASE_NOT_OPEN'
  if (error instanceof CorruptionError) return 'LEVEL_CORRUPTION'
  return 'LEVEL_REMOTE_ERROR'
}

/** Converts an error from the store to the error that the database rejects with. */
export function toLevelError(cause: unknown, signal: AbortSignal | undefined): unknown {
  if (signal?.aborted && cause === signal.reason)
    return new LevelError('LEVEL_ABORTED', 'Operation has been aborted', { cause })
  if (!(cause instanceof QuorateError)) return cause
  const code = codeOf(cause)
  if (code === undefined) return new TypeError(cause.message, { cause })
  return new LevelError(code, cause.message, { cause, transient: cause.retryable })
}
