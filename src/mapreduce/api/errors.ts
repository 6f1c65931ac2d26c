/**
 * The errors of jobs, in addition to those in base/errors.ts. There is one class for each decision that the caller has
 * to make:
 *
 * | class | what to do |
 * |---|---|
 * | JobFailedError | inspect the cause, which is in the job's code, its input or the cluster |
 * | JobCancelledError | nothing: the cancellation was requested |
 * | OutputExistsError | choose another output, or set `overwrite` |
 */
import { QuorateError, type QuorateErrorOptions } from '../../base/errors.js'

/** Describes one failed attempt of a task. */
export interface AttemptRecord {
  readonly attempt: number
  readonly nodeId: string
  /** A stable error code, such as `USER_ERROR`, `TASK_TIMEOUT`, `WORKER_CRASHED` or `WORKER_LOST`. */
  readonly code: string
  readonly message: string
  /** The record or key that was being processed when the attempt failed. */
  readonly at?: string | undefined
  readonly stack?: string | undefined
  readonly durationMs: number
}

/** The details of a JobFailedError. */
export interface JobFailure {
  /** The task that failed, such as `map-3` or `reduce-0`. Undefined if the job failed for another reason. */
  readonly taskId?: string | undefined
  readonly attempts?: readonly AttemptRecord[]
}

/**
 * The job failed, and none of its output is visible. The codes are:
 * - `TASK_FAILED`: a task failed `maxAttempts` times. See `attempts`.
 * - `NO_WORKERS`: no node could run the job.
 * - `OUTPUT_FAILED`: the output could not be written.
 * - `TOO_MANY_BAD_RECORDS`: more records failed than `skipBadRecords` allows.
 * - `JOB_TIMEOUT`: the job took longer than `timeoutMs`.
 */
export class JobFailedError extends QuorateError {
  readonly jobId: string
  readonly taskId: string | undefined
  /** The failed attempts of that task, oldest first. */
  readonly attempts: readonly AttemptRecord[]

  constructor(code: string, message: string, jobId: string, failure: JobFailure = {}, options?: QuorateErrorOptions) {
    super(code, message, false, options)
    this.jobId = jobId
    this.taskId = failure.taskId
    this.attempts = failure.attempts ?? []
  }
}

/**
 * The job was cancelled by `cancel()`, by its signal or because its node was closed. None of its output is visible. The
 * code is `JOB_CANCELLED`, and `cause` is the reason for the cancellation.
 */
export class JobCancelledError extends QuorateError {
  readonly jobId: string

  constructor(jobId: string, reason: unknown) {
    super('JOB_CANCELLED', `Job ${jobId} was cancelled`, false, { cause: reason })
    this.jobId = jobId
  }
}

/** The output already exists, or another job is writing it. The code is `OUTPUT_EXISTS`. */
export class OutputExistsError extends QuorateError {
  constructor(message: string, options?: QuorateErrorOptions) {
    super('OUTPUT_EXISTS', message, false, options)
  }
}

/**
 * The error that a job's function threw in a worker thread. It is the `cause` of a JobFailedError and has the code of
 * the failed attempt.
 */
export class TaskError extends QuorateError {
  /** The record or key that was being processed when the error was thrown. */
  readonly at: string | undefined

  constructor(record: AttemptRecord) {
    super(record.code, record.at === undefined ? record.message : `${record.message} (at ${record.at})`, false)
    this.at = record.at
    if (record.stack !== undefined) this.stack = record.stack
  }
}
