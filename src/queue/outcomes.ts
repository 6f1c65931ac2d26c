/** Decides what happens to a job after an attempt, and returns the writes for that. It does no I/O. */

import { messageOf, NoSpaceError } from '../base/errors.js'
import { withDefaults } from '../base/options/options.js'
import { backoff, jitter } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { checkValue } from '../base/values/value-check.js'
import type { BatchOperation, KeyValue } from '../kv/kv.js'
import type { AttemptOutcome } from './attempt-log.js'
import { type Due, dueAfter, dueAgain } from './due.js'
import type { Failure } from './errors.js'
import type { Settings } from './options.js'
import { type CompletedStatus, type JobKey, type JobRecord, maxJobBytes, type QueueRecords } from './records.js'

export interface Outcome {
  readonly kind: AttemptOutcome
  /**
   * The writes, followed by smaller alternatives. They are used if the store refuses the writes, because its limit for
   * a value is lower than usual, or its disks are full. An alternative may depend on that refusal.
   */
  readonly alternatives: readonly Alternative[]
  readonly error?: string | undefined
  readonly retryInMs?: number
}

type Writes = readonly BatchOperation[]
export type Alternative = Writes | ((refusal: unknown) => Writes)

/** Leaves the job as an interrupted one. */
export const noOutcome: Outcome = { kind: 'interrupted', alternatives: [] }

/** Returns the writes of an alternative, given the error with which the store refused the previous one. */
export function writesOf(alternative: Alternative | undefined, refusal: unknown): Writes {
  return typeof alternative === 'function' ? alternative(refusal) : (alternative ?? [])
}

/** Whether an outcome takes its job out of the queue. */
export const isFinal = ({ kind }: Outcome): boolean => kind === 'completed' || kind === 'dead-lettered'

const explainRefusal = (refusal: unknown) =>
  refusal instanceof NoSpaceError ? 'the store was out of disk space' : 'it is larger than the store allows'

/** The number of attempts that count against `maxAttempts`. */
function countedAttempts({ attempts, excused = 0 }: JobRecord): number {
  return attempts - excused
}

/** Returns the record with its last attempt no longer counted. */
export function excuse(record: JobRecord): JobRecord {
  return { ...record, excused: Math.min((record.excused ?? 0) + 1, record.attempts) }
}

/**
 * Decodes a job that has no claim. If its last attempt was interrupted, that counts as a crash and not as a failure.
 */
export function decodeUnclaimed(records: QueueRecords, entry: KeyValue): JobRecord {
  const record = records.decode(entry)
  return records.isStarted(entry) ? { ...excuse(record), crashes: (record.crashes ?? 0) + 1 } : record
}

/** Returns a record with its error in full, shortened and left out. */
function withShorterErrors(record: JobRecord): JobRecord[] {
  const short = { ...record, error: record.error?.slice(0, 50), errorDetails: undefined }
  return [record, short, { ...short, error: undefined, failedMs: undefined }]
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

  completed(job: JobKey, record: JobRecord, result: unknown): Outcome {
    return { kind: 'completed', alternatives: this.#withResult(job, record, result) }
  }

  /** A result that cannot be stored does not fail the job, whose work is done and must not be repeated. */
  #withResult(job: JobKey, { attempts, tracking }: JobRecord, result: unknown): Alternative[] {
    const records = this.#records
    if (!tracking?.keepResultMs) return [records.dequeue(job)]
    const write = (status: CompletedStatus) => records.put(records.statusKey(job.id), status, tracking.keepResultMs)
    const without = (resultError: string) => [{ delete: job.key }, write({ attempts, resultError })]
    try {
      checkValue(result, 'json', undefined, 'result')
      const put = write({ attempts, result })
      if (put.value.length > maxJobBytes) return [without(`it is larger than ${maxJobBytes} bytes as JSON`)]
      return [[{ delete: job.key }, put], (refusal) => without(explainRefusal(refusal))]
    } catch (error) {
      return [without(messageOf(error).slice(0, 200))]
    }
  }

  /** Reschedules the job with exponential backoff, or dead-letters it. */
  failed(job: JobKey, record: JobRecord, { error, errorDetails, isUnrecoverable }: Failure): Outcome {
    const { maxAttempts, retryAfterMs, maxRetryAfterMs } = this.#settingsOf(record)
    const counted = countedAttempts(record)
    const failed = { ...record, crashes: undefined, error, errorDetails }
    if (isUnrecoverable || counted >= maxAttempts) return this.#deadLettered(job, failed)
    const delayMs = backoff(counted - 1, retryAfterMs, maxRetryAfterMs)
    // On the manual clock of a store in memory, applications test for exact times.
    const retryInMs = Math.ceil(this.#runtime.isManual ? delayMs : jitter(this.#runtime, delayMs, 1, 0.5))
    const due = dueAfter(this.#records.clock, retryInMs)
    const alternatives = withShorterErrors(failed).map((each) => this.#requeued(job, due, each))
    return { kind: 'failed', alternatives, error, retryInMs }
  }

  /** Gives the job another due time, without counting the attempt. */
  deferred(job: JobKey, record: JobRecord, due: Due): Outcome {
    return { kind: 'deferred', alternatives: [this.#requeued(job, due, { ...excuse(record), crashes: undefined })] }
  }

  /** Dead-letters a job that must not start again. Returns null for any other job. */
  exhausted(job: JobKey, record: JobRecord): Outcome | null {
    const { maxAttempts, maxCrashes } = this.#settingsOf(record)
    const { crashes = 0 } = record
    if (crashes < maxCrashes) return countedAttempts(record) < maxAttempts ? null : this.#deadLettered(job, record)
    const error = `Interrupted ${crashes} times: its worker died, was blocked or cut off for longer than \`leaseMs\`, or could not record the outcome`
    return this.#deadLettered(job, { ...record, error, errorDetails: undefined })
  }

  #settingsOf(record: JobRecord): Settings {
    let settings = this.#settings
    for (const retries of [record.retries, record.tracking?.retries]) {
      if (retries === undefined) continue
      // A limit from elsewhere must not shorten the first delay that the job has asked for.
      const maxRetryAfterMs = Math.max(settings.maxRetryAfterMs, retries.retryAfterMs ?? 0)
      settings = withDefaults({ ...settings, maxRetryAfterMs }, retries)
    }
    return settings
  }

  /** Returns the job to its position in the queue, without counting the attempt. */
  released(job: JobKey, record: JobRecord): Outcome {
    return { kind: 'interrupted', alternatives: [this.#requeued(job, dueAgain(job), excuse(record))] }
  }

  #deadLettered(job: JobKey, record: JobRecord): Outcome {
    const records = this.#records
    const letter = { ...record, failedMs: this.#records.clock.wallClockMs() }
    const alternatives = withShorterErrors(letter).map((failed) => [
      ...records.dequeue(job),
      records.put(records.failedKey(job.id), failed, this.#settings.keepFailedMs),
    ])
    return { kind: 'dead-lettered', alternatives, error: record.error }
  }

  /** The delete resets the version even if the key stays the same. */
  #requeued(job: JobKey, due: Due, record: JobRecord): BatchOperation[] {
    return [{ delete: job.key }, ...this.#records.enqueue(job.id, due, record)]
  }
}
