/** Thrown when an invariant does not hold. A simulation stops at its first violation. */
export class InvariantViolation extends Error {
  readonly invariant: string

  constructor(invariant: string, message: string, options?: ErrorOptions) {
    super(message, options)
    this.name = 'InvariantViolation'
    this.invariant = invariant
  }
}
