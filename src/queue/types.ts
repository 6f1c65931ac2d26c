/** The public types of `quorate/queue`: options, jobs, and what a job handler receives. */
import type { Runtime } from '../base/runtime.js'
import type { Fence, FenceOptions, WaitOptions } from '../kv/kv.js'
import type { Transaction, TransactionFunction } from '../kv/transaction.js'

/** The options of `new Queue()`. */
export interface QueueOptions {
  /**
   * How many times a job may fail before it is dead-lettered (see `Queue.failed`). Like the two delays of retries, it
   * is stored with the jobs that this object adds. Its workers apply it to the jobs that have none. Default: 10.
   */
  readonly maxAttempts?: number | undefined
  /**
   * How many attempts in a row may be interrupted, for example by the death of their process, before this object's
   * workers dead-letter the job. They do not count against `maxAttempts`. At least 3. Default: 5.
   */
  readonly maxCrashes?: number | undefined
  /**
   * The delay before the first retry, in milliseconds. It doubles with each further failure, and each delay is
   * shortened at random by up to a half. Default: 1000.
   */
  readonly retryAfterMs?: number | undefined
  /** The longest delay between two attempts, in milliseconds. Default: one hour. */
  readonly maxRetryAfterMs?: number | undefined
  /**
   * The maximum number of jobs that are waiting or running. If it is given without `maxDelayedJobs`, it includes the
   * delayed jobs. When it is reached, `add` rejects with `OverloadedError`. The limit is approximate, because the jobs
   * are counted only periodically. It applies to each job group by itself, and to the other jobs together. A process
   * that adds one job and exits enforces only a limit of 1,000 or less. Default: 100,000.
   */
  readonly maxJobs?: number | undefined
  /** A separate limit for the jobs that are not due yet. Default: 10,000,000, unless `maxJobs` is given. */
  readonly maxDelayedJobs?: number | undefined
  /** How long dead-lettered jobs are kept, in milliseconds. No job is kept beyond ten years. Default: 30 days. */
  readonly keepFailedMs?: number | undefined
  /**
   * How long the results of the jobs that this object adds are kept, in milliseconds, unless a job has its own
   * `keepResultMs`. Default: one day for a job with an `id`, and 0 for others.
   */
  readonly keepResultMs?: number | undefined
  /**
   * The time limit of each attempt in milliseconds, which this object's workers apply to a job without its own
   * `jobTimeoutMs`. Default: no limit.
   */
  readonly jobTimeoutMs?: number | undefined
  /** How long after a worker's death its jobs become available again, in milliseconds. Default: 10,000. */
  readonly leaseMs?: number | undefined
  /** The source of time, timers and randomness, for simulations. Its wall clock replaces the store's time. */
  readonly runtime?: Runtime | undefined
}

/** When a job becomes due. Only one of the two may be given. */
export interface DueOptions {
  /** The job becomes due after this many milliseconds. Default: 0. */
  readonly delayMs?: number | undefined
  /** The job becomes due at this time, as a Date or in milliseconds since the Unix epoch. A past time means now. */
  readonly runAt?: Date | number | undefined
}

/**
 * The options of the calls that add, move or cancel a job. Outside transactions, the changes of one job through one
 * store take effect in the order of their calls. A call that waits longer than its `timeoutMs` for its turn changes
 * nothing, and rejects with `TIMEOUT`.
 */
export interface ChangeJobOptions extends WaitOptions {
  /**
   * Makes the change part of this transaction: it takes effect exactly if the transaction commits. The transaction's
   * `signal` and `timeoutMs` apply, so passing either here as well is rejected with InvalidArgumentError.
   */
  readonly transaction?: Transaction | undefined
}

/** The options of `Queue.add`. */
export interface AddOptions extends DueOptions, ChangeJobOptions {
  /**
   * The id of the job, of 1 to 500 characters. Nothing is added while a job with this id is in the queue, is
   * dead-lettered, or has its result kept. A `{tag}` in the id chooses the shard. Default: a generated id.
   */
  readonly id?: string | undefined
  /**
   * The job's group, such as a tenant: 1 to 200 characters without braces. The jobs of a group start in the order in
   * which they were added, by default one at a time. The id of such a job is `GROUP{}ID`, so `id` need be unique only
   * in its group. It cannot be combined with `priority`, `delayMs`, `runAt`, `replace` or `near`. Default: no group.
   */
  readonly group?: string
  /**
   * Whether the job replaces the one with its `id`, in whatever state that is. A running job is cancelled. The new job
   * inherits nothing from the old one. Default: false.
   */
  readonly replace?: boolean | undefined
  /** Jobs with a lower number start first: an integer from -2,097,152 to 2,097,152. Default: 0. */
  readonly priority?: number | undefined
  /**
   * The time limit of each attempt in milliseconds. When it expires, the job's signal aborts and the attempt has
   * failed. Default: the `jobTimeoutMs` of the worker's queue.
   */
  readonly jobTimeoutMs?: number | undefined
  /**
   * How long the result is kept for `Queue.result` after the job has completed, in milliseconds. Default: the queue's
   * `keepResultMs`, or else one day for a job with an `id` and 0 for others.
   */
  readonly keepResultMs?: number | undefined
  /**
   * A key with a `{tag}`. The job is stored in that key's shard, so that both can be written in one `batch` or
   * `txn`. Default: a random shard.
   */
  readonly near?: string | undefined
  /** How many times this job may fail before it is dead-lettered. Default: the `maxAttempts` of the queue. */
  readonly maxAttempts?: number | undefined
  /** The delay before this job's first retry, in milliseconds. Default: the `retryAfterMs` of the queue. */
  readonly retryAfterMs?: number | undefined
  /**
   * The longest delay between two attempts of this job, in milliseconds. Default: the `maxRetryAfterMs` of the
   * queue, or the job's `retryAfterMs` if that is longer.
   */
  readonly maxRetryAfterMs?: number | undefined
}

/** The options of `Queue.retry`. A `fence` must be in the job's shard. */
export interface RetryJobOptions extends DueOptions, FenceOptions {
  /**
   * Also accepts a running job: its signal aborts, its `guard` no longer holds, and it returns to the queue without
   * using up an attempt. Default: false.
   */
  readonly interrupt?: boolean | undefined
}

/** The occurrence of a schedule for which a job was added. */
export interface Occurrence {
  /** The id of the schedule. */
  readonly schedule: string
  /** The time of the occurrence, in milliseconds since the Unix epoch. The job may start much later. */
  readonly atMs: number
}

/** A job, as its handler receives it. */
export interface Job<Data> {
  /** The id of the job. */
  readonly id: string
  /** The data that was passed to `add`. */
  readonly data: Data
  /** The number of this attempt, starting at 1. It includes attempts that did not count against `maxAttempts`. */
  readonly attempt: number
  /** The job's group, if it has one. */
  readonly group?: string
  /** Present if a schedule has added the job. */
  readonly occurrence?: Occurrence
}

/** The second argument of a job handler. */
export interface JobScope {
  /**
   * Aborts when the handler should stop. The code of the reason is `LEASE_LOST` if the worker could not renew its
   * claim, `QUEUE_JOB_CANCELLED` if the job was cancelled or interrupted, `QUEUE_JOB_TIMEOUT`, or `CLOSED` if the
   * worker was closed without waiting for the job.
   */
  readonly signal: AbortSignal
  /**
   * Pass this as the `fence` of a transaction, or of a write in the job's shard. The store rejects them once this
   * attempt has ended, or the job was cancelled or claimed by another worker.
   */
  readonly guard: Fence
  /**
   * Runs a transaction that also completes the job, so its writes and the jobs that it adds take effect exactly once.
   * What the function returns is the job's result. Like any transaction's function, it may run several times.
   *
   * If the call rejects, the attempt fails, even if the handler catches the error, unless a further call succeeds.
   *
   * @throws ConditionFailedError `FENCED` if the job was cancelled, has timed out or has another worker.
   * @throws InvalidArgumentError if another call is pending or has succeeded. Otherwise it rejects as `transaction`
   * does.
   * @example
   * const worker = mails.work((job, { complete }) => complete((tx) => tx.put(`sent/${job.data.to}`, job.id)))
   */
  readonly complete: <Result>(run: TransactionFunction<Result>, options?: WaitOptions) => Promise<Result>
}

/** A dead-lettered job: one that has used up its attempts. */
export interface FailedJob<Data> extends Job<Data> {
  /** The error message of the last attempt, followed by those of its causes. `Queue.get` also has the stack. */
  readonly error: string
  /** When the job was dead-lettered, in milliseconds since the Unix epoch. */
  readonly failedMs: number
}

/**
 * The state of a job:
 * - `waiting`: it is due, and no worker has claimed it. This includes a job that waits for others of its group.
 * - `delayed`: it is not due yet, because of `delayMs`, `runAt`, the backoff after a failure, `RetryLater` or the rate
 *   of its group.
 * - `running`: a worker has claimed it.
 * - `failed`: it is dead-lettered.
 * - `completed`: it has succeeded, and its result is still kept.
 */
export type JobState = 'waiting' | 'delayed' | 'running' | 'failed' | 'completed'

/** A job as `Queue.get` and `Queue.list` describe it. Times are in milliseconds since the Unix epoch. */
export interface JobInfo<Data = unknown, Result = unknown> {
  /** The id of the job. */
  readonly id: string
  /** The current state of the job. */
  readonly state: JobState
  /** How many attempts have been started. */
  readonly attempts: number
  /** The data that was passed to `add`. It is absent once the job has completed. */
  readonly data?: Data
  /** The priority of the job. It is absent once the job has completed. */
  readonly priority?: number
  /** When a job that is in the queue became or becomes due. */
  readonly dueMs?: number
  /** The job's group, if it has one. */
  readonly group?: string
  /** Present if a schedule has added the job, until it has completed. */
  readonly occurrence?: Occurrence
  /** When the attempt of a running job has started, in the store's time. */
  readonly startedMs?: number
  /** The process in which the job is running: its node's id, if any, its host name and its process id. */
  readonly worker?: string
  /** The error message of the last failed attempt, followed by those of its causes. */
  readonly error?: string
  /** The stack, cause and properties of the value that the last failed attempt threw. */
  readonly errorDetails?: string
  /** When the job was dead-lettered. */
  readonly failedMs?: number
  /** What the handler of a completed job returned. */
  readonly result?: Result
}

/** The options of `Queue.list`. */
export interface ListJobsOptions extends WaitOptions {
  /** Lists only the jobs in this state. Default: all. */
  readonly state?: JobState | undefined
  /** Lists only the jobs of this group. Default: all. */
  readonly group?: string
  /** The maximum number of jobs. Default: no limit. */
  readonly limit?: number | undefined
}

/** The options of `Queue.page`. */
export interface PageJobsOptions extends Omit<ListJobsOptions, 'limit'> {
  /** The maximum number of jobs, from 1 to 1000. Default: 100. */
  readonly limit?: number | undefined
  /** The `next` of the previous page, which must have the same `state` and `group`. Default: the first page. */
  readonly cursor?: string | null | undefined
}

/** A page of jobs, as `Queue.page` returns it. */
export interface JobPage<Data = unknown, Result = unknown> {
  /** The jobs of the page. */
  readonly jobs: JobInfo<Data, Result>[]
  /** The cursor of the following page, or undefined if this is the last page. */
  readonly next: string | undefined
}

/** The options of `Queue.configuration`. */
export interface ConfigurationOptions extends WaitOptions {
  /** Reads the overrides of this job group. Default: the settings of the whole queue. */
  readonly group?: string
}

/** The number of jobs in each state. */
export interface JobCounts {
  /** The number of jobs that are due, and that no worker has claimed. */
  readonly waiting: number
  /** The number of jobs that are not due yet. */
  readonly delayed: number
  /** The number of jobs that a worker has claimed. */
  readonly running: number
  /** The number of dead-lettered jobs. */
  readonly failed: number
  /** How long the oldest waiting job has been due, in milliseconds; 0 if none is waiting. */
  readonly oldestWaitingMs: number
  /** How long ago the oldest running attempt has started, in milliseconds; 0 if none is running. */
  readonly oldestRunningMs: number
}

/** A queue with its numbers of jobs, as `listQueues` returns it. */
export interface QueueSummary extends JobCounts {
  /** The name of the queue. */
  readonly name: string
  /** Whether the whole queue is paused. */
  readonly paused: boolean
}

/** The options of `Queue.work`. */
export interface WorkOptions {
  /** How many jobs this worker runs at the same time, from 1 to 1000. Default: 1. */
  readonly concurrency?: number | undefined
  /**
   * Called with errors that keep the worker from processing a job and are not transient, such as missing permissions
   * or an unreadable job record, and with a LeaseLostError when the worker has lost a job. It is not called with errors
   * that the job handler throws, which are logged, unless it has already completed its job. The worker keeps running.
   * Default: emit a process warning, unless the message is the same as the previous one.
   */
  readonly onError?: ((error: unknown) => void) | undefined
  /** Closes the worker when it aborts: the worker takes no more jobs, and finishes those that are running. */
  readonly signal?: AbortSignal | undefined
}
