/**
 * QueueWorker claims the jobs that its finder suggests, and runs them up to its concurrency.
 *
 * Invariants:
 * 1. A handler runs only in a slot. Waiting for the store holds a slot for at most `maxStallMs`, so a group that is
 *    unavailable cannot use up the slots.
 * 2. An attempt counts against `maxAttempts` if its handler fails or times out, and against `maxCrashes` if it ends
 *    without an outcome. A suspect waits for its turn (suspects.ts) without a slot or a claim, so it delays no other job.
 * 3. A worker without jobs writes nothing.
 * 4. Each attempt starts in an empty asynchronous context, so it inherits nothing from a caller or another job.
 */

import { inBackground, notify, warnOfFailure } from '../base/background.js'
import { detached } from '../base/detached.js'
import { ClosedError, InvalidArgumentError, NoSpaceError } from '../base/errors.js'
import { waitShape } from '../base/options/option-kinds.js'
import { checkFinished, checkOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import { isTransient } from '../base/retry.js'
import { keepProcessAlive, systemRuntime } from '../base/runtime.js'
import { linkSignals, sharedController, whenAborted } from '../base/signals.js'
import { ownWatch, workOf } from '../base/store-work.js'
import { tracing } from '../base/tracing.js'
import { pause, waitAtMost } from '../base/waiting.js'
import type { WaitOptions } from '../kv/kv.js'
import { type Claim, type ClaimContext, claimJob, retryDelayMs, settleJob } from './claim.js'
import { failureOf, jobError } from './errors.js'
import { JobFinder, pollIntervalMs } from './finder.js'
import { decodeUnclaimed, type Outcome } from './outcomes.js'
import { publicIdOf } from './records.js'
import { Rivals } from './rivals.js'
import type { Candidate } from './search.js'
import { suspectCrashes, suspectsOf } from './suspects.js'
import type { Job, JobScope } from './types.js'
import { WriteBatcher } from './write-batcher.js'

export interface WorkerContext extends Omit<ClaimContext, 'closing' | 'rivals' | 'batcher' | 'report'> {
  readonly run: (job: Job<unknown>, scope: JobScope) => unknown
  readonly onError: (error: unknown) => void
}

const maxStallMs = 1000
const releaseTimeoutMs = 2000

/** A job that the worker is claiming, running or finishing. */
interface Task {
  done?: Promise<void>
  claim?: Claim
  hasSlot?: boolean
  /** Set if the job is a suspect whose turn has come. */
  endTurn?: () => void
  /** Ends the wait for a slot or for the handler. */
  abandon?: () => void
}

/** A worker, as returned by `queue.work()`. It runs until it is closed or its store is closed. */
export class QueueWorker implements AsyncDisposable {
  readonly #context: WorkerContext & ClaimContext
  readonly #concurrency: number
  readonly #closing = sharedController()
  readonly #finder: JobFinder
  /** By the key of the job. */
  readonly #tasks = new Map<string, Task>()
  /** The tasks that have given up their slot, and need one again. Each function takes it. */
  readonly #resumable = new Set<() => void>()
  #usedSlots = 0

  /** @internal */
  constructor(context: WorkerContext, concurrency: number, signal?: AbortSignal) {
    const { records, runtime, onError } = context
    const closing = this.#closing.signal
    const [rivals, batcher] = [new Rivals(runtime), new WriteBatcher(records.kv, runtime)]
    this.#context = {
      ...context,
      closing,
      rivals,
      batcher,
      report: (error) => notify(() => detached(() => onError(error))),
    }
    this.#concurrency = concurrency
    this.#finder = new JobFinder({
      records,
      runtime,
      rivals,
      concurrency,
      signal: closing,
      onChange: this.#dispatch,
      held: this.#tasks,
      onError: (error) => this.#handleError(error),
    })
    const work = workOf(records.kv)
    work.workers.add(this)
    whenAborted(closing, () => inBackground(this.runningJobs().then(() => work.workers.delete(this))))
    if (signal?.aborted || !work.allowsWorkers) this.#stop()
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
  async close(options?: WaitOptions): Promise<void> {
    const { timeoutMs = Number.POSITIVE_INFINITY, signal } = checkOptions(waitShape, options)
    if (!(timeoutMs >= 0))
      throw new InvalidArgumentError(`Expected \`timeoutMs\` to be a number of at least 0, got ${timeoutMs}`)
    const { runtime, closing } = this.#context
    // A simulated process may be killed before it cancels the real timer.
    const cancelKeepAlive = runtime === systemRuntime ? keepProcessAlive() : () => {}
    this.#stop()
    const finished = this.runningJobs()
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

  /** @internal */
  runningJobs(): Promise<unknown[]> {
    return Promise.all([...this.#tasks.values()].map(({ done }) => done))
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
        for await (const event of ownWatch(records.kv.watch({ prefix: records.cancelledPrefix, signal }))) {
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
    while (this.#usedSlots < this.#concurrency) {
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
      this.#takeSlot(task)
      task.done = this.#process(task, candidate).catch(warnOfFailure)
    }
  }

  #takeSlot(task: Task): void {
    this.#usedSlots++
    task.hasSlot = true
  }

  #freeSlot(task: Task): void {
    if (!task.hasSlot) return
    task.hasSlot = false
    this.#usedSlots--
    this.#dispatch()
  }

  /** Afterwards the task holds a slot, unless the worker is closing. */
  async #regainSlot(task: Task): Promise<void> {
    if (this.#closing.signal.aborted) return
    await new Promise<void>((resolve) => {
      const resume = () => resolve(this.#takeSlot(task))
      this.#resumable.add(resume)
      task.abandon = () => resolve(void this.#resumable.delete(resume))
      this.#dispatch()
    })
  }

  async #process(task: Task, candidate: Candidate): Promise<void> {
    let isAvailableAgain = false
    try {
      const claim = await this.#claim(task, candidate)
      // Searches have skipped a suspect for as long as it waited.
      isAvailableAgain = task.endTurn !== undefined
      if (claim === null) return this.#context.rivals.onClaimLost()
      task.claim = claim
      if (!task.hasSlot) await this.#regainSlot(task)
      const finished = claim.finish(await this.#run(task, claim))
      this.#freeSlot(task)
      // A suspect keeps its turn until its outcome is durable, or the next suspect's crash would count against it.
      if (task.endTurn !== undefined) await waitAtMost(this.#context.runtime, maxStallMs, finished).then(task.endTurn)
      isAvailableAgain = !(await finished) || claim.isAborted
    } catch (error) {
      this.#finder.postpone(candidate.key, this.#handleError(error))
      if (error instanceof NoSpaceError) this.#awaitSpace(candidate)
    } finally {
      this.#tasks.delete(candidate.key)
      task.endTurn?.()
      this.#freeSlot(task)
      if (isAvailableAgain) this.#finder.sweep()
    }
  }

  /** Avoids a partition for a while. The claims on its other jobs would be refused too, and each refusal is a write. */
  #awaitSpace({ partition }: Candidate): void {
    const { runtime, closing } = this.#context
    inBackground(pause(runtime, pollIntervalMs, closing).then(this.#finder.block(partition), () => {}))
  }

  /** Resolves to null if another worker was faster, or if the job must not start again and is dead-lettered now. */
  async #claim(task: Task, candidate: Candidate): Promise<Claim | null> {
    const context = this.#context
    const { records, runtime, settings, outcomes, closing: signal } = context
    const entry =
      candidate.entry ?? (await this.#awaitStore(task, candidate, records.kv.get(candidate.key, { signal })))
    if (entry?.revision !== candidate.revision) return null
    const record = decodeUnclaimed(records, entry)
    const outcome = outcomes.exhausted(candidate, record)
    if (outcome !== null)
      return this.#awaitStore(task, candidate, settleJob(context, candidate, outcome)).then(() => null)
    const { crashes = 0 } = record
    if (crashes >= suspectCrashes) {
      // `#dispatch` is still running, and would recurse for each suspect.
      await Promise.resolve()
      this.#freeSlot(task)
      const isFinal = crashes + 1 >= settings.maxCrashes
      // While new jobs keep crashing the process, it does not live long enough to start a final attempt.
      if (isFinal) await pause(runtime, settings.leaseMs, signal)
      task.endTurn = await suspectsOf(runtime).takeTurn(isFinal, signal)
      await this.#regainSlot(task)
    }
    return this.#awaitStore(task, candidate, claimJob(context, candidate, record))
  }

  /** Waits for a request. Once it is overdue, the task gives up its slot, and the worker avoids the partition. */
  async #awaitStore<Result>(task: Task, { partition }: Candidate, request: Promise<Result>): Promise<Result> {
    let unblock: (() => void) | undefined
    const cancel = this.#context.runtime.schedule(maxStallMs, () => {
      unblock = this.#finder.block(partition)
      this.#freeSlot(task)
    })
    try {
      return await request
    } finally {
      cancel()
      unblock?.()
    }
  }

  /** Calls the handler, and resolves to the outcome when it settles, times out or is abandoned. */
  async #run(task: Task, claim: Claim): Promise<Outcome> {
    const { records, runtime, settings, outcomes, run } = this.#context
    const { job, record, guard } = claim
    if (!task.hasSlot || claim.isAborted) return outcomes.released(job, record)
    const scope = {
      guard,
      get signal() {
        return claim.signal
      },
    }
    const timeoutMs = record.tracking?.jobTimeoutMs ?? settings.jobTimeoutMs
    const [id, attempt] = [publicIdOf(job.id), record.attempts]
    const span = tracing.tracer?.startQueueAttempt({ queue: records.name, id, attempt, headers: record.trace })
    let cancelTimeout = () => {}
    const outcome = await new Promise<Outcome>((resolve) => {
      const fail = (error: unknown) => resolve(outcomes.failed(job, record, failureOf(error)))
      const release = () => resolve(outcomes.released(job, record))
      task.abandon = release
      if (Number.isFinite(timeoutMs))
        cancelTimeout = runtime.schedule(timeoutMs, () => {
          const error = jobError('QUEUE_JOB_TIMEOUT', `${claim.description} took longer than ${timeoutMs} ms`)
          span?.fail(error)
          claim.abort(error)
          fail(error.message)
        })
      // The record is written again after a failure, so the handler must not be able to change its data.
      const handler = async () =>
        checkFinished(await run({ id, data: structuredClone(record.data), attempt }, scope), 'The handler')
      const handled = detached(() => (span === undefined ? handler() : span.run(handler).catch(span.rethrow)))
      handled.then(
        (result) => resolve(outcomes.completed(job, record, result)),
        // After the loss of the claim, the rejection is probably the response to the signal.
        (error: unknown) => (claim.isCutOff ? release() : claim.isLost ? resolve([]) : fail(error)),
      )
    })
    span?.end()
    cancelTimeout()
    return outcome
  }
}

publicMethods(QueueWorker.prototype, { subject: 'internal' })
