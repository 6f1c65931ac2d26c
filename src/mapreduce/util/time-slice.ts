/** Divides long synchronous work into time slices, so that the event loop can run in between. */
import { systemRuntime } from '../../base/runtime.js'
import { yieldTick } from '../../base/waiting.js'

/** The longest time for which the event loop is blocked. A Raft leader in the same process must send its heartbeats. */
const maxSliceMs = 5

/** Yields to the event loop during long work: `if (slice.isExpired) await slice.next()`. */
export class TimeSlice {
  #startMs = systemRuntime.nowMs()

  get isExpired(): boolean {
    return systemRuntime.nowMs() - this.#startMs > maxSliceMs
  }

  async next(): Promise<void> {
    await yieldTick(systemRuntime)
    this.#startMs = systemRuntime.nowMs()
  }
}
