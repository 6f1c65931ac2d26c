/** Waiting for what is to come, and for what is to fail. */
import { setTimeout as sleep } from 'node:timers/promises'

/**
 * Waits for a condition, asked again and again. Default: 90 seconds at most, half of what mocha allows a test: one that
 * waited longer would keep its nodes open after mocha has given up. `what` says in the error what was to come, or what
 * is there instead.
 */
export async function until(
  condition: () => boolean | Promise<boolean>,
  what: string | (() => unknown) = 'a condition',
  patienceMs = 90_000,
): Promise<void> {
  const endMs = performance.now() + patienceMs
  while (!(await condition())) {
    if (performance.now() > endMs) {
      const said = typeof what === 'string' ? what : JSON.stringify(await what())
      throw new Error(`waited ${patienceMs} ms in vain: ${said}`)
    }
    await sleep(5)
  }
}

/** A condition that does something, once more, each time that it does not hold yet. */
export function retrying(step: () => void, condition: () => boolean): () => boolean {
  return () => {
    if (condition()) return true
    step()
    return false
  }
}

/** What a promise rejects with; undefined when it does not. */
export async function failureOf(promise: Promise<unknown>): Promise<unknown> {
  try {
    await promise
  } catch (error) {
    return error
  }
  return undefined
}
