/**
 * StoreWork lists the application's work that runs on one store: the functions of locks, and queue workers.
 * A shutdown finds them here. It also limits the pending calls, and gives those layers the store's log and name.
 *
 * Invariants:
 * 1. An entry stays until its outcome is stored, that is, until its lock is released or its jobs are settled.
 * 2. A call counts against its limit before it allocates its state, and until it has ended.
 * 3. The steps of a call do not count as further calls in its own limit, because a burst would then fail as a whole.
 */
import { getHeapStatistics } from 'node:v8'
import { OverloadedError } from './errors.js'
import { hostName } from './host-name.js'
import type { ReportNotice } from './notice-fields.js'
import { type Runtime, systemRuntime } from './runtime.js'
import { sharedController } from './signals.js'
import { Waiters } from './waiting.js'

/** A call of `lock.run` that has got its lock. */
export interface LockFunction {
  /** The name of the lock. */
  readonly name: string
  /** The key of the lock's queue entry. */
  readonly key: string
  /** How long the entry lasts without a renewal. */
  readonly expiryMs: number
  /** False while the lock is being released. */
  isRunning: boolean
}

export interface StoppableWorker {
  /** Resolves when the jobs that are running now have finished. */
  runningJobs(): Promise<unknown>
  /** Names the running jobs for an operator, or else the worker itself if it is still closing. */
  describeWork(): string[]
  close(options: { readonly signal: AbortSignal }): Promise<void>
}

/** A call takes 7 to 12 KB, so a limit that is full takes about a third of the heap. */
const heapBytesPerCall = 32 * 1024
export const maxCalls = Math.min(Math.floor(getHeapStatistics().heap_size_limit / heapBytesPerCall), 100_000)
export const maxHeldBytes = 128 * 1024 * 1024

/**
 * Limits the memory of calls that consist of several requests. The limit on pending operations does not see such a call,
 * or its copies of values, while the call waits for its turn or for an earlier request.
 */
export class CallLimit {
  readonly #subject: string
  #calls = 0
  #bytes = 0

  constructor(subject: string) {
    this.#subject = subject
  }

  /** Throws OverloadedError, and then counts nothing. */
  add(calls: number, bytes: number): void {
    if (this.#calls + calls > maxCalls) throw this.#refusal(`${maxCalls} calls`)
    if (this.#bytes + bytes > maxHeldBytes) throw this.#refusal(`${maxHeldBytes} bytes`)
    this.#calls += calls
    this.#bytes += bytes
  }

  remove(calls: number, bytes: number): void {
    this.#calls -= calls
    this.#bytes -= bytes
  }

  /**
   * Counts `work` while it runs. It throws the refusal synchronously: a caller that awaited a rejection would keep its
   * copies until the whole burst has been started.
   */
  during<Result>(calls: number, bytes: number, work: () => Promise<Result>): Promise<Result> {
    this.add(calls, bytes)
    return this.#removeAfter(calls, bytes, work)
  }

  async #removeAfter<Result>(calls: number, bytes: number, work: () => Promise<Result>): Promise<Result> {
    try {
      return await work()
    } finally {
      this.remove(calls, bytes)
    }
  }

  #refusal(limit: string): OverloadedError {
    return new OverloadedError(
      `Too many pending ${this.#subject} (the limit is ${limit}): wait for some to finish, then retry`,
    )
  }
}

/** The code of the process warnings that report failed queue jobs on a store without a logger. */
export const jobWarningCode = 'QUORATE_QUEUE_JOB'

/** Reports a failed queue job on a store without a logger. */
export function warnOfJob(line: string): void {
  process.emitWarning(line, { code: jobWarningCode })
}

const hostAndPid = `${hostName}, pid ${process.pid}`

/** Names this process for an operator. A simulation must replay by its seed, so there the name is only `storeName`. */
export function processNameOf(storeName: string, runtime: Runtime): string {
  return runtime === systemRuntime ? `${storeName} on ${hostAndPid}` : storeName
}

export class StoreWork {
  readonly limits = {
    /** Transactions, lock acquisitions, and changes of queue jobs. */
    transactions: new CallLimit('transactions, lock acquisitions and changes of jobs'),
    /** Updates, indexed writes, new queue jobs and other writes that wait before their request or transaction. */
    writes: new CallLimit('writes'),
    /** Waits for the results of queue jobs. They must not displace the calls of the workers that they wait for. */
    results: new CallLimit('waits for results'),
  }
  readonly functions = new Set<LockFunction>()
  readonly workers = new Set<StoppableWorker>()
  /** Woken when a function has ended, and when its lock is released. */
  readonly changes = new Waiters()
  /** Aborts when no more locks are granted. */
  readonly granting = sharedController()
  /** Aborts when loops over changes should end. */
  readonly watching = sharedController()
  isShuttingDown = false
  /** False once a shutdown has closed the workers. */
  allowsWorkers = true
  /** The running calls of `transaction`, which may have no request in flight. */
  transactions = 0
  /** Lets an operator find this process. */
  processName = hostAndPid
  /** Logs a line about queue jobs, whose text must be printable. It never throws. */
  report: ReportNotice = (_level, text) => warnOfJob(`quorate: ${text}`)
}

/** Marks a watch that serves a queue, a lock or a mirror. A shutdown leaves it open for the work that is still running. */
export function ownWatch<Watch extends object>(watch: Watch): Watch {
  return Object.assign(watch, { isOwn: true })
}
