/**
 * Owns the error that the core throws when an invariant is violated. That cannot happen as long as the algorithm, the
 * host and the disk keep their guarantees.
 *
 * 1. Incoming messages never cause this error, because they are validated first and ignored if malformed. The one
 *    exception is a well-formed append that contradicts committed entries. It means that two histories exist, and
 *    continuing would silently choose one of them.
 * 2. After this error, the core's state cannot be trusted. The host stops the replica and never retries.
 */
import { QuorateError } from '../base/errors.js'

/** A safety invariant of the core is violated, and the host must stop this replica. Code: `INVARIANT_VIOLATED`. */
export class InvariantError extends QuorateError {
  constructor(message: string) {
    super('INVARIANT_VIOLATED', message, false)
  }
}

/**
 * Throws InvariantError unless the condition holds. On hot paths, pass a constant message, and build details only in
 * the failing branch.
 */
export function invariant(condition: boolean, message: string): asserts condition {
  if (!condition) throw new InvariantError(message)
}

/** Ends an exhaustive `switch`. The call does not compile if a case is missing. */
export function unreachable(value: never): never {
  throw new InvariantError(`Unexpected value ${String(value)}`)
}
