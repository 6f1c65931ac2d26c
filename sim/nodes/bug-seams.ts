/**
 * The seams through which a bug is injected. They report when injected code crashes. The product might otherwise handle
 * the error, and the damage that follows could pass for the violation that the bug is meant to cause.
 *
 * Invariants:
 * 1. Injected code is each replacement, the callbacks that it passes to the replaced method, and the methods of the
 *    plain objects that injected code returns or resolves to.
 * 2. Results, errors and the order of microtasks stay as they are.
 */
import { type AnyMethod, Seams } from './seams.js'

/** The errors that JavaScript itself throws for a mistake in a program. */
const crashes = [TypeError, RangeError, ReferenceError, SyntaxError]

export class BugSeams extends Seams {
  readonly #onCrash: (error: unknown) => void
  /** A function always gets the same guard, because observers recognize some callbacks by their identity. */
  readonly #guards = new WeakMap<AnyMethod, AnyMethod>()

  constructor(parent: Seams, onCrash: (error: unknown) => void) {
    super(parent)
    this.#onCrash = onCrash
  }

  protected override build(original: AnyMethod, make: (original: AnyMethod) => AnyMethod): AnyMethod {
    const guardCallback = (value: unknown) => (typeof value === 'function' ? this.#guard(value as AnyMethod) : value)
    function withGuardedCallbacks(this: unknown, ...parameters: unknown[]): unknown {
      return original.apply(this, parameters.map(guardCallback))
    }
    return this.#guard(make(withGuardedCallbacks))
  }

  #guard(injected: AnyMethod): AnyMethod {
    const known = this.#guards.get(injected)
    if (known !== undefined) return known
    const self = this
    function guarded(this: unknown, ...parameters: unknown[]): unknown {
      try {
        const result = injected.apply(this, parameters)
        if (result instanceof Promise) result.then(self.#guardMethods, self.#onError)
        else self.#guardMethods(result)
        return result
      } catch (error) {
        self.#onError(error)
        throw error
      }
    }
    this.#guards.set(injected, guarded).set(guarded, guarded)
    return guarded
  }

  readonly #guardMethods = (result: unknown): void => {
    if (typeof result !== 'object' || result?.constructor !== Object) return
    for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(result)))
      if (typeof value === 'function') Reflect.set(result, name, this.#guard(value))
  }

  readonly #onError = (error: unknown): void => {
    if (crashes.some((crash) => error instanceof crash)) this.#onCrash(error)
  }
}
