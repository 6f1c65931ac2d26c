/**
 * ScheduleLedger checks every commit that changes a schedule, or adds the job of an occurrence.
 *
 * - Q16: Each occurrence adds at most one job, in the commit that moves the timer past it, and not before its time.
 *   The timer passes an occurrence without a job only as the rule for missed occurrences says, and never with `all`.
 *
 * Invariant: the time of a commit is the wall clock of the process that made it, which the timer stores.
 */
import type { ScheduleRecord } from '../../../src/queue/schedules/schedule-records.js'
import { schedulePrefix, tagAfter } from './queue-keys.js'
import type { QueueCheckEnvironment, QueueCommit, QueueLog } from './queue-log.js'

/** An occurrence is missed once it has been due for longer than this. */
const graceMs = 60_000

export const patternOf = (periodSeconds: number): string =>
  periodSeconds < 60 ? `*/${periodSeconds} * * * * *` : `*/${periodSeconds / 60} * * * *`
const periodMsOf = (pattern: string) =>
  Number.parseInt(pattern.slice(2), 10) * (pattern.split(' ').length === 6 ? 1000 : 60_000)

export class ScheduleLedger {
  readonly #environment: QueueCheckEnvironment
  readonly #records = new Map<string, ScheduleRecord>()
  /** For each schedule, the latest occurrence that has a job. It is forgotten when the schedule is removed. */
  readonly #latest = new Map<string, number>()

  constructor(environment: QueueCheckEnvironment, log: QueueLog) {
    this.#environment = environment
    log.onCommit((commit) => this.#onCommit(commit))
  }

  #onCommit({ writes, added }: QueueCommit): void {
    const { checker, violation } = this.#environment
    const occurrences = added.flatMap(({ record }) => record.occurrence ?? [])
    for (const { schedule, atMs } of occurrences) {
      if (!writes.get(`${schedulePrefix}{${schedule}}`) || atMs <= (this.#latest.get(schedule) ?? 0))
        violation('Q16', `Schedule ${schedule} adds a job for ${atMs} again, out of order, or without its timer`)
      this.#latest.set(schedule, atMs)
      checker.reach('job-scheduled')
    }
    for (const [key, value] of writes) {
      const id = tagAfter(schedulePrefix, key)
      if (id === undefined) continue
      if (value === null) {
        this.#records.delete(id)
        this.#latest.delete(id)
        continue
      }
      const [before, after] = [this.#records.get(id), JSON.parse(value) as ScheduleRecord]
      this.#records.set(id, after)
      const jobs = occurrences.filter(({ schedule }) => schedule === id).map(({ atMs }) => atMs)
      if (
        jobs.some((atMs) => atMs > after.timer.clockMs || atMs >= after.timer.nextMs) ||
        !this.#obeysRule(before, after, jobs)
      )
        violation(
          'Q16',
          `Schedule ${id} adds the jobs [${jobs}] as it goes from ${JSON.stringify(before?.timer)} to ${value}`,
        )
    }
  }

  /** Whether the rule for missed occurrences allows these jobs for this move of the timer. */
  #obeysRule(before: ScheduleRecord | undefined, { timer, missed }: ScheduleRecord, jobs: readonly number[]): boolean {
    const { checker } = this.#environment
    const periodMs = periodMsOf(timer.cron)
    const latestMs = timer.clockMs - (timer.clockMs % periodMs)
    if (before === undefined) return timer.nextMs === latestMs + periodMs
    // Between two patterns, only the checks above apply.
    if (before.timer.cron !== timer.cron || before.timer.former !== undefined) return true
    const firstMs = before.timer.nextMs
    if (timer.nextMs === firstMs) return jobs.length === 0
    const isLate = timer.clockMs - firstMs > graceMs && !before.timer.isDelayed
    if (isLate) checker.reach(`job-missed-with-${missed}`)
    if (isLate && missed === 'skip' && timer.clockMs - latestMs > graceMs) {
      checker.reach('job-skipped')
      return jobs.length === 0 && timer.nextMs === latestMs + periodMs
    }
    const expectedMs = isLate && missed !== 'all' ? latestMs : firstMs
    // A full queue has refused the job, which stays due.
    if (jobs.length === 0) return timer.isDelayed === true && timer.nextMs === expectedMs
    return jobs.length === 1 && jobs[0] === expectedMs && timer.nextMs === expectedMs + periodMs
  }
}
