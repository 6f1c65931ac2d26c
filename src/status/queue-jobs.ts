/**
 * Reads the page of a queue's jobs that the query of a status request selects.
 *
 * Invariants:
 * 1. Only the fields of `ShownJob` leave this file, so a job's data, its result and the details of its error never do.
 * 2. A request reads one page of a fixed size, and ends by a deadline.
 */
import { InvalidArgumentError } from '../base/errors.js'
import { signalOf } from '../base/signals.js'
import type { JobInfo, JobState } from '../queue/types.js'
import type { Store } from '../view/store.js'

/** The parameters of the URL. */
export interface JobQuery {
  readonly queue: string
  readonly state?: string | undefined
  readonly group?: string | undefined
  readonly cursor?: string | undefined
}

const shownFields = ['id', 'group', 'state', 'attempts', 'dueMs', 'startedMs', 'worker', 'failedMs', 'error'] as const

export type ShownJob = Pick<JobInfo, (typeof shownFields)[number]>

export interface ShownJobs {
  readonly jobs: readonly ShownJob[]
  /** The cursor of the next page, or null on the last one. */
  readonly next: string | null
}

const jobsPerPage = 50
const timeoutMs = 5000

/**
 * Returns undefined if the URL names no queue. Other parameters are ignored, because they may be for `authorize`.
 * Throws InvalidArgumentError.
 */
export function jobQueryOf(parameters: URLSearchParams): JobQuery | undefined {
  if (!parameters.has('queue')) return undefined
  const read = (name: keyof JobQuery) => {
    const values = parameters.getAll(name)
    if (values.length > 1) throw new InvalidArgumentError(`Expected the parameter \`${name}\` at most once`)
    // A form sends an empty field as an empty value.
    return values[0] || undefined
  }
  return { queue: read('queue') ?? '', state: read('state'), group: read('group'), cursor: read('cursor') }
}

/** Rejects with InvalidArgumentError if the query is invalid. */
export async function readJobs(kv: Store, { queue, state, group, cursor }: JobQuery): Promise<ShownJobs> {
  // Every node loads this file, and most never need the workers and schedules that a Queue brings with it.
  const { Queue } = await import('../queue/queue.js')
  const { signal, release } = signalOf({ timeoutMs }, kv.context.runtime, 'The jobs could not be read')
  const options = {
    state: state as JobState | undefined,
    ...(group !== undefined && { group }),
    cursor,
    limit: jobsPerPage,
    signal,
  }
  const page = await Promise.try(() => new Queue(kv, queue).page(options)).finally(release)
  const show = (job: JobInfo) => Object.fromEntries(shownFields.map((field) => [field, job[field]])) as ShownJob
  return { jobs: page.jobs.map(show), next: page.next ?? null }
}
