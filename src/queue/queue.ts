/**
 * Queue is the public interface of a queue: it validates the calls, and passes them to the parts of the queue.
 * The key layout is in `records.ts`.
 *
 * Invariants:
 * 1. A job stays in the queue until it is completed, dead-lettered, cancelled or replaced, each by one atomic write.
 * 2. A call for one job needs only the Raft group of that job, and any copy of the settings if it has a job group.
 * 3. The queue and its workers take all time and randomness from the queue's `Runtime`.
 */

import { detached } from '../base/detached.js'
import { InvalidArgumentError, LeaseLostError, messageOf, UnavailableError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { fullStore, string, waitShape, work } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, checkSurplus, takeOptions } from '../base/options/options.js'
import { oneLine } from '../base/printable.js'
import { publicMethods } from '../base/public-calls.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import type { BatchOperation, WaitOptions } from '../kv/kv.js'
import { formatTag } from '../protocol/keys/sharding.js'
import type { Store } from '../view/store.js'
import type { Handler } from './attempt.js'
import { countJobs } from './counting.js'
import { withOptionalTransaction } from './edits.js'
import { describeJob, storedReason } from './errors.js'
import type { GroupContext } from './groups/group-change.js'
import { GroupSettings } from './groups/group-settings.js'
import { GroupWriter } from './groups/group-writer.js'
import { checkGroup, groupOf, publicIdOf, storedIdOf } from './ids.js'
import { awaitResult, getJob } from './inspection.js'
import { JobChanges } from './job-changes.js'
import { awaitsTime, untilTimeIsKnown } from './known-time.js'
import { checkConfigure } from './limits/changes.js'
import { StoredConfiguration } from './limits/configuration.js'
import type { ConfigureOptions, QueueConfiguration } from './limits/types.js'
import { JobList } from './listing.js'
import { queueShapes } from './option-shapes.js'
import { checkRange, dueOf, retriesOf, type Settings, settingsOf } from './options.js'
import { type Origin, Producer } from './producer.js'
import { type JobRecord, QueueRecords } from './records.js'
import { StoredSchedules } from './schedules/stored-schedules.js'
import type { ScheduleInfo, ScheduleOptions } from './schedules/types.js'
import type {
  AddOptions,
  ChangeJobOptions,
  ConfigurationOptions,
  DueOptions,
  FailedJob,
  Job,
  JobCounts,
  JobInfo,
  JobPage,
  JobScope,
  ListJobsOptions,
  PageJobsOptions,
  QueueOptions,
  RetryJobOptions,
  WorkOptions,
} from './types.js'
import { QueueWorker, type WorkerContext } from './worker.js'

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
  readonly #origin: Origin
  readonly #context: GroupContext
  readonly #groups: GroupWriter
  readonly #producer: Producer
  readonly #changes: JobChanges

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
    const { runtime: simulated, ...given } = takeOptions(queueShapes.queue, options)
    const runtime = simulated ?? kv.context.runtime
    this.name = name
    this.#kv = kv
    this.#runtime = runtime
    this.#settings = settingsOf(given)
    const records = new QueueRecords(kv, name, simulated)
    this.#records = records
    this.#origin = { retries: retriesOf(given) }
    this.#context = { records, runtime, configuration: new StoredConfiguration(records, runtime) }
    this.#groups = new GroupWriter(this.#context)
    this.#producer = new Producer(records, runtime, this.#settings, this.#groups)
    this.#changes = new JobChanges(records, runtime, this.#groups, this.#settings.leaseMs)
  }

  /**
   * Adds a job, and resolves to its id once the job is durable. If a job with the same `id` exists, the call changes
   * nothing and resolves to that id, unless it has `replace`. Use `tryAdd` to learn whether the job was a duplicate.
   *
   * With `transaction`, it resolves once the job is among the transaction's writes, and the id is valid only if that
   * run of the function commits. If the job is rejected, the transaction fails, even if the function catches the error.
   *
   * @throws OverloadedError if the queue is full, or the job's group is.
   * @throws InvalidArgumentError if the job is larger than 1,000,000 bytes as JSON, or with the code `INVALID_VALUE` if
   * JSON would lose a part of `data`, such as a Set or NaN.
   * @example
   * const id = await mails.add({ to: 'ada@example.org' })
   * await mails.add({ to: 'bob@example.org' }, { id: 'welcome-bob', priority: -1, jobTimeoutMs: 30_000 })
   * await mails.add({ to: 'eve@example.org' }, { group: 'example.org' })
   * await kv.transaction(async (tx) => {
   *   tx.put('orders/7', 'paid')
   *   await mails.add({ to: 'ada@example.org' }, { transaction: tx })
   * })
   */
  async add(data: Data, rawOptions?: AddOptions): Promise<string> {
    const options = checkOptions(queueShapes.addJob, rawOptions)
    const add = async () => (await this.#producer.add(data, options, this.#origin)).id
    return withOptionalTransaction(this.#records, options, add)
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
    const add = async () => (await this.#producer.add(data, options, this.#origin)).isAdded
    return withOptionalTransaction(this.#records, options, add)
  }

  /**
   * Returns the operations that add a job, without running them. Include them in your own `batch` or `txn` to write
   * the job and your data atomically. Rejects as `add` does. A job with an `id` or a `group` needs a condition, so
   * use `add` with a `transaction` for it.
   *
   * Pass one of your keys as `near`, so that the job is in their shard. The job does not inherit the batch's `ttlMs`.
   *
   * @example
   * const key = '{order 7}/state'
   * const addJob = await mails.operations({ to: 'ada@example.org' }, { near: key })
   * await kv.batch([{ put: key, value: 'paid' }, ...addJob])
   */
  async operations(
    data: Data,
    rawOptions?: Omit<AddOptions, 'transaction' | 'id' | 'group' | 'replace'>,
  ): Promise<BatchOperation[]> {
    const options = checkOptions(queueShapes.jobOperations, rawOptions)
    let job = this.#producer.prepare(data, options, this.#origin)
    if (awaitsTime(this.#records, options)) job = await this.#producer.prepareAgain(job, options, this.#origin)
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
    return withOptionalTransaction(this.#records, options, () => this.#changes.cancel(checkedId(id), options))
  }

  /**
   * Gives a waiting or delayed job another due time, and resolves to whether there was one. The job keeps its id, data,
   * options and attempts. A running job is left alone. `timeoutMs` applies to each request.
   *
   * @throws InvalidArgumentError unless exactly one of `runAt` and `delayMs` is given, or if the job waits for earlier
   * jobs of its group.
   * @example
   * const id = await mails.add({ to: 'ada@example.org' }, { delayMs: 86_400_000 })
   * await mails.reschedule(id, { runAt: new Date('2040-01-01T09:00:00Z') })
   */
  async reschedule(id: string, rawOptions: DueOptions & ChangeJobOptions): Promise<boolean> {
    const options = checkOptions(queueShapes.rescheduleJob, rawOptions)
    return withOptionalTransaction(this.#records, options, async () => {
      if (options.runAt === undefined && options.delayMs === undefined)
        throw new InvalidArgumentError('Expected `runAt` or `delayMs`: pass `delayMs: 0` to make the job due now')
      if (awaitsTime(this.#records, options)) await untilTimeIsKnown(this.#records, options)
      return this.#changes.reschedule(checkedId(id), dueOf(options, this.#records.clock), options)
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
    const limit = this.#kv.context.work.limits.results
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
    return (await getJob(this.#records, storedIdOf(id), options)) as JobInfo<Data, Result> | undefined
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
    const { limit = Number.POSITIVE_INFINITY, ...selection } = checkOptions(queueShapes.listJobs, options)
    const list = new JobList(this.#records, selection)
    if (!(limit >= 0 && Math.floor(limit) === limit))
      throw new InvalidArgumentError(`Expected \`limit\` to be an integer of at least 0, got ${limit}`)
    let remaining = limit
    if (remaining === 0) return
    for await (const [, job] of list.jobs()) {
      yield job as JobInfo<Data, Result>
      if (--remaining === 0) return
    }
  }

  /**
   * Resolves to one page of the jobs that `list` would return, and to a cursor for the next. The waiting jobs of a
   * group are in their order. A job that changes its state between two pages may be missing, or appear twice.
   *
   * @throws InvalidArgumentError `BAD_CURSOR` if the cursor is not that of such a page.
   * @example
   * const { jobs, next } = await mails.page({ state: 'running', limit: 50 })
   * for (const { id, startedMs, worker } of jobs) console.log(id, startedMs, worker)
   * if (next !== undefined) console.log(await mails.page({ state: 'running', limit: 50, cursor: next }))
   */
  async page(rawOptions?: PageJobsOptions): Promise<JobPage<Data, Result>> {
    const options = checkOptions(queueShapes.pageJobs, rawOptions)
    return (await new JobList(this.#records, options).page(options)) as JobPage<Data, Result>
  }

  /** Resolves to the number of jobs that are waiting, delayed or running. Dead-lettered jobs are not counted. */
  async count(rawOptions?: WaitOptions): Promise<number> {
    const options = checkOptions(waitShape, rawOptions)
    const { plainPrefix, backlogPrefix, ungrouped, grouped } = this.#records
    const count = (...prefixes: string[]) =>
      Promise.all(prefixes.map((prefix) => this.#kv.count({ ...options, prefix })))
    // Jobs move from the first two prefixes to the others, and must not be missed by both counts.
    const counts = [...(await count(plainPrefix, backlogPrefix)), ...(await count(ungrouped.jobs, grouped.jobs))]
    return counts.reduce((sum, each) => sum + each)
  }

  /**
   * Resolves to the number of jobs in each state, and the ages of the oldest waiting and running jobs. The store visits
   * every job.
   *
   * @example
   * const { waiting, failed } = await mails.counts()
   */
  async counts(options?: WaitOptions): Promise<JobCounts> {
    const { signal, timeoutMs } = checkOptions(waitShape, options)
    return countJobs(this.#records, this.#records.clock.wallClockMs(), { signal, timeoutMs })
  }

  /**
   * Changes the stored settings of the queue, or the overrides of one job group: whether it is paused, and its limits
   * of concurrency and rate. They hold for the workers of all processes together. A job that is claimed after the call
   * has resolved obeys them, and running jobs go on. Every process may make the same call when it starts.
   *
   * @throws InvalidArgumentError if a setting is invalid.
   * @example
   * await mails.configure({ concurrency: 20, perGroup: { rate: { max: 50, perMs: 1000 } } })
   * await mails.configure({ group: 'example.org', paused: true })
   * await mails.configure({ group: 'example.org', paused: false, concurrency: 4 })
   */
  async configure(options: ConfigureOptions): Promise<void> {
    const changes = checkConfigure(options)
    const { group, perGroup, signal, timeoutMs } = changes
    const groups = new GroupSettings(this.#context, this.#groups)
    if (group !== undefined) {
      checkGroup(group)
      return groups.configure(group, changes)
    }
    const { before, after } = await this.#context.configuration.change(changes)
    if (perGroup !== undefined)
      await groups.applyDefaults(before.perGroup ?? {}, after.perGroup ?? {}, { signal, timeoutMs })
  }

  /**
   * Resolves to the settings that `configure` has stored for the queue, or to the overrides of one job group.
   *
   * @example
   * const { paused = false } = await mails.configuration({ group: 'example.org' })
   */
  async configuration(rawOptions?: ConfigurationOptions): Promise<QueueConfiguration> {
    const { group, signal, timeoutMs } = checkOptions(queueShapes.configuration, rawOptions)
    const options = { signal, timeoutMs }
    if (group === undefined) return structuredClone(await this.#context.configuration.current(options))
    checkGroup(group)
    const entry = await this.#records.json.get(this.#records.groupKey('limits', group), options)
    return (entry?.value as QueueConfiguration | undefined) ?? {}
  }

  /**
   * Stores a schedule, or replaces the one with this id. The queue's workers then add a job for each occurrence of its
   * pattern, and never two for the same one. The jobs get the retry options of this object.
   *
   * Every process may make the same call when it starts: the next occurrence changes only if `cron` or `timezone` does.
   * The schedule stays until `unschedule` removes it.
   *
   * @throws InvalidArgumentError if `id` is empty, has more than 200 characters or contains a brace, if the pattern is
   * invalid, is ambiguous or never occurs, if the time zone is unknown, or if `add` would refuse `data` or `group`.
   * @example
   * await mails.schedule('digest', { cron: '0 6 * * MON', timezone: 'Europe/Berlin', data: { to: 'ada@example.org' } })
   */
  async schedule(id: string, options: ScheduleOptions<Data>): Promise<void> {
    return this.#schedules.set(id, options)
  }

  /**
   * Removes a schedule, and resolves to whether there was one. The jobs that it has already added stay in the queue.
   *
   * @example
   * await mails.unschedule('digest')
   */
  async unschedule(id: string, options?: WaitOptions): Promise<boolean> {
    return this.#schedules.remove(id, options)
  }

  /**
   * Resolves to the queue's schedules, sorted by id. `timeoutMs` applies to each request.
   *
   * @throws CorruptionError if a stored schedule is unreadable. The message names it.
   * @example
   * for (const { id, nextMs } of await mails.schedules()) console.log(id, new Date(nextMs))
   */
  async schedules(options?: WaitOptions): Promise<ScheduleInfo<Data>[]> {
    return (await this.#schedules.list(options)) as ScheduleInfo<Data>[]
  }

  get #schedules(): StoredSchedules {
    const checkJob = (data: unknown, group: string | undefined) => {
      if (group === undefined) this.#producer.prepare(data, {}, {})
      else this.#producer.prepareInGroup(data, { group }, {})
    }
    return new StoredSchedules(this.#records, checkJob, this.#origin.retries)
  }

  /** A job without a group goes to the shard of its schedule, so that the transaction needs no other. */
  readonly #addScheduled: WorkerContext['addScheduled'] = ({ data, group, ...origin }, transaction) => {
    const place = group === undefined ? { near: formatTag(origin.occurrence.schedule) } : { group }
    return this.#producer.add(data, { ...place, transaction }, origin)
  }

  /**
   * Starts a worker that calls `run` for each job until the worker is closed. Jobs start by priority, and then roughly
   * first in, first out, by the time at which they became due. The jobs of a group start in their order.
   *
   * A job is complete when `run` resolves. When `run` rejects, the job is retried with exponential backoff, and it is
   * dead-lettered after `maxAttempts` failures or an UnrecoverableError. Delivery is at least once: a job runs again if
   * its worker died after finishing the work but before recording that. Writes to the store take effect exactly once if
   * the handler makes them in `complete`.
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
    const context: WorkerContext = {
      ...this.#context,
      settings: this.#settings,
      groups: this.#groups,
      addScheduled: this.#addScheduled,
      run: run as Handler,
      onError,
    }
    return detached(() => new QueueWorker(context, concurrency, signal))
  }

  /**
   * Lists the dead-lettered jobs: those that have used up their attempts.
   *
   * @example
   * for await (const { id, error } of mails.failed()) console.log(id, error)
   */
  async *failed(rawOptions?: WaitOptions): AsyncGenerator<FailedJob<Data>, void, void> {
    const options = checkOptions(waitShape, rawOptions)
    for (const { failed } of [this.#records.ungrouped, this.#records.grouped])
      for await (const { key, value } of this.#kv.view<JobRecord<Data>>(failed).scan(options)) {
        const { data, attempts: attempt, occurrence, failedMs = 0 } = value
        const group = groupOf(key)
        const origin = { ...(group !== undefined && { group }), ...(occurrence && { occurrence }) }
        yield { id: publicIdOf(key), data, attempt, ...origin, error: storedReason(value), failedMs }
      }
  }

  /**
   * Moves a dead-lettered job back into the queue and resets its attempts. A job of a group goes to the end of its
   * group. With `interrupt`, it also stops a running job, which then runs again. Resolves to false if there is no such
   * job.
   *
   * @example
   * for await (const { id } of mails.failed()) await mails.retry(id)
   * await mails.retry('welcome-bob', { interrupt: true })
   */
  async retry(id: string, rawOptions?: RetryJobOptions): Promise<boolean> {
    const storedId = checkedId(id)
    const options = checkOptions(queueShapes.retryJob, rawOptions)
    if (awaitsTime(this.#records, options)) await untilTimeIsKnown(this.#records, options)
    return this.#changes.retry(storedId, dueOf(options, this.#records.clock), options)
  }

  /** Deletes a dead-lettered job. Resolves to false if there is no such job. */
  async forget(id: string, options?: WaitOptions): Promise<boolean> {
    return (await this.#kv.delete(this.#records.failedKey(checkedId(id)), options)).deleted
  }
}

publicMethods(Queue.prototype, { subject: 'queue' })

/** Returns the stored id for the id that a caller has given. */
function checkedId(id: string): string {
  checkArgument('id', id, string)
  return storedIdOf(id)
}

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
