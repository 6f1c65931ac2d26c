/**
 * Isolation lets a suspect run alone in its process. A suspect is a job whose last attempt was interrupted, so it may be
 * the one that crashed its process. A crash ends the jobs of every queue, so all workers of a process share one object.
 *
 * Invariants:
 * 1. While a suspect holds the process, no worker starts another job.
 * 2. No wait is unlimited, because a job may run for hours, or wait for the result of another one.
 */
import type { Runtime } from '../base/runtime.js'
import { waitAtMost } from '../base/waiting.js'

/** A job that is being claimed or is running. */
export interface Occupant {
  readonly startedMs: number
}

const isolations = new WeakMap<Runtime, Isolation>()

/** Each simulated process has its own runtime, and real workers share the system's. */
export function isolationOf(runtime: Runtime): Isolation {
  let isolation = isolations.get(runtime)
  if (isolation === undefined) {
    isolation = new Isolation(runtime)
    isolations.set(runtime, isolation)
  }
  return isolation
}

export class Isolation {
  readonly #runtime: Runtime
  /** In the order of their start. */
  readonly #occupants = new Set<Occupant>()
  readonly #waiting = new Set<() => void>()
  #suspect: Occupant | null = null
  #onLeave = () => {}

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /** Returns whether a job may start. If not, `retry` is called once when that has changed. */
  admits(retry: () => void): boolean {
    if (this.#suspect !== null) this.#waiting.add(retry)
    return this.#suspect === null
  }

  /** Registers a job that `admits` has allowed. A suspect holds the process from now on. */
  enter(isSuspect: boolean): Occupant {
    const occupant = { startedMs: this.#runtime.nowMs() }
    this.#occupants.add(occupant)
    if (isSuspect) this.#suspect = occupant
    return occupant
  }

  leave(occupant: Occupant): void {
    this.#occupants.delete(occupant)
    this.#onLeave()
    this.share(occupant)
  }

  /** Lets other jobs start beside this one, if it holds the process. */
  share(occupant: Occupant): void {
    if (this.#suspect !== occupant) return
    this.#suspect = null
    this.#onLeave()
    const waiting = [...this.#waiting]
    this.#waiting.clear()
    for (const retry of waiting) retry()
  }

  /**
   * Resolves to true when all other jobs have ended. Resolves to false as soon as one of them has run for `limitMs`, or
   * the suspect no longer holds the process.
   */
  async drain(suspect: Occupant, limitMs: number): Promise<boolean> {
    while (this.#suspect === suspect) {
      const [oldest] = this.#occupants
      if (oldest === suspect) return true
      const remainingMs = oldest!.startedMs + limitMs - this.#runtime.nowMs()
      if (remainingMs <= 0) break
      await waitAtMost(this.#runtime, remainingMs, new Promise<void>((resolve) => (this.#onLeave = resolve)))
    }
    return false
  }
}
