/**
 * Runs the handler of a claimed job, and turns the way in which it ends into an outcome.
 *
 * Invariants:
 * 1. Each attempt starts in an empty asynchronous context, so it inherits nothing from a caller or another job.
 * 2. A handler that has called `complete` ends as that call does, even if it does not await it or catches its error.
 *    Otherwise the job could count as completed without the writes of the call.
 */

import { detached } from '../base/detached.js'
import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { checkSurplus } from '../base/options/options.js'
import type { Cancel } from '../base/runtime.js'
import { tracing } from '../base/tracing.js'
import type { Claim, ClaimContext } from './claim.js'
import { checkResult, deferralOf, failureOf, jobError } from './errors.js'
import { groupOf, publicIdOf } from './ids.js'
import { dueOf } from './options.js'
import { noOutcome, type Outcome } from './outcomes.js'
import type { Job, JobScope } from './types.js'

export type Handler = (job: Job<unknown>, scope: JobScope) => unknown

export class Attempt {
  /** Resolves when the handler settles, times out or is abandoned. */
  readonly outcome: Promise<Outcome>
  /** Resolves when the handler has settled. */
  readonly ended: Promise<void>
  isRunning = true
  readonly #context: ClaimContext
  readonly #claim: Claim
  readonly #timers: Cancel[] = []
  #isDecided = false
  readonly #resolve: (outcome: Outcome) => void

  constructor(context: ClaimContext, claim: Claim, run: Handler) {
    const { records, runtime, settings, outcomes } = context
    const { job, record } = claim
    this.#context = context
    this.#claim = claim
    const timeoutMs = record.tracking?.jobTimeoutMs ?? settings.jobTimeoutMs
    const [id, attempt] = [publicIdOf(job.id), record.attempts]
    const span = tracing.tracer?.startQueueAttempt({ queue: records.name, id, attempt, headers: record.trace })
    const timeOut = () => {
      const error = jobError('QUEUE_JOB_TIMEOUT', `${claim.description} took longer than ${timeoutMs} ms`)
      span?.fail(error)
      claim.abort(error)
      this.#resolve(outcomes.failed(job, record, failureOf(error.message)))
    }
    if (Number.isFinite(timeoutMs)) this.#timers.push(runtime.schedule(timeoutMs, timeOut))
    claim.onCancelled = () => this.#onCancelled()
    const { promise, resolve } = Promise.withResolvers<Outcome>()
    this.outcome = promise
    this.#resolve = (outcome) => {
      resolve(outcome)
      if (this.#isDecided) return
      this.#isDecided = true
      span?.end()
      for (const cancel of this.#timers) cancel()
    }
    const handler = () => this.#call(run, id)
    const handled = detached(() => (span === undefined ? handler() : span.run(handler).catch(span.rethrow)))
    this.ended = handled.then(
      (result) => this.#resolve(outcomes.completed(job, record, result)),
      (error: unknown) => this.#resolve(this.#outcomeOfError(error)),
    )
  }

  /** The handler of a job that was cancelled or interrupted may hang. It keeps its slot for at most `leaseMs`. */
  #onCancelled(): void {
    const { runtime, settings } = this.#context
    if (!this.#isDecided) this.#timers.push(runtime.schedule(settings.leaseMs, () => this.#resolve(noOutcome)))
  }

  /** Returns the job to the queue without waiting for the handler. */
  abandon(): void {
    this.#resolve(this.#context.outcomes.released(this.#claim.job, this.#claim.record))
  }

  async #call(run: Handler, id: string): Promise<unknown> {
    const claim = this.#claim
    const { data, attempts: attempt, occurrence } = claim.record
    const group = groupOf(claim.job.id)
    // The record is written again after a failure, so the handler must not be able to change it.
    const job = {
      id,
      data: structuredClone(data),
      attempt,
      ...(group !== undefined && { group }),
      ...(occurrence && { occurrence: { ...occurrence } }),
    }
    const scope: JobScope = {
      guard: claim.guard,
      complete(...args) {
        checkSurplus('complete', 2, args)
        return claim.complete(args[0], args[1])
      },
      get signal() {
        return claim.signal
      },
    }
    try {
      const result = checkResult(await run(job, scope), 'The handler')
      return claim.completion === undefined ? result : await claim.completion
    } catch (error) {
      await claim.completion?.catch(() => {})
      throw error
    } finally {
      this.isRunning = false
    }
  }

  #outcomeOfError(error: unknown): Outcome {
    const { records, outcomes, report } = this.#context
    const claim = this.#claim
    const { job, record } = claim
    if (claim.isCompleted) {
      const message = `${claim.description} is completed, but its handler threw afterwards: ${messageOf(error)}`
      report(new InvalidArgumentError(message, 'INVALID_ARGUMENT', { cause: error }))
      return noOutcome
    }
    // After the loss of the claim, the rejection is probably the response to the signal.
    if (claim.isCutOff) return outcomes.released(job, record)
    const due = deferralOf(error)
    if (due === undefined) return claim.isLost ? noOutcome : outcomes.failed(job, record, failureOf(error))
    try {
      return outcomes.deferred(job, record, dueOf(due, records.clock))
    } catch (invalid) {
      return this.#outcomeOfError(invalid)
    }
  }
}
