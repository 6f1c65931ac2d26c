/**
 * ControlLoop runs a reconcile pass at a fixed interval, and in the next event loop tick after each `wake`.
 *
 * Invariants:
 * 1. Several calls of `wake` before that tick cause one pass.
 * 2. No pass starts after `close`.
 */

import type { Cancel, Runtime } from './runtime.js'
import { sharedController } from './signals.js'

export class ControlLoop {
  readonly #runtime: Runtime
  readonly #intervalMs: number
  readonly #reconcile: () => void
  readonly #closing = sharedController()
  #cancelTimer: Cancel | null = null
  #isWoken = false
  #alarm: { readonly atMs: number; readonly cancel: Cancel } | null = null

  constructor(runtime: Runtime, intervalMs: number, reconcile: () => void) {
    this.#runtime = runtime
    this.#intervalMs = intervalMs
    this.#reconcile = reconcile
  }

  /** Aborts when the loop is closed. Work that a pass starts should follow it. */
  get signal(): AbortSignal {
    return this.#closing.signal
  }

  /** Starts the periodic passes; the first one runs after one interval. */
  start(): void {
    if (this.signal.aborted) return
    this.#cancelTimer = this.#runtime.schedule(this.#intervalMs, () => {
      this.#runPass()
      this.start()
    })
  }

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
    if (delayMs >= this.#intervalMs || this.signal.aborted || (this.#alarm !== null && this.#alarm.atMs <= atMs)) return
    this.#alarm?.cancel()
    const cancel = this.#runtime.schedule(Math.max(1, Math.ceil(delayMs)), () => {
      this.#alarm = null
      this.#runPass()
    })
    this.#alarm = { atMs, cancel }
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
