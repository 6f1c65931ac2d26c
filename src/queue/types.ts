/** The public types of `quorate/queue`: options, jobs, and what a job handler receives. */
import type { Runtime } from '../base/runtime.js'
import type { Fence, FenceOptions, WaitOptions } from '../engine/kv/kv.js'
import type { Transaction } from '../engine/kv/transaction.js'

export interface QueueOptions {
  /** How many times a job is attempted before it is dead-lettered (see `Queue.failed`). Default: 10. */
  readonly maxAttempts?: number
  /** The delay before the first retry, in milliseconds. It doubles with each further failure. Default: 1000. */
  readonly retryAfterMs?: number
  /** The longest delay between two attempts, in milliseconds. Default: one hour. */
  readonly maxRetryAfterMs?: number
  /**
   * The maximum number of jobs in the queue. When it is reached, `add` rejects with `OverloadedError`. The limit is
   * approximate, because the jobs are counted only periodically. Default: 100,000.
   */
  readonly maxJobs?: number
  /** How long dead-lettered jobs are kept, in milliseconds. Default: 30 days. */
  readonly keepFailedMs?: number
  /** How long after a worker's death its jobs become available again, in milliseconds. Default: 10,000. */
  readonly leaseMs?: number
  /** The source of time, timers and randomness, for simulations. Default: the system's. */
  readonly runtime?: Runtime
}

export interface AddOptions extends WaitOptions {
  /** The job becomes due after this many milliseconds. Default: 0. */
  readonly delayMs?: number
  /**
   * A key with a `{tag}`. The job is stored in that key's shard, so that both can be written in one `batch` or
   * `txn`. Default: a random shard.
   */
  readonly near?: string
  /**
   * Adds the job as part of this transaction: it exists exactly if the transaction commits. The transaction's `signal`
   * and `timeoutMs` apply, so passing either here as well is rejected with InvalidArgumentError.
   */
  readonly transaction?: Transaction | undefined
}

/** The options of `Queue.retry`. A `fence` must be in the job's shard. */
export interface RetryJobOptions extends FenceOptions {
  /** The job becomes due after this many milliseconds. Default: 0. */
  readonly delayMs?: number
}

export interface Job<Data> {
  readonly id: string
  readonly data: Data
  /** The number of this attempt, starting at 1. */
  readonly attempt: number
}

/** The second argument of a job handler. */
export interface JobScope {
  /** Aborts when this worker has lost the job along with its lease. Another worker may already have started the job. */
  readonly signal: AbortSignal
  /**
   * Pass this as the `fence` of a transaction, or of a write in the job's shard. The store rejects them once this
   * worker has lost the job.
   */
  readonly guard: Fence
}

/** A dead-lettered job: one that has used up its attempts. */
export interface FailedJob<Data> extends Job<Data> {
  /** The error message of the last attempt. */
  readonly error: string
  /** When the job was dead-lettered, in milliseconds since the Unix epoch. */
  readonly failedMs: number
}

export interface WorkOptions {
  /** How many jobs this worker runs at the same time, from 1 to 1000. Default: 1. */
  readonly concurrency?: number
  /**
   * Called with errors that keep the worker from processing a job and are not transient, such as missing permissions
   * or an unreadable job record. It is not called with errors that the job handler throws. The worker keeps running.
   * Default: emit a process warning, unless the message is the same as the previous one.
   */
  readonly onError?: (error: unknown) => void
  /** Closes the worker when it aborts: the worker takes no more jobs, and finishes those that are running. */
  readonly signal?: AbortSignal | undefined
}
