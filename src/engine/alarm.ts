/** Alarm serves many deadlines with one timer. It fires at the earliest time that was set since it last fired. */
import type { Cancel, Runtime } from '../base/runtime.js'

export class Alarm {
  readonly #runtime: Runtime
  readonly #onDue: () => void
  #cancel: Cancel | null = null
  #dueMs = Number.POSITIVE_INFINITY
  #stopped = false

  constructor(runtime: Runtime, onDue: () => void) {
    this.#runtime = runtime
    this.#onDue = onDue
  }

  /** Ensures that the alarm fires no later than `timeMs`. */
  set(timeMs: number): void {
    if (this.#stopped || timeMs >= this.#dueMs) return
    this.#cancel?.()
    this.#dueMs = timeMs
    // Defer once more: after an event loop stall, timers fire before the sockets are read, and the unread messages may
    // come from a leader that is still alive.
    const onTimer = () => this.#runtime.defer(() => this.#fire())
    this.#cancel = this.#runtime.schedule(Math.max(0, timeMs - this.#runtime.nowMs()), onTimer)
  }

  #fire(): void {
    this.#cancel = null
    this.#dueMs = Number.POSITIVE_INFINITY
    if (!this.#stopped) this.#onDue()
  }

  stop(): void {
    this.#stopped = true
    this.#cancel?.()
  }
}
