/**
 * Queue: work that must be done, kept in the store until it is.
 *
 * Keys, all of a job in one shard by the `{tag}` in its id:
 *   queues/NAME/ready/WHEN/ID    the job, from when on it may be done (15 digits of milliseconds since 1970)
 *   queues/NAME/taken/ID         who works on it, with the lease of that worker
 *   queues/NAME/failed/ID        a job that was given up
 *
 * Invariants:
 * 1. A job is there until one worker has done it, or it was given up. A worker that dies loses its lease, and the job
 *    is free again.
 * 2. What ends a job (done, later, failed) is one batch, fenced by the worker's own claim: who has lost it changes
 *    nothing any more.
 * 3. Each start counts as an attempt before the work begins: a job that kills its workers is given up, too.
 */
import { InvalidArgumentError, messageOf, OverloadedError } from '../base/errors.js'
import { callback, store, text } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, noOptions, optionTable, takeOptions } from '../base/options/options.js'
import { systemRuntime } from '../base/runtime.js'
import type { BatchOperation, Fence, WaitOptions } from '../engine/kv/kv.js'
import type { Store } from '../engine/kv/store.js'
import type { View } from '../engine/kv/view.js'
import { QueueWorker, type WorkerParts } from './worker.js'

export interface QueueOptions {
  /** How often a job is tried before it is given up. Default 10. */
  readonly maxAttempts?: number
  /** The pause after a failure; each next one is twice as long. Default 1000. */
  readonly retryAfterMs?: number
  /** No pause is longer. Default an hour. */
  readonly maxRetryAfterMs?: number
  /** Jobs that wait, at most, counted now and then: `add` rejects with OverloadedError beyond. Default 100,000. */
  readonly maxJobs?: number
  /** For how long jobs are kept that were given up. Default 30 days. */
  readonly keepFailedMs?: number
  /** A job whose worker died is free again after this time. Default 10,000. */
  readonly leaseMs?: number
}

export interface AddOptions extends WaitOptions {
  /** The job may be done from then on. Default 0. */
  readonly delayMs?: number
  /**
   * A key with a `{tag}`: the job goes into its shard, so that it can be written together with it. Default: any shard.
   */
  readonly near?: string
}

export interface Job<Data> {
  readonly id: string
  readonly data: Data
  /** 1 when it is tried for the first time. */
  readonly attempt: number
}

export interface JobScope {
  /** Aborts when the job is no longer this worker's: its lease was lost, and another one may have begun. */
  readonly signal: AbortSignal
  /** The `fence` for writes in the job's shard: they are refused once the job is another worker's. */
  readonly guard: Fence
}

export interface FailedJob<Data> extends Job<Data> {
  /** What the last attempt failed with. */
  readonly error: string
  /** Milliseconds since 1970. */
  readonly failedMs: number
}

export interface WorkOptions {
  /** Jobs that are worked on here at a time. Default 1. */
  readonly concurrency?: number
  /**
   * Is told what keeps the worker from a job and will not pass by itself: rights that are missing, a record that is no
   * job. Not what jobs throw. The worker goes on. Default: a warning of the process, once for each message in a row.
   */
  readonly onError?: (error: unknown) => void
}

/** A job as it lies in the store. */
export interface JobRecord<Data> {
  readonly data: Data
  readonly attempts: number
  readonly error?: string
  readonly failedMs?: number
}

const defaults: Required<QueueOptions> = {
  maxAttempts: 10,
  retryAfterMs: 1000,
  maxRetryAfterMs: 3_600_000,
  maxJobs: 100_000,
  keepFailedMs: 30 * 86_400_000,
  leaseMs: 10_000,
}
/** After so long, or so many jobs added here, they are counted anew. */
const countEveryMs = 10_000
const countFullEveryMs = 1000
const countEveryJobs = 1000
/** Leaves room in a value for the error of an attempt. */
const maxJobBytes = 1_000_000

/**
 * A queue of work in the store, by its name, for all who use the store. `Data` is what JSON has.
 *
 * @example
 * const mails = new Queue<{ to: string }>(node.kv, 'mails')
 * await mails.add({ to: 'ada@example.org' }, { delayMs: 60_000 })
 * const worker = mails.work(async ({ data }, { signal }) => send(data.to, { signal }))
 */
export class Queue<Data = unknown> {
  readonly name: string
  readonly #kv: Store
  readonly #options: Required<QueueOptions>
  readonly #ready: View<JobRecord<Data>>
  readonly #taken: View<string>
  readonly #failed: View<JobRecord<Data>>
  #count = 0
  #countedMs = Number.NEGATIVE_INFINITY
  #addedSince = 0

  constructor(kv: Store, name: string, given: QueueOptions = {}) {
    checkArgument('kv', kv, store)
    checkArgument('name', name, text)
    if (!/^[^/{}]+$/.test(name))
      throw new InvalidArgumentError('Expected the name of a queue to be a text without slashes and braces')
    const options = takeOptions(optionTable.queue, given)
    for (const [option, value] of Object.entries(options)) checkPositive(option, value)
    this.name = name
    this.#kv = kv
    this.#options = { ...defaults, ...options }
    this.#ready = kv.view(`queues/${name}/ready/`)
    this.#taken = kv.view(`queues/${name}/taken/`, 'text')
    this.#failed = kv.view(`queues/${name}/failed/`)
  }

  /** Puts a job in. Resolves to its id when it is durable. */
  async add(data: Data, options: AddOptions = noOptions): Promise<string> {
    const { id, operations } = await this.#operationsFor(data, options)
    await this.#kv.batch(operations, { signal: options.signal, timeoutMs: options.timeoutMs })
    return id
  }

  /**
   * What puts a job in, for a batch or transaction of yours: so the job is there exactly when the data is.
   *
   * @example
   * const key = '{order 7}/state'
   * await kv.batch([{ put: key, value: 'paid' }, ...(await mails.operations(mail, { near: key }))])
   */
  async operations(data: Data, options: AddOptions = noOptions): Promise<BatchOperation[]> {
    return (await this.#operationsFor(data, options)).operations
  }

  async #operationsFor(data: Data, given: AddOptions): Promise<{ id: string; operations: BatchOperation[] }> {
    const { delayMs = 0, near, signal, timeoutMs } = checkOptions(optionTable.addJob, given)
    if (!(delayMs >= 0 && delayMs <= 1e14))
      throw new InvalidArgumentError('Expected `delayMs` to be a number from 0 on')
    const random = Buffer.from(systemRuntime.randomBytes(12)).toString('hex')
    const id = near === undefined ? `{${random}}` : `${tagOf(near)}${random}`
    const value = this.#ready.encode({ data, attempts: 0 })
    if (value.length > maxJobBytes)
      throw new InvalidArgumentError(`A job may take ${maxJobBytes} bytes as JSON, this one takes ${value.length}`)
    await this.#checkRoom({ signal, timeoutMs })
    return { id, operations: [{ put: this.#ready.keyOf(whenKey(systemRuntime.wallClockMs() + delayMs, id)), value }] }
  }

  async #checkRoom(options: WaitOptions): Promise<void> {
    const nowMs = systemRuntime.nowMs()
    const isFull = () => this.#count + this.#addedSince >= this.#options.maxJobs
    // Workers may have made room: nobody is refused for a guess, nor for an old count.
    const everyMs = !isFull() ? countEveryMs : this.#addedSince > 0 ? 0 : countFullEveryMs
    if (nowMs - this.#countedMs >= everyMs || this.#addedSince >= countEveryJobs) {
      this.#countedMs = nowMs
      this.#count += this.#addedSince
      this.#addedSince = 0
      this.#count = await this.#ready.count({ ...options, limit: this.#options.maxJobs })
    }
    if (isFull()) throw new OverloadedError(`queue ${this.name} has ${this.#options.maxJobs} jobs, which is its limit`)
    this.#addedSince++
  }

  /** How many jobs wait or are worked on. */
  async count(options: WaitOptions = noOptions): Promise<number> {
    return this.#ready.count(options)
  }

  /**
   * Works on the jobs of the queue, those first that may be done for longest, until the worker is closed. A job is done
   * when the function resolves. When it rejects, the job is tried again after a pause, and given up at last. It may
   * happen that a job is begun again though it was done: when its worker died before it could say so.
   */
  work(run: (job: Job<Data>, scope: JobScope) => Promise<unknown> | unknown, given: WorkOptions = {}): QueueWorker {
    checkArgument('run', run, callback)
    const { concurrency = 1, onError = warnings(this.name) } = takeOptions(optionTable.work, given)
    if (!(Number.isSafeInteger(concurrency) && concurrency >= 1 && concurrency <= 1000))
      throw new InvalidArgumentError('Expected `concurrency` to be a whole number from 1 to 1000')
    const parts: WorkerParts<Data> = {
      kv: this.#kv,
      prefix: `queues/${this.name}/`,
      ready: this.#ready,
      taken: this.#taken,
      leaseMs: this.#options.leaseMs,
      run,
      onError,
      after: (id, record, error) => this.#after(id, record, error),
      maxAttempts: this.#options.maxAttempts,
    }
    return new QueueWorker(parts as WorkerParts<unknown>, concurrency)
  }

  /** What is written when an attempt has failed: the job for later, or among those that were given up. */
  #after(id: string, { data, attempts }: JobRecord<Data>, error: unknown): BatchOperation {
    const { maxAttempts, retryAfterMs, maxRetryAfterMs, keepFailedMs } = this.#options
    const nowMs = systemRuntime.wallClockMs()
    const record = { data, attempts, error: messageOf(error).slice(0, 1000) }
    if (attempts >= maxAttempts) {
      const value = this.#failed.encode({ ...record, failedMs: nowMs })
      return { put: this.#failed.keyOf(id), value, ttlMs: keepFailedMs }
    }
    const pauseMs = Math.min(retryAfterMs * 2 ** (attempts - 1), maxRetryAfterMs)
    return { put: this.#ready.keyOf(whenKey(nowMs + pauseMs, id)), value: this.#ready.encode(record) }
  }

  /** The jobs that were given up. */
  async *failed(options: WaitOptions = noOptions): AsyncGenerator<FailedJob<Data>, void, void> {
    for await (const { key: id, value } of this.#failed.scan(options)) {
      const { data, attempts: attempt, error = '', failedMs = 0 } = value
      yield { id, data, attempt, error, failedMs }
    }
  }

  /** Has a job tried anew that was given up, as if it had just come in. Resolves to whether it was there. */
  async retry(id: string, options: WaitOptions = noOptions): Promise<boolean> {
    const found = await this.#failed.get(id, options)
    if (found === undefined) return false
    const { succeeded } = await this.#kv.txn(
      {
        if: [{ key: this.#failed.keyOf(id), revision: found.revision }],
        then: [
          { delete: this.#failed.keyOf(id) },
          {
            put: this.#ready.keyOf(whenKey(systemRuntime.wallClockMs(), id)),
            value: this.#ready.encode({ data: found.value.data, attempts: 0 }),
          },
        ],
      },
      options,
    )
    return succeeded
  }

  /** Forgets a job that was given up. Resolves to whether it was there. */
  async forget(id: string, options: WaitOptions = noOptions): Promise<boolean> {
    return (await this.#failed.delete(id, options)).deleted
  }
}

function warnings(queue: string): (error: unknown) => void {
  let last = ''
  return (error) => {
    const message = `a worker of queue ${queue} is held up: ${messageOf(error)}`
    if (message !== last) process.emitWarning(message, { code: 'QUORATE_QUEUE' })
    last = message
  }
}

function checkPositive(name: string, value: number): void {
  if (!(value >= 1 && value <= 1e14)) throw new InvalidArgumentError(`Expected \`${name}\` to be a number from 1 on`)
}

/** The `{tag}` of a key, with its braces. */
function tagOf(key: string): string {
  const tag = /^[^{]*(\{[^}]+\})/.exec(key)?.[1]
  if (tag === undefined) throw new InvalidArgumentError('Expected `near` to be a key with a {tag}')
  return tag
}

function whenKey(whenMs: number, id: string): string {
  return `${String(Math.ceil(whenMs)).padStart(15, '0')}/${id}`
}
