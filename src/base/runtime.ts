/**
 * Runtime is the only source of time, randomness and event loop scheduling. Code above `src/base` takes a Runtime
 * instead of calling `Date`, `Math.random`, `setTimeout` or `setImmediate`, so that a simulator can control all of
 * them.
 *
 * Invariant: the global functions are captured once, when this module is loaded. Fake timers that an application
 * installs later for its own tests therefore do not stop its store. `afterTick` and `queueMicrotask`, which are all that
 * the store in memory needs, work even if the fake timers were installed first.
 */

import { randomBytes } from 'node:crypto'
import { performance } from 'node:perf_hooks'
import { scheduler } from 'node:timers/promises'
import { detachedTimer } from './detached.js'

const { clearInterval, clearTimeout, setImmediate, setInterval, setTimeout } = globalThis
const { now: wallClockMs } = Date
const nowMs = performance.now.bind(performance)

/** The real function, captured at load time, for work that must run within the current event loop tick. */
export const nextTick = process.nextTick.bind(process)

/** Resolves when a `setImmediate` callback would run. */
export const afterTick = (): Promise<void> => scheduler.yield()

/** Like the global function: an exception of the task is uncaught. */
export function queueMicrotask(task: () => void): void {
  Promise.resolve().then(task).catch(throwUncaught)
}

export function throwUncaught(error: unknown): void {
  nextTick(() => {
    throw error
  })
}

/** Converts a date to milliseconds since 1970. It does not read the clock. */
export const { parse: parseDateMs } = Date

/** Converts milliseconds since 1970 to a date in UTC, in ISO 8601 format. It does not read the clock. */
export const formatDateMs = (timeMs: number): string => new Date(timeMs).toISOString()

/** Cancels a scheduled task. It has no effect if the task has already run or been cancelled. */
export type Cancel = () => void

/** The clock, random source and scheduler that a node runs on. Tests can pass a `SimulatedRuntime`. */
export interface Runtime {
  /** Monotonic time in milliseconds, with fractions. Only differences between readings are meaningful. */
  nowMs(): number
  /**
   * This machine's wall clock, in milliseconds since 1970. It may be wrong and may jump in either direction, so it must
   * be used only to err on the safe side. The time of day that processes share is `store.now()`.
   */
  wallClockMs(): number
  /** Returns a uniformly distributed number in [0, 1). */
  random(): number
  /** Returns new unpredictable bytes, for use in ids. */
  randomBytes(length: number): Uint8Array
  /** Runs the task after the current event loop tick, so that it can batch everything that the tick produced. */
  defer(task: () => void): void
  /** Runs the task once, no earlier than `delayMs` from now. */
  schedule(delayMs: number, task: () => void): Cancel
  /**
   * @internal Whether this is the clock of a store in memory, which never jumps, and which a test may advance by weeks.
   * Polls that could only notice a jump or a lost message then stop while the store does not change.
   */
  readonly isManual?: boolean
}

/** The longest delay that a Node.js timer accepts. With a longer delay, the timer fires immediately. */
const longestTimerMs = 2 ** 31 - 1

let unusedRandom = Buffer.alloc(0)

/** A call of the generator has a high fixed cost, and each queue job needs an id, so it fills a buffer. */
function takeRandomBytes(length: number): Uint8Array {
  if (unusedRandom.length < length) unusedRandom = randomBytes(Math.max(length, 4096))
  const bytes = new Uint8Array(unusedRandom.subarray(0, length))
  unusedRandom = unusedRandom.fill(0, 0, length).subarray(length)
  return bytes
}

/** The real clock, random source and event loop. Its timers keep neither the process nor a caller's context alive. */
export const systemRuntime: Runtime = {
  nowMs,
  wallClockMs,
  random: () => Math.random(),
  randomBytes: takeRandomBytes,
  defer: (task) => {
    detachedTimer(() => setImmediate(task))
  },
  schedule: (delayMs, task) => {
    if (delayMs > longestTimerMs) {
      let cancel = systemRuntime.schedule(longestTimerMs, () => {
        cancel = systemRuntime.schedule(delayMs - longestTimerMs, task)
      })
      return () => cancel()
    }
    const timer = detachedTimer(() => setTimeout(task, delayMs))
    timer.unref()
    return () => clearTimeout(timer)
  },
}

/**
 * Keeps the process alive until the returned function is called. A Runtime's timers do not, so code that waits on
 * timers alone (for an election, or for a seed to respond) must call this. Otherwise Node.js exits in the middle of an
 * `await`.
 */
export function keepProcessAlive(): Cancel {
  const timer = detachedTimer(() => setInterval(() => {}, 0x7fffffff))
  return () => clearInterval(timer)
}
