/**
 * Pacer limits the rate of a flow that several callers share, such as bytes sent or units of background work.
 *
 * Invariant: the amount that passes in any interval is at most the rate times that interval, plus one chunk.
 */
import type { Runtime } from './runtime.js'
import { pause } from './waiting.js'

export class Pacer {
  readonly #runtime: Runtime
  readonly #amountPerMs: number
  #freeAtMs = 0

  constructor(runtime: Runtime, amountPerSecond: number) {
    this.#runtime = runtime
    this.#amountPerMs = amountPerSecond / 1000
  }

  /** Records a chunk that has passed, and resolves when the next one may follow. Rejects if the signal aborts. */
  async consume(amount: number, signal?: AbortSignal): Promise<void> {
    const nowMs = this.#runtime.nowMs()
    this.#freeAtMs = Math.max(this.#freeAtMs, nowMs) + amount / this.#amountPerMs
    await pause(this.#runtime, this.#freeAtMs - nowMs, signal)
  }
}
