/**
 * Owns the error that the core and the engine throw when an invariant is violated (docs/internals/invariants.md). That
 * cannot happen as long as the algorithm, the host and the disk keep their guarantees.
 *
 * 1. Incoming messages never cause this error, because they are validated first and ignored if malformed. The exception
 *    is a well-formed append or Raft snapshot that contradicts committed entries. It means that two histories exist,
 *    and continuing would silently choose one of them.
 * 2. The contents of a log entry never cause it, because that would stop every replica of the group at each restart.
 * 3. After this error, the replica's memory cannot be trusted. The host stops the replica and never retries.
 */
import { QuorateError, type QuorateErrorOptions } from '../base/errors.js'

/** A safety invariant is violated, and the host must stop this replica. Code: `INVARIANT_VIOLATED`. */
export class InvariantError extends QuorateError {
  constructor(message: string, options?: QuorateErrorOptions) {
    super('INVARIANT_VIOLATED', message, false, options)
  }
}

/** Another member contradicts what this replica knows to be committed. The fault may well be that member's. */
export class ContradictionError extends InvariantError {}

/** Returns the error that the application sees. `subject` names the replica or store that has stopped. */
export function explainViolation(cause: InvariantError, subject: string): InvariantError {
  const remedy =
    cause instanceof ContradictionError
      ? 'Another member may have started from an old copy of its disk, and this data directory may be the only one with all acknowledged writes. Do not delete it: stop this node, copy the directory, and see docs/old-copies.md'
      : 'Keep a copy of the data directory, restart the process, and report this as a bug in quorate'
  return new InvariantError(
    `${subject} stopped to protect its data, because an internal check failed: ${cause.message}. ${remedy}`,
    { cause },
  )
}

/**
 * Throws InvariantError unless the condition holds. Pass a constant message. If the message needs values, throw the
 * error directly, so that it is built only in the failing branch.
 */
export function invariant(condition: boolean, message: string): asserts condition {
  if (!condition) throw new InvariantError(message)
}

/** Ends an exhaustive `switch`. The call does not compile if a case is missing. */
export function unreachable(value: never): never {
  throw new InvariantError(`Unexpected value ${String(value)}`)
}
