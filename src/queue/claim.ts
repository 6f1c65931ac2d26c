/**
 * A Claim is a worker's hold on one job for one attempt. It renews the claim's key, and writes the outcome.
 *
 * Invariants:
 * 1. Claiming rewrites the job's record. Every later write of the attempt is fenced by that revision, so it takes
 *    effect exactly if nobody has claimed or cancelled the job since, even if the claim's key has expired.
 * 2. The worker relies on less time than the store grants: it counts from before it sent the request, and subtracts one
 *    tenth for clock drift. The signal therefore aborts before another worker can start the job.
 * 3. Each claim expires by itself, so a group that is unavailable affects no job in another group.
 */
import { inBackground } from '../base/background.js'
import {
  ClosedError,
  ConditionFailedError,
  InvalidArgumentError,
  LeaseLostError,
  NoSpaceError,
} from '../base/errors.js'
import { HeldTime, selfCheckingSignal } from '../base/held-time.js'
import { isTransient, retry } from '../base/retry.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import { sharedController } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import type { Fence, KeyValue } from '../kv/kv.js'
import { describeJob, jobError } from './errors.js'
import type { Settings } from './options.js'
import { type Outcome, type Outcomes, writesOf } from './outcomes.js'
import { type JobKey, type JobRecord, publicIdOf, type QueueRecords } from './records.js'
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
  /** Reports an error to the application. */
  readonly report: (error: unknown) => void
}

export const retryDelayMs = 200
const heldFraction = 0.9
const renewalsPerLease = 3

const isUnclaimed = (records: QueueRecords, { key, id, revision }: Candidate) => [
  { key, revision },
  { key: records.claimPrefix + id, absent: true },
]

/** Writes an outcome for a job without running it, unless another worker is faster. */
export async function settleJob(
  context: ClaimContext,
  job: Candidate,
  [first, ...smaller]: Outcome,
  refusal?: unknown,
): Promise<void> {
  const { records, closing: signal } = context
  try {
    await records.kv.txn({ if: isUnclaimed(records, job), then: writesOf(first, refusal) }, { signal })
  } catch (error) {
    const isTooLarge = error instanceof InvalidArgumentError || error instanceof NoSpaceError
    if (!isTooLarge || smaller.length === 0) throw error
    await settleJob(context, job, smaller, error)
  }
}

/** Resolves to null if another worker was faster. */
export async function claimJob(context: ClaimContext, job: Candidate, previous: JobRecord): Promise<Claim | null> {
  const { records, runtime, settings, rivals, batcher, closing: signal } = context
  const claimKey = records.claimPrefix + job.id
  const record = { ...previous, attempts: previous.attempts + 1 }
  const nonce = rivals.newNonce()
  const then = [records.put(job.key, record), { put: claimKey, value: nonce, ttlMs: settings.leaseMs }]
  const since = new HeldTime(runtime)
  // Closing stops the retries but not a request in flight, or its job would stay claimed and then count as interrupted.
  const { succeeded, revision, results } = await retry(
    { runtime, idempotent: true, delayMs: retryDelayMs, signal },
    () => batcher.write(job.id, { if: isUnclaimed(records, job), then, else: [{ get: claimKey }] }),
  )
  if (succeeded) return new Claim(context, job, record, revision, since)
  const found = results[0] as KeyValue | undefined
  if (found === undefined) return null
  rivals.onClaimSeen(found.value)
  // An earlier request may have succeeded without its response arriving.
  return nonce.equals(found.value) ? new Claim(context, job, record, found.revision, since) : null
}

export class Claim {
  readonly guard: Fence
  readonly #context: ClaimContext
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

  constructor(
    context: ClaimContext,
    readonly job: JobKey,
    readonly record: JobRecord,
    revision: number,
    since: HeldTime,
  ) {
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
    this.abort(jobError('QUEUE_JOB_CANCELLED', `${this.description} was cancelled`))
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
      await records.kv.put(records.claimPrefix + this.job.id, '', options)
    } catch (error) {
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

  /**
   * Writes the outcome and deletes the claim. An empty outcome leaves the job interrupted, and so does one that the store
   * refuses. The write is repeated until the store responds, or until the claim has expired and the worker is closing.
   * Resolves to whether the outcome is known to be recorded.
   */
  async finish(outcome: Outcome): Promise<boolean> {
    const { records, runtime, batcher, closing, report } = this.#context
    this.#stopRenewing()
    let isInDoubt = false
    let refusal: unknown
    for (let index = 0, isRetry = false; index <= outcome.length; isRetry = true) {
      const write = {
        if: [this.guard],
        then: [...writesOf(outcome[index], refusal), { delete: records.claimPrefix + this.job.id }],
      }
      try {
        // A batch may have waited for another job, whose key a transaction has locked.
        const { succeeded } = await (isRetry ? records.kv.txn(write) : batcher.write(this.job.id, write))
        // The job was cancelled or has another worker, or an earlier request succeeded without its response arriving.
        if (!succeeded && this.#remainingMs <= 0 && !isInDoubt) this.#loseUnlessAborted()
        return succeeded && index < outcome.length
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
}
