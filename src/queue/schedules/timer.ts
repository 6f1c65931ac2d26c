/**
 * The rules by which the timer of a schedule moves. They are functions of the stored state and one wall clock.
 *
 * Invariants:
 * 1. `nextMs` is always after `lastMs`, and `lastMs` never decreases, so no occurrence gets a second job.
 * 2. A change of the timing applies from the time of the change. Occurrences that were due before it stay due.
 * 3. Nobody can tell which of two clocks is right. A timer therefore goes back only once, before its first job, and the
 *    occurrences that this uncovers get a job only from a worker for which they are on time.
 */
import { type Calendar, type CalendarOf, latestOccurrence, type Timing } from './calendar.js'
import type { ScheduleInfo } from './types.js'

export interface Timer extends Timing {
  /** The first occurrence that has neither a job nor been skipped. */
  readonly nextMs: number
  /** The latest occurrence that has a job. */
  readonly lastMs?: number | undefined
  /** The wall clock of the process that has last moved the timer. */
  readonly clockMs: number
  /** When the timing was set. The first job removes it. */
  readonly setMs?: number | undefined
  /** Whether no worker has moved the timer since the timing was set. */
  readonly isNew?: boolean | undefined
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
/** A clock that is further ahead of a worker's than this is corrected or reported. */
export const maxSkewMs = 300_000

/** Returns the timer of a schedule after `timing` has been set. An unchanged timing keeps the timer. */
export function withTiming(calendarOf: CalendarOf, old: Timer | undefined, timing: Timing, nowMs: number): Timer {
  if (old?.cron === timing.cron && old.timezone === timing.timezone) return old
  // A caller whose clock is behind must not uncover occurrences in the past.
  const setMs = Math.max(nowMs, old?.clockMs ?? nowMs)
  const former = old && [...(old.former ?? []), { cron: old.cron, timezone: old.timezone, untilMs: setMs }]
  const timer = { nextMs: Number.POSITIVE_INFINITY, ...old, ...timing, former, clockMs: setMs, setMs, isNew: true }
  return startedAt(calendarOf, timer, setMs)
}

/** Lets the current timing take over from the former ones. */
function startedAt(calendarOf: CalendarOf, timer: Timer, nowMs: number): Timer {
  const startMs = Math.max(nowMs, timer.lastMs ?? nowMs)
  if (timer.nextMs > startMs)
    return { ...timer, nextMs: calendarOf(timer)(startMs), former: undefined, isDelayed: undefined }
  return { ...timer, former: timer.former?.map((each) => ({ ...each, untilMs: Math.min(each.untilMs, startMs) })) }
}

/** Returns what a worker must do to a timer now, or undefined if there is nothing to do. */
export function stepOf(
  calendarOf: CalendarOf,
  timer: Timer,
  missed: ScheduleInfo['missed'],
  nowMs: number,
): Step | undefined {
  const { nextMs, clockMs, setMs, isNew } = timer
  const moved = movedBy(timer, nowMs)
  if (isNew && clockMs > nowMs + maxSkewMs) return { timer: startedAt(calendarOf, moved, nowMs) }
  if (nextMs > nowMs) return undefined
  const next = calendarWithFormer(calendarOf, timer)
  const movedPast = (timeMs: number): Timer => {
    const nextMs = next(timeMs)
    const former = timer.former?.filter(({ untilMs }) => untilMs >= nextMs)
    const isDelayed = (timer.isDelayed && nextMs <= nowMs) || undefined
    return { ...moved, nextMs, former: former?.length ? former : undefined, isDelayed }
  }
  const jobAt = (atMs: number): Step => ({ timer: { ...movedPast(atMs), lastMs: atMs, setMs: undefined }, atMs })
  if (nowMs - nextMs <= graceMs || timer.isDelayed) return jobAt(nextMs)
  const hasGoneBack = setMs !== undefined && nextMs <= setMs && timer.former === undefined
  if (hasGoneBack) return { timer: movedPast(Math.min(setMs, nowMs)) }
  if (missed === 'all') return jobAt(nextMs)
  const latestMs = latestOccurrence(next, nextMs, nowMs)
  return missed === 'latest' || nowMs - latestMs <= graceMs ? jobAt(latestMs) : { timer: movedPast(latestMs) }
}

/** Returns the timer after a full queue has refused the job of an occurrence. */
export function delayedAt(timer: Timer, atMs: number, nowMs: number): Timer {
  return { ...movedBy(timer, nowMs), nextMs: atMs, isDelayed: true }
}

function movedBy(timer: Timer, clockMs: number): Timer {
  return { ...timer, clockMs, isNew: undefined }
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
