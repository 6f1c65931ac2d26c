/**
 * QueueWorker claims the jobs of a queue, runs them up to its concurrency, and records the outcome of each.
 *
 * Invariants:
 * 1. The worker holds a job only while its lease is valid. When the lease is lost, the job's signal aborts and the
 *    store rejects the job's fenced writes.
 * 2. The worker polls for jobs when the queue changes, when the next delayed job becomes due, and periodically.
 * 3. Every claim that the worker has written is either processed or deleted with the lease. Otherwise no worker would
 *    ever run that job.
 */
import { inBackground, notify, warnOfFailure } from '../base/background.js'
import { ClosedError, ConditionFailedError, InvalidArgumentError, LeaseLostError } from '../base/errors.js'
import { selfCheckingSignal } from '../base/held-time.js'
import { checkOptions, noOptions, optionTable } from '../base/options/options.js'
import { scopeMark } from '../base/options/refusals.js'
import { pause } from '../base/pacer.js'
import { isTransient, type RetryOptions, retry } from '../base/retry.js'
import { keepProcessAlive, type Runtime } from '../base/runtime.js'
import { type LinkedSignal, linkSignals, sharedController, whenAborted } from '../base/signals.js'
import type { BatchOperation, KeyValue, Lease, TxnRequest, WaitOptions } from '../engine/kv/kv.js'
import type { Store } from '../engine/kv/store.js'
import { type JobRecord, parseReadyKey, type QueueViews } from './records.js'
import type { Job, JobScope } from './types.js'

export interface WorkerContext<Data> {
  readonly kv: Store
  readonly runtime: Runtime
  readonly views: QueueViews<Data>
  readonly leaseMs: number
  readonly maxAttempts: number
  readonly run: (job: Job<Data>, scope: JobScope) => Promise<unknown> | unknown
  /** Returns the write that replaces a job after a failed attempt. */
  readonly afterFailure: (id: string, record: JobRecord<Data>, error: unknown) => BatchOperation
  readonly onError: (error: unknown) => void
}

/** Periodic polls catch changes that no event reports: a clock was adjusted, or the watch started too late. */
const pollIntervalMs = 5000
const retryDelayMs = 200
const revokeTimeoutMs = 2000
/** The maximum number of jobs that one search collects. */
const maxCandidates = 200

/** A job that was due and unclaimed when the worker searched. */
interface Candidate {
  readonly id: string
  readonly key: string
  readonly revision: number
}

/** The lease to which the worker's claims are attached. */
interface WorkerLease {
  readonly lease: Lease
  /** Aborts when the lease is lost or revoked, or when the worker abandons its jobs. Aborting releases the link. */
  readonly lost: LinkedSignal
}

function trackLease(lease: Lease): WorkerLease {
  const lost = linkSignals([lease.signal])
  selfCheckingSignal(lost, () => lease.signal.aborted)
  return { lease, lost }
}

/** A worker, as returned by `queue.work()`. It runs until it is closed or its store is closed. */
export class QueueWorker implements AsyncDisposable {
  readonly #context: WorkerContext<unknown>
  readonly #concurrency: number
  readonly #closing = sharedController()
  readonly #running = new Map<string, Promise<void>>()
  readonly #loops: Promise<unknown>
  #lease: WorkerLease | null = null
  #candidates: Candidate[] = []
  /** Whether something has happened since the last sleep that may have made a job available. */
  #isWakePending = false
  #interruptSleep = () => {}

  /** @internal */
  constructor(context: WorkerContext<unknown>, concurrency: number, signal?: AbortSignal) {
    this.#context = context
    this.#concurrency = concurrency
    if (signal?.aborted) this.#stop()
    this.#loops = Promise.all([this.#pollLoop(), this.#watchLoop()])
    if (signal === undefined || signal.aborted) return
    const stop = linkSignals([signal, this.#closing.signal])
    whenAborted(stop.signal, () => {
      if (!this.#closing.signal.aborted) inBackground(this.close())
    })
  }

  /**
   * Stops taking jobs, and resolves when the running jobs have finished. If `timeoutMs` (default: no limit) expires or
   * `signal` aborts first, the signals of those jobs abort, other workers may take them, and the call resolves without
   * waiting for them. Closing is idempotent.
   *
   * @example
   * await worker.close({ timeoutMs: 20_000 })
   */
  async close(options: WaitOptions = noOptions): Promise<void> {
    const { timeoutMs = Number.POSITIVE_INFINITY, signal } = checkOptions(optionTable.wait, options)
    if (!(timeoutMs >= 0))
      throw new InvalidArgumentError(`Expected \`timeoutMs\` to be a number of at least 0, got ${timeoutMs}`)
    const cancelKeepAlive = keepProcessAlive()
    this.#stop()
    const finished = this.#loops.then(() => Promise.all(this.#running.values()))
    const waiting = linkSignals([signal])
    const deadline = pause(this.#context.runtime, timeoutMs, waiting.signal).catch(() => {})
    const isInterrupted = (await Promise.race([finished, deadline])) === undefined
    // This cancels the timer and releases the link.
    waiting.abort()
    if (isInterrupted) this.#lease?.lost.abort(this.#closing.signal.reason)
    // If the store is unreachable, the lease expires on its own.
    await this.#lease?.lease.revoke({ timeoutMs: revokeTimeoutMs }).catch(() => {})
    cancelKeepAlive()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  #stop(): void {
    this.#closing.abort(new ClosedError('The queue worker is closed'))
    this.#wake()
  }

  /** Passes an error to `onError`, unless it is expected or transient. Returns how long to wait before trying again. */
  #handleError(error: unknown): number {
    if (error instanceof ClosedError) this.#stop()
    if (error instanceof ClosedError || error instanceof LeaseLostError || isTransient(error, { idempotent: true }))
      return retryDelayMs
    notify(() => this.#context.onError(error))
    return pollIntervalMs
  }

  /** Every write of a worker is conditional or fenced, so it is safe to repeat when its outcome is unknown. */
  #retryUntil(signal: AbortSignal): RetryOptions {
    return { runtime: this.#context.runtime, idempotent: true, delayMs: retryDelayMs, signal }
  }

  #wake(): void {
    this.#isWakePending = true
    this.#interruptSleep()
  }

  async #sleep(delayMs: number): Promise<void> {
    if (!this.#isWakePending)
      await new Promise<void>((resolve) => {
        const cancel = this.#context.runtime.schedule(delayMs, resolve)
        this.#interruptSleep = () => {
          cancel()
          resolve()
        }
      })
    this.#isWakePending = false
  }

  /** Wakes the worker whenever the queue changes: a job was added, or another worker released one. */
  async #watchLoop(): Promise<void> {
    const { kv, runtime, views } = this.#context
    const { signal } = this.#closing
    while (!signal.aborted) {
      try {
        const watch = kv.watch({ prefix: views.prefix, signal })
        await watch.ready
        this.#wake()
        for await (const _ of watch) if (this.#running.size < this.#concurrency) this.#wake()
        // A watch ends when its store closes. The next poll notices that and stops the worker.
        this.#wake()
      } catch (error) {
        // The next poll runs into any other error too, and reports it.
        if (error instanceof ClosedError) this.#stop()
      }
      await pause(runtime, retryDelayMs, signal).catch(() => {})
    }
  }

  async #pollLoop(): Promise<void> {
    const { signal } = this.#closing
    while (!signal.aborted) {
      let waitMs = pollIntervalMs
      if (this.#running.size < this.#concurrency)
        try {
          waitMs = Math.min(waitMs, await this.#poll())
        } catch (error) {
          waitMs = this.#handleError(error)
        }
      if (!signal.aborted) await this.#sleep(waitMs)
    }
  }

  /** Starts as many jobs as possible. Resolves to how long the worker may sleep unless the queue changes. */
  async #poll(): Promise<number> {
    let errorDelayMs: number | undefined
    for (;;) {
      const freeSlots = this.#concurrency - this.#running.size
      if (freeSlots <= 0 || this.#closing.signal.aborted) return pollIntervalMs
      if (this.#candidates.length === 0) {
        // A job that cannot be claimed does not block the other candidates, and is not tried again immediately.
        if (errorDelayMs !== undefined) return errorDelayMs
        const waitMs = await this.#findCandidates()
        if (this.#candidates.length === 0) return waitMs
      }
      const starts = this.#candidates.splice(0, freeSlots).map((candidate) => this.#tryStart(candidate))
      for (const outcome of await Promise.allSettled(starts))
        if (outcome.status === 'rejected') errorDelayMs = this.#handleError(outcome.reason)
    }
  }

  /** Collects jobs that are due and unclaimed. Resolves to the time until the next job is due, or the next poll. */
  async #findCandidates(): Promise<number> {
    const { kv, runtime, views } = this.#context
    const { ready, claims } = views
    const { signal } = this.#closing
    const claimed = new Set<string>()
    for await (const id of claims.keys({ signal })) claimed.add(id)
    const found: Candidate[] = []
    let waitMs = pollIntervalMs
    for await (const { key: bytes, revision } of kv.scan({ prefix: ready.prefix, keysOnly: true, signal })) {
      const key = Buffer.from(bytes).toString().slice(ready.prefix.length)
      const { dueMs, id } = parseReadyKey(key)
      const remainingMs = dueMs - runtime.wallClockMs()
      if (remainingMs > 0) {
        waitMs = Math.min(remainingMs, pollIntervalMs)
        break
      }
      if (!claimed.has(id) && !this.#running.has(id) && found.push({ id, key, revision }) === maxCandidates) break
    }
    // When other workers are active, start at a random candidate so that they do not all compete for the same job.
    const first = claimed.size > this.#running.size ? runtime.randomBytes(1)[0]! % (found.length + 1) : 0
    this.#candidates = [...found.slice(first), ...found.slice(0, first)]
    return waitMs
  }

  /** Claims a job and starts it, if the job still exists and is unclaimed. */
  async #tryStart({ id, key, revision }: Candidate): Promise<void> {
    const { kv, runtime, views, leaseMs, maxAttempts, afterFailure } = this.#context
    const { ready, claims } = views
    const entry = await ready.get(key, { signal: this.#closing.signal })
    // Claiming a job rewrites its record, so a different revision means that another worker was faster.
    if (entry?.revision !== revision) return
    const { value } = entry
    if (this.#lease === null || this.#lease.lost.signal.aborted) this.#lease = trackLease(kv.lease({ ttlMs: leaseMs }))
    const { lease, lost } = this.#lease
    const record = { ...value, attempts: value.attempts + 1 }
    const [jobKey, claimKey] = [ready.keyOf(key), claims.keyOf(id)]
    const isUnclaimed = [
      { key: jobKey, revision },
      { key: claimKey, absent: true },
    ]
    if (value.attempts >= maxAttempts) {
      const deadLetter = afterFailure(id, value, new Error(value.error ?? 'The workers that ran this job died'))
      await kv.txn({ if: isUnclaimed, then: [{ delete: jobKey }, deadLetter] }, { signal: this.#closing.signal })
      return
    }
    const nonce = runtime.randomBytes(12)
    const then = [
      { put: jobKey, value: ready.encode(record) },
      { put: claimKey, value: nonce, lease },
    ]
    const claimRevision = await this.#claim({ if: isUnclaimed, then, else: [{ get: claimKey }] }, nonce)
    if (claimRevision === undefined || lost.signal.aborted) return
    const scope = { guard: { key: claimKey, revision: claimRevision }, signal: lost.signal, [scopeMark]: true }
    const done = this.#run({ id, data: value.data, attempt: record.attempts }, scope)
      .then(
        () => this.#recordOutcome([{ delete: jobKey }], scope),
        (error: unknown) => this.#recordOutcome([{ delete: jobKey }, afterFailure(id, record, error)], scope),
      )
      .catch(warnOfFailure)
      .finally(() => {
        this.#running.delete(id)
        this.#wake()
      })
    this.#running.set(id, done)
  }

  /**
   * Repeats the transaction until it is known whether the claim with this nonce was written (invariant 3). Resolves to
   * the claim's revision if it was.
   */
  async #claim(request: TxnRequest, nonce: Uint8Array): Promise<number | undefined> {
    // Closing stops the retries but not a request in flight: a claim counts as an attempt, so its job must still run.
    const send = () => this.#context.kv.txn(request)
    const { succeeded, revision, results } = await retry(this.#retryUntil(this.#closing.signal), send)
    if (succeeded) return revision
    const claim = results[0] as KeyValue | undefined
    return claim !== undefined && Buffer.compare(claim.value, nonce) === 0 ? claim.revision : undefined
  }

  /** Calls the handler, and turns a synchronous exception into a rejection. */
  async #run(job: Job<unknown>, scope: JobScope): Promise<void> {
    await this.#context.run(job, scope)
  }

  /**
   * Writes the outcome of an attempt and deletes the claim. It keeps trying for as long as this worker holds the job.
   */
  async #recordOutcome(outcome: readonly BatchOperation[], { guard, signal }: JobScope): Promise<void> {
    const { kv, runtime } = this.#context
    let operations = outcome
    while (!signal.aborted) {
      try {
        await retry(this.#retryUntil(signal), () => kv.batch([...operations, { delete: guard.key }], { fence: guard }))
        return
      } catch (error) {
        // The fence fails if an earlier try succeeded but its response was lost, or if another worker has the job.
        if (error instanceof ConditionFailedError || error instanceof ClosedError || error === signal.reason) return
        // The store will never accept this outcome. Delete only the claim, which frees the job as if its worker had
        // died.
        operations = []
        this.#handleError(error)
        await pause(runtime, retryDelayMs)
      }
    }
  }
}
