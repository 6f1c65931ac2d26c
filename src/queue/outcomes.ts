/** Decides what happens to a job after an attempt, and returns the writes for that. It does no I/O. */
import { messageOf } from '../base/errors.js'
import type { ResolvedOptions } from '../base/options/option-kinds.js'
import { backoff } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import type { BatchOperation } from '../kv/kv.js'
import type { Failure } from './errors.js'
import { type CompletedStatus, type JobKey, type JobRecord, maxJobBytes, type QueueRecords } from './records.js'
import type { QueueOptions } from './types.js'

export type Settings = ResolvedOptions<Omit<QueueOptions, 'runtime' | 'keepResultMs'>>

/**
 * The writes of an outcome, followed by smaller alternatives. They are used if the store refuses the writes, because its
 * limit for a value is lower than usual.
 */
export type Outcome = readonly (readonly BatchOperation[])[]

/** The number of attempts that count against `maxAttempts`. */
export function countedAttempts({ attempts, excused = 0 }: JobRecord): number {
  return attempts - excused
}

/** Returns the record with its last attempt no longer counted. */
export function excuse(record: JobRecord): JobRecord {
  return { ...record, excused: Math.min((record.excused ?? 0) + 1, record.attempts) }
}

export class Outcomes {
  readonly #records: QueueRecords
  readonly #runtime: Runtime
  readonly #settings: Settings

  constructor(records: QueueRecords, runtime: Runtime, settings: Settings) {
    this.#records = records
    this.#runtime = runtime
    this.#settings = settings
  }

  /** A result that cannot be stored does not fail the job, whose work is done and must not be repeated. */
  completed(job: JobKey, { attempts, tracking }: JobRecord, result: unknown): Outcome {
    const records = this.#records
    if (!tracking?.keepResultMs) return [records.dequeue(job)]
    const write = (status: CompletedStatus) => records.put(records.statusPrefix + job.id, status, tracking.keepResultMs)
    const without = (resultError: string) => [{ delete: job.key }, write({ attempts, resultError })]
    try {
      const put = write({ attempts, result })
      if (put.value.length > maxJobBytes) return [without(`it is larger than ${maxJobBytes} bytes as JSON`)]
      return [[{ delete: job.key }, put], without('it is larger than the store allows')]
    } catch (error) {
      return [without(messageOf(error).slice(0, 200))]
    }
  }

  /** Reschedules the job with exponential backoff, or dead-letters it. */
  failed(job: JobKey, record: JobRecord, { error, errorDetails, isUnrecoverable }: Failure): Outcome {
    const { maxAttempts, retryAfterMs, maxRetryAfterMs } = this.#settings
    const counted = countedAttempts(record)
    const dueMs = this.#runtime.wallClockMs() + backoff(counted - 1, retryAfterMs, maxRetryAfterMs)
    return [
      { ...record, error, errorDetails },
      { ...record, error: error.slice(0, 50), errorDetails: undefined },
    ].map((failed) =>
      isUnrecoverable || counted >= maxAttempts ? this.deadLettered(job, failed) : this.#requeued(job, dueMs, failed),
    )
  }

  /** Returns the job to its place in the queue, without counting the attempt. */
  released(job: JobKey, record: JobRecord): Outcome {
    return [this.#requeued(job, job.dueMs, excuse(record))]
  }

  deadLettered(job: JobKey, record: JobRecord): BatchOperation[] {
    const records = this.#records
    const failed = { ...record, failedMs: this.#runtime.wallClockMs() }
    return [...records.dequeue(job), records.put(records.failedPrefix + job.id, failed, this.#settings.keepFailedMs)]
  }

  /** The delete resets the version even if the key stays the same. */
  #requeued(job: JobKey, dueMs: number, record: JobRecord): BatchOperation[] {
    return [{ delete: job.key }, ...this.#records.enqueue(job.id, dueMs, record)]
  }
}
