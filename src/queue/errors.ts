/** The errors of queues, and the conversion of whatever a job handler throws into text. */
import { inspect } from 'node:util'
import { InvalidArgumentError, isError, messageOf, QuorateError, type QuorateErrorOptions } from '../base/errors.js'
import { checkFinished, checkOptions, checkSurplus } from '../base/options/options.js'
import { printable } from '../base/printable.js'
import { queueShapes } from './option-shapes.js'
import { checkDue } from './options.js'
import type { JobRecord } from './records.js'
import type { DueOptions } from './types.js'

/**
 * A job handler throws this error to fail the job without further attempts. Code: `UNRECOVERABLE`.
 *
 * @example
 * const worker = mails.work(({ data }) => {
 *   if (!data.to.includes('@')) throw new UnrecoverableError(`${data.to} is not an address`)
 * })
 */
export class UnrecoverableError extends QuorateError {
  constructor(message: string, options?: QuorateErrorOptions) {
    super('UNRECOVERABLE', message, false, options)
  }
}

/**
 * A job handler throws this error to run the job again later, for example after a response with the status 429. The
 * attempt is no failure, and does not count against `maxAttempts`. A job of a group keeps its place. Code:
 * `RETRY_LATER`.
 *
 * @example
 * const worker = mails.work(({ attempt }) => {
 *   if (attempt === 1) throw new RetryLater({ delayMs: 30_000 })
 * })
 */
export class RetryLater extends QuorateError {
  /** When the job runs again. */
  readonly due: DueOptions

  /** @throws InvalidArgumentError unless exactly one of `delayMs` and `runAt` is given, and is valid. */
  constructor(options: DueOptions) {
    super('RETRY_LATER', 'The handler has deferred the job', true)
    checkSurplus('new RetryLater', 1, arguments)
    const { delayMs, runAt } = checkOptions(queueShapes.retryLater, options)
    if ((delayMs ?? runAt) === undefined) throw new InvalidArgumentError('`RetryLater` needs `delayMs` or `runAt`')
    this.due = { delayMs, runAt }
    checkDue(this.due)
  }
}

type JobErrorCode =
  'QUEUE_JOB_FAILED' | 'QUEUE_JOB_CANCELLED' | 'QUEUE_JOB_TIMEOUT' | 'QUEUE_JOB_NOT_FOUND' | 'BAD_RESULT'

export function describeJob(queue: string, id: string): string {
  return printable(`Job ${JSON.stringify(id)} of queue ${JSON.stringify(queue)}`)
}

export function describeGroup(queue: string, group: string): string {
  return printable(`Group ${JSON.stringify(group)} of queue ${JSON.stringify(queue)}`)
}

export function jobError(code: JobErrorCode, message: string): QuorateError {
  return new QuorateError(code, message, false)
}

/** A thrown value, as it is stored with a job. */
export interface Failure {
  readonly error: string
  readonly errorDetails?: string | undefined
  readonly isUnrecoverable?: boolean
}

const maxMessageLength = 1000
const maxDetailsLength = 4000
const maxCauseDepth = 4
const maxAggregated = 5

/** Never throws, even for a value whose getters or proxy traps do. */
export function failureOf(thrown: unknown): Failure {
  const error = reasonOf(thrown, maxCauseDepth).slice(0, maxMessageLength)
  if (typeof thrown !== 'object' || thrown === null) return { error }
  try {
    const errorDetails = inspect(thrown, { depth: 3, maxStringLength: 500 }).slice(0, maxDetailsLength)
    return { error, errorDetails, isUnrecoverable: thrown instanceof UnrecoverableError }
  } catch {
    return { error }
  }
}

/** Returns when a job runs again, if the thrown value is a RetryLater. Like `failureOf`, it never throws. */
export function deferralOf(thrown: unknown): DueOptions | undefined {
  try {
    return thrown instanceof RetryLater ? thrown.due : undefined
  } catch {
    return undefined
  }
}

/**
 * Returns what a handler's function has returned. A RetryLater is thrown, because its job must not count as completed.
 */
export function checkResult<Result>(result: Result, subject: string): Result {
  if (deferralOf(result) !== undefined) throw result
  return checkFinished(result, subject)
}

/** Returns the message of a thrown value, followed by those of its causes that it does not quote. It is never empty. */
function reasonOf(thrown: unknown, depth: number): string {
  const message = messageOf(thrown).slice(0, maxMessageLength)
  try {
    if (!isError(thrown)) return message || inspect(thrown)
    const { name, code, cause, errors } = thrown as Error & { code?: unknown; errors?: unknown }
    const nested = depth === 0 ? [] : [...(Array.isArray(errors) ? errors.slice(0, maxAggregated) : []), cause]
    const reasons = new Set(nested.flatMap((each) => (each && each !== thrown ? [reasonOf(each, depth - 1)] : [])))
    const causes = [...reasons].filter((reason) => !message.includes(reason)).join('; ')
    if (message === '') return causes || (typeof code === 'string' ? `${name} ${code}` : `${name} without a message`)
    return causes === '' ? message : `${message} (${causes})`
  } catch {
    return message || 'an unprintable value was thrown'
  }
}

/**
 * Returns why a job has failed. Earlier releases stored an empty message for some errors, which the details replace.
 */
export function storedReason({ error, errorDetails = '' }: JobRecord): string {
  const summary = () =>
    errorDetails
      .replace(/^\s+at .*$/gm, '')
      .replace(/\s+/g, ' ')
      .trim()
      .slice(0, maxMessageLength)
  return error || summary() || 'The error had no message, or was too large for the store'
}
