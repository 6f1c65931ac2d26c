/**
 * QueueWorker claims the jobs that its finder suggests, and runs them up to its concurrency.
 *
 * Invariants:
 * 1. A handler runs only in a slot. Waiting for the store holds a slot for at most `maxStallMs`, so a group that is
 *    unavailable cannot use up the slots.
 * 2. An attempt counts against the job if its handler fails or times out, or if it is interrupted while it runs alone.
 *    Any other interruption only makes the job a suspect (isolation.ts).
 * 3. A worker without jobs writes nothing.
 */
import { inBackground, notify, warnOfFailure } from '../base/background.js'
import { ClosedError, InvalidArgumentError } from '../base/errors.js'
import { checkOptions, noOptions, optionTable } from '../base/options/options.js'
import { scopeMark } from '../base/options/refusals.js'
import { backoff, isTransient } from '../base/retry.js'
import { keepProcessAlive, systemRuntime } from '../base/runtime.js'
import { linkSignals, sharedController, whenAborted } from '../base/signals.js'
import { overdue, pause, waitAtMost } from '../base/waiting.js'
import { yieldInLoops } from '../base/yielding.js'
import type { WaitOptions } from '../kv/kv.js'
import { type Claim, type ClaimContext, claimJob, retryDelayMs } from './claim.js'
import { failureOf, jobError } from './errors.js'
import { JobFinder, pollIntervalMs } from './finder.js'
import { type Isolation, isolationOf, type Occupant } from './isolation.js'
import type { Outcome } from './outcomes.js'
import { publicIdOf } from './records.js'
import type { Candidate } from './search.js'
import type { Job, JobScope } from './types.js'

export interface WorkerContext extends Omit<ClaimContext, 'closing' | 'newNonce' | 'report'> {
  readonly run: (job: Job<unknown>, scope: JobScope) => unknown
  readonly onError: (error: unknown) => void
}

const maxStallMs = 1000
const releaseTimeoutMs = 2000
/** How long a suspect may keep its process to itself. The time doubles with each attempt that was not counted. */
const firstIsolationMs = 30_000
const maxIsolationMs = 3_600_000

/** A job that the worker is claiming, running or finishing. */
interface Task {
  done?: Promise<void>
  claim?: Claim
  /** Set while the task holds a slot. */
  slot?: Occupant | undefined
  /** Ends the wait for a slot or for the handler. */
  abandon?: () => void
}

/** A worker, as returned by `queue.work()`. It runs until it is closed or its store is closed. */
export class QueueWorker implements AsyncDisposable {
  readonly #context: WorkerContext & ClaimContext
  readonly #concurrency: number
  readonly #closing = sharedController()
  readonly #finder: JobFinder
  readonly #isolation: Isolation
  /** By the key of the job. */
  readonly #tasks = new Map<string, Task>()
  /** The tasks whose claim succeeded after they had given up their slot. Each function takes a new one. */
  readonly #resumable = new Set<() => void>()
  #usedSlots = 0

  /** @internal */
  constructor(context: WorkerContext, concurrency: number, signal?: AbortSignal) {
    const { records, runtime, onError } = context
    const closing = this.#closing.signal
    const workerId = Buffer.from(runtime.randomBytes(12)).toString('base64url')
    let claims = 0
    const newNonce = () => `${workerId} ${++claims}`
    this.#context = { ...context, closing, newNonce, report: (error) => notify(() => onError(error)) }
    this.#concurrency = concurrency
    this.#isolation = isolationOf(runtime)
    this.#finder = new JobFinder({
      records,
      runtime,
      concurrency,
      signal: closing,
      onChange: this.#dispatch,
      isHeld: (key) => this.#tasks.has(key),
      onError: (error) => this.#handleError(error),
    })
    if (signal?.aborted) this.#stop()
    inBackground(this.#watchCancellations())
    this.#dispatch()
    if (signal === undefined || signal.aborted) return
    const stop = linkSignals([signal, closing])
    whenAborted(stop.signal, () => {
      if (!closing.aborted) inBackground(this.close())
    })
  }

  /**
   * Stops taking jobs, and resolves when the running jobs have finished. If `timeoutMs` (default: no limit) expires or
   * `signal` aborts first, the signals of those jobs abort, they return to the queue without using up an attempt, and
   * the call resolves without waiting for them. Closing is idempotent.
   *
   * @example
   * const worker = mails.work(({ data }) => console.log(`Sending a mail to ${data.to}`))
   * await worker.close({ timeoutMs: 20_000 })
   */
  async close(options: WaitOptions = noOptions): Promise<void> {
    const { timeoutMs = Number.POSITIVE_INFINITY, signal } = checkOptions(optionTable.wait, options)
    if (!(timeoutMs >= 0))
      throw new InvalidArgumentError(`Expected \`timeoutMs\` to be a number of at least 0, got ${timeoutMs}`)
    const { runtime, closing } = this.#context
    // A simulated process may be killed before it cancels the real timer.
    const cancelKeepAlive = runtime === systemRuntime ? keepProcessAlive() : () => {}
    this.#stop()
    const finished = Promise.all([...this.#tasks.values()].map(({ done }) => done))
    const waiting = linkSignals([signal])
    const deadline = pause(runtime, timeoutMs, waiting.signal).catch(() => {})
    const isCutShort = (await Promise.race([finished, deadline])) === undefined
    // This cancels the timer and releases the link.
    waiting.abort()
    if (isCutShort) {
      for (const task of this.#tasks.values()) {
        task.claim?.abort(closing.reason)
        task.abandon?.()
        this.#freeSlot(task)
      }
      // If the store is unreachable, the claims expire on their own.
      await waitAtMost(runtime, releaseTimeoutMs, finished)
    }
    cancelKeepAlive()
  }

  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  #stop(): void {
    this.#closing.abort(new ClosedError('The queue worker is closed'))
  }

  /** Passes an error to `onError`, unless it is expected or transient. Returns how long to wait before trying again. */
  #handleError(error: unknown): number {
    if (error instanceof ClosedError) this.#stop()
    if (error instanceof ClosedError || isTransient(error, { idempotent: true })) return retryDelayMs
    this.#context.report(error)
    return pollIntervalMs
  }

  /** Aborts the jobs that are cancelled while they run. The watch also keeps the process alive. */
  async #watchCancellations(): Promise<void> {
    const { records, runtime, closing: signal } = this.#context
    while (!signal.aborted) {
      try {
        for await (const event of records.kv.watch({ prefix: records.cancelledPrefix, signal })) {
          if (event.type !== 'put') continue
          const { key, value: revision } = records.json.decode(event)
          for (const { claim } of this.#tasks.values())
            if (claim && claim.guard.revision === revision && key === records.cancelledPrefix + claim.job.id)
              claim.cancel()
        }
      } catch (error) {
        // A search reports any other error, and the next renewal of a claim notices a missed cancellation.
        if (error instanceof ClosedError) this.#stop()
      }
      // A watch may end because its store has closed. The search notices that and stops the worker.
      this.#finder.sweep()
      await pause(runtime, pollIntervalMs, signal).catch(() => {})
    }
  }

  /** Starts as many jobs as possible. */
  readonly #dispatch = (): void => {
    while (this.#usedSlots < this.#concurrency && this.#isolation.admits(this.#dispatch)) {
      const [resume] = this.#resumable
      if (resume !== undefined) {
        this.#resumable.delete(resume)
        resume()
        continue
      }
      const candidate = this.#closing.signal.aborted ? undefined : this.#finder.next()
      if (candidate === undefined) return
      const task: Task = {}
      this.#tasks.set(candidate.key, task)
      this.#takeSlot(task, candidate)
      task.done = this.#process(task, candidate).catch(warnOfFailure)
    }
  }

  #takeSlot(task: Task, { isInterrupted }: Candidate): void {
    this.#usedSlots++
    task.slot = this.#isolation.enter(isInterrupted)
  }

  #freeSlot(task: Task): void {
    const { slot } = task
    if (slot === undefined) return
    task.slot = undefined
    this.#usedSlots--
    this.#isolation.leave(slot)
    this.#dispatch()
  }

  async #process(task: Task, candidate: Candidate): Promise<void> {
    let isAvailableAgain = false
    try {
      const claim = await this.#claim(task, candidate)
      this.#finder.onClaim(claim !== null)
      if (claim === null) return
      const outcome = await (candidate.isInterrupted ? this.#runSuspect(task, claim) : this.#run(task, claim, false))
      const finished = claim.finish(outcome)
      // A suspect keeps the process until its outcome is durable, or the next job's crash would count against it.
      if (candidate.isInterrupted) await waitAtMost(this.#context.runtime, maxStallMs, finished)
      this.#freeSlot(task)
      await finished
      isAvailableAgain = claim.isAborted
    } catch (error) {
      this.#finder.postpone(candidate.key, this.#handleError(error))
    } finally {
      this.#tasks.delete(candidate.key)
      this.#freeSlot(task)
      if (isAvailableAgain) this.#finder.sweep()
    }
  }

  /** If the result is a claim, the task holds a slot, unless it was abandoned. */
  async #claim(task: Task, candidate: Candidate): Promise<Claim | null> {
    const claiming = claimJob(this.#context, candidate)
    let claim = await waitAtMost(this.#context.runtime, maxStallMs, claiming)
    if (claim === overdue) {
      const unblock = this.#finder.block(candidate.partition)
      this.#freeSlot(task)
      claim = await claiming.finally(unblock)
    }
    if (claim === null) return null
    task.claim = claim
    if (task.slot === undefined && !this.#closing.signal.aborted)
      await new Promise<void>((resolve) => {
        const resume = () => resolve(this.#takeSlot(task, candidate))
        this.#resumable.add(resume)
        task.abandon = () => resolve(void this.#resumable.delete(resume))
        this.#dispatch()
      })
    return claim
  }

  /** Runs a job whose last attempt was interrupted, alone in the process if possible. */
  async #runSuspect(task: Task, claim: Claim): Promise<Outcome> {
    const { runtime } = this.#context
    const { slot } = task
    const limitMs = backoff((claim.record.excused ?? 1) - 1, firstIsolationMs, maxIsolationMs)
    if (slot === undefined || !(await this.#isolation.drain(slot, limitMs))) {
      if (slot !== undefined) this.#isolation.share(slot)
      return this.#run(task, claim, false)
    }
    await claim.markAlone(true, maxStallMs)
    const cancel = runtime.schedule(limitMs, () =>
      inBackground(claim.markAlone(false, maxStallMs).then(() => this.#isolation.share(slot))),
    )
    return this.#run(task, claim, true).finally(cancel)
  }

  /** Calls the handler, and resolves to the outcome when it settles, times out or is abandoned. */
  async #run(task: Task, claim: Claim, isAlone: boolean): Promise<Outcome> {
    const { runtime, settings, outcomes, run } = this.#context
    const { job, record, guard } = claim
    if (task.slot === undefined || claim.isAborted) return outcomes.released(job, record)
    const scope = {
      guard,
      get signal() {
        return claim.signal
      },
      [scopeMark]: true,
    }
    const timeoutMs = record.tracking?.jobTimeoutMs ?? settings.jobTimeoutMs
    let cancelTimeout = () => {}
    const outcome = await new Promise<Outcome>((resolve) => {
      const fail = (error: unknown) => resolve(outcomes.failed(job, record, failureOf(error)))
      task.abandon = () => resolve(outcomes.released(job, record))
      if (Number.isFinite(timeoutMs))
        cancelTimeout = runtime.schedule(timeoutMs, () => {
          const error = jobError('QUEUE_JOB_TIMEOUT', `${claim.description} took longer than ${timeoutMs} ms`)
          claim.abort(error)
          fail(error.message)
        })
      // The record is written again after a failure, so the handler must not be able to change its data.
      const handler = async () =>
        run({ id: publicIdOf(job.id), data: structuredClone(record.data), attempt: record.attempts }, scope)
      handler().then(
        (result) => resolve(outcomes.completed(job, record, result)),
        // After the loss of the claim, the rejection is probably the response to the signal.
        (error: unknown) => (claim.isLost && !isAlone ? resolve([]) : fail(error)),
      )
    })
    cancelTimeout()
    return outcome
  }
}

yieldInLoops(QueueWorker.prototype)
