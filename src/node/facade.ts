/**
 * Facade is what an application calls on every kind of store, and `Quorate` is its public type.
 * It delegates to the components that the assemble files construct, and owns the closing of the store. `Node`,
 * `LocalStore` and `MemoryStore` add only what the others lack.
 *
 * Invariants:
 * 1. `close` releases every connection, timer, file and thread, even if an earlier step fails. On a hung disk, the
 *    files and threads are released later, when the disk responds.
 * 2. The components are imported only as types, because `import 'quorate'` loads this file.
 */

import { EventEmitter } from 'node:events'
import { ClosedError, UnavailableError } from '../base/errors.js'
import { waitShape } from '../base/options/option-kinds.js'
import { checkOptions, checkTimeout } from '../base/options/options.js'
import { publicMethods } from '../base/public-calls.js'
import type { Runtime } from '../base/runtime.js'
import { pause } from '../base/waiting.js'
import type { WaitOptions } from '../kv/kv.js'
import type { Locks, NamedLock } from '../lock/index.js'
import type { JobHandle, JobName, JobOptions, JobOutput, JobSummary, NeededParams } from '../mapreduce/index.js'
import type { JobRunner } from '../mapreduce/runner.js'
import type { Monitor, StoreStatus } from '../status/store-status.js'
import type { StoreTotals } from '../totals/store-totals.js'
import type { Amounts, Totals, TotalsFunction } from '../totals/types.js'
import type { Store } from '../view/store.js'
import type { KeyPart, KeyParts, View } from '../view/view.js'
import { type Closer, closeInOrder, keepAlive } from './lifecycle.js'
import type { Shutdown, ShutdownOptions, ShutdownResult } from './shutdown.js'

const readyPollMs = 20
/** A node with hundreds of groups can have as many problems. */
const maxNamedProblems = 10

type SharedCalls = Pick<
  Facade,
  'kv' | 'locks' | 'now' | 'lock' | 'totals' | 'mapReduce' | 'job' | 'jobs' | 'status' | 'ready' | 'shutdown' | 'close'
>

/**
 * What `open` and `openMemory` return: a member, a client, a local store or a store in memory, with the calls that all
 * of them have. For the administration of a cluster, narrow it with `instanceof Node`.
 */
export interface Quorate extends AsyncDisposable, SharedCalls {
  /** Adds a listener for the failure of the store, or of one replica of a member. */
  on(event: 'failure', listener: (cause: unknown) => void): unknown
}

/** What a node or a local store knows about its own health. */
export interface StoreHealth<Status> {
  /** The error that stopped the whole store, or null. */
  readonly failure: unknown
  status(): Status
  /** Stops the background work. From now on the status says that the store is closed. */
  close(): void
}

/** @internal The assembled components that a `Facade` delegates to. */
export interface FacadeParts<Status> {
  /** What error messages call the store. */
  readonly noun: 'node' | 'store'
  readonly runtime: Runtime
  readonly kv: Store
  readonly locks: Locks
  readonly totals: StoreTotals
  readonly runner: Pick<JobRunner, 'run' | 'job' | 'jobs'>
  readonly health: StoreHealth<Status>
  /** Whether a store that has neither failed nor closed is ready. `isLate` says that the caller waits no longer. */
  readonly isReady: (status: Status, isLate: boolean) => boolean
  readonly monitor: Monitor<Status>
  readonly shutdown: Shutdown
  /** What `close` runs, in this order. */
  readonly closers: Closer[]
  /** Throws the error that `close` rejects with when a closer has failed. Default: the closer's own error. */
  readonly rethrowCloseFailure?: (cause: unknown) => never
}

/** The calls that all stores have in common. */
export abstract class Facade<
  Status extends StoreStatus = StoreStatus,
  Events extends Record<keyof Events, unknown[]> = { failure: [unknown] },
> extends EventEmitter<Events> {
  /** The key-value store. */
  readonly kv: Store
  /** Locks on the store. `lock(name)` is a shortcut for `locks.lock(name)`. */
  readonly locks: Locks
  readonly #parts: FacadeParts<Status>
  #closing: Promise<void> | null = null

  /** @internal */
  constructor(parts: FacadeParts<Status>) {
    super()
    this.#parts = parts
    this.kv = parts.kv
    this.locks = parts.locks
  }

  /**
   * Returns the store's time, in milliseconds since 1970, without a request. In a cluster of three or more members, it
   * is the median of their clocks. In a smaller cluster or a local store it is this process's clock, and a store in
   * memory has a clock that starts at the real time, and that `advance` moves. You may pass this function to code that
   * would otherwise call `Date.now()`.
   *
   * @example
   * await store.kv.put('orders/7/paid-at', new Date(store.now()).toISOString())
   */
  readonly now = (): number => this.kv.context.clock.wallClockMs()

  /**
   * Returns the lock with this name, which all users of the store share. A lock is a lease and can be lost while the
   * callback runs. Pass `token` (the fencing token) to every write that must not happen twice, and `signal` to
   * everything that the callback awaits.
   *
   * @example
   * import { writeFile } from 'node:fs/promises'
   *
   * await store.lock('report').run(({ token, signal }) => writeFile(`report-${token}.txt`, 'All is well', { signal }))
   */
  lock(name: string): NamedLock {
    return this.locks.lock(name)
  }

  /**
   * Declares live totals: the sums of a view's values by group, which the store keeps current. `totalsOf` maps a value to
   * its group and to some integers. Declare them at startup in each process that reads them. One of those processes is
   * elected to maintain them, so writers never wait for totals.
   *
   * It resolves when the totals have been built once. If the text of the function has changed, it first checks every
   * value. `timeoutMs` limits the time without progress, and `signal` the whole call.
   *
   * @throws InvalidArgumentError if the view belongs to another store, or its prefix overlaps `quorate/`.
   * @throws RefusedError `TOTALS_MISMATCH` if the function gives other results than the one that has built the totals.
   * @example
   * const orders = store.kv.view<{ customer: string; cents: number }>('orders/')
   * const spending = await store.totals(orders, 'spending', (order) => [order.customer, { orders: 1, cents: order.cents }])
   * await orders.put('1', { customer: 'ada', cents: 4200 })
   * console.log(await spending.get('ada')) // { orders: 1, cents: 4200 }
   */
  totals<Value, Key, Indexes, Input, Group extends KeyPart | KeyParts, Added extends Amounts>(
    view: View<Value, Key, Indexes, Input>,
    name: string,
    totalsOf: TotalsFunction<Value, Key, Group, Added>,
    options?: WaitOptions,
  ): Promise<Totals<Group, Added>> {
    return this.#parts.totals.open(view, name, totalsOf, options)
  }

  /**
   * Runs a MapReduce job on the nodes of the cluster, with this node as the coordinator. A local store runs it on this
   * machine: in child processes, or on the calling thread with `engine: 'inline'`.
   *
   * @throws InvalidArgumentError if an option is invalid. Later errors reject `result()`: JobFailedError,
   * JobCancelledError or OutputExistsError.
   * @example
   * const job = store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output: toArray() })
   * const { output } = await job.result()
   */
  mapReduce<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    return this.#parts.runner.run(options)
  }

  /**
   * Returns a handle for a job that any node has started, to follow its progress, await its result or cancel it. A
   * result is kept for ten minutes. The output of `toArray` is kept only if it is small, if the job has an `id`, or if
   * the node that started the job is gone. A local store finds the jobs that run in it, and those that were `detached`
   * before it was last opened.
   *
   * @throws InvalidArgumentError if `jobId` is not a valid job id. If no such job exists, `result()` rejects with the
   * code `UNKNOWN_JOB`.
   * @example
   * const { jobId } = store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output: toFolder('counts') })
   * const { stats } = await store.job(jobId).result()
   */
  job(jobId: string): JobHandle {
    return this.#parts.runner.job(jobId)
  }

  /**
   * Lists the MapReduce jobs that are running, and then those that ended in the last ten minutes. Of the jobs that have
   * ended, a local store lists only the detached ones.
   *
   * @throws UnavailableError `TIMEOUT` if one of its reads of the store takes longer than `timeoutMs`.
   * @example
   * for (const { jobId, state } of await store.jobs()) if (state === 'running') await store.job(jobId).cancel()
   */
  jobs(options?: WaitOptions): Promise<JobSummary[]> {
    return this.#parts.runner.jobs(options)
  }

  /**
   * Returns this store's own view of its state and health, without any network request. It also works after a failure
   * and after `close`. Every store reports the members of `LocalStatus`. Unless `role` is `'local'`, the result is a
   * `NodeStatus`, which also describes the node's cluster.
   *
   * @example
   * const { problems, failure } = store.status()
   * console.log(problems, failure) // [] null
   */
  status(): Status {
    const { noun, health, shutdown } = this.#parts
    const status = health.status()
    if (!shutdown.hasStarted || status.isClosed) return status
    return { ...status, problems: [`the ${noun} is shutting down`, ...status.problems] }
  }

  /**
   * Resolves when the store is ready to serve. An open local store always is. A member is ready when it is in its
   * cluster, each group that it holds has a leader, its disk accepts writes, it votes with current data in the groups
   * that count on it, and no restore is incomplete. A node without replicas is ready when a data group has a leader. By
   * default there is no timeout, because a member that replaces another must first copy its data.
   *
   * @throws UnavailableError `TIMEOUT` after `timeoutMs`, with a message that says what is missing. ClosedError if the
   * store is shutting down, is closed or has failed as a whole. The signal's reason if `signal` aborts.
   * @example
   * await store.ready({ timeoutMs: 30_000 })
   */
  async ready(options?: WaitOptions): Promise<void> {
    const { signal, timeoutMs = Number.POSITIVE_INFINITY } = checkOptions(waitShape, options)
    checkTimeout('timeoutMs', timeoutMs)
    const { noun, runtime, health, shutdown, isReady } = this.#parts
    const deadlineMs = runtime.nowMs() + timeoutMs
    for (;;) {
      signal?.throwIfAborted()
      if (this.#closing !== null) throw new ClosedError(`The ${noun} is closed`)
      shutdown.throwIfStarted()
      if (health.failure !== null)
        throw new ClosedError(`The ${noun} has stopped serving after a failure: see \`status().failure\``, {
          cause: health.failure,
        })
      const status = health.status()
      const isLate = runtime.nowMs() >= deadlineMs
      if (isReady(status, isLate)) return
      if (isLate) {
        const problems = status.problems.slice(0, maxNamedProblems).join('; ')
        throw new UnavailableError(`Node ${status.id} is not ready after ${timeoutMs} ms: ${problems}`, 'TIMEOUT')
      }
      await pause(runtime, readyPollMs).finally(keepAlive(runtime))
    }
  }

  /** @internal */
  get monitor(): Monitor<Status> {
    return this.#parts.monitor
  }

  /**
   * Shuts down gracefully, and then closes. The readiness probe fails. Running requests of `server`, queue jobs
   * and functions of locks may finish, and queue workers take jobs until the requests have.
   * Watches end without an error, but a load of `follow` and waits for locks reject with ClosedError. A member hands
   * over its leadership. Later calls share the first one's result.
   *
   * At the deadline, the signals of the remaining work abort, its jobs return to their queues, and its locks are left
   * to expire. Work that awaits `shutdown` itself therefore waits until then.
   *
   * @throws InvalidArgumentError if an option is invalid. Otherwise it rejects as `close` does.
   * @example
   * process.once('SIGTERM', () => store.shutdown({ timeoutMs: 10_000 }))
   */
  async shutdown(options?: ShutdownOptions): Promise<ShutdownResult> {
    return this.#parts.shutdown.run(options, () => this.close().then(() => this.status().archive))
  }

  /** @internal Adds a last step to `close`. */
  addCloser(closer: Closer): void {
    this.#parts.closers.push(closer)
  }

  /**
   * Closes the store. Pending calls reject with ClosedError or OutcomeUnknownError. Calling `close` again returns the
   * same promise. Locks are released, but that of a function that is still running is left to expire: see `shutdown`.
   *
   * A node that was removed from the cluster first waits, for at most 30 seconds, until its groups no longer need it. A
   * local store with `archive` first waits up to 10 seconds for a last restore point, and
   * `status().archive.closeError` says if there is none.
   *
   * @throws ClosedError if a node could not write some of its data. All resources are released even then.
   * @throws QuorateError `DISK_STALLED` if the disk makes no progress for 10 seconds. The data directory then stays
   * locked, and the process cannot exit, until the disk responds.
   */
  close(): Promise<void> {
    const { health, closers, rethrowCloseFailure } = this.#parts
    health.close()
    this.#closing ??= closeInOrder(closers).catch(rethrowCloseFailure)
    return this.#closing
  }

  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

publicMethods(Facade.prototype)
