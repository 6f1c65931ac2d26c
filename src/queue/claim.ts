/**
 * A Claim is a worker's hold on one job for one attempt. It renews the claim's key, and writes the outcome.
 *
 * Invariants:
 * 1. Claiming rewrites the job's record. Every later write of the attempt is fenced by that revision, so it takes
 *    effect exactly if nobody has claimed or cancelled the job since, even if the claim's key has expired.
 * 2. The worker relies on less time than the store grants: it counts from before it sent the request, and subtracts one
 *    tenth for clock drift. The signal therefore aborts before another worker can start the job.
 * 3. Each claim expires by itself, so a group that is unavailable affects no job in another group.
 * 4. A handler's transaction that completes the job is such a later write, so its effects happen at most once.
 */
import { inBackground } from '../base/background.js'
import { ClosedError, ConditionFailedError, InvalidArgumentError, LeaseLostError } from '../base/errors.js'
import { HeldTime, selfCheckingSignal } from '../base/held-time.js'
import { waitShape, work } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions } from '../base/options/options.js'
import { isTransient, retry } from '../base/retry.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import { sharedController } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import type { BatchOperation, Fence, KeyValue, WaitOptions } from '../kv/kv.js'
import type { TransactionFunction } from '../kv/transaction.js'
import { conditionOf } from './access.js'
import { checkResult, describeJob, jobError } from './errors.js'
import type { GroupStarts, TooEarly } from './groups/group-starts.js'
import { publicIdOf } from './ids.js'
import { heldFraction, renewalsPerLease, type Settings } from './options.js'
import { type OutcomeWrite, type OutcomeWriter, unclaimedAs } from './outcome-writer.js'
import { isFinal, type Outcome, type Outcomes, writesOf } from './outcomes.js'
import { formatStart, type JobKey, type JobRecord, type QueueRecords } from './records.js'
import type { Rivals } from './rivals.js'
import type { Candidate } from './search.js'
import type { WriteBatcher } from './write-batcher.js'

export interface ClaimContext {
  readonly records: QueueRecords
  readonly runtime: Runtime
  readonly settings: Settings
  readonly outcomes: Outcomes
  /** Aborts when the worker closes. */
  readonly closing: AbortSignal
  readonly rivals: Rivals
  readonly batcher: WriteBatcher
  readonly groupStarts: GroupStarts
  readonly outcomeWriter: OutcomeWriter
  /** Reports an error to the application. */
  readonly report: (error: unknown) => void
}

export const retryDelayMs = 200
export const releaseTimeoutMs = 2000

/** Resolves to null if another worker was faster. */
export async function claimJob(
  context: ClaimContext,
  job: Candidate,
  previous: JobRecord,
): Promise<Claim | TooEarly | null> {
  const { records, runtime, settings, rivals, batcher, groupStarts, closing: signal } = context
  const claimKey = records.claimKey(job.id)
  const record: JobRecord = { ...previous, attempts: previous.attempts + 1 }
  const start = formatStart({
    startedMs: Math.floor(records.clock.wallClockMs()),
    worker: records.kv.context.work.processName,
  })
  const value = Buffer.from(rivals.newNonce() + start)
  const write = {
    if: unclaimedAs(records, job).map(conditionOf),
    then: [records.put(job.key, record), { put: claimKey, value, ttlMs: settings.leaseMs }],
    else: [{ get: claimKey }],
  }
  const since = new HeldTime(runtime)
  // Closing stops the retries but not a request in flight, or its job would stay claimed and then count as interrupted.
  const response = await retry({ runtime, idempotent: true, delayMs: retryDelayMs, signal }, () =>
    job.kind === 'placed' ? groupStarts.claim(job, previous, write) : batcher.write(job.id, write),
  )
  if ('waitMs' in response) return response
  const { succeeded, revision, results } = response
  if (succeeded) return new Claim(context, job, record, revision, since, start)
  const found = results[0] as KeyValue | undefined
  if (found === undefined) return null
  rivals.onClaimSeen(found.value)
  // An earlier request may have succeeded without its response arriving.
  return value.equals(found.value) ? new Claim(context, job, record, found.revision, since, start) : null
}

export class Claim {
  readonly guard: Fence
  onCancelled: (() => void) | undefined
  readonly #context: ClaimContext
  readonly #start: string
  /** Created on first use, because a signal costs more than the rest of a claim. */
  #controller: AbortController | undefined
  #abort: { readonly reason: unknown } | undefined
  #since: HeldTime
  #cancelTimer: Cancel = () => {}
  #isRenewing = true
  #isLost = false
  /** Whether the last renewal is in flight, or has found the store unavailable. */
  #isRenewalPending = false
  #isCutOff = false
  /** The handler's latest call of `complete`. */
  #completion: Promise<unknown> | undefined
  #completionState: 'none' | 'pending' | 'committed' = 'none'
  /** Whether this attempt is known to have ended the job, or to have returned it to the queue. */
  #isRecorded = false

  constructor(
    context: ClaimContext,
    readonly job: JobKey,
    readonly record: JobRecord,
    revision: number,
    since: HeldTime,
    start: string,
  ) {
    this.#start = start
    this.#context = context
    this.guard = { key: job.key, revision }
    this.#since = since
    this.#renewLater(context.settings.leaseMs / renewalsPerLease - since.elapsedMs)
  }

  get description(): string {
    return describeJob(this.#context.records.name, publicIdOf(this.job.id))
  }

  /** The signal of the attempt. */
  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = sharedController()
      if (this.#abort !== undefined) this.#controller.abort(this.#abort.reason)
      selfCheckingSignal(this.#controller, () => this.isAborted)
    }
    return this.#controller.signal
  }

  /** Checks the clock, because timers fire late after a long task. */
  get isAborted(): boolean {
    if (this.#isRenewing && this.#remainingMs <= 0) this.#lose()
    return this.#abort !== undefined
  }

  /** Whether the application has been told that the claim has expired. */
  get isLost(): boolean {
    return this.#isLost
  }

  /** Whether the claim was lost because the store was unreachable, which says nothing against the job. */
  get isCutOff(): boolean {
    return this.#isCutOff
  }

  get #remainingMs(): number {
    return this.#context.settings.leaseMs * heldFraction - this.#since.elapsedMs
  }

  /** Stops the renewals and aborts the signal. Only the first reason counts. */
  abort(reason: unknown): void {
    this.#stopRenewing()
    this.#abort ??= { reason }
    this.#controller?.abort(this.#abort.reason)
  }

  cancel(): void {
    this.abort(jobError('QUEUE_JOB_CANCELLED', `${this.description} was cancelled or interrupted`))
    this.onCancelled?.()
  }

  #stopRenewing(): void {
    this.#isRenewing = false
    this.#cancelTimer()
  }

  #lose(): void {
    if (this.#isLost) return
    this.#isLost = true
    // A blocked event loop tries no renewal, or notices the loss late.
    this.#isCutOff = this.#isRenewalPending && this.#since.elapsedMs < this.#context.settings.leaseMs
    const error = new LeaseLostError(
      `${this.description} may run again, because its worker could not renew the claim within \`leaseMs\` (${this.#context.settings.leaseMs} ms): the event loop was blocked, or the store was unreachable`,
    )
    this.abort(error)
    this.#context.report(error)
  }

  #renewLater(delayMs: number): void {
    if (!this.#isRenewing) return
    const renew = () => inBackground(this.#renew())
    this.#cancelTimer = this.#context.runtime.schedule(Math.max(0, Math.min(delayMs, this.#remainingMs)), renew)
  }

  async #renew(): Promise<void> {
    if (this.isAborted) return
    const { records, runtime, settings } = this.#context
    this.#isRenewalPending = true
    const since = new HeldTime(runtime)
    const options = { fence: this.guard, ttlMs: settings.leaseMs, timeoutMs: Math.max(1, this.#remainingMs) }
    try {
      await records.kv.put(records.claimKey(this.job.id), this.#start, options)
    } catch (error) {
      // The handler's own commit may be what has changed the job.
      if (error instanceof ConditionFailedError) await this.#completion?.catch(() => {})
      if (!this.#isRenewing || this.isAborted) return
      // The claim is still valid, so no other worker can have changed the job.
      if (error instanceof ConditionFailedError) return this.cancel()
      this.#isRenewalPending = isTransient(error, { idempotent: true })
      return error instanceof ClosedError ? this.abort(error) : this.#renewLater(retryDelayMs)
    }
    this.#since = since
    this.#isRenewalPending = false
    this.#renewLater(settings.leaseMs / renewalsPerLease - since.elapsedMs)
  }

  /** Implements `JobScope.complete`. */
  complete<Result>(run: TransactionFunction<Result>, options: WaitOptions | undefined): Promise<Result> {
    if (this.#completionState !== 'none') return Promise.reject(repeatedCompletion(this.description))
    const completion = this.#commit(run, options)
    // The worker awaits it after the handler, which need not.
    completion.catch(() => {})
    this.#completion = completion
    return completion
  }

  /** Settles like the handler's latest call of `complete`, if there is one. */
  get completion(): Promise<unknown> | undefined {
    return this.#completion
  }

  /** Whether the handler's own transaction has ended the job. */
  get isCompleted(): boolean {
    return this.#completionState === 'committed'
  }

  async #commit<Result>(run: TransactionFunction<Result>, options: WaitOptions | undefined): Promise<Result> {
    const { records, outcomes, outcomeWriter } = this.#context
    checkArgument('run', run, work)
    const { signal, timeoutMs } = checkOptions(waitShape, options)
    this.#completionState = 'pending'
    try {
      const { result, isRecorded } = await records.kv.transaction(
        async (tx) => {
          const result = checkResult(await run(tx), 'The function of `complete`')
          const outcome = outcomes.completed(this.job, this.record, result)
          // This writes nothing if the function has cancelled or replaced the job itself.
          const write = this.#writeOf(writesOf(outcome.alternatives[0], undefined), true)
          return { result, isRecorded: await outcomeWriter.writeWithin(tx, write) }
        },
        { fence: this.guard, signal, timeoutMs },
      )
      this.#completionState = 'committed'
      this.#isRecorded = isRecorded
      this.#stopRenewing()
      return result
    } catch (error) {
      this.#completionState = 'none'
      throw error
    }
  }

  #writeOf(writes: readonly BatchOperation[], isFinal: boolean): OutcomeWrite {
    const { job, record, guard } = this
    const then = [...writes, { delete: this.#context.records.claimKey(job.id) }]
    return { job, record, expected: [{ key: job.key, revision: guard.revision }], then, isFinal }
  }

  /**
   * Writes the outcome and deletes the claim. An outcome without writes leaves the job interrupted, and so does one
   * that the store refuses. The write is repeated until the store responds, or until the claim has expired and the
   * worker is closing. Resolves to whether the outcome is known to be recorded.
   */
  async finish(outcome: Outcome, isHandlerRunning: boolean): Promise<boolean> {
    const { runtime, settings, outcomeWriter, closing, report } = this.#context
    const { alternatives } = outcome
    this.#stopRenewing()
    if (this.isCompleted) return true
    const hold = isHandlerRunning ? { revision: this.guard.revision, leaseMs: settings.leaseMs } : undefined
    let isInDoubt = false
    let refusal: unknown
    for (let index = 0, isRetry = false; index <= alternatives.length; isRetry = true) {
      const hasWrites = index < alternatives.length
      const write = { ...this.#writeOf(writesOf(alternatives[index], refusal), hasWrites && isFinal(outcome)), hold }
      try {
        // A batch may have waited for another job, whose key a transaction has locked.
        const succeeded = await outcomeWriter.write(write, !isRetry)
        // The job was cancelled or has another worker, or an earlier request succeeded without its response arriving.
        if (!succeeded && this.#remainingMs <= 0 && !isInDoubt) this.#loseUnlessAborted()
        this.#isRecorded ||= succeeded && hasWrites
        return this.#isRecorded
      } catch (error) {
        if (error instanceof ClosedError) break
        if (!isTransient(error, { idempotent: true })) {
          index++
          refusal = error
          report(error)
        } else if (this.#remainingMs <= 0 && closing.aborted) {
          this.#loseUnlessAborted()
          break
        } else {
          isInDoubt ||= !isTransient(error, { idempotent: false })
          await pause(runtime, retryDelayMs)
        }
      }
    }
    return false
  }

  #loseUnlessAborted(): void {
    if (this.#abort === undefined) this.#lose()
  }

  /** Whether the job's group may be waiting for the handler of this attempt to end. */
  get mayHoldGroup(): boolean {
    return this.job.kind === 'placed' && (this.#abort !== undefined || !this.#isRecorded)
  }

  /** Lets the job's group go on, once the handler has ended. If this fails, the hold expires. */
  async releaseGroup(): Promise<void> {
    await this.#context.outcomeWriter.releaseHold(this.job.id, this.guard.revision, releaseTimeoutMs).catch(() => {})
  }
}

function repeatedCompletion(description: string): InvalidArgumentError {
  return new InvalidArgumentError(
    `${description} can be completed only once: make all writes in one call of \`complete\``,
  )
}
