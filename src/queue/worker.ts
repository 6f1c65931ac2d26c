/**
 * QueueWorker claims the jobs that its finder suggests, and runs them up to its concurrency.
 *
 * Invariants:
 * 1. A handler runs only in a slot. Waiting for the store holds a slot for at most `maxStallMs`, so a group that is
 *    unavailable cannot use up the slots.
 * 2. An attempt counts against `maxAttempts` if its handler fails or times out, and against `maxCrashes` if it ends
 *    without an outcome. A suspect waits for its turn (suspects.ts) without a slot or a claim, so it delays no other
 *    job.
 * 3. A worker without jobs writes nothing.
 * 4. The limits of the whole queue are conditions on taking a slot (limits/throttle.ts).
 */

import { inBackground, notify, warnOfFailure } from '../base/background.js'
import { fromKept, toBytes } from '../base/bytes.js'
import { detached } from '../base/detached.js'
import { ClosedError, InvalidArgumentError, LeaseLostError, NoSpaceError } from '../base/errors.js'
import { waitShape } from '../base/options/option-kinds.js'
import { checkOptions } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import { isTransient } from '../base/retry.js'
import { keepProcessAlive, systemRuntime } from '../base/runtime.js'
import { linkSignals, sharedController, whenAborted } from '../base/signals.js'
import { ownWatch } from '../base/store-work.js'
import { pause, waitAtMost } from '../base/waiting.js'
import type { WaitOptions, WatchPut } from '../kv/kv.js'
import { Attempt, type Handler } from './attempt.js'
import { logAttempt, openAttemptLog } from './attempt-log.js'
import { Claim, type ClaimContext, claimJob, releaseTimeoutMs, retryDelayMs } from './claim.js'
import { JobFinder, pollIntervalMs, whenReady } from './finder.js'
import type { GroupContext } from './groups/group-change.js'
import { GroupStarts, type TooEarly } from './groups/group-starts.js'
import type { GroupWriter } from './groups/group-writer.js'
import { publicIdOf } from './ids.js'
import { Throttle } from './limits/throttle.js'
import type { Settings } from './options.js'
import { OutcomeWriter } from './outcome-writer.js'
import { decodeUnclaimed, noOutcome, type Outcome, Outcomes } from './outcomes.js'
import type { JobKey, JobRecord } from './records.js'
import { Rivals } from './rivals.js'
import { ScheduleRunner, type SchedulerOptions } from './schedules/scheduler.js'
import type { Candidate } from './search.js'
import { suspectCrashes, suspectsOf } from './suspects.js'
import { WriteBatcher } from './write-batcher.js'

export interface WorkerContext extends GroupContext {
  readonly settings: Settings
  readonly groups: GroupWriter
  readonly addScheduled: SchedulerOptions['add']
  readonly run: Handler
  readonly onError: (error: unknown) => void
}

const maxStallMs = 1000

/** A job that the worker is claiming, running or finishing. */
interface Task {
  /** The job's stored id. */
  readonly id: string
  done?: Promise<void>
  claim?: Claim
  hasSlot?: boolean
  attempt?: Attempt
  /** Set if the job is a suspect whose turn has come. */
  endTurn?: () => void
}

/** A worker, as returned by `queue.work()`. It runs until it is closed or its store is closed. */
export class QueueWorker implements AsyncDisposable {
  readonly #context: WorkerContext & ClaimContext
  readonly #concurrency: number
  readonly #closing = sharedController()
  readonly #finder: JobFinder
  readonly #throttle: Throttle
  readonly #scheduler: ScheduleRunner
  /** Resolves when the worker has stopped, has ended its jobs, and has returned its permits. */
  readonly #ended = Promise.withResolvers<void>()
  /** By the key of the job. */
  readonly #tasks = new Map<string, Task>()
  /** The tasks that have given up their slot, and need one again. Each function ends the wait. */
  readonly #resumable = new Map<Task, () => void>()
  #usedSlots = 0

  /** @internal */
  constructor(context: WorkerContext, concurrency: number, signal?: AbortSignal) {
    const { records, runtime, settings, configuration, groups, addScheduled: add } = context
    const closing = this.#closing.signal
    const [rivals, batcher] = [new Rivals(runtime), new WriteBatcher(records.kv, runtime)]
    this.#context = {
      ...context,
      closing,
      rivals,
      batcher,
      outcomes: new Outcomes(records, runtime, settings),
      groupStarts: new GroupStarts(context, groups, batcher),
      outcomeWriter: new OutcomeWriter(records, runtime, groups, batcher),
      report: (error) => notify(() => detached(() => context.onError(error))),
    }
    this.#concurrency = concurrency
    const onError = (error: unknown) => this.#handleError(error)
    const parts = { records, runtime, concurrency, onChange: this.#dispatch, onError }
    this.#throttle = new Throttle({ ...parts, configuration, leaseMs: settings.leaseMs, onLost: this.#losePermits })
    const mayTake = () => this.#throttle.tryTake(false)
    this.#finder = new JobFinder({ ...parts, rivals, signal: closing, held: this.#tasks, mayTake })
    this.#scheduler = new ScheduleRunner({ records, runtime, signal: closing, add, onError })
    const work = records.kv.context.work
    const closeLog = openAttemptLog(records.kv, records.name)
    work.workers.add(this)
    const end = async () => {
      await this.runningJobs()
      closeLog()
      await this.#throttle.close()
      work.workers.delete(this)
      this.#ended.resolve()
    }
    whenAborted(closing, () => inBackground(end()))
    if (signal?.aborted || !work.allowsWorkers) this.#stop()
    inBackground(this.#watchControls())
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
    const finished = this.#ended.promise.then(() => true)
    const waiting = linkSignals([signal])
    const deadline = pause(runtime, timeoutMs, waiting.signal).catch(() => {})
    const isCutShort = (await Promise.race([finished, deadline])) === undefined
    // This cancels the timer and releases the link.
    waiting.abort()
    if (isCutShort) {
      for (const task of this.#tasks.values()) this.#abandon(task, closing.reason)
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

  /** @internal */
  describeWork(): string[] {
    const queue = `queue ${JSON.stringify(this.#context.records.name)}`
    const jobs = [...this.#tasks.values()].map(({ id }) => `job ${JSON.stringify(publicIdOf(id))} of ${queue}`)
    return jobs.length === 0 && this.#closing.signal.aborted ? [`a worker of ${queue}`] : jobs
  }

  #stop(): void {
    this.#closing.abort(new ClosedError('The queue worker is closed'))
    for (const endWait of this.#resumable.values()) endWait()
    this.#resumable.clear()
  }

  /** Returns a task's job to the queue, without waiting for its handler. */
  #abandon(task: Task, reason: unknown): void {
    task.claim?.abort(reason)
    task.attempt?.abandon()
    this.#freeSlot(task)
  }

  readonly #losePermits = (): void => {
    const { records, settings, report } = this.#context
    const tasks = [...this.#tasks.values()].filter(({ hasSlot }) => hasSlot)
    if (tasks.length === 0) return
    const error = new LeaseLostError(
      `A worker of queue "${records.name}" has returned its jobs, because it could not renew its share of the queue's \`concurrency\` within \`leaseMs\` (${settings.leaseMs} ms): the event loop was blocked, or the store was unreachable`,
    )
    for (const task of tasks) this.#abandon(task, error)
    report(error)
  }

  /** Passes an error to `onError`, unless it is expected or transient. Returns how long to wait before trying again. */
  #handleError(error: unknown): number {
    if (error instanceof ClosedError) this.#stop()
    if (error instanceof ClosedError || isTransient(error, { idempotent: true })) return retryDelayMs
    this.#context.report(error)
    return pollIntervalMs
  }

  /**
   * Follows cancellations, settings, permits and schedules, whose keys begin alike. It also keeps the process alive.
   */
  async #watchControls(): Promise<void> {
    const { records, runtime, closing: signal } = this.#context
    const refresh = () => {
      if (signal.aborted) return
      this.#throttle.refresh()
      this.#scheduler.refresh()
    }
    while (!signal.aborted) {
      try {
        const watch = ownWatch(records.kv.watch({ prefix: `${records.prefix}c`, signal }))
        whenReady(runtime, watch, refresh)
        for await (const event of watch) {
          if (event.type === 'bookmark') continue
          const key = Buffer.from(event.key).toString()
          if (event.type === 'put' && key.startsWith(records.cancelledPrefix)) this.#onCancelled(event)
          this.#throttle.onEvent(key)
          this.#scheduler.onEvent(key, event)
        }
      } catch (error) {
        // A search reports any other error, and the next renewal of a claim notices a missed cancellation.
        if (error instanceof ClosedError) this.#stop()
      }
      // A watch may end because its store has closed. The search notices that and stops the worker.
      this.#finder.sweep()
      refresh()
      await pause(runtime, pollIntervalMs, signal).catch(() => {})
    }
  }

  #onCancelled(event: WatchPut): void {
    const { records } = this.#context
    const { key, value: revision } = records.json.decode(event)
    for (const { claim } of this.#tasks.values())
      if (claim && claim.guard.revision === revision && key === records.cancelledPrefix + claim.job.id) claim.cancel()
  }

  /** Starts as many jobs as possible. */
  readonly #dispatch = (): void => {
    for (const [task, endWait] of this.#resumable) {
      if (this.#usedSlots >= this.#concurrency) return
      if (!this.#throttle.tryTake(task.claim !== undefined)) continue
      this.#resumable.delete(task)
      this.#takeSlot(task)
      endWait()
    }
    while (this.#usedSlots < this.#concurrency && !this.#closing.signal.aborted) {
      const candidate = this.#finder.next()
      if (candidate === undefined) return
      const task: Task = { id: candidate.id }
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
    this.#throttle.release(task.attempt !== undefined)
    this.#dispatch()
  }

  /** Afterwards the task holds a slot, unless the worker is closing. */
  async #regainSlot(task: Task): Promise<void> {
    if (this.#closing.signal.aborted) return
    await new Promise<void>((resolve) => {
      this.#resumable.set(task, resolve)
      this.#dispatch()
    })
  }

  async #process(task: Task, candidate: Candidate): Promise<void> {
    let isAvailableAgain = false
    try {
      const claim = await this.#claim(task, candidate)
      // Searches have skipped a suspect for as long as it waited.
      isAvailableAgain = task.endTurn !== undefined
      if (claim instanceof Claim) isAvailableAgain = !(await this.#run(task, claim)) || claim.isAborted
      else if (claim === null) this.#context.rivals.onClaimLost()
      else this.#finder.snooze(candidate, claim.waitMs)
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

  /** Runs a claimed job, and resolves to whether its outcome is known to be recorded. */
  async #run(task: Task, claim: Claim): Promise<boolean> {
    const context = this.#context
    const { job, record } = claim
    task.claim = claim
    if (!task.hasSlot) await this.#regainSlot(task)
    if (task.hasSlot && !claim.isAborted) task.attempt = new Attempt(context, claim, context.run)
    const { attempt } = task
    const outcome = await (attempt?.outcome ?? context.outcomes.released(job, record))
    const finished = claim.finish(outcome, attempt?.isRunning === true)
    this.#freeSlot(task)
    // A suspect keeps its turn until its outcome is durable, or the next suspect's crash would count against it.
    if (task.endTurn !== undefined) await waitAtMost(context.runtime, maxStallMs, finished).then(task.endTurn)
    const isRecorded = await finished
    if (attempt !== undefined)
      this.#log(job, record, claim.isCompleted ? { kind: 'completed' } : isRecorded ? outcome : noOutcome)
    if (!claim.mayHoldGroup) return isRecorded
    if (attempt?.isRunning) inBackground(attempt.ended.then(() => claim.releaseGroup()))
    else await claim.releaseGroup()
    return isRecorded
  }

  #log({ id }: JobKey, { attempts: attempt }: JobRecord, ending: Omit<Outcome, 'alternatives'>): void {
    const { records, runtime } = this.#context
    const { kind: outcome, error, retryInMs } = ending
    logAttempt(records.kv, runtime, { queue: records.name, id: publicIdOf(id), attempt, outcome, error, retryInMs })
  }

  /** Avoids a partition for a while. The claims on its other jobs would be refused too, and each refusal is a write. */
  #awaitSpace({ partition }: Candidate): void {
    const { runtime, closing } = this.#context
    inBackground(pause(runtime, pollIntervalMs, closing).then(this.#finder.block(partition), () => {}))
  }

  /** Resolves to null if another worker was faster, or if the job must not start again and is dead-lettered now. */
  async #claim(task: Task, candidate: Candidate): Promise<Claim | TooEarly | null> {
    const context = this.#context
    const { records, runtime, settings, outcomes, outcomeWriter, closing: signal } = context
    const { key, value, version, revision } = candidate
    const entry =
      value === undefined
        ? await this.#awaitStore(task, candidate, records.kv.get(key, { signal }))
        : { key: toBytes(key), value: fromKept(value), version, revision }
    if (entry?.revision !== revision) return null
    const record = decodeUnclaimed(records, entry)
    const outcome = outcomes.exhausted(candidate, record)
    if (outcome !== null) {
      const settling = outcomeWriter.settle(candidate, record, outcome.alternatives)
      if (await this.#awaitStore(task, candidate, settling)) this.#log(candidate, record, outcome)
      return null
    }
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
}

publicMethods(QueueWorker.prototype, { subject: 'internal' })
