/**
 * Queue adds jobs to the store, starts workers, and decides what happens to a job after a failed attempt. The key
 * layout is in `records.ts`.
 *
 * Invariants:
 * 1. A job stays in the queue until a worker completes it or it is dead-lettered. A worker that dies loses its lease,
 *    and the job becomes available again.
 * 2. The outcome of an attempt (completed, rescheduled or dead-lettered) is written in one batch that is fenced by the
 *    worker's claim. A worker that has lost its claim can no longer change the job.
 * 3. An attempt is counted before the handler starts, so a job that kills its workers is dead-lettered too.
 * 4. The queue and its workers take all time and randomness from the queue's `Runtime`.
 */
import { InvalidArgumentError, messageOf, OverloadedError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { callback, fullStore, string } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, noOptions, optionTable, takeOptions } from '../base/options/options.js'
import { rememberOptions } from '../base/options/refusals.js'
import { oneLine } from '../base/printable.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import type { BatchOperation, PutOperation, WaitOptions } from '../engine/kv/kv.js'
import { formatTag, tagOfString } from '../engine/kv/sharding.js'
import type { Store } from '../engine/kv/store.js'
import type { Transaction } from '../engine/kv/transaction.js'
import { type JobRecord, type QueueViews, queueViews, readyKey } from './records.js'
import type { AddOptions, FailedJob, Job, JobScope, QueueOptions, RetryJobOptions, WorkOptions } from './types.js'
import { QueueWorker, type WorkerContext } from './worker.js'

type Settings = Required<Omit<QueueOptions, 'runtime'>>

const defaults: Settings = {
  maxAttempts: 10,
  retryAfterMs: 1000,
  maxRetryAfterMs: 3_600_000,
  maxJobs: 100_000,
  keepFailedMs: 30 * 86_400_000,
  leaseMs: 10_000,
}
/** The jobs are counted again after this time (sooner if the queue is full), or after this many were added here. */
const countEveryMs = 10_000
const countFullEveryMs = 1000
const countEveryJobs = 1000
/** This is below the store's limit for a value, which leaves space for the error message of an attempt. */
const maxJobBytes = 1_000_000

/**
 * A durable work queue. All processes that open a queue with the same name on the same store share its jobs. `Data`
 * must be serializable as JSON.
 *
 * @example
 * const mails = new Queue<{ to: string }>(node.kv, 'mails')
 * await mails.add({ to: 'ada@example.org' }, { delayMs: 60_000 })
 * const worker = mails.work(async ({ data }, { signal }) => send(data.to, { signal }))
 */
export class Queue<Data = unknown> {
  readonly name: string
  readonly #kv: Store
  readonly #runtime: Runtime
  readonly #settings: Settings
  readonly #views: QueueViews<Data>
  #lastCount = 0
  #countedAtMs = Number.NEGATIVE_INFINITY
  #addedSinceCount = 0

  /** Throws `InvalidArgumentError` if `name` is empty or contains a slash or a brace, or if an option is invalid. */
  constructor(kv: Store, name: string, options: QueueOptions = {}) {
    checkArgument('kv', kv, fullStore)
    checkArgument('name', name, string)
    if (!/^[^/{}]+$/.test(name))
      throw new InvalidArgumentError(
        `Expected the queue name to be a non-empty string without slashes or braces, got ${describe(name)}`,
      )
    const { runtime = systemRuntime, ...settings } = takeOptions(optionTable.queue, options)
    for (const [option, value] of Object.entries(settings)) checkRange(option, value, 1)
    this.name = name
    this.#kv = kv
    this.#runtime = runtime
    this.#settings = { ...defaults, ...settings }
    this.#views = queueViews(kv, name)
    rememberOptions(this, this.#settings)
  }

  /**
   * Adds a job, and resolves to its id once the job is durable. Rejects with `OverloadedError` if the queue is full,
   * and with `InvalidArgumentError` if the job is larger than 1,000,000 bytes as JSON.
   *
   * With `transaction`, it resolves once the job is among the transaction's writes, and the id is valid only if that
   * run of the function commits. If the job is rejected, the transaction fails, even if the function catches the error.
   *
   * @example
   * const id = await mails.add({ to: 'ada@example.org' })
   * await kv.transaction(async (tx) => {
   *   tx.put('orders/7', 'paid')
   *   await mails.add({ to: 'ada@example.org' }, { transaction: tx })
   * })
   */
  async add(data: Data, rawOptions: AddOptions = noOptions): Promise<string> {
    const options = checkOptions(optionTable.addJob, rawOptions, this)
    if (options.transaction !== undefined) {
      const ready = options.transaction.view(this.#views.ready)
      return ready.include(this.#addWithin(options.transaction, data, options))
    }
    const { id, operation } = await this.#prepareJob(data, options)
    await this.#kv.batch([operation], { signal: options.signal, timeoutMs: options.timeoutMs })
    return id
  }

  /** The jobs are counted outside the transaction, which would otherwise conflict with every change of the queue. */
  async #addWithin(transaction: Transaction, data: Data, options: AddOptions): Promise<string> {
    if (options.signal !== undefined || options.timeoutMs !== undefined)
      throw new InvalidArgumentError(
        'With `transaction`, `signal` and `timeoutMs` cannot stop the commit: pass them to `kv.transaction()` instead',
      )
    const { id, operation } = await this.#prepareJob(data, options)
    transaction.put(operation.put, operation.value)
    return id
  }

  /**
   * Returns the operations that add a job, without running them. Include them in your own `batch` or `txn` to write
   * the job and your data atomically. Rejects as `add` does.
   *
   * @example
   * const key = '{order 7}/state'
   * await kv.batch([{ put: key, value: 'paid' }, ...(await mails.operations(mail, { near: key }))])
   */
  async operations(data: Data, options: Omit<AddOptions, 'transaction'> = noOptions): Promise<BatchOperation[]> {
    return [(await this.#prepareJob(data, checkOptions(optionTable.jobOperations, options, this))).operation]
  }

  async #prepareJob(data: Data, options: AddOptions): Promise<{ id: string; operation: PutOperation }> {
    const { delayMs = 0, near, signal, timeoutMs } = options
    checkRange('delayMs', delayMs, 0)
    // The store checks these two only if the jobs have to be counted.
    checkRange('timeoutMs', Math.min(timeoutMs ?? 0, 1e14), 0)
    if (signal?.aborted) throw signal.reason
    const { ready } = this.#views
    const id = newJobId(this.#runtime, near)
    const value = ready.encode({ data, attempts: 0 })
    if (value.length > maxJobBytes)
      throw new InvalidArgumentError(
        `The job is ${value.length} bytes as JSON, but the limit is ${maxJobBytes}: store large data elsewhere and put a reference in the job`,
      )
    await this.#reserveCapacity({ signal, timeoutMs })
    const key = ready.keyOf(readyKey(this.#runtime.wallClockMs() + delayMs, id))
    // The explicit TTL keeps the job from expiring with the other puts of the caller's batch.
    return { id, operation: { put: key, value, ttlMs: Number.POSITIVE_INFINITY } }
  }

  /** Counts one more job against `maxJobs`, or throws `OverloadedError`. */
  async #reserveCapacity(options: WaitOptions): Promise<void> {
    const { maxJobs } = this.#settings
    const nowMs = this.#runtime.nowMs()
    const isFull = () => this.#lastCount + this.#addedSinceCount >= maxJobs
    // Workers may have completed jobs meanwhile, so a job is never rejected because of an estimate or an old count.
    const maxAgeMs = !isFull() ? countEveryMs : this.#addedSinceCount > 0 ? 0 : countFullEveryMs
    if (nowMs - this.#countedAtMs >= maxAgeMs || this.#addedSinceCount >= countEveryJobs) {
      this.#countedAtMs = nowMs
      this.#lastCount += this.#addedSinceCount
      this.#addedSinceCount = 0
      this.#lastCount = await this.#views.ready.count({ ...options, limit: maxJobs })
    }
    if (isFull())
      throw new OverloadedError(
        `Queue "${this.name}" has reached its limit of ${maxJobs} jobs: try again later, add workers, or raise \`maxJobs\``,
      )
    this.#addedSinceCount++
  }

  /** Resolves to the number of jobs that are waiting, delayed or running. Dead-lettered jobs are not counted. */
  async count(options: WaitOptions = noOptions): Promise<number> {
    return this.#views.ready.count(checkOptions(optionTable.countJobs, options))
  }

  /**
   * Starts a worker that calls `run` for each job until the worker is closed. Jobs start roughly first in, first out,
   * by the time at which they became due.
   *
   * A job is complete when `run` resolves. When `run` rejects, the job is retried with exponential backoff, and it is
   * dead-lettered after `maxAttempts` attempts. Delivery is at least once: a job runs again if its worker died after
   * finishing the work but before recording that.
   *
   * @example
   * const worker = mails.work(({ data }, { signal }) => send(data.to, { signal }), { concurrency: 5 })
   * process.once('SIGTERM', () => worker.close({ timeoutMs: 20_000 }))
   */
  work(run: (job: Job<Data>, scope: JobScope) => Promise<unknown> | unknown, options: WorkOptions = {}): QueueWorker {
    checkArgument('run', run, callback)
    const {
      concurrency = 1,
      onError = warningEmitter(this.name),
      signal,
    } = takeOptions(optionTable.work, options, this)
    if (!(Number.isSafeInteger(concurrency) && concurrency >= 1 && concurrency <= 1000))
      throw new InvalidArgumentError(`Expected \`concurrency\` to be an integer from 1 to 1000, got ${concurrency}`)
    const context: WorkerContext<Data> = {
      kv: this.#kv,
      runtime: this.#runtime,
      views: this.#views,
      leaseMs: this.#settings.leaseMs,
      maxAttempts: this.#settings.maxAttempts,
      run,
      afterFailure: (id, record, error) => this.#afterFailure(id, record, error),
      onError,
    }
    return new QueueWorker(context as WorkerContext<unknown>, concurrency, signal)
  }

  /** Returns the write that follows a failed attempt: it either reschedules the job or dead-letters it. */
  #afterFailure(id: string, { data, attempts }: JobRecord<Data>, error: unknown): BatchOperation {
    const { maxAttempts, retryAfterMs, maxRetryAfterMs, keepFailedMs } = this.#settings
    const { ready, failed } = this.#views
    const nowMs = this.#runtime.wallClockMs()
    const record = { data, attempts, error: messageOf(error).slice(0, 1000) }
    if (attempts >= maxAttempts)
      return { put: failed.keyOf(id), value: failed.encode({ ...record, failedMs: nowMs }), ttlMs: keepFailedMs }
    const backoffMs = Math.min(retryAfterMs * 2 ** (attempts - 1), maxRetryAfterMs)
    return { put: ready.keyOf(readyKey(nowMs + backoffMs, id)), value: ready.encode(record) }
  }

  /**
   * Lists the dead-lettered jobs: those that have used up their attempts.
   *
   * @example
   * for await (const { id, error } of mails.failed()) console.log(id, error)
   */
  async *failed(options: WaitOptions = noOptions): AsyncGenerator<FailedJob<Data>, void, void> {
    for await (const { key: id, value } of this.#views.failed.scan(options)) {
      const { data, attempts: attempt, error = '', failedMs = 0 } = value
      yield { id, data, attempt, error, failedMs }
    }
  }

  /**
   * Moves a dead-lettered job back into the queue and resets its attempts. Resolves to false if there is no such job.
   *
   * @example
   * for await (const { id } of mails.failed()) await mails.retry(id)
   */
  async retry(id: string, rawOptions: RetryJobOptions = noOptions): Promise<boolean> {
    const { delayMs = 0, ...options } = checkOptions(optionTable.retryJob, rawOptions, this)
    checkRange('delayMs', delayMs, 0)
    const { ready, failed } = this.#views
    const entry = await failed.get(id, options)
    if (entry === undefined) return false
    const { succeeded } = await this.#kv.txn(
      {
        if: [{ key: failed.keyOf(id), revision: entry.revision }],
        then: [
          { delete: failed.keyOf(id) },
          {
            put: ready.keyOf(readyKey(this.#runtime.wallClockMs() + delayMs, id)),
            value: ready.encode({ data: entry.value.data, attempts: 0 }),
          },
        ],
      },
      options,
    )
    return succeeded
  }

  /** Deletes a dead-lettered job. Resolves to false if there is no such job. */
  async forget(id: string, options: WaitOptions = noOptions): Promise<boolean> {
    return (await this.#views.failed.delete(id, options)).deleted
  }
}

/** Returns the default `onError`, which emits a process warning unless the message repeats the previous one. */
function warningEmitter(queue: string): (error: unknown) => void {
  let previous = ''
  return (error) => {
    const message = `A worker of queue "${queue}" cannot process a job: ${messageOf(error)}`
    if (message !== previous) process.emitWarning(oneLine(message), { code: 'QUORATE_QUEUE' })
    previous = message
  }
}

function checkRange(name: string, value: number, min: number): void {
  if (!(value >= min && value <= 1e14))
    throw new InvalidArgumentError(`Expected \`${name}\` to be a number from ${min} to 1e14, got ${value}`)
}

/** Generates a job id that has the tag of `near`. Without `near`, the random part of the id is its tag. */
function newJobId(runtime: Runtime, near: string | undefined): string {
  const random = Buffer.from(runtime.randomBytes(12)).toString('hex')
  if (near === undefined) return formatTag(random)
  const tag = tagOfString(near)
  if (tag === undefined)
    throw new InvalidArgumentError(
      `Expected \`near\` to be a key with a {tag}, such as "{order 7}/state", got ${describe(near)}`,
    )
  return formatTag(tag) + random
}
