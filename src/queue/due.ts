/**
 * When a job may start, and its position among the jobs of its priority.
 *
 * Invariants:
 * 1. A job without a delay is *immediate*: it is due whatever any clock shows, and its time only orders it.
 * 2. The immediate jobs of one process sort in the order of their calls, unless the store's time goes back.
 */

import type { StoreClock } from '../base/store-clock.js'

export interface Due {
  /** Whole milliseconds since the Unix epoch. */
  readonly dueMs: number
  /** Orders the immediate jobs of one millisecond. It is `timed` for a job that waits for its time. */
  readonly rank: number
}

export const timed = -1
export const ranksPerMs = 64

/** For each process, its last reading of the clock, and the last position that it has given to a job. */
const lastByClock = new WeakMap<StoreClock, { wallClockMs: number; dueMs: number; rank: number }>()

/** Returns the position of an immediate job, behind those that this process has queued before. */
export function dueNow(clock: StoreClock): Due {
  const wallClockMs = Math.floor(clock.wallClockMs())
  const last = lastByClock.getOrInsertComputed(clock, () => ({ wallClockMs, dueMs: -1, rank: 0 }))
  const isNewTime = wallClockMs > last.dueMs || wallClockMs < last.wallClockMs
  last.wallClockMs = wallClockMs
  last.rank = isNewTime ? 0 : (last.rank + 1) % ranksPerMs
  last.dueMs = isNewTime ? wallClockMs : last.dueMs + Number(last.rank === 0)
  return { dueMs: last.dueMs, rank: last.rank }
}

export function dueAfter(clock: StoreClock, delayMs: number): Due {
  return delayMs > 0 ? { dueMs: Math.ceil(clock.wallClockMs() + delayMs), rank: timed } : dueNow(clock)
}

/** Keeps the position of a job whose time has come, and makes it immediate. */
export const dueAgain = ({ dueMs, rank }: Due): Due => ({ dueMs, rank: Math.max(rank, 0) })

/**
 * A job that waits for longer than its lane allows was delayed by a clock that is ahead. Only lanes of jobs that wait
 * for a rate have such a limit, because their claims check the rate again.
 */
export function isDue(
  { dueMs, rank, maxWaitMs }: Due & { maxWaitMs?: number | undefined },
  wallClockMs: number,
): boolean {
  return rank !== timed || dueMs <= wallClockMs || (maxWaitMs !== undefined && dueMs > wallClockMs + maxWaitMs)
}
