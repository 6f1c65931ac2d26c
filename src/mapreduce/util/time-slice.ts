/**
 * Trying again while a store is away, and long work that lets others have their turn.
 */
import { OutcomeUnknownError, QuorateError } from '../../base/errors.js'
import { pause } from '../../base/pacer.js'
import { type Runtime, systemRuntime } from '../../base/runtime.js'

/** The event loop is held for so long at most: a leader that lives in it must send its heartbeats. */
const longestTurnMs = 5

/** Cuts long work into turns of the event loop: `if (turn.isOver) await turn.next()`. */
export class Turn {
  #beganMs = systemRuntime.nowMs()

  get isOver(): boolean {
    return systemRuntime.nowMs() - this.#beganMs > longestTurnMs
  }

  async next(): Promise<void> {
    await new Promise<void>((resolve) => systemRuntime.defer(resolve))
    this.#beganMs = systemRuntime.nowMs()
  }
}

/** Whether an error says no more than that the store could not be reached for now. */
export function isPassing(error: unknown): boolean {
  return error instanceof QuorateError && (error.retryable || error instanceof OutcomeUnknownError)
}

const retryWaitMs = 200

/** Does what may be done any number of times, again while the store is away, for at most `timeoutMs`. */
export async function persist<T>(
  options: { runtime: Runtime; timeoutMs: number; signal?: AbortSignal | undefined },
  task: () => Promise<T>,
): Promise<T> {
  const { runtime, timeoutMs, signal } = options
  const deadlineMs = runtime.nowMs() + timeoutMs
  for (;;) {
    try {
      return await task()
    } catch (error) {
      signal?.throwIfAborted()
      if (!isPassing(error) || runtime.nowMs() >= deadlineMs) throw error
      await pause(runtime, retryWaitMs, signal)
    }
  }
}
