/**
 * The queue of a plan: its options, its workers and its jobs, as plain JSON.
 *
 * Invariant: it is generated from random streams of its own, so it does not change the other parts of a plan.
 */
import type { ConfigureOptions } from '../../src/queue/limits/types.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import type { TransactionShape } from './transaction-plan.js'

/** A worker that is started again whenever it was closed, or its node has restarted. */
export interface PlannedWorker {
  readonly client: number
  readonly concurrency: number
  /** The delay after which the worker is closed, or null if it runs as long as its process. */
  readonly closeAfterMs: number | null
  /** Null waits for the running jobs. */
  readonly closeTimeoutMs: number | null
}

/**
 * How the handler ends. `poison` kills its process while faults are active, and succeeds afterwards. `defer` throws
 * `RetryLater`.
 */
export type Ending = 'return' | 'throw' | 'unrecoverable' | 'poison' | 'defer'

export interface PlannedJob {
  readonly atUs: number
  readonly client: number
  /** The options of `add`. Several jobs of a plan have the same id. */
  readonly options: {
    readonly id?: string
    readonly priority?: number
    readonly jobTimeoutMs?: number
    readonly keepResultMs?: number
    readonly maxAttempts?: number
    readonly replace?: boolean
    readonly delayMs?: number
    readonly group?: string
    /** Jobs without a timeout can be added in one batch. */
    readonly timeoutMs?: number
  }
  /** The ending of each attempt. The last one also applies to all further attempts. */
  readonly endings: readonly Ending[]
  readonly durationMs: number
  /** Whether the handler makes fenced writes while it runs. */
  readonly writes: boolean
  /** Whether the handler throws when its signal has aborted. Otherwise it continues. */
  readonly heedsSignal: boolean
  /** The delay from `add` to `cancel`, or null if the job is not cancelled. */
  readonly cancelAfterMs: number | null
  /** The delay from `add` to `reschedule`, and the job's new delay. */
  readonly move?: { readonly afterMs: number; readonly delayMs: number }
  /** Whether each call for the job is part of a transaction. */
  readonly inTransaction?: boolean
  /** Whether the handler returns through `complete`, with a write. */
  readonly completes?: boolean
  /** The options of a job that the handler adds in that transaction. */
  readonly followUp?: { readonly group?: string }
  /** The delay from `add` to `retry`, and the option of that call. */
  readonly retry?: { readonly afterMs: number; readonly interrupt: boolean }
}

export interface PlannedQueue {
  readonly options: {
    readonly maxAttempts: number
    readonly maxCrashes?: number
    readonly maxJobs: number
    readonly maxDelayedJobs?: number
    readonly leaseMs: number
    readonly retryAfterMs: number
    readonly keepFailedMs: number
  }
  /** The largest error of a process's wall clock. */
  readonly clockSkewMs: number
  /** All wall clocks jump ahead, as they do when the machines are suspended. Schedules then miss occurrences. */
  readonly clockJump?: { readonly atUs: number; readonly byMs: number }
  /** The bound of Q14. It is sound only for a plan without faults, limits and priorities. */
  readonly maxRounds?: number
  readonly workers: readonly PlannedWorker[]
}

export type MissedRule = 'all' | 'latest' | 'skip'

export interface PlannedSchedule {
  readonly id: string
  /** It divides a minute, or is a number of minutes that divides an hour, so the occurrences are its multiples. */
  readonly periodSeconds: number
  readonly missed: MissedRule
  readonly group?: string
}

/** A call of `configure`, `schedule` or `unschedule`. */
export type PlannedControl = { readonly atUs: number; readonly client: number } & (
  | { readonly configure: ConfigureOptions }
  | { readonly schedule: PlannedSchedule }
  | { readonly unschedule: string }
)

export interface QueuePlan {
  readonly queue?: PlannedQueue
  readonly jobs?: readonly PlannedJob[]
  readonly queueControls?: readonly PlannedControl[]
}

/** The composition of a plan's queue. Times are in election timeouts. */
export interface QueueMix {
  readonly jobs: number
  readonly workers: number
  readonly maxAttempts: number
  readonly maxJobs: number
  readonly lease: number
  /** Each job picks its longest duration and its endings from these. */
  readonly durations: readonly number[]
  readonly endings: readonly Ending[]
  /** The shares of jobs that have an id and that are cancelled, and of workers that are closed. */
  readonly idShare: number
  readonly cancelShare: number
  readonly closeShare: number
}

/** Results and dead-lettered jobs are kept only this long, because a run waits for every TTL to expire. */
export const keepMs = 10_000

/** The data of a planned job is its number in the plan. The jobs of schedules and the follow-ups have other numbers. */
export const scheduledData = -1
const firstFollowUp = 10_000
export const followUpOf = (data: number): number => firstFollowUp + data
export const parentOf = (data: number): number | undefined => (data < firstFollowUp ? undefined : data - firstFollowUp)

const unplannedJob: PlannedJob = {
  atUs: 0,
  client: 0,
  options: {},
  endings: ['return'],
  durationMs: 20,
  writes: false,
  heedsSignal: false,
  cancelAfterMs: null,
}

export const plannedJobOf = (jobs: readonly PlannedJob[], data: number): PlannedJob => jobs[data] ?? unplannedJob

/** Generates a queue for two fifths of the runs. */
export function randomQueue(shape: TransactionShape): QueuePlan {
  const random = new SeededRandom(shape.seed, 'node queue mix')
  if (!random.chance(0.4)) return {}
  const endings = ['return', 'return', 'return', 'return', 'throw', 'throw', 'throw', 'unrecoverable'] as const
  return generateQueue(shape, {
    jobs: random.pick([10, 30, 60]),
    workers: random.integer(1, 4),
    maxAttempts: random.pick([1, 2, 3]),
    maxJobs: random.pick([5, 100_000, 100_000]),
    lease: random.pick([3, 6, 12]),
    durations: random.pick([[0], [0, 1, 4], [0, 4, 20]]),
    endings: random.chance(0.25) ? [...endings, 'poison'] : endings,
    idShare: random.pick([0, 0.3, 0.8]),
    cancelShare: random.pick([0, 0.1, 0.4]),
    closeShare: random.pick([0, 0.5]),
  })
}

export function generateQueue(shape: TransactionShape, mix: QueueMix): QueuePlan {
  const random = new SeededRandom(shape.seed, 'node queue')
  const electionTimeoutMs = shape.electionTimeoutUs / 1000
  const upTo = (timeouts: number) => random.between(0, timeouts * electionTimeoutMs)
  const anyClient = () => random.integer(0, shape.clients.length - 1)
  const workers = Array.from({ length: mix.workers }, () => ({
    client: anyClient(),
    concurrency: random.pick([1, 3, 8]),
    closeAfterMs: random.chance(mix.closeShare) ? electionTimeoutMs + upTo(15) : null,
    closeTimeoutMs: random.pick([null, 0, electionTimeoutMs]),
  }))
  let origin: { atUs: number; client: number } | undefined
  /** Jobs that one client adds at the same time are claimed in batches. */
  const nextOrigin = () => {
    if (origin === undefined || random.chance(0.6))
      origin = { atUs: random.integer(0, shape.faultyUs), client: anyClient() }
    return origin
  }
  const jobs = Array.from({ length: mix.jobs }, () => ({
    ...nextOrigin(),
    options: {
      ...(random.chance(mix.idShare)
        ? {
            id: `job-${random.integer(0, Math.floor(mix.jobs / 2))}`,
            keepResultMs: keepMs,
            replace: random.chance(0.3),
          }
        : random.chance(0.2) && { keepResultMs: keepMs }),
      ...(random.chance(0.2) && { priority: random.integer(-2, 2) }),
      ...(random.chance(0.15) && { jobTimeoutMs: 2 + upTo(4) }),
      delayMs: random.chance(0.2) ? upTo(10) : 0,
      ...(random.chance(0.2) && { maxAttempts: random.integer(1, 4) }),
      ...(random.chance(0.5) && { timeoutMs: electionTimeoutMs * random.pick([0.5, 20]) }),
    },
    endings: Array.from({ length: random.integer(1, 3) }, () => random.pick(mix.endings)),
    durationMs: upTo(random.pick(mix.durations)),
    writes: random.chance(0.6),
    heedsSignal: random.chance(0.4),
    cancelAfterMs: random.chance(mix.cancelShare) ? upTo(random.pick([0.1, 5])) : null,
    ...(random.chance(0.2) && { move: { afterMs: upTo(random.pick([0.1, 5])), delayMs: upTo(random.pick([0, 5])) } }),
    inTransaction: random.chance(0.25),
  }))
  const options = {
    maxAttempts: mix.maxAttempts,
    maxCrashes: random.pick([3, 3, 4]),
    maxJobs: mix.maxJobs,
    ...(random.chance(0.5) && { maxDelayedJobs: mix.maxJobs }),
    keepFailedMs: keepMs,
    leaseMs: mix.lease * electionTimeoutMs,
    retryAfterMs: electionTimeoutMs / 2,
  }
  return { queue: { options, clockSkewMs: random.pick([0, 10, 1000]), workers }, jobs }
}
