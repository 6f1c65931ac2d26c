/**
 * Queue is the public interface of a queue: it validates the calls, adds, cancels and retries jobs, and starts workers.
 * The key layout is in `records.ts`.
 *
 * Invariants:
 * 1. A job stays in the queue until it is completed, dead-lettered or cancelled. Each of these is one atomic write.
 * 2. A call for one job needs only the group of that job.
 * 3. The queue and its workers take all time and randomness from the queue's `Runtime`.
 */
import { InvalidArgumentError, LeaseLostError, messageOf, UnavailableError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { callback, fullStore, string } from '../base/options/option-kinds.js'
import {
  checkArgument,
  checkOptions,
  noOptions,
  optionTable,
  takeOptions,
  withDefaults,
} from '../base/options/options.js'
import { rememberOptions } from '../base/options/refusals.js'
import { oneLine } from '../base/printable.js'
import { type Runtime, runtimeOf } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import { yieldInLoops } from '../base/yielding.js'
import type { BatchOperation, PutOperation, WaitOptions } from '../kv/kv.js'
import type { Store } from '../kv/store.js'
import type { Transaction } from '../kv/transaction.js'
import { Capacity } from './capacity.js'
import { describeJob } from './errors.js'
import { awaitResult, countJobs, getJob, listJobs, locate } from './inspection.js'
import { Outcomes, type Settings } from './outcomes.js'
import { Placement } from './placement.js'
import {
  checkJobId,
  type JobRecord,
  maxJobBytes,
  maxPriority,
  newJobId,
  publicIdOf,
  QueueRecords,
  storedIdOf,
  type Tracking,
} from './records.js'
import type {
  AddOptions,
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

const dayMs = 86_400_000
const defaults: Settings = {
  maxAttempts: 10,
  retryAfterMs: 1000,
  maxRetryAfterMs: 3_600_000,
  maxJobs: 100_000,
  keepFailedMs: 30 * dayMs,
  leaseMs: 10_000,
  jobTimeoutMs: Number.POSITIVE_INFINITY,
}
/** The longest TTL that the store accepts. */
const maxTtlMs = 3650 * dayMs
/** The worker learns of a cancellation through a watch, so the key need not last. */
const cancelledTtlMs = 1000
const states: readonly string[] = ['waiting', 'delayed', 'running', 'failed', 'completed']

interface NewJob {
  readonly id: string
  readonly operations: readonly PutOperation[]
  /** If one of these keys exists, the job is a duplicate. */
  readonly duplicateKeys: readonly string[]
}

/**
 * A durable work queue. All processes that open a queue with the same name on the same store share its jobs. `Data` and
 * `Result` must be serializable as JSON.
 *
 * @example
 * const mails = new Queue<{ to: string }>(node.kv, 'mails')
 * await mails.add({ to: 'ada@example.org' }, { delayMs: 60_000 })
 * const worker = mails.work(({ data }) => console.log(`Sending a mail to ${data.to}`))
 */
export class Queue<Data = unknown, Result = unknown> {
  /** The name of the queue. */
  readonly name: string
  readonly #kv: Store
  readonly #runtime: Runtime
  readonly #settings: Settings
  readonly #keepResultMs: number | undefined
  readonly #records: QueueRecords
  readonly #capacity: Capacity
  readonly #placement: Placement

  /**
   * Opens the queue with this name. Nothing is sent to the store until the queue is used.
   *
   * @throws InvalidArgumentError if `name` is empty or contains a slash or a brace, or if an option is invalid.
   */
  constructor(kv: Store, name: string, options: QueueOptions = {}) {
    checkArgument('kv', kv, fullStore)
    checkArgument('name', name, string)
    if (!/^[^/{}]+$/.test(name))
      throw new InvalidArgumentError(
        `Expected the queue name to be a non-empty string without slashes or braces, got ${describe(name)}`,
      )
    const { runtime = runtimeOf(kv), keepResultMs, ...settings } = takeOptions(optionTable.queue, options)
    for (const [option, value] of Object.entries(settings)) if (value !== undefined) checkRange(option, value, 1)
    checkRange('keepResultMs', keepResultMs ?? 0, 0, maxTtlMs)
    this.name = name
    this.#kv = kv
    this.#runtime = runtime
    const given = withDefaults(defaults, settings)
    const [keepFailedMs, leaseMs] = [Math.min(given.keepFailedMs, maxTtlMs), Math.min(given.leaseMs, maxTtlMs)]
    this.#settings = { ...given, keepFailedMs, leaseMs }
    this.#keepResultMs = keepResultMs
    this.#records = new QueueRecords(kv, name)
    this.#capacity = new Capacity(this.#records, runtime, Math.ceil(this.#settings.maxJobs))
    this.#placement = new Placement(this.#records, runtime)
    rememberOptions(this, { ...given, keepResultMs })
  }

  /**
   * Adds a job, and resolves to its id once the job is durable. If a job with the same `id` exists, the call changes
   * nothing and resolves to that id.
   *
   * With `transaction`, it resolves once the job is among the transaction's writes, and the id is valid only if that
   * run of the function commits. If the job is rejected, the transaction fails, even if the function catches the error.
   *
   * @throws OverloadedError if the queue is full.
   * @throws InvalidArgumentError if the job is larger than 1,000,000 bytes as JSON.
   * @example
   * const id = await mails.add({ to: 'ada@example.org' })
   * await mails.add({ to: 'bob@example.org' }, { id: 'welcome-bob', priority: -1, jobTimeoutMs: 30_000 })
   * await kv.transaction(async (tx) => {
   *   tx.put('orders/7', 'paid')
   *   await mails.add({ to: 'ada@example.org' }, { transaction: tx })
   * })
   */
  async add(data: Data, rawOptions: AddOptions = noOptions): Promise<string> {
    const options = checkOptions(optionTable.addJob, rawOptions, this)
    const { transaction, signal, timeoutMs } = options
    if (transaction !== undefined)
      return transaction.view(this.#records.json).include(this.#addWithin(transaction, data, options))
    const { id, operations, duplicateKeys } = await this.#prepareJob(data, options)
    const isNew = duplicateKeys.map((key) => ({ key, absent: true }))
    await this.#placement.observe(storedIdOf(id), this.#kv.txn({ if: isNew, then: operations }, { signal, timeoutMs }))
    return id
  }

  /** The jobs are counted outside the transaction, which would otherwise conflict with every change of the queue. */
  async #addWithin(transaction: Transaction, data: Data, options: AddOptions): Promise<string> {
    if (options.signal !== undefined || options.timeoutMs !== undefined)
      throw new InvalidArgumentError(
        'With `transaction`, `signal` and `timeoutMs` cannot stop the commit: pass them to `kv.transaction()` instead',
      )
    const { id, operations, duplicateKeys } = await this.#prepareJob(data, options)
    if (duplicateKeys.length > 0) {
      // Two concurrent calls in one transaction would both find the id free.
      const added = addedIds.get(transaction) ?? new Set()
      if (added.has(duplicateKeys[0]!)) return id
      addedIds.set(transaction, added.add(duplicateKeys[0]!))
      if (await transaction.view(this.#records.json).hasAny(duplicateKeys)) return id
    }
    for (const { put, value } of operations) transaction.put(put, value)
    return id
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
  async operations(data: Data, options: Omit<AddOptions, 'transaction' | 'id'> = noOptions): Promise<BatchOperation[]> {
    return [...(await this.#prepareJob(data, checkOptions(optionTable.jobOperations, options, this))).operations]
  }

  async #prepareJob(data: Data, options: AddOptions): Promise<NewJob> {
    const { delayMs = 0, near, signal, timeoutMs } = options
    checkRange('delayMs', delayMs, 0)
    // `operations` does not pass these two to the store, which would check them.
    checkRange('timeoutMs', Math.min(timeoutMs ?? 0, 1e14), 0)
    if (signal?.aborted) throw signal.reason
    if (options.id !== undefined) checkJobId(options.id, near)
    const records = this.#records
    const tracking = this.#trackingOf(options)
    const dueMs = this.#runtime.wallClockMs() + delayMs
    const newId = () => newJobId(this.#runtime, near, tracking === undefined ? dueMs : undefined)
    const id = options.id ?? (near === undefined ? this.#placement.choose(newId) : newId())
    const storedId = storedIdOf(id)
    const operations = records.enqueue(storedId, dueMs, { data, attempts: 0, tracking })
    const bytes = operations[0]!.value.length
    if (bytes > maxJobBytes)
      throw new InvalidArgumentError(
        `The job is ${bytes} bytes as JSON, but the limit is ${maxJobBytes}: store large data elsewhere and put a reference in the job`,
      )
    await this.#capacity.reserve()
    const duplicateKeys =
      options.id === undefined ? [] : [records.statusPrefix + storedId, records.failedPrefix + storedId]
    return { id, operations, duplicateKeys }
  }

  /** Returns undefined for a plain job. */
  #trackingOf(options: AddOptions): Tracking | undefined {
    const {
      id,
      priority = 0,
      jobTimeoutMs,
      keepResultMs = this.#keepResultMs ?? (id === undefined ? 0 : dayMs),
    } = options
    if (!Number.isInteger(priority) || Math.abs(priority) > maxPriority)
      throw new InvalidArgumentError(
        `Expected \`priority\` to be an integer from -${maxPriority} to ${maxPriority}, got ${priority}`,
      )
    checkRange('jobTimeoutMs', jobTimeoutMs ?? 1, 1)
    checkRange('keepResultMs', keepResultMs, 0, maxTtlMs)
    const isPlain = id === undefined && priority === 0 && jobTimeoutMs === undefined && keepResultMs === 0
    return isPlain ? undefined : { priority, jobTimeoutMs, keepResultMs }
  }

  /**
   * Removes a job that is waiting, delayed or running, and resolves to whether there was one. The job does not start
   * again. If it is running, its signal aborts and its `guard` no longer holds. `timeoutMs` applies to each request.
   *
   * @example
   * const id = await mails.add({ to: 'ada@example.org' }, { delayMs: 86_400_000 })
   * await mails.cancel(id)
   */
  async cancel(id: string, rawOptions: WaitOptions = noOptions): Promise<boolean> {
    const options = this.#checkCall(id, rawOptions)
    const records = this.#records
    for (;;) {
      const location = await locate(records, storedIdOf(id), options)
      if (location === undefined || !('job' in location)) return false
      const { job, version, revision } = location
      const then = records.dequeue(job)
      // A worker of 0.1.0 is fenced by its claim, so that it cannot put the job back.
      if (version > 1)
        then.push(
          { delete: records.claimPrefix + job.id },
          { delete: records.alonePrefix + job.id },
          records.put(records.cancelledPrefix + job.id, revision, cancelledTtlMs),
        )
      if ((await this.#kv.txn({ if: [{ key: job.key, revision }], then }, options)).succeeded) return true
    }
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
  async result(id: string, rawOptions: WaitOptions = noOptions): Promise<Result> {
    const { signal, timeoutMs } = this.#checkCall(id, rawOptions)
    checkRange('timeoutMs', Math.min(timeoutMs ?? 0, 1e14), 0)
    const reason = () =>
      new UnavailableError(`${describeJob(this.name, id)} did not end within ${timeoutMs} ms`, 'TIMEOUT')
    const waiting = linkSignals([signal], { runtime: this.#runtime, timeoutMs, reason })
    try {
      return (await awaitResult(this.#records, this.#runtime, storedIdOf(id), waiting.signal)) as Result
    } finally {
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
  async get(id: string, rawOptions: WaitOptions = noOptions): Promise<JobInfo<Data, Result> | undefined> {
    const options = this.#checkCall(id, rawOptions)
    return (await getJob(this.#records, this.#runtime, storedIdOf(id), options)) as JobInfo<Data, Result> | undefined
  }

  #checkCall(id: string, options: WaitOptions): WaitOptions {
    checkArgument('id', id, string)
    const { signal, timeoutMs } = checkOptions(optionTable.inspectQueue, options)
    return { signal, timeoutMs }
  }

  /**
   * Lists jobs. The list is not a point-in-time snapshot, and `timeoutMs` applies to each page.
   *
   * @example
   * for await (const { id, dueMs } of mails.list({ state: 'delayed', limit: 100 })) console.log(id, dueMs)
   */
  async *list(options: ListJobsOptions = noOptions): AsyncGenerator<JobInfo<Data, Result>, void, void> {
    const { state, limit = Number.POSITIVE_INFINITY, signal, timeoutMs } = checkOptions(optionTable.listJobs, options)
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
  async count(rawOptions: WaitOptions = noOptions): Promise<number> {
    const options = checkOptions(optionTable.countJobs, rawOptions)
    const counts = await Promise.all(this.#records.jobPrefixes.map((prefix) => this.#kv.count({ ...options, prefix })))
    return Math.min(counts[0]! + counts[1]!, (options as { limit?: number }).limit ?? Number.POSITIVE_INFINITY)
  }

  /**
   * Resolves to the number of jobs in each state, and the age of the oldest waiting job. It reads the keys of all jobs.
   *
   * @example
   * const { waiting, failed } = await mails.counts()
   */
  async counts(options: WaitOptions = noOptions): Promise<JobCounts> {
    const { signal, timeoutMs } = checkOptions(optionTable.inspectQueue, options)
    return countJobs(this.#records, this.#runtime, { signal, timeoutMs })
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
  work(run: (job: Job<Data>, scope: JobScope) => Promise<Result> | Result, options: WorkOptions = {}): QueueWorker {
    checkArgument('run', run, callback)
    const {
      concurrency = 1,
      onError = warningEmitter(this.name),
      signal,
    } = takeOptions(optionTable.work, options, this)
    if (!(Number.isSafeInteger(concurrency) && concurrency >= 1 && concurrency <= 1000))
      throw new InvalidArgumentError(`Expected \`concurrency\` to be an integer from 1 to 1000, got ${concurrency}`)
    const [records, runtime, settings] = [this.#records, this.#runtime, this.#settings]
    const outcomes = new Outcomes(records, runtime, settings)
    const context = { records, runtime, settings, outcomes, run: run as WorkerContext['run'], onError }
    return new QueueWorker(context, concurrency, signal)
  }

  /**
   * Lists the dead-lettered jobs: those that have used up their attempts.
   *
   * @example
   * for await (const { id, error } of mails.failed()) console.log(id, error)
   */
  async *failed(rawOptions: WaitOptions = noOptions): AsyncGenerator<FailedJob<Data>, void, void> {
    const options = checkOptions(optionTable.viewScan, rawOptions, this)
    for await (const { key, value } of this.#kv.view<JobRecord<Data>>(this.#records.failedPrefix).scan(options)) {
      const { data, attempts: attempt, error = '', failedMs = 0 } = value
      yield { id: publicIdOf(key), data, attempt, error, failedMs }
    }
  }

  /**
   * Moves a dead-lettered job back into the queue and resets its attempts. Resolves to false if there is no such job.
   *
   * @example
   * for await (const { id } of mails.failed()) await mails.retry(id)
   */
  async retry(id: string, rawOptions: RetryJobOptions = noOptions): Promise<boolean> {
    checkArgument('id', id, string)
    const { delayMs = 0, ...options } = checkOptions(optionTable.retryJob, rawOptions, this)
    checkRange('delayMs', delayMs, 0)
    const records = this.#records
    const key = records.failedPrefix + storedIdOf(id)
    const entry = await records.read<JobRecord>(key, options)
    if (entry === undefined) return false
    const { data, tracking } = entry.value
    const puts = records.enqueue(storedIdOf(id), this.#runtime.wallClockMs() + delayMs, { data, attempts: 0, tracking })
    const request = { if: [{ key, revision: entry.revision }], then: [{ delete: key }, ...puts] }
    return (await this.#kv.txn(request, options)).succeeded
  }

  /** Deletes a dead-lettered job. Resolves to false if there is no such job. */
  async forget(id: string, options: WaitOptions = noOptions): Promise<boolean> {
    checkArgument('id', id, string)
    return (await this.#kv.delete(this.#records.failedPrefix + storedIdOf(id), options)).deleted
  }
}

yieldInLoops(Queue.prototype)

/** The status keys of the jobs that each transaction has added with an id. */
const addedIds = new WeakMap<Transaction, Set<string>>()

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

function checkRange(name: string, value: number, min: number, max = 1e14): void {
  if (!(value >= min && value <= max))
    throw new InvalidArgumentError(`Expected \`${name}\` to be a number from ${min} to ${max}, got ${value}`)
}
