/**
 * Queue is the public interface of a queue: it validates the calls, adds, cancels and retries jobs, and starts workers.
 * The key layout is in `records.ts`.
 *
 * Invariants:
 * 1. A job stays in the queue until it is completed, dead-lettered, cancelled or replaced, each by one atomic write.
 * 2. A call for one job needs only the group of that job.
 * 3. The queue and its workers take all time and randomness from the queue's `Runtime`.
 */

import { detached } from '../base/detached.js'
import { InvalidArgumentError, LeaseLostError, messageOf, UnavailableError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { fullStore, string, waitShape, work } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, checkSurplus, takeOptions } from '../base/options/options.js'
import { oneLine } from '../base/printable.js'
import { publicMethods } from '../base/public-calls.js'
import { type Runtime, runtimeOf } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import { workOf } from '../base/store-work.js'
import type { BatchOperation, WaitOptions } from '../kv/kv.js'
import { kvShapes } from '../kv/option-shapes.js'
import type { Store } from '../view/store.js'
import { countJobs } from './counting.js'
import { type Edit, JobEditor, moveOf, removalOf, withOptionalTransaction } from './edits.js'
import { describeJob, storedReason } from './errors.js'
import { awaitResult, getJob, listJobs, locate, type Queued, type Read } from './inspection.js'
import { queueShapes } from './option-shapes.js'
import { checkRange, dueTimeOf, type Settings, settingsOf } from './options.js'
import { Outcomes } from './outcomes.js'
import { Producer } from './producer.js'
import { type JobRecord, publicIdOf, QueueRecords, storedIdOf } from './records.js'
import type {
  AddOptions,
  ChangeJobOptions,
  DueOptions,
  FailedJob,
  Job,
  JobCounts,
  JobInfo,
  JobScope,
  ListJobsOptions,
  QueueOptions,
  RetryJobOptions,
  WorkOptions,
} from './types.js'
import { QueueWorker, type WorkerContext } from './worker.js'

const states: readonly string[] = ['waiting', 'delayed', 'running', 'failed', 'completed']

/**
 * A durable work queue. All processes that open a queue with the same name on the same store share its jobs. `Data` and
 * `Result` must be serializable as JSON.
 *
 * @example
 * const mails = new Queue<{ to: string }>(store.kv, 'mails')
 * await mails.add({ to: 'ada@example.org' }, { delayMs: 60_000 })
 * const worker = mails.work(({ data }) => console.log(`Sending a mail to ${data.to}`))
 */
export class Queue<Data = unknown, Result = unknown> {
  /** The name of the queue. */
  readonly name: string
  readonly #kv: Store
  readonly #runtime: Runtime
  readonly #settings: Settings
  readonly #records: QueueRecords
  readonly #editor: JobEditor
  readonly #producer: Producer

  /**
   * Opens the queue with this name. Nothing is sent to the store until the queue is used.
   *
   * @throws InvalidArgumentError if `name` is empty or contains a slash or a brace, or if an option is invalid.
   */
  constructor(kv: Store, name: string, options: QueueOptions = {}) {
    checkSurplus('new Queue', 3, arguments)
    checkArgument('kv', kv, fullStore)
    checkArgument('name', name, string)
    if (!/^[^/{}]+$/.test(name))
      throw new InvalidArgumentError(
        `Expected the queue name to be a non-empty string without slashes or braces, got ${describe(name)}`,
      )
    const { runtime = runtimeOf(kv), ...given } = takeOptions(queueShapes.queue, options)
    this.name = name
    this.#kv = kv
    this.#runtime = runtime
    this.#settings = settingsOf(given)
    this.#records = new QueueRecords(kv, name)
    this.#editor = new JobEditor(this.#records, runtime)
    this.#producer = new Producer(this.#records, runtime, this.#settings)
  }

  /**
   * Adds a job, and resolves to its id once the job is durable. If a job with the same `id` exists, the call changes
   * nothing and resolves to that id, unless it has `replace`. Use `tryAdd` to learn whether the job was a duplicate.
   *
   * With `transaction`, it resolves once the job is among the transaction's writes, and the id is valid only if that
   * run of the function commits. If the job is rejected, the transaction fails, even if the function catches the error.
   *
   * @throws OverloadedError if the queue is full.
   * @throws InvalidArgumentError if the job is larger than 1,000,000 bytes as JSON, or with the code `INVALID_VALUE` if
   * JSON would lose a part of `data`, such as a Set or NaN.
   * @example
   * const id = await mails.add({ to: 'ada@example.org' })
   * await mails.add({ to: 'bob@example.org' }, { id: 'welcome-bob', priority: -1, jobTimeoutMs: 30_000 })
   * await kv.transaction(async (tx) => {
   *   tx.put('orders/7', 'paid')
   *   await mails.add({ to: 'ada@example.org' }, { transaction: tx })
   * })
   */
  async add(data: Data, rawOptions?: AddOptions): Promise<string> {
    const options = checkOptions(queueShapes.addJob, rawOptions)
    return withOptionalTransaction(this.#records, options, async () => {
      const job = this.#producer.prepare(data, options)
      await this.#producer.write(job, options)
      return job.id
    })
  }

  /**
   * Like `add` with an `id`, but resolves to whether the job was added. False means that it is a duplicate: a job with
   * this id is queued, is dead-lettered, or has its result kept.
   *
   * @throws InvalidArgumentError if `id` is missing. Otherwise it rejects as `add` does.
   * @example
   * const isNew = await mails.tryAdd({ to: 'bob@example.org' }, { id: 'welcome-bob' })
   * if (!isNew) console.log('Bob already has a welcome mail')
   */
  async tryAdd(data: Data, rawOptions: Omit<AddOptions, 'replace'> & { readonly id: string }): Promise<boolean> {
    const options = takeOptions(queueShapes.tryAddJob, rawOptions)
    return withOptionalTransaction(this.#records, options, () =>
      this.#producer.write(this.#producer.prepare(data, options), options),
    )
  }

  /**
   * Returns the operations that add a job, without running them. Include them in your own `batch` or `txn` to write
   * the job and your data atomically. Rejects as `add` does. A job with an `id` needs a condition, so use `add` with
   * a `transaction` for it.
   *
   * @example
   * const key = '{order 7}/state'
   * const addJob = await mails.operations({ to: 'ada@example.org' }, { near: key })
   * await kv.batch([{ put: key, value: 'paid' }, ...addJob])
   */
  async operations(
    data: Data,
    rawOptions?: Omit<AddOptions, 'transaction' | 'id' | 'replace'>,
  ): Promise<BatchOperation[]> {
    const job = this.#producer.prepare(data, checkOptions(queueShapes.jobOperations, rawOptions))
    await job.capacity.reserve()
    return [...job.operations]
  }

  /**
   * Removes a job that is waiting, delayed or running, and resolves to whether there was one. The job does not start
   * again. If it is running, its signal aborts and its `guard` no longer holds. `timeoutMs` applies to each request.
   *
   * @example
   * const id = await mails.add({ to: 'ada@example.org' }, { delayMs: 86_400_000 })
   * await mails.cancel(id)
   * await kv.transaction(async (tx) => {
   *   tx.delete('users/bob')
   *   await mails.cancel('welcome-bob', { transaction: tx })
   * })
   */
  async cancel(id: string, rawOptions?: ChangeJobOptions): Promise<boolean> {
    const options = checkOptions(queueShapes.cancelJob, rawOptions)
    return withOptionalTransaction(this.#records, options, () =>
      this.#editQueued(id, options, async (queued) => removalOf(this.#records, queued.job.id, queued)),
    )
  }

  /**
   * Gives a waiting or delayed job another due time, and resolves to whether there was one. The job keeps its id, data,
   * options and attempts. A running job is left alone. `timeoutMs` applies to each request.
   *
   * @throws InvalidArgumentError unless exactly one of `runAt` and `delayMs` is given.
   * @example
   * const id = await mails.add({ to: 'ada@example.org' }, { delayMs: 86_400_000 })
   * await mails.reschedule(id, { runAt: new Date('2040-01-01T09:00:00Z') })
   */
  async reschedule(id: string, rawOptions: DueOptions & ChangeJobOptions): Promise<boolean> {
    const options = checkOptions(queueShapes.rescheduleJob, rawOptions)
    const records = this.#records
    return withOptionalTransaction(records, options, () => {
      if (options.runAt === undefined && options.delayMs === undefined)
        throw new InvalidArgumentError('Expected `runAt` or `delayMs`: pass `delayMs: 0` to make the job due now')
      const wallClockMs = this.#runtime.wallClockMs()
      const dueMs = dueTimeOf(options, wallClockMs)
      return this.#editQueued(id, options, async (queued, read) => {
        const isRunning = queued.entry.version > 1 && (await read(records.claimPrefix + queued.job.id)) !== undefined
        return isRunning ? null : moveOf(records, queued, dueMs, wallClockMs)
      })
    })
  }

  #editQueued(id: string, options: ChangeJobOptions, edit: (queued: Queued, read: Read) => ReturnType<Edit>) {
    checkArgument('id', id, string)
    const { signal, timeoutMs } = options
    return this.#editor.edit(storedIdOf(id), 'change', options, async (read) => {
      const location = await locate(this.#records, storedIdOf(id), { signal, timeoutMs }, read)
      return location !== undefined && 'job' in location ? edit(location, read) : null
    })
  }

  /**
   * Waits until a job has completed, and resolves to what its handler returned, after a round trip through JSON. The
   * job must have an `id` or `keepResultMs`. By default there is no timeout.
   *
   * @throws QuorateError `QUEUE_JOB_FAILED` if the job is dead-lettered, `QUEUE_JOB_CANCELLED` if it is cancelled
   * during the wait, `QUEUE_JOB_NOT_FOUND` if there is no such job, and `BAD_RESULT` if the result could not be stored.
   *
   * @example
   * const squares = new Queue<number, number>(kv, 'squares')
   * await using worker = squares.work(({ data }) => data * data)
   * const id = await squares.add(7, { keepResultMs: 60_000 })
   * console.log(await squares.result(id, { timeoutMs: 30_000 })) // 49
   */
  async result(id: string, rawOptions?: WaitOptions): Promise<Result> {
    const { signal, timeoutMs } = this.#checkCall(id, rawOptions)
    checkRange('timeoutMs', Math.min(timeoutMs ?? 0, 1e14), 0)
    const reason = () =>
      new UnavailableError(`${describeJob(this.name, id)} did not end within ${timeoutMs} ms`, 'TIMEOUT')
    const limit = workOf(this.#kv).limits.results
    limit.add(1, 0)
    const waiting = linkSignals([signal], { runtime: this.#runtime, timeoutMs, reason })
    try {
      return (await awaitResult(this.#records, this.#runtime, storedIdOf(id), waiting.signal)) as Result
    } finally {
      limit.remove(1, 0)
      waiting.release()
    }
  }

  /**
   * Resolves to the state of a job, or to undefined if it does not exist. A completed job exists only while its result
   * is kept.
   *
   * @example
   * const job = await mails.get('welcome-bob')
   * if (job?.state === 'failed') console.log(job.error)
   */
  async get(id: string, rawOptions?: WaitOptions): Promise<JobInfo<Data, Result> | undefined> {
    const options = this.#checkCall(id, rawOptions)
    return (await getJob(this.#records, this.#runtime, storedIdOf(id), options)) as JobInfo<Data, Result> | undefined
  }

  #checkCall(id: string, options?: WaitOptions): WaitOptions {
    checkArgument('id', id, string)
    const { signal, timeoutMs } = checkOptions(waitShape, options)
    return { signal, timeoutMs }
  }

  /**
   * Lists jobs. The list shows no single point in time, and `timeoutMs` applies to each page.
   *
   * @example
   * for await (const { id, dueMs } of mails.list({ state: 'delayed', limit: 100 })) console.log(id, dueMs)
   */
  async *list(options?: ListJobsOptions): AsyncGenerator<JobInfo<Data, Result>, void, void> {
    const { state, limit = Number.POSITIVE_INFINITY, signal, timeoutMs } = checkOptions(queueShapes.listJobs, options)
    if (state !== undefined && !states.includes(state))
      throw new InvalidArgumentError(`Expected \`state\` to be one of ${states.join(', ')}, got ${describe(state)}`)
    if (!(limit >= 0 && Math.floor(limit) === limit))
      throw new InvalidArgumentError(`Expected \`limit\` to be an integer of at least 0, got ${limit}`)
    let remaining = limit
    if (remaining === 0) return
    for await (const job of listJobs(this.#records, this.#runtime, state, { signal, timeoutMs })) {
      yield job as JobInfo<Data, Result>
      if (--remaining === 0) return
    }
  }

  /** Resolves to the number of jobs that are waiting, delayed or running. Dead-lettered jobs are not counted. */
  async count(rawOptions?: WaitOptions): Promise<number> {
    const options = checkOptions(queueShapes.countJobs, rawOptions)
    const counts = await Promise.all(this.#records.jobPrefixes.map((prefix) => this.#kv.count({ ...options, prefix })))
    return Math.min(counts[0]! + counts[1]!, (options as { limit?: number }).limit ?? Number.POSITIVE_INFINITY)
  }

  /**
   * Resolves to the number of jobs in each state, and the age of the oldest waiting job. The store visits every job.
   *
   * @example
   * const { waiting, failed } = await mails.counts()
   */
  async counts(options?: WaitOptions): Promise<JobCounts> {
    const { signal, timeoutMs } = checkOptions(waitShape, options)
    return countJobs(this.#records, this.#runtime.wallClockMs(), { signal, timeoutMs })
  }

  /**
   * Starts a worker that calls `run` for each job until the worker is closed. Jobs start by priority, and then roughly
   * first in, first out, by the time at which they became due.
   *
   * A job is complete when `run` resolves. When `run` rejects, the job is retried with exponential backoff, and it is
   * dead-lettered after `maxAttempts` failures or an UnrecoverableError. Delivery is at least once: a job runs again if
   * its worker died after finishing the work but before recording that.
   *
   * @example
   * const worker = mails.work(({ data }) => console.log(`Sending a mail to ${data.to}`), { concurrency: 5 })
   * process.once('SIGTERM', () => worker.close({ timeoutMs: 20_000 }))
   */
  work(run: (job: Job<Data>, scope: JobScope) => Promise<Result> | Result, options?: WorkOptions): QueueWorker {
    checkArgument('run', run, work)
    const { concurrency = 1, onError = warningEmitter(this.name), signal } = takeOptions(queueShapes.work, options)
    if (!(Number.isSafeInteger(concurrency) && concurrency >= 1 && concurrency <= 1000))
      throw new InvalidArgumentError(`Expected \`concurrency\` to be an integer from 1 to 1000, got ${concurrency}`)
    const [records, runtime, settings] = [this.#records, this.#runtime, this.#settings]
    const outcomes = new Outcomes(records, runtime, settings)
    const context = { records, runtime, settings, outcomes, run: run as WorkerContext['run'], onError }
    return detached(() => new QueueWorker(context, concurrency, signal))
  }

  /**
   * Lists the dead-lettered jobs: those that have used up their attempts.
   *
   * @example
   * for await (const { id, error } of mails.failed()) console.log(id, error)
   */
  async *failed(rawOptions?: WaitOptions): AsyncGenerator<FailedJob<Data>, void, void> {
    const options = checkOptions(kvShapes.viewScan, rawOptions)
    for await (const { key, value } of this.#kv.view<JobRecord<Data>>(this.#records.failedPrefix).scan(options)) {
      const { data, attempts: attempt, failedMs = 0 } = value
      yield { id: publicIdOf(key), data, attempt, error: storedReason(value), failedMs }
    }
  }

  /**
   * Moves a dead-lettered job back into the queue and resets its attempts. Resolves to false if there is no such job.
   *
   * @example
   * for await (const { id } of mails.failed()) await mails.retry(id)
   */
  async retry(id: string, rawOptions?: RetryJobOptions): Promise<boolean> {
    checkArgument('id', id, string)
    const { delayMs, runAt, ...options } = checkOptions(queueShapes.retryJob, rawOptions)
    const wallClockMs = this.#runtime.wallClockMs()
    const dueMs = dueTimeOf({ delayMs, runAt }, wallClockMs)
    const records = this.#records
    const key = records.failedPrefix + storedIdOf(id)
    const entry = await records.json.get(key, { signal: options.signal, timeoutMs: options.timeoutMs })
    if (entry === undefined) return false
    const { data, tracking, trace } = entry.value as JobRecord
    const puts = records.enqueue(storedIdOf(id), dueMs, { data, attempts: 0, tracking, trace }, wallClockMs)
    const request = { if: [{ key, revision: entry.revision }], then: [{ delete: key }, ...puts] }
    return (await this.#kv.txn(request, options)).succeeded
  }

  /** Deletes a dead-lettered job. Resolves to false if there is no such job. */
  async forget(id: string, options?: WaitOptions): Promise<boolean> {
    checkArgument('id', id, string)
    return (await this.#kv.delete(this.#records.failedPrefix + storedIdOf(id), options)).deleted
  }
}

publicMethods(Queue.prototype, { subject: 'queue' })

/** Returns the default `onError`, which emits a process warning unless the message repeats the previous one. */
function warningEmitter(queue: string): (error: unknown) => void {
  let previous = ''
  return (error) => {
    const message =
      error instanceof LeaseLostError
        ? error.message
        : `A worker of queue "${queue}" cannot process a job: ${messageOf(error)}`
    if (message !== previous) process.emitWarning(oneLine(message), { code: 'QUORATE_QUEUE' })
    previous = message
  }
}
