/**
 * createLocks: the entry to the lock layer. It checks arguments, keeps the book of what is going on, and leaves the
 * work to Acquisition and HeldLock.
 */
import { EventEmitter } from 'node:events'
import { ClosedError, InvalidArgumentError, OutcomeUnknownError, UnavailableError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { callback as isCallback, store } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, noOptions, optionTable, takeOptions } from '../base/options/options.js'
import { pause } from '../base/pacer.js'
import { queueMicrotask } from '../base/runtime.js'
import { linkSignals, sharedController } from '../base/signals.js'
import type { KV, WaitOptions } from '../engine/kv/kv.js'
import { Acquisition, type LockContext } from './acquisition.js'
import { LockElection } from './election.js'
import { LockTimeoutError } from './errors.js'
import { HeldGroup } from './group.js'
import type { HeldLock } from './handle.js'
import { inspectLock, inspectSemaphore, listLocks, releaseByToken, watchLock } from './inspection.js'
import { OldRecords } from './legacy-records.js'
import { checkLabel, checkName, checkTtl, type LocksOptions, resolveOptions } from './options.js'
import { Session } from './session.js'
import { Looks } from './shared-reads.js'
import type {
  AcquireOptions,
  Election,
  ListOptions,
  LockGroup,
  LockHandle,
  LockInspection,
  LockScope,
  Locks,
  LocksEvents,
  NamedLock,
  RunOptions,
} from './types.js'

const defaultTryTimeoutMs = 10_000
const defaultCloseTimeoutMs = 2_000

/**
 * Locks on any KV store.
 *
 * @example
 * const locks = createLocks(node.kv)
 * const handle = await locks.acquire('report', { timeoutMs: 5000 })
 * try {
 *   await writeReport({ fence: handle.token, signal: handle.signal })
 * } finally {
 *   await handle.release()
 * }
 * // TypeScript from 5.2 and a runtime with explicit resource management:
 * await using handle = await locks.acquire('report')
 */
export function createLocks(kv: KV, options: LocksOptions = noOptions): Locks {
  checkArgument('kv', kv, store)
  return new KVLocks(kv, takeOptions(optionTable.locks, options))
}

/**
 * Locks on a store that no other process has: what earlier builds have left there is of the dead. (By the store's time
 * it might last for long: that stands still while the store is closed.)
 */
export function createOnlyLocks(kv: KV, options: LocksOptions): Locks {
  return new KVLocks(kv, takeOptions(optionTable.locks, options), true)
}

/** What is to be taken: a lock, or a permit of a semaphore. */
interface Target {
  readonly name: string
  readonly permits?: number
}

class KVLocks extends EventEmitter<LocksEvents> implements Locks {
  readonly #context: LockContext
  readonly #ttlMs: number
  readonly #lockDelayMs: number
  readonly #label: string
  readonly #closed = sharedController()
  /** The present session for each lease. */
  readonly #sessions = new Map<number, Session>()
  readonly #works = new Set<Promise<unknown>>()

  constructor(kv: KV, options: LocksOptions, isOnly = false) {
    super()
    const { prefix, ttlMs, lockDelayMs, label, runtime } = resolveOptions(options)
    this.#ttlMs = ttlMs
    this.#lockDelayMs = lockDelayMs
    this.#label = label
    this.#context = {
      kv,
      runtime,
      prefix,
      oldRecords: new OldRecords(kv, prefix, isOnly),
      looks: new Looks(kv),
      tell: (event, ...data) => this.#tell(event, ...data),
      session: (wantedMs) => this.#session(wantedMs),
      background: (work) => {
        this.#works.add(work)
        void work.finally(() => this.#works.delete(work))
      },
    }
  }

  #session(ttlMs: number): Session {
    this.#closed.signal.throwIfAborted()
    const present = this.#sessions.get(ttlMs)
    if (present !== undefined && !present.isOver) return present
    // Callers may compute a lease for each lock.
    for (const [leaseMs, { over }] of this.#sessions) if (over.aborted) this.#sessions.delete(leaseMs)
    const { kv, runtime, tell } = this.#context
    const session = new Session({ kv, runtime, tell, ttlMs, lockDelayMs: this.#lockDelayMs })
    this.#sessions.set(ttlMs, session)
    return session
  }

  /** What a listener throws is the application's to see, and must not keep others from learning of a loss. */
  #tell<Name extends keyof LocksEvents>(event: Name, ...data: LocksEvents[Name]): void {
    const emitter = this as EventEmitter
    if (emitter.listenerCount(event) > 0) queueMicrotask(() => emitter.emit(event, ...data))
  }

  acquire(name: string, options: AcquireOptions = noOptions): Promise<LockHandle> {
    return this.#wait({ name }, options)
  }

  tryAcquire(name: string, options: AcquireOptions = noOptions): Promise<LockHandle | null> {
    return this.#try({ name }, options)
  }

  async #wait(target: Target, given: AcquireOptions): Promise<LockHandle> {
    const options = checkOptions(optionTable.acquire, given)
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
      // Never null: an acquisition that waits ends with the lock or an error.
      return (await this.#acquire(target, options, true, timeoutMs, ({ trouble }) => timeout(trouble))) as HeldLock
    const handle = await this.#acquire(target, options, false, defaultTryTimeoutMs, ({ trouble }) => timeout(trouble))
    if (handle === null) throw timeout()
    return handle
  }

  async #try(target: Target, given: AcquireOptions): Promise<LockHandle | null> {
    const options = checkOptions(optionTable.acquire, given)
    const timeoutMs = options.timeoutMs === 0 ? defaultTryTimeoutMs : (options.timeoutMs ?? defaultTryTimeoutMs)
    return this.#acquire(target, options, false, timeoutMs, ({ isTaking }) => {
      const why = this.#context.kv.whyWaiting?.()
      const text = `no answer about lock "${target.name}" within ${timeoutMs} ms${why === undefined ? '' : `: ${why}`}`
      return isTaking ? new OutcomeUnknownError(text) : new UnavailableError(text, 'TIMEOUT')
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
      throw new InvalidArgumentError(`Expected \`mode\` to be exclusive or shared, got ${describe(mode)}`)
    if (timeoutMs !== undefined && !(timeoutMs >= 0))
      throw new InvalidArgumentError(`timeoutMs must be a number from 0 on, not ${timeoutMs}`)
    this.#closed.signal.throwIfAborted()
    if (signal?.aborted) throw signal.reason

    const { runtime } = this.#context
    const stop = linkSignals([signal, this.#closed.signal], {
      runtime,
      timeoutMs,
      reason: () => timeoutReason(acquisition),
    })
    const wanted = { name, permits, label, mode: permits === undefined ? mode : 'exclusive', ttlMs, mayWait } as const
    const acquisition: Acquisition = new Acquisition(
      this.#context,
      { ...wanted, ttlMs: Math.floor(ttlMs) },
      stop.signal,
    )
    try {
      return await acquisition.run()
    } finally {
      stop.release()
    }
  }

  async acquireAll(names: readonly string[], given: AcquireOptions = noOptions): Promise<LockGroup> {
    const { timeoutMs, ...options } = checkOptions(optionTable.acquire, given)
    if (!Array.isArray(names)) throw new InvalidArgumentError(`Expected an array of names, got ${describe(names)}`)
    for (const name of names) checkName(name)
    const { runtime } = this.#context
    const endMs = timeoutMs === undefined ? undefined : runtime.nowMs() + timeoutMs
    const ordered = [...new Set(names)].sort()
    const handles: LockHandle[] = []
    const giveBack = () => Promise.all(handles.splice(0).map((handle) => handle.release()))
    try {
      while (handles.length < ordered.length) {
        const leftMs = endMs && Math.max(endMs - runtime.nowMs(), 0)
        handles.push(await this.acquire(ordered[handles.length]!, { ...options, timeoutMs: leftMs }))
        // To take a lost one again while later ones are held would break the order that rules deadlocks out.
        if (!handles.every(({ held }) => held)) await giveBack()
      }
      return new HeldGroup(handles)
    } catch (error) {
      await giveBack()
      throw error
    }
  }

  withLock<T>(name: string, options: RunOptions, callback: (handle: LockHandle) => Promise<T> | T): Promise<T> {
    return this.#run({ name }, options, callback)
  }

  async #run<T>(target: Target, given: RunOptions, callback: (handle: LockHandle) => Promise<T> | T): Promise<T> {
    const { onLost = 'reject', ...options } = checkOptions(optionTable.run, given)
    if (onLost !== 'reject' && onLost !== 'ignore')
      throw new InvalidArgumentError(`Expected \`onLost\` to be reject or ignore, got ${describe(onLost)}`)
    checkArgument('callback', callback, isCallback)
    const handle = await this.#wait(target, options)
    let value: T
    try {
      value = await callback(handle)
    } catch (error) {
      await handle.release()
      throw error
    }
    const { lost } = await handle.release()
    if (lost !== undefined && onLost !== 'ignore') throw lost
    return value
  }

  lock(name: string): NamedLock {
    checkName(name)
    return this.#named({ name }, (options) => this.inspect(name, options))
  }

  semaphore(name: string, permits: number): NamedLock {
    checkName(name)
    if (!(Number.isSafeInteger(permits) && permits >= 1))
      throw new InvalidArgumentError(`Expected \`permits\` to be a whole number from 1 on, got ${describe(permits)}`)
    return this.#named({ name, permits }, (options) =>
      inspectSemaphore(this.#context, name, this.#readOptions(options)),
    )
  }

  #named(target: Target, inspect: (options: WaitOptions) => Promise<LockInspection>): NamedLock {
    return {
      name: target.name,
      acquire: (options = noOptions) => this.#wait(target, options),
      tryAcquire: (options = noOptions) => this.#try(target, options),
      run: async (callback, options = noOptions) => {
        checkArgument('callback', callback, isCallback)
        return this.#run(target, options, (handle) => callback(scopeOf(handle)))
      },
      inspect: async (options = noOptions) => inspect(options),
    }
  }

  election(name: string): Election {
    checkName(name)
    return new LockElection(name, this)
  }

  /** Options of a question, which has an end of its own and ends with these locks. */
  #readOptions(given: WaitOptions): WaitOptions {
    const { signal = this.#closed.signal, timeoutMs = defaultTryTimeoutMs } = checkOptions(optionTable.wait, given)
    this.#closed.signal.throwIfAborted()
    return { signal, timeoutMs }
  }

  async inspect(name: string, options: WaitOptions = noOptions): Promise<LockInspection> {
    checkName(name)
    return inspectLock(this.#context, name, this.#readOptions(options))
  }

  async list(given: ListOptions = noOptions): Promise<LockInspection[]> {
    const { prefix = '', ...options } = checkOptions(optionTable.listLocks, given)
    return listLocks(this.#context, prefix, this.#readOptions(options))
  }

  async *watch(
    name: string,
    given: { readonly signal?: AbortSignal | undefined } = noOptions,
  ): AsyncGenerator<LockInspection, void, void> {
    const { signal } = checkOptions(optionTable.watchLock, given)
    checkName(name)
    const stop = linkSignals([signal, this.#closed.signal])
    try {
      yield* watchLock(this.#context, name, stop.signal)
    } finally {
      stop.release()
    }
  }

  async forceRelease(name: string, token: bigint, options: WaitOptions = noOptions): Promise<boolean> {
    if (typeof token !== 'bigint')
      throw new InvalidArgumentError(`Expected \`token\` to be that of a holder, a bigint, got ${describe(token)}`)
    checkName(name)
    return releaseByToken(this.#context, name, token, this.#readOptions(options))
  }

  async close(options: { readonly timeoutMs?: number } = noOptions): Promise<void> {
    const { timeoutMs = defaultCloseTimeoutMs } = checkOptions(optionTable.closeLocks, options)
    if (!this.#closed.signal.aborted) {
      this.#closed.abort(new ClosedError('the locks were closed'))
      for (const session of this.#sessions.values()) this.#context.background(session.close())
    }
    const finished = new AbortController()
    const limit = pause(this.#context.runtime, timeoutMs, finished.signal)
    await Promise.race([limit, this.#idle()])
    finished.abort()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  async #idle(): Promise<void> {
    while (this.#works.size > 0) await Promise.all(this.#works)
  }
}

/** What the callback of `run` gets. It may be spread into options, without the guard: not every lock has one. */
function scopeOf(handle: LockHandle): LockScope {
  const scope = {
    fence: handle.token,
    get signal() {
      return handle.signal
    },
    handle,
  }
  return Object.defineProperty(scope, 'guard', { get: () => handle.guard() }) as LockScope
}
