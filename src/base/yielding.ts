/**
 * Keeps an application's loop of asynchronous calls from starving the event loop. Many calls can settle without I/O: a
 * repeated read in a transaction, an empty batch, or a rejection because the store is overloaded or closed. A loop that
 * awaits them would never let a timer fire, or the response arrive that would end the overload.
 *
 * Invariants:
 * 1. At most `maxCallsPerTick` calls settle in the tick in which they were made.
 * 2. Only results are delayed. Every call starts at once, so it copies its arguments and keeps its order.
 */

import { detached } from './detached.js'
import { afterTick } from './runtime.js'

const maxCallsPerTick = 1000

let calls = 0
let tickEnd: Promise<void> | undefined

function resetCalls(): void {
  calls = 0
}

/** Counts a call, and returns whether its result must wait for the next tick. */
export function countCall(): boolean {
  if (calls++ === 0) tickEnd = detached(() => afterTick().then(resetCalls, resetCalls))
  return isYielding()
}

/** Whether results are waiting for the next tick. */
export function isYielding(): boolean {
  return calls > maxCallsPerTick
}

/** Returns the result of a call, delayed until the next tick if this tick has had too many calls. */
export function yielding<Result>(result: Promise<Result>): Promise<Result> {
  if (!countCall()) return result
  const end = tickEnd
  return result.finally(() => end)
}
