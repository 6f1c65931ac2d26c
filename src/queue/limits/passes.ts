/**
 * Passes is a ControlLoop whose pass waits for the store.
 *
 * Invariant: one pass runs at a time. A request that is made meanwhile causes another, and so does a failure.
 */
import { ControlLoop } from '../../base/control-loop.js'
import type { Runtime } from '../../base/runtime.js'
import { pause } from '../../base/waiting.js'

export interface PassContext {
  readonly runtime: Runtime
  /** Reports an error, and returns the delay before the next pass. */
  readonly onError: (error: unknown) => number
}

export class Passes extends ControlLoop {
  readonly #context: PassContext
  readonly #pass: () => Promise<void>
  #running: Promise<void> | undefined
  #isRequested = false

  constructor(context: PassContext, pass: () => Promise<void>) {
    super(context.runtime, () => {
      this.#isRequested = true
      this.#running ??= this.#run()
    })
    this.#context = context
    this.#pass = pass
  }

  /** Closes the loop, and resolves when the current pass has ended. */
  async end(): Promise<void> {
    this.close()
    await this.#running
  }

  async #run(): Promise<void> {
    const { runtime, onError } = this.#context
    while (this.#isRequested && !this.signal.aborted) {
      this.#isRequested = false
      await this.#pass().catch(async (error: unknown) => {
        if (this.signal.aborted) return
        this.#isRequested = true
        await pause(runtime, onError(error), this.signal).catch(() => {})
      })
    }
    this.#running = undefined
  }
}
