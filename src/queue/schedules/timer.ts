/**
 * The rules by which the timer of a schedule moves. They are functions of the stored state and the store's time.
 *
 * Invariants:
 * 1. `nextMs` is always after `lastMs`, and `lastMs` never decreases, so no occurrence gets a second job.
 * 2. A change of the timing applies from the time of the change. Occurrences that were due before it stay due.
 */
import { type Calendar, type CalendarOf, latestOccurrence, type Timing } from './calendar.js'
import type { ScheduleInfo } from './types.js'

export interface Timer extends Timing {
  /** The first occurrence that has neither a job nor been skipped. */
  readonly nextMs: number
  /** The latest occurrence that has a job. */
  readonly lastMs?: number | undefined
  /** When the timer was last moved. */
  readonly clockMs: number
  /** Whether a full queue has refused a job. Until the timer has caught up, no occurrence counts as missed. */
  readonly isDelayed?: boolean | undefined
  /** Earlier timings that still have occurrences without a job, oldest first. */
  readonly former?: readonly (Timing & { readonly untilMs: number })[] | undefined
}

export interface Step {
  readonly timer: Timer
  /** The occurrence that gets a job, if any. */
  readonly atMs?: number
}

/** An occurrence is missed once it has been due for longer than this. */
export const graceMs = 60_000

/** Returns the timer of a schedule after `timing` has been set. An unchanged timing keeps the timer. */
export function withTiming(calendarOf: CalendarOf, old: Timer | undefined, timing: Timing, nowMs: number): Timer {
  if (old?.cron === timing.cron && old.timezone === timing.timezone) return old
  // A time that has gone back must not uncover occurrences in the past.
  const clockMs = Math.max(nowMs, old?.clockMs ?? nowMs, old?.lastMs ?? nowMs)
  if (old === undefined || old.nextMs > clockMs)
    return { ...timing, nextMs: calendarOf(timing)(clockMs), lastMs: old?.lastMs, clockMs }
  const former = [...(old.former ?? []), { cron: old.cron, timezone: old.timezone, untilMs: clockMs }]
  return { ...old, ...timing, former, clockMs }
}

/** Returns what a worker must do to a timer now, or undefined if there is nothing to do. */
export function stepOf(
  calendarOf: CalendarOf,
  timer: Timer,
  missed: ScheduleInfo['missed'],
  nowMs: number,
): Step | undefined {
  const { nextMs } = timer
  if (nextMs > nowMs) return undefined
  const next = calendarWithFormer(calendarOf, timer)
  const movedPast = (timeMs: number): Timer => {
    const nextMs = next(timeMs)
    const former = timer.former?.filter(({ untilMs }) => untilMs >= nextMs)
    const isDelayed = (timer.isDelayed && nextMs <= nowMs) || undefined
    return { ...timer, clockMs: nowMs, nextMs, former: former?.length ? former : undefined, isDelayed }
  }
  const jobAt = (atMs: number): Step => ({ timer: { ...movedPast(atMs), lastMs: atMs }, atMs })
  if (nowMs - nextMs <= graceMs || timer.isDelayed) return jobAt(nextMs)
  if (missed === 'all') return jobAt(nextMs)
  const latestMs = latestOccurrence(next, nextMs, nowMs)
  return missed === 'latest' || nowMs - latestMs <= graceMs ? jobAt(latestMs) : { timer: movedPast(latestMs) }
}

/** Returns the timer after a full queue has refused the job of an occurrence. */
export function delayedAt(timer: Timer, atMs: number, nowMs: number): Timer {
  return { ...timer, clockMs: nowMs, nextMs: atMs, isDelayed: true }
}

function calendarWithFormer(calendarOf: CalendarOf, timer: Timer): Calendar {
  const current = calendarOf(timer)
  const former = (timer.former ?? []).map((timing) => ({ next: calendarOf(timing), untilMs: timing.untilMs }))
  return (afterMs) => {
    let startMs = afterMs
    for (const { next, untilMs } of former) {
      const atMs = next(startMs)
      if (atMs <= untilMs) return atMs
      startMs = Math.max(startMs, untilMs)
    }
    return current(startMs)
  }
}
