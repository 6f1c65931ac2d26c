/**
 * KVLocks implements the `Locks` interface. It validates arguments, tracks sessions and background tasks, and delegates
 * the work to Acquisition and HeldLock.
 */
import { EventEmitter } from 'node:events'
import { inBackground } from '../base/background.js'
import { ClosedError, InvalidArgumentError, OutcomeUnknownError, UnavailableError } from '../base/errors.js'
import { selfCheckingSignal } from '../base/held-time.js'
import { Histogram } from '../base/histogram.js'
import { describe } from '../base/options/messages.js'
import { waitShape, wholeStore, work } from '../base/options/option-kinds.js'
import {
  checkArgument,
  checkFinished,
  checkOptions,
  checkSurplus,
  noOptions,
  takeOptions,
} from '../base/options/options.js'
import { publicMethods, publicResult, untilLeft } from '../base/public-calls.js'
import { queueMicrotask, type Runtime } from '../base/runtime.js'
import { linkSignals, sharedController, unlessAborted, waitFor } from '../base/signals.js'
import type { StoreWork } from '../base/store-work.js'
import { traced, withUntracedSteps } from '../base/tracing.js'
import { waitAtMost } from '../base/waiting.js'
import type { KV, WaitOptions } from '../kv/kv.js'
import { CallWindow } from '../kv/order/call-window.js'
import { Acquisition, type LockContext } from './acquisition.js'
import { LockElection } from './election.js'
import { LockTimeoutError } from './errors.js'
import { HeldLock } from './handle.js'
import { inspectLock, inspectSemaphore, listLocks, releaseByToken, watchLock } from './inspection.js'
import { Interrupt } from './interrupt.js'
import { lockShapes } from './option-shapes.js'
import { checkLabel, checkName, checkTtl, type LocksOptions, resolveOptions } from './options.js'
import { Session } from './session.js'
import { SharedQueues } from './shared-queue.js'
import type {
  AcquireOptions,
  Election,
  ListOptions,
  LockGroup,
  LockHandle,
  LockInspection,
  Locks,
  LocksEvents,
  NamedLock,
  ReleaseResult,
  RunOptions,
  RunScope,
} from './types.js'

/** A caller may wait for as long as another one works. */
const waitBoundsMs = [1, 5, 25, 100, 500, 2500, 10_000, 60_000, 300_000, 3600_000]
const defaultTryTimeoutMs = 10_000
const defaultCloseTimeoutMs = 2_000

/**
 * Creates locks on a store, with other options than those of `store.locks`.
 *
 * @throws InvalidArgumentError if an option is invalid, or if `kv` is not the `kv` of a store or a proxy of one.
 *
 * @example
 * await using locks = createLocks(store.kv)
 * await using handle = await locks.acquire('{report}', { timeoutMs: 5000 })
 * await handle.put('{report}/state', 'written')
 */
export function createLocks(kv: KV, options: LocksOptions = noOptions): Locks {
  checkSurplus('createLocks', 2, arguments)
  checkArgument('kv', kv, wholeStore)
  return new KVLocks(kv, takeOptions(lockShapes.locks, options))
}

/** Creates the locks of a node or a local store, which exports their waits as metrics. */
export function createNodeLocks(kv: KV, options: LocksOptions): Locks & { readonly metrics: LockMetrics } {
  return new KVLocks(kv, takeOptions(lockShapes.locks, options))
}

/** What is being acquired: a lock, or one permit of a semaphore. */
interface Target {
  readonly name: string
  readonly permits?: number
}

class KVLocks extends EventEmitter implements Locks {
  // The `on` of a typed emitter accepts any name, so it does not fit the stricter one of `Locks`.
  declare emit: EventEmitter<LocksEvents>['emit']
  readonly metrics = new LockMetrics()
  readonly #context: LockContext
  readonly #ttlMs: number
  readonly #lockDelayMs: number
  readonly #label: string
  readonly #work: StoreWork
  readonly #closed = sharedController()
  /** The current session for each TTL. */
  readonly #sessions = new Map<number, Session>()
  readonly #tasks = new Set<Promise<unknown>>()

  constructor(kv: KV, options: LocksOptions) {
    super()
    const { prefix, ttlMs, lockDelayMs, label, runtime } = resolveOptions(options, kv.context.runtime)
    this.#ttlMs = ttlMs
    this.#lockDelayMs = lockDelayMs
    this.#label = label
    this.#work = kv.context.work
    this.#context = {
      kv,
      runtime,
      prefix,
      queues: new SharedQueues(kv, runtime),
      window: new CallWindow(runtime),
      leaving: new Map(),
      emit: (event, ...data) => this.#emitLater(event, ...data),
      session: (sessionTtlMs) => this.#session(sessionTtlMs),
      trackTask: (task) => {
        this.#tasks.add(task)
        inBackground(task.finally(() => this.#tasks.delete(task)))
      },
    }
  }

  #session(ttlMs: number): Session {
    this.#closed.signal.throwIfAborted()
    const current = this.#sessions.get(ttlMs)
    if (current !== undefined && !current.hasEnded) return current
    // Callers may compute a different TTL for each lock, so ended sessions must not accumulate.
    for (const [leaseMs, { ended }] of this.#sessions) if (ended.aborted) this.#sessions.delete(leaseMs)
    const { kv, runtime, emit } = this.#context
    const session = new Session({ kv, runtime, emit, ttlMs, lockDelayMs: this.#lockDelayMs })
    this.#sessions.set(ttlMs, session)
    return session
  }

  /**
   * Emits in a microtask: a listener's exception reaches the application, but cannot keep other handles from learning
   * of a loss.
   */
  #emitLater<Name extends keyof LocksEvents>(event: Name, ...data: LocksEvents[Name]): void {
    const emitter = this as EventEmitter
    if (emitter.listenerCount(event) > 0) queueMicrotask(() => emitter.emit(event, ...data))
  }

  acquire(name: string, options?: AcquireOptions): Promise<LockHandle> {
    return this.#wait({ name }, options)
  }

  tryAcquire(name: string, options?: AcquireOptions): Promise<LockHandle | null> {
    return this.#try({ name }, options)
  }

  async #wait(target: Target, rawOptions?: AcquireOptions): Promise<HeldLock> {
    const options = checkOptions(lockShapes.acquire, rawOptions)
    const { name } = target
    const { timeoutMs } = options
    const timeout = (cause?: unknown) =>
      new LockTimeoutError(
        name,
        timeoutMs ?? 0,
        cause === undefined ? undefined : { cause },
        this.#context.kv.whyWaiting?.(),
      )
    if (timeoutMs !== 0)
      // The result is never null: an acquisition that may wait ends with the lock or with an error.
      return (await this.#acquire(target, options, true, timeoutMs, ({ storeError }) =>
        timeout(storeError),
      )) as HeldLock
    const handle = await this.#acquire(target, options, false, defaultTryTimeoutMs, ({ storeError }) =>
      timeout(storeError),
    )
    if (handle === null) throw timeout()
    return handle
  }

  async #try(target: Target, rawOptions?: AcquireOptions): Promise<LockHandle | null> {
    const options = checkOptions(lockShapes.acquire, rawOptions)
    const timeoutMs = options.timeoutMs === 0 ? defaultTryTimeoutMs : (options.timeoutMs ?? defaultTryTimeoutMs)
    return this.#acquire(target, options, false, timeoutMs, ({ isWritingEntry }) => {
      const why = this.#context.kv.whyWaiting?.()
      const message = `The store did not respond about lock "${target.name}" within ${timeoutMs} ms${why === undefined ? '' : `: ${why}`}`
      return isWritingEntry ? new OutcomeUnknownError(message) : new UnavailableError(message, 'TIMEOUT')
    })
  }

  async #acquire(
    { name, permits }: Target,
    options: AcquireOptions,
    mayWait: boolean,
    timeoutMs: number | undefined,
    timeoutReason: (acquisition: Acquisition) => unknown,
  ): Promise<HeldLock | null> {
    checkName(name)
    const { signal, label = this.#label, mode = 'exclusive', ttlMs = this.#ttlMs } = options
    checkLabel(label)
    checkTtl(ttlMs)
    if (mode !== 'exclusive' && mode !== 'shared')
      throw new InvalidArgumentError(`Expected \`mode\` to be "exclusive" or "shared", got ${describe(mode)}`)
    checkTimeout(timeoutMs)
    this.#closed.signal.throwIfAborted()
    if (signal?.aborted) throw signal.reason
    const limit = this.#context.kv.context.work.limits.transactions
    limit.add(1, 0)

    const { runtime } = this.#context
    const stop = new Interrupt(signal, this.#closed.signal, this.#work.granting.signal)
    const cancelTimeout = Number.isFinite(timeoutMs)
      ? runtime.schedule(timeoutMs!, () => stop.abort(timeoutReason(acquisition)))
      : undefined
    const request = { name, permits, label, mode: permits === undefined ? mode : 'exclusive', ttlMs, mayWait } as const
    const acquisition: Acquisition = new Acquisition(
      this.#context,
      {
        name,
        permits,
        label,
        mode: request.mode,
        mayWait,
        ttlMs: Math.floor(ttlMs),
        timeoutMs: timeoutMs ?? Number.POSITIVE_INFINITY,
      },
      stop,
    )
    const { metrics } = this
    const startedMs = runtime.nowMs()
    let waits = metrics.waits.failed
    metrics.waiting++
    try {
      const held = await traced('lock', 'acquire', request, () => acquisition.run())
      waits = held === null ? metrics.waits.busy : metrics.waits.acquired
      return held
    } finally {
      limit.remove(1, 0)
      metrics.waiting--
      waits.record(runtime.nowMs() - startedMs)
      cancelTimeout?.()
      stop.release()
    }
  }

  async acquireAll(names: readonly string[], rawOptions?: AcquireOptions): Promise<LockGroup> {
    const { timeoutMs, ...options } = checkOptions(lockShapes.acquire, rawOptions)
    if (!Array.isArray(names)) throw new InvalidArgumentError(`Expected an array of lock names, got ${describe(names)}`)
    for (const name of names) checkName(name)
    checkTimeout(timeoutMs)
    const { runtime } = this.#context
    const deadlineMs = timeoutMs === undefined ? undefined : runtime.nowMs() + timeoutMs
    const ordered = [...new Set(names)].sort()
    const handles: LockHandle[] = []
    const releaseAll = () => Promise.all(handles.splice(0).map((handle) => handle.release()))
    try {
      while (handles.length < ordered.length) {
        const remainingMs = deadlineMs && Math.max(deadlineMs - runtime.nowMs(), 0)
        handles.push(await this.acquire(ordered[handles.length]!, { ...options, timeoutMs: remainingMs }))
        // Start again: reacquiring a lost lock while holding later ones would break the order that prevents deadlocks.
        if (!handles.every(({ held }) => held)) await releaseAll()
      }
      return new HeldGroup(handles, runtime)
    } catch (error) {
      await releaseAll()
      throw error
    }
  }

  async #run<T>(target: Target, rawOptions: RunOptions, callback: (scope: RunScope) => Promise<T> | T): Promise<T> {
    const { onLost = 'reject', ...options } = checkOptions(lockShapes.run, rawOptions)
    if (onLost !== 'reject' && onLost !== 'ignore')
      throw new InvalidArgumentError(`Expected \`onLost\` to be "reject" or "ignore", got ${describe(onLost)}`)
    checkArgument('callback', callback, work)
    const handle = await this.#wait(target, options)
    // Closing has given the lock away if it came between the grant and this line.
    this.#closed.signal.throwIfAborted()
    const { functions, changes } = this.#work
    const session = HeldLock.sessionOf(handle)
    const running = { name: target.name, key: handle.key, expiryMs: session.expiryMs, isRunning: true }
    functions.add(running)
    session.setRunning(handle.key, true)
    let value: T
    let result: ReleaseResult
    try {
      value = checkFinished(await callback(scopeOf(handle)), 'The function of the lock')
    } finally {
      running.isRunning = false
      changes.wakeAll()
      const released = handle.release()
      if (this.#closed.signal.aborted) this.#context.trackTask(session.close())
      result = await released
      functions.delete(running)
      changes.wakeAll()
    }
    if (result.lost !== undefined && onLost !== 'ignore') throw result.lost
    return value
  }

  lock(name: string): NamedLock {
    checkName(name)
    return this.#named({ name }, (options) => this.inspect(name, options))
  }

  semaphore(name: string, permits: number): NamedLock {
    checkName(name)
    if (!(Number.isSafeInteger(permits) && permits >= 1))
      throw new InvalidArgumentError(`Expected \`permits\` to be a positive integer, got ${describe(permits)}`)
    return this.#named({ name, permits }, async (options) =>
      inspectSemaphore(this.#context, name, this.#readOptions(options)),
    )
  }

  #named(target: Target, inspect: (options: WaitOptions) => Promise<LockInspection>): NamedLock {
    const locks = this
    return {
      name: target.name,
      acquire(options = noOptions) {
        checkSurplus('lock.acquire', 1, arguments)
        return publicResult(locks.#wait(target, options))
      },
      tryAcquire(options = noOptions) {
        checkSurplus('lock.tryAcquire', 1, arguments)
        return publicResult(locks.#try(target, options))
      },
      async run(callback, options = noOptions) {
        checkSurplus('lock.run', 2, arguments)
        return publicResult(locks.#run(target, options, callback))
      },
      inspect(options = noOptions) {
        checkSurplus('lock.inspect', 1, arguments)
        return publicResult(inspect(options))
      },
    }
  }

  election(name: string): Election {
    checkName(name)
    return new LockElection(name, this, this.#context.runtime)
  }

  /** Fills in the options of a read: by default it has a timeout, and aborts when these locks are closed. */
  #readOptions(rawOptions?: WaitOptions): WaitOptions {
    const { signal = this.#closed.signal, timeoutMs = defaultTryTimeoutMs } = checkOptions(waitShape, rawOptions)
    this.#closed.signal.throwIfAborted()
    return { signal, timeoutMs }
  }

  async inspect(name: string, options?: WaitOptions): Promise<LockInspection> {
    checkName(name)
    return inspectLock(this.#context, name, this.#readOptions(options))
  }

  async list(rawOptions?: ListOptions): Promise<LockInspection[]> {
    const { prefix = '', ...options } = checkOptions(lockShapes.listLocks, rawOptions)
    return listLocks(this.#context, prefix, this.#readOptions(options))
  }

  watch(
    name: string,
    options?: { readonly signal?: AbortSignal | undefined },
  ): AsyncGenerator<LockInspection, void, void> {
    return untilLeft((left) => withUntracedSteps(this.#watch(name, options, left)))
  }

  async *#watch(
    name: string,
    rawOptions: { readonly signal?: AbortSignal | undefined } | undefined,
    left: AbortSignal,
  ): AsyncGenerator<LockInspection, void, void> {
    const { signal } = checkOptions(lockShapes.watchLock, rawOptions)
    checkName(name)
    const shutdown = this.#work.watching.signal
    const stop = linkSignals([signal, left, this.#closed.signal, shutdown])
    try {
      yield* watchLock(this.#context, name, stop.signal)
    } catch (error) {
      if (!shutdown.aborted || error !== shutdown.reason) throw error
    } finally {
      stop.release()
    }
  }

  async forceRelease(name: string, token: bigint, options?: WaitOptions): Promise<boolean> {
    if (typeof token !== 'bigint')
      throw new InvalidArgumentError(
        `Expected \`token\` to be the holder's fencing token (a bigint), got ${describe(token)}`,
      )
    checkName(name)
    return releaseByToken(this.#context, name, token, this.#readOptions(options))
  }

  async close(options?: WaitOptions): Promise<void> {
    const { signal, timeoutMs = defaultCloseTimeoutMs } = checkOptions(waitShape, options)
    checkTimeout(timeoutMs)
    if (!this.#closed.signal.aborted) {
      this.#closed.abort(new ClosedError('The locks are closed'))
      for (const session of this.#sessions.values()) this.#context.trackTask(session.close())
    }
    const closed = waitAtMost(this.#context.runtime, timeoutMs, this.#waitForTasks())
    await (signal === undefined ? closed : unlessAborted(closed, signal))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  async #waitForTasks(): Promise<void> {
    while (this.#tasks.size > 0) await Promise.all(this.#tasks)
  }
}

publicMethods(KVLocks.prototype)

function checkTimeout(timeoutMs: number | undefined): void {
  if (timeoutMs !== undefined && !(timeoutMs >= 0))
    throw new InvalidArgumentError(`Expected \`timeoutMs\` to be a non-negative number, got ${timeoutMs}`)
}

function scopeOf(handle: LockHandle): RunScope {
  return {
    token: handle.token,
    guard: handle.guard(),
    get signal() {
      return handle.signal
    },
    handle,
  }
}

/** HeldGroup combines several locks into one handle, which is held for as long as all of them are. */
class HeldGroup implements LockGroup {
  readonly handles: readonly LockHandle[]
  readonly signal: AbortSignal
  readonly #runtime: Runtime

  constructor(handles: readonly LockHandle[], runtime: Runtime) {
    this.#runtime = runtime
    this.handles = handles
    // The link needs no release: the handles, and so their signals, live exactly as long as the group.
    const lost = linkSignals(handles.map(({ signal }) => signal))
    // Reading `held` makes each handle check the clocks and report a loss.
    this.signal = selfCheckingSignal(lost, () => void this.held)
  }

  get held(): boolean {
    return this.handles.every(({ held }) => held)
  }

  async release(options?: WaitOptions): Promise<ReleaseResult> {
    const releaseAll = () => Promise.all(this.handles.map((handle) => handle.release()))
    const results = await waitFor(releaseAll, options, this.#runtime, 'The locks were not released')
    return results.find(({ released }) => !released) ?? { released: true }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release()
  }
}

publicMethods(HeldGroup.prototype)

/** LockMetrics counts how long the callers of one `Locks` object wait for locks, permits and elections. */
export class LockMetrics {
  /** The acquisitions in progress. */
  waiting = 0
  /** The acquisitions that have ended, by outcome. `busy` means that the lock was taken and the caller did not wait. */
  readonly waits = {
    acquired: new Histogram(waitBoundsMs),
    busy: new Histogram(waitBoundsMs),
    failed: new Histogram(waitBoundsMs),
  }
}
