/**
 * Owns the codes with which both simulators report why a run failed. docs/internals/simulator.md,
 * node-simulator-checks.md and node-simulator-queues.md define them.
 *
 * Invariant: a code keeps its meaning, because injected bugs and their recorded seeds refer to it.
 */

/** An invariant that a simulator checks. Only these can catch an injected bug. */
export type Invariant =
  | `R${1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10 | 11 | 12 | 13 | 14 | 15 | 16 | 17 | 18 | 19 | 20 | 21 | 22 | 23}`
  | `A${1 | 2 | 3 | 4 | 5}`
  | `B${1 | 2 | 3}`
  | `C${1 | 2 | 3 | 4 | 5 | 6}`
  | `D${1 | 2 | 3 | 4 | 10 | 11 | 12}`
  | `H${1 | 2 | 3 | 4 | 5}`
  | `I${1 | 2 | 3 | 4}`
  | `K${1 | 2 | 3 | 4 | 5 | 6}`
  | `L${1 | 2 | 4 | 5 | 6}`
  | `O${1 | 2 | 3 | 4}`
  | `N${1 | 2 | 3 | 4}`
  | `P${1 | 2}`
  | `Q${1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10 | 11 | 12 | 13 | 14 | 15 | 16}`
  | `S${1 | 3 | 5 | 8}`
  | `T${1 | 2 | 3 | 4}`
  | `W${1 | 2 | 3 | 4 | 5 | 6 | 7 | 8}`
  | `X${1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10 | 11 | 12}`
  | `Z${1 | 2}`

/**
 * Why a run failed. Besides a violated invariant, that can be a run-time `assertion` of the product, an unexpected
 * `exception`, a node that stopped serving (hazard `p9`), or a lack of `determinism`.
 */
export type ViolationCode = Invariant | 'assertion' | 'exception' | 'p9' | 'determinism'

/** The first violation of a run. */
export interface Violation {
  readonly seed: number
  readonly invariant: ViolationCode
  readonly message: string
}

/** Thrown when an invariant does not hold. A simulation stops at its first violation. */
export class InvariantViolation extends Error {
  readonly invariant: ViolationCode

  constructor(invariant: ViolationCode, message: string, options?: ErrorOptions) {
    super(message, options)
    this.name = 'InvariantViolation'
    this.invariant = invariant
  }
}

/** Classifies the error that ended a run. */
export function violationCodeOf(error: unknown): ViolationCode {
  if (error instanceof InvariantViolation) return error.invariant
  // A patched core has its own copy of the class InvariantError.
  return error instanceof Error && 'code' in error && error.code === 'INVARIANT_VIOLATED' ? 'assertion' : 'exception'
}
