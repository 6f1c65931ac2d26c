/**
 * `openMemory` gives an application's tests a store in memory with a clock that they control. It is the facade of every
 * store, over a ModelKV, the product's locks and job runner, and a ManualClock.
 *
 * Invariant: all connections of one store share its data and its clock, and nothing else.
 */

import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { PartialOptions } from '../base/options/option-kinds.js'
import { checkSurplus, checkTimeout, noOptions, takeOptions } from '../base/options/options.js'
import { release } from '../base/protocol.js'
import { checkedMethods } from '../base/public-calls.js'
import type { LocksOptions } from '../lock/index.js'
import { createNodeLocks } from '../lock/locks.js'
import { checkTaskOptions } from '../mapreduce/runner-options.js'
import { Facade, type FacadeParts } from '../node/facade.js'
import { Shutdown } from '../node/shutdown.js'
import { limitsOf, type WriteLimits } from '../protocol/limits.js'
import { makeClusterMap } from '../shard/map/initial-map.js'
import { localFindings } from '../status/findings.js'
import type { LocalStatus } from '../status/store-status.js'
import { StoreTotals } from '../totals/store-totals.js'
import { ManualClock } from './manual-clock.js'
import { type JobHandlers, MemoryJobs } from './memory-jobs.js'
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

/**
 * One connection to a store in memory, with all calls of `Quorate`. Create one with `openMemory`.
 *
 * Its status is that of a local store with the id `memory`. MapReduce jobs run in real time. The timeouts of `ready` and
 * `shutdown` pass in real time, and also with `advance`. A store that stays open keeps the process alive only while a job runs.
 */
export class MemoryStore extends Facade<LocalStatus> {
  readonly #options: MemoryOptions
  readonly #model: ModelKV
  readonly #clock: ManualClock
  readonly #jobHandlers: JobHandlers

  /** @internal */
  constructor(options: MemoryOptions, store: ModelStore, clock: ManualClock, jobHandlers: JobHandlers) {
    const { limits, locks, jobs, workers, ...settings } = options
    const { maxPageEntries: _entries, maxPageBytes: _bytes, ...writeLimits } = limitsOf(limits)
    const model = new ModelKV({ ...settings, ...writeLimits, store, runtime: clock })
    super(assembleMemory(model, clock, locks, new MemoryJobs(model, { jobs, workers }, jobHandlers)))
    this.#options = options
    this.#model = model
    this.#clock = clock
    this.#jobHandlers = jobHandlers
  }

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
}

checkedMethods(MemoryStore.prototype)

function assembleMemory(
  kv: ModelKV,
  clock: ManualClock,
  lockOptions: MemoryOptions['locks'],
  runner: MemoryJobs,
): FacadeParts<LocalStatus> {
  const locks = createNodeLocks(kv, lockOptions ?? {})
  const totals = new StoreTotals(kv)
  const runtime = clock.withRealTime()
  const isConnected = () => kv.cut === 'none'
  let isClosed = false
  const status = (): LocalStatus => {
    const state = { id: 'memory', role: 'local', release, failure: null, jobs: runner.running() } as const
    const facts = isClosed ? { ...state, isClosed } : state
    const { problems, warnings } = localFindings(facts)
    return { ...facts, warnings, problems: isConnected() ? problems : [...problems, 'the connection is cut off'] }
  }
  const close = async () => {
    // This sends the releases. Their responses must not be awaited, because a connection that is cut off gets none.
    const closing = Promise.all([totals.close(), locks.close()])
    // The jobs need the store to clean up, but would wait for one that is cut off until its clock advances.
    if (!isConnected()) kv.close()
    await Promise.all([closing, runner.close(() => kv.close())])
  }
  return {
    noun: 'store',
    runtime,
    kv,
    locks,
    totals,
    runner,
    health: { failure: null, status, close: () => (isClosed = true) },
    isReady: isConnected,
    monitor: { kv, operations: kv.backend.metrics, locks: locks.metrics, status: async () => status() },
    // A store in memory has no logger.
    shutdown: new Shutdown(kv, () => {}, runtime),
    closers: [close],
  }
}
