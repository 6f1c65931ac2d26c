/**
 * ControlLoop runs a reconcile pass on request and, after `start`, at a fixed interval. A pass whose interval varies
 * requests the next one itself, with `wakeWithin`. The timers do not keep the process alive.
 *
 * Invariants:
 * 1. Several calls of `wake` in one tick cause one pass. A request that is made during a pass causes another.
 * 2. No pass starts after `close`.
 */

import type { Cancel, Runtime } from './runtime.js'
import { sharedController } from './signals.js'

export class ControlLoop {
  readonly #runtime: Runtime
  readonly #reconcile: () => void
  readonly #closing = sharedController()
  #cancelTimer: Cancel | null = null
  #isWoken = false
  #alarm: { readonly atMs: number; readonly cancel: Cancel } | null = null

  constructor(runtime: Runtime, reconcile: () => void) {
    this.#runtime = runtime
    this.#reconcile = reconcile
  }

  /** Aborts when the loop is closed. Work that a pass starts should follow it. */
  get signal(): AbortSignal {
    return this.#closing.signal
  }

  /** Whether a request of `wakeWithin` is pending. */
  get isScheduled(): boolean {
    return this.#alarm !== null
  }

  /** Starts the periodic passes; the first one runs after one interval. */
  start(intervalMs: number): void {
    if (this.signal.aborted) return
    this.#cancelTimer = this.#runtime.schedule(intervalMs, () => {
      this.#runPass()
      this.start(intervalMs)
    })
  }

  /** Requests a pass in the next event loop tick. */
  wake(): void {
    if (this.#isWoken || this.signal.aborted) return
    this.#isWoken = true
    this.#runtime.defer(() => {
      this.#isWoken = false
      this.#runPass()
    })
  }

  /** Requests a pass within `delayMs`. Only the earliest request is kept, so each pass must repeat its own. */
  wakeWithin(delayMs: number): void {
    const atMs = this.#runtime.nowMs() + delayMs
    if (this.signal.aborted || (this.#alarm !== null && this.#alarm.atMs <= atMs)) return
    this.#alarm?.cancel()
    this.#alarm = { atMs, cancel: this.#runtime.schedule(delayMs, () => this.runNow()) }
  }

  /** Runs a pass synchronously, in place of the one that `wakeWithin` has requested. */
  runNow(): void {
    this.#alarm?.cancel()
    this.#alarm = null
    this.#runPass()
  }

  #runPass(): void {
    if (!this.signal.aborted) this.#reconcile()
  }

  /** Stops the loop and aborts `signal` with `reason`. */
  close(reason?: unknown): void {
    this.#closing.abort(reason)
    this.#cancelTimer?.()
    this.#alarm?.cancel()
  }
}
