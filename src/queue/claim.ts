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
import { ClosedError, ConditionFailedError, LeaseLostError } from '../base/errors.js'
import { HeldTime, selfCheckingSignal } from '../base/held-time.js'
import { isTransient, retry } from '../base/retry.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import { sharedController } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import type { BatchOperation, Fence, KeyValue } from '../kv/kv.js'
import { describeJob, jobError } from './errors.js'
import { countedAttempts, excuse, type Outcome, type Outcomes, type Settings } from './outcomes.js'
import { type JobKey, type JobRecord, publicIdOf, type QueueRecords } from './records.js'
import type { Candidate } from './search.js'

export interface ClaimContext {
  readonly records: QueueRecords
  readonly runtime: Runtime
  readonly settings: Settings
  readonly outcomes: Outcomes
  /** Aborts when the worker closes. */
  readonly closing: AbortSignal
  /** Returns a string that no other claim has. */
  readonly newNonce: () => string
  /** Reports an error to the application. */
  readonly report: (error: unknown) => void
}

export const retryDelayMs = 200
const heldFraction = 0.9
const renewalsPerLease = 3
const crashMessage = 'Its worker died or was blocked for longer than `leaseMs`'

/** Resolves to null if another worker was faster, or if the job has used up its attempts and is dead-lettered now. */
export async function claimJob(context: ClaimContext, job: Candidate): Promise<Claim | null> {
  const { records, runtime, settings, outcomes, closing: signal } = context
  const entry = await records.read<JobRecord>(job.key, { signal })
  if (entry?.revision !== job.revision) return null
  const claimKey = records.claimPrefix + job.id
  const isUnclaimed = [
    { key: job.key, revision: job.revision },
    { key: claimKey, absent: true },
  ]
  let previous = entry.value
  const cleanup: BatchOperation[] = []
  if (job.isInterrupted) {
    const aloneKey = records.alonePrefix + job.id
    const wasAlone = (await records.read(aloneKey, { signal }))?.value === job.revision
    previous = wasAlone ? { ...previous, error: crashMessage, errorDetails: undefined } : excuse(previous)
    cleanup.push({ delete: aloneKey })
  }
  if (countedAttempts(previous) >= settings.maxAttempts) {
    const then = [...outcomes.deadLettered(job, { error: crashMessage, ...previous }), ...cleanup]
    await records.kv.txn({ if: isUnclaimed, then }, { signal })
    return null
  }

  const record = { ...previous, attempts: previous.attempts + 1 }
  const nonce = Buffer.from(context.newNonce())
  const then = [records.put(job.key, record), { put: claimKey, value: nonce, ttlMs: settings.leaseMs }, ...cleanup]
  const since = new HeldTime(runtime)
  // Closing stops the retries but not a request in flight, or its job would stay claimed and then be a suspect.
  const { succeeded, revision, results } = await retry(
    { runtime, idempotent: true, delayMs: retryDelayMs, signal },
    () => records.kv.txn({ if: isUnclaimed, then, else: [{ get: claimKey }] }),
  )
  if (succeeded) return new Claim(context, job, record, revision, since)
  const found = results[0] as KeyValue | undefined
  // An earlier request may have succeeded without its response arriving.
  const isOwn = found !== undefined && Buffer.compare(found.value, nonce) === 0
  return isOwn ? new Claim(context, job, record, found.revision, since) : null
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
  #hasMarker = false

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
    const since = new HeldTime(runtime)
    const options = { fence: this.guard, ttlMs: settings.leaseMs, timeoutMs: Math.max(1, this.#remainingMs) }
    try {
      await records.kv.put(records.claimPrefix + this.job.id, '', options)
    } catch (error) {
      if (!this.#isRenewing || this.isAborted) return
      // The claim is still valid, so no other worker can have changed the job.
      if (error instanceof ConditionFailedError) return this.cancel()
      return error instanceof ClosedError ? this.abort(error) : this.#renewLater(retryDelayMs)
    }
    this.#since = since
    this.#renewLater(settings.leaseMs / renewalsPerLease - since.elapsedMs)
  }

  /** Records whether the attempt has its process to itself. Only then does a crash count against the job. */
  async markAlone(isAlone: boolean, timeoutMs: number): Promise<void> {
    const { records, settings } = this.#context
    const key = records.alonePrefix + this.job.id
    this.#hasMarker = true
    // The TTL removes a marker that a worker of 0.1.0 leaves behind.
    const operation = isAlone ? records.put(key, this.guard.revision, settings.keepFailedMs) : { delete: key }
    // If the store is unavailable the job runs anyway, and a crash may be judged by the previous state of the marker.
    await records.kv.batch([operation], { fence: this.guard, timeoutMs }).catch(() => {})
  }

  /**
   * Writes the outcome and deletes the claim. An empty outcome leaves the job interrupted. The write is repeated until
   * the store responds, or until the claim has expired and the worker is closing.
   */
  async finish(outcome: Outcome): Promise<void> {
    const { records, runtime, closing, report } = this.#context
    this.#stopRenewing()
    const cleanup: BatchOperation[] = [{ delete: records.claimPrefix + this.job.id }]
    const marker = this.#hasMarker ? [{ delete: records.alonePrefix + this.job.id }] : []
    const alternatives = [...outcome.map((operations) => [...operations, ...cleanup, ...marker]), cleanup]
    let isInDoubt = false
    while (alternatives.length > 0) {
      try {
        await records.kv.batch(alternatives[0]!, { fence: this.guard })
        return
      } catch (error) {
        if (error instanceof ClosedError) return
        const isExpired = this.#remainingMs <= 0
        // The job was cancelled or has another worker, or an earlier request succeeded without its response arriving.
        if (error instanceof ConditionFailedError)
          return isExpired && !isInDoubt ? this.#loseUnlessAborted() : undefined
        if (isTransient(error, { idempotent: true })) {
          if (isExpired && closing.aborted) return this.#loseUnlessAborted()
          isInDoubt ||= !isTransient(error, { idempotent: false })
          await pause(runtime, retryDelayMs)
        } else {
          alternatives.shift()
          report(error)
        }
      }
    }
  }

  #loseUnlessAborted(): void {
    if (this.#abort === undefined) this.#lose()
  }
}
