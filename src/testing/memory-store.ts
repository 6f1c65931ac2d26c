/**
 * `openMemory` gives an application's tests a store in memory with a clock that they control. It combines ModelKV, the
 * product's locks and job runner, and a ManualClock.
 *
 * Invariant: all connections of one store share its data and its clock, and nothing else.
 */

import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import { checkSurplus, checkTimeout, noOptions, takeOptions } from '../base/options/options.js'
import { checkedMethods } from '../base/public-calls.js'
import type { WaitOptions } from '../kv/kv.js'
import { createLocks, type Locks, type LocksOptions, type NamedLock } from '../lock/index.js'
import type { JobHandle } from '../mapreduce/api/job-handle.js'
import type { JobOptions } from '../mapreduce/api/job-options.js'
import type { JobSummary } from '../mapreduce/api/job-result.js'
import type { JobOutput } from '../mapreduce/api/output.js'
import type { JobName, NeededParams } from '../mapreduce/api/registered-jobs.js'
import { checkTaskOptions } from '../mapreduce/runner-options.js'
import { limitsOf, type WriteLimits } from '../protocol/limits.js'
import { makeClusterMap } from '../shard/map/initial-map.js'
import { StoreTotals } from '../totals/store-totals.js'
import type { Amounts, Totals, TotalsFunction } from '../totals/types.js'
import type { Store } from '../view/store.js'
import type { KeyPart, KeyParts, View } from '../view/view.js'
import { ManualClock } from './manual-clock.js'
import { type JobHandlers, keptAlive, MemoryJobs } from './memory-jobs.js'
import { ModelKV } from './model-kv.js'
import { ModelStore } from './model-store.js'
import { testingShapes } from './option-shapes.js'

/** Options of `openMemory`. */
export interface MemoryOptions {
  /** The number of shards, which decides when a call fails with `CROSS_SHARD`. Default: 64, as in a cluster. */
  readonly shards?: number | undefined
  /** Size limits for keys, values and batches. Default: those of a cluster. */
  readonly limits?: PartialOptions<WriteLimits> | undefined
  /**
   * The timeout of key-value operations that do not set their own `timeoutMs`, in milliseconds of the store's clock.
   * Default: 10,000.
   */
  readonly requestTimeoutMs?: number | undefined
  /** Options for `store.locks`, such as the lease duration and the key prefix. */
  readonly locks?: Omit<LocksOptions, 'runtime'> | undefined
  /** The URL of the module of each MapReduce job, by its name, as for `open`. Default: only the built-in jobs. */
  readonly jobs?: Readonly<Record<string, URL>> | undefined
  /** The number of tasks that run at a time, each in a child process. Default: as for `open`. */
  readonly workers?: number | undefined
}

/**
 * Opens an empty store in memory, for tests. Its clock stands still until `advance` moves it, so a test of expiry,
 * leases, locks or queues takes no real time.
 *
 * @throws InvalidArgumentError if an option is invalid.
 * @example
 * const store = await openMemory()
 * await store.kv.put('session', 'ada', { ttlMs: 60_000 })
 * await store.advance(60_000)
 * console.log(await store.kv.get('session')) // undefined
 */
export async function openMemory(rawOptions: MemoryOptions = noOptions): Promise<MemoryStore> {
  checkSurplus('openMemory', 1, arguments)
  const options = takeOptions(testingShapes.memory, rawOptions)
  const { shards, requestTimeoutMs = 0 } = options
  checkTimeout('requestTimeoutMs', requestTimeoutMs)
  // Building a map validates the number of shards.
  if (shards !== undefined) makeClusterMap({ nodes: [{ id: 'any', address: 'any' }], groups: 1, shards })
  checkTaskOptions(options)
  return new MemoryStore(options, new ModelStore(), new ManualClock(), new Map())
}

/** One connection to a store in memory, with the `kv`, the locks and the jobs of a node. Create one with `openMemory`. */
export class MemoryStore {
  /** The key-value store, with the same interface as a node's. Queues and locks on it use the store's clock. */
  readonly kv: Store
  /** Locks on the store. `lock(name)` is a shortcut for `locks.lock(name)`. */
  readonly locks: Locks
  readonly #options: MemoryOptions
  readonly #model: ModelKV
  readonly #clock: ManualClock
  readonly #jobHandlers: JobHandlers
  readonly #jobs: MemoryJobs
  readonly #totals: StoreTotals

  /** @internal */
  constructor(options: MemoryOptions, store: ModelStore, clock: ManualClock, jobHandlers: JobHandlers) {
    const { limits, locks, jobs, workers, ...settings } = options
    this.#options = options
    this.#clock = clock
    this.#jobHandlers = jobHandlers
    const { maxPageEntries: _entries, maxPageBytes: _bytes, ...writeLimits } = limitsOf(limits)
    this.#model = new ModelKV({ ...settings, ...writeLimits, store, runtime: clock })
    this.kv = this.#model
    this.locks = createLocks(this.kv, locks)
    this.#totals = new StoreTotals(this.kv)
    this.#jobs = new MemoryJobs(this.kv, { jobs, workers }, jobHandlers)
  }

  /** Returns the lock with this name. See `Quorate.lock`. */
  lock(name: string): NamedLock {
    return this.locks.lock(name)
  }

  /** Declares live totals. See `Quorate.totals`. */
  totals<Value, Key, Indexes, Input, Group extends KeyPart | KeyParts, Added extends Amounts>(
    view: View<Value, Key, Indexes, Input>,
    name: string,
    totalsOf: TotalsFunction<Value, Key, Group, Added>,
    options?: WaitOptions,
  ): Promise<Totals<Group, Added>> {
    return this.#totals.open(view, name, totalsOf, options)
  }

  /**
   * Runs a MapReduce job as a local store does: in real time, and in child processes unless its `engine` is `'inline'`.
   * See `Quorate.mapReduce`.
   *
   * @example
   * await using store = await openMemory()
   * const job = store.mapReduce({ job: 'word-count', input: fromItems(['tea', 'tea']), output: toArray() })
   * console.log((await job.result()).output.pairs) // [ [ 'tea', 2 ] ]
   * @throws InvalidArgumentError if an option is invalid.
   * @throws ClosedError if this connection is closed.
   */
  mapReduce<Output extends JobOutput, Name extends JobName = JobName>(
    options: JobOptions<Output, Name> & NeededParams<Name>,
  ): JobHandle<Output> {
    return keptAlive(this.#jobs.runner.run(options))
  }

  /**
   * Returns a handle for a job of this connection, or for one with an `id` that any connection has started. See
   * `Quorate.job`.
   */
  job(jobId: string): JobHandle {
    return keptAlive(this.#jobs.runner.job(jobId))
  }

  /** Lists the jobs that are running, and the detached ones that ended in the last ten minutes. See `Quorate.jobs`. */
  async jobs(options?: WaitOptions): Promise<JobSummary[]> {
    return this.#jobs.runner.jobs(options)
  }

  /**
   * Returns the time of the store's clock, in milliseconds since 1970. It starts at the real time. Pass this function
   * to code that would otherwise call `Date.now()`.
   */
  readonly now = (): number => this.#clock.wallClockMs()

  /**
   * Moves the clock of all connections forward by `durationMs` milliseconds. Keys expire, leases are renewed or lost,
   * calls time out and queue jobs start, each at its own time. It resolves when the store calls that they caused have
   * finished, and does not wait for your own I/O or timers. `advance(0)` only lets pending calls finish.
   *
   * @throws InvalidArgumentError if the duration is negative or not finite.
   */
  async advance(durationMs: number): Promise<void> {
    if (!(Number.isFinite(durationMs) && durationMs >= 0))
      throw new InvalidArgumentError(
        `Expected \`durationMs\` to be a finite number from 0, got ${describe(durationMs)}`,
      )
    await this.#clock.advance(durationMs)
  }

  /**
   * Opens another connection to the same data and clock, as a second process of the application would. It has its own
   * locks and leases, and is closed separately.
   */
  connect(): MemoryStore {
    return new MemoryStore(this.#options, this.#model.store, this.#clock, this.#jobHandlers)
  }

  /**
   * Cuts this connection off, as a crash or a network partition would. As time advances, its calls time out, and it
   * loses its locks and leases.
   *
   * @example
   * const store = await openMemory()
   * const handle = await store.locks.acquire('report')
   * store.disconnect()
   * await store.advance(15_000)
   * console.log(handle.signal.aborted) // true
   */
  disconnect(): void {
    this.#model.cut = 'both'
  }

  /** Ends a `disconnect`. Calls that are still waiting are sent again within 100 ms of the store's clock. */
  reconnect(): void {
    this.#model.cut = 'none'
  }

  /**
   * Releases the locks of this connection, and closes it. Pending calls reject with ClosedError or OutcomeUnknownError.
   * It cancels the jobs that were started here, unless they are detached. A store that stays open keeps the
   * process alive only while a job runs.
   */
  async close(): Promise<void> {
    // This sends the releases. Their responses must not be awaited, because a connection that is cut off gets none.
    const closing = Promise.all([this.#totals.close(), this.locks.close()])
    // The jobs need the store to clean up, but would wait for one that is cut off until its clock advances.
    if (this.#model.cut !== 'none') this.#model.close()
    await Promise.all([closing, this.#jobs.close(() => this.#model.close())])
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

checkedMethods(MemoryStore.prototype)
