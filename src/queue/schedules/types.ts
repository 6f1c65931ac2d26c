/** The public types of stored schedules. */
import type { WaitOptions } from '../../kv/kv.js'

/** The options of `queue.schedule()`. */
export interface ScheduleOptions<Data = unknown> extends WaitOptions {
  /**
   * The cron pattern: minute, hour, day of the month, month and day of the week, optionally after a field for the
   * second. For example, `0 6 * * MON-FRI` is 06:00 on working days. Required.
   */
  readonly cron: string
  /** The IANA time zone of the pattern, such as `Europe/Berlin`. Default: `UTC`. */
  readonly timezone?: string | undefined
  /** The data of each job. It must be serializable as JSON. */
  readonly data: Data
  /** The job group of each job. By default, the jobs of a group do not overlap. Default: none. */
  readonly group?: string
  /**
   * What happens when no worker has handled an occurrence within a minute. `all` adds a job for each occurrence that is
   * due, oldest first. `latest` adds one for the most recent of them. `skip` does so only if that one is at most a
   * minute old. Default: `latest`.
   */
  readonly missed?: 'latest' | 'all' | 'skip' | undefined
}

/** A stored schedule, as `queue.schedules()` returns it. */
export interface ScheduleInfo<Data = unknown> {
  /** The id that was passed to `queue.schedule()`. */
  readonly id: string
  /** The cron pattern. */
  readonly cron: string
  /** The time zone of the pattern. */
  readonly timezone: string
  /** The data of each job. */
  readonly data: Data
  /** The job group of each job, if any. */
  readonly group?: string
  /** The rule for missed occurrences. */
  readonly missed: 'latest' | 'all' | 'skip'
  /** The next occurrence, in milliseconds since the Unix epoch. It is in the past until a worker has handled it. */
  readonly nextMs: number
}
