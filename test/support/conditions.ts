/** Helpers that wait for a condition or for a rejection. */
import { setTimeout as sleep } from 'node:timers/promises'

/**
 * Polls until a condition holds. The default timeout of 90 seconds is half of mocha's, because a longer wait would
 * leave nodes open after mocha has abandoned the test. `what` goes into the timeout error, and describes the expected
 * or the actual state. The polls of a long wait slow down to one in 20 ms, to save processor time.
 */
export async function until(
  condition: () => boolean | Promise<boolean>,
  what: string | (() => unknown) = 'a condition',
  timeoutMs = 90_000,
  pollMs = 5,
): Promise<void> {
  const startMs = performance.now()
  while (!(await condition())) {
    const waitedMs = performance.now() - startMs
    if (waitedMs > timeoutMs) {
      const description = typeof what === 'string' ? what : JSON.stringify(await what())
      throw new Error(`Timed out after ${timeoutMs} ms waiting for: ${description}`)
    }
    await sleep(pollMs && Math.max(pollMs, Math.min(waitedMs / 20, 20)))
  }
}

/** Wraps a condition so that `step` runs each time the condition is found false. */
export function retrying(step: () => void, condition: () => boolean): () => boolean {
  return () => {
    if (condition()) return true
    step()
    return false
  }
}

/** Returns the promise's rejection reason, or undefined if it resolves. */
export async function failureOf(promise: Promise<unknown>): Promise<unknown> {
  try {
    await promise
  } catch (error) {
    return error
  }
  return undefined
}
