/**
 * One node's monotonic clock in virtual time.
 *
 * Invariants:
 * 1. The clock never goes backwards, even when its rate changes.
 * 2. It can start at any value and run at any positive rate.
 */
import type { EventQueue } from './event-queue.js'

export class SimulatedClock {
  readonly #queue: EventQueue
  #rate: number
  /** The clock showed `#baseMs` at `#baseUs` of virtual time. */
  #baseMs: number
  #baseUs = 0

  constructor(queue: EventQueue, startMs: number, rate: number) {
    this.#queue = queue
    this.#baseMs = startMs
    this.#rate = rate
  }

  get nowMs(): number {
    return this.#baseMs + ((this.#queue.nowUs - this.#baseUs) * this.#rate) / 1000
  }

  /** The number of milliseconds that this clock advances per millisecond of virtual time. */
  get rate(): number {
    return this.#rate
  }

  set rate(rate: number) {
    this.#baseMs = this.nowMs
    this.#baseUs = this.#queue.nowUs
    this.#rate = rate
  }

  /** Returns the virtual time at which this clock will show `clockMs`, at its current rate. */
  timeOfUs(clockMs: number): number {
    return this.#baseUs + Math.ceil(((clockMs - this.#baseMs) * 1000) / this.#rate)
  }
}
