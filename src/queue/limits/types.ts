/** The public types of `Queue.configure` and `Queue.configuration`. */
import type { WaitOptions } from '../../kv/kv.js'

/**
 * A limit on the starts of attempts, in all processes together. The starts are spread evenly over the period, and reach
 * about 92% of the limit.
 */
export interface Rate {
  /** The maximum number of starts in any period of `perMs`: an integer of at least 1. */
  readonly max: number
  /** The length of the period in milliseconds, from 1 to a year. */
  readonly perMs: number
}

/** The limits of a job group. */
export interface GroupLimits {
  /** How many jobs of the group may run at once, from 1 to 1000. Only 1 keeps a strict order. Default: 1. */
  readonly concurrency?: number | undefined
  /** How often jobs of the group may start. Default: no limit. */
  readonly rate?: Rate | undefined
}

/** The stored settings of a queue, or the overrides of one job group. A setting that is absent has its default. */
export interface QueueConfiguration {
  /** Whether workers start no jobs. Default: false. */
  readonly paused?: boolean | undefined
  /** How many jobs may run at once, in all processes together. */
  readonly concurrency?: number | undefined
  /** How often jobs may start, in all processes together. */
  readonly rate?: Rate | undefined
  /** The limits of each job group that has none of its own. The overrides of a group do not have this field. */
  readonly perGroup?: GroupLimits | undefined
}

/** The options of `Queue.configure`. A setting that is omitted stays as it is, and null removes it. */
export interface ConfigureOptions extends WaitOptions {
  /** Changes the overrides of this job group. Default: the call changes the settings of the whole queue. */
  readonly group?: string
  /** Whether workers start no jobs. Running jobs go on, and jobs can still be added. */
  readonly paused?: boolean | null | undefined
  /** How many jobs may run at once, in all processes together: from 1 to 100,000, or to 1000 for a group. */
  readonly concurrency?: number | null | undefined
  /** How often jobs may start, in all processes together. Each attempt counts as a start. */
  readonly rate?: Rate | null | undefined
  /** The limits of each job group that has none of its own. It cannot be combined with `group`. */
  readonly perGroup?:
    | {
        /** How many jobs of a group may run at once, from 1 to 1000. Only 1 keeps a strict order. Default: 1. */
        readonly concurrency?: number | null | undefined
        /** How often the jobs of a group may start. Default: no limit. */
        readonly rate?: Rate | null | undefined
      }
    | null
    | undefined
}
