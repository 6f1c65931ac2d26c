/** The public types of the lock layer. */
import type {
  DeleteResult,
  Fence,
  KeyLike,
  PutOptions,
  ValueLike,
  WaitOptions,
  WriteOptions,
  WriteResult,
} from '../kv/kv.js'
import type { LockLostError } from './errors.js'
import type { LockMode } from './queue-entries.js'

/** The options of `acquire`, `tryAcquire`, `acquireAll` and `campaign`. */
export interface AcquireOptions {
  /** Cancels the wait: `acquire` leaves the queue and rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined
  /**
   * How long to wait for the lock, in milliseconds, before rejecting with `LockTimeoutError`. With 0, the lock is taken
   * only if it is free. Default: no limit.
   *
   * For `tryAcquire`, this is how long the store may take to respond. There the default is 10,000, and 0 means the
   * default.
   */
  readonly timeoutMs?: number | undefined
  /**
   * A `shared` lock can be held together with other shared holders, but not with an `exclusive` one, as in a read-write
   * lock. Both modes wait in one queue, so neither can starve the other. Semaphores ignore this option. Default:
   * `exclusive`.
   */
  readonly mode?: LockMode | undefined
  /**
   * The TTL of this lock's lease, in milliseconds: how long the lock outlives a dead holder. Default: the TTL of the
   * `Locks` object.
   */
  readonly ttlMs?: number | undefined
  /** Identifies the caller in the results of `inspect`. At most 128 bytes. Default: the label of the `Locks` object. */
  readonly label?: string | undefined
}

/** The options of `run`. */
export interface RunOptions extends AcquireOptions {
  /**
   * What to do when the callback succeeded but the lock was lost: `reject` (the default) rejects with `LockLostError`,
   * and `ignore` returns the callback's value anyway.
   */
  readonly onLost?: 'reject' | 'ignore' | undefined
}

/**
 * The result of a release. `released: false` means that the lock had already been lost, or that the outcome is unknown.
 * In both cases the work may have overlapped with another holder's.
 */
export type ReleaseResult =
  { readonly released: true; readonly lost?: undefined } | { readonly released: false; readonly lost: LockLostError }

/**
 * A granted lock. A lock is a lease: a holder that stalls for longer than the TTL loses the lock, and finds out only
 * afterwards. Pass an exclusive lock's `token` to the resource that the lock protects, and have the resource reject any
 * token lower than the highest it has seen.
 */
export interface LockHandle extends AsyncDisposable {
  /** The name of the lock. */
  readonly name: string
  /**
   * The fencing token. It is never reused, and is higher than that of every earlier holder that this one excludes.
   * Among the readers of a shared lock, or the holders of a semaphore, it has no order. It is the KV revision of the
   * write that added the holder's entry to the queue.
   */
  readonly token: bigint
  /** Aborts with a `LockLostError` when the lock is lost. */
  readonly signal: AbortSignal
  /** Whether the lease is valid now, measured from before the last renewal was sent. Once false, it stays false. */
  readonly held: boolean
  /**
   * Whether the lock is held but the store has not responded for half of the TTL. The lock will be lost soon unless the
   * store becomes reachable again.
   */
  readonly suspended: boolean
  /** Throws `LockLostError` if the lock was lost, and `LockNotHeldError` if it was released. */
  assertHeld(): void
  /**
   * Returns a fence for writes to the keys that the lock protects. Once this grant has been released, lost or taken
   * over, the store rejects such writes with `ConditionFailedError` (code `FENCED`), however late they arrive.
   *
   * It fences a transaction over any keys. Any other write rejects with `InvalidArgumentError` (code `CROSS_SHARD`)
   * unless its keys are in the lock's shard, so give them the same `{tag}` as the lock's name.
   *
   * @example
   * await locks.lock('{order 7}').run(({ handle }) => kv.put('{order 7}/state', 'paid', { fence: handle.guard() }))
   */
  guard(): Fence
  /** Calls `kv.put` with `guard()` as its fence. Rejects with the errors of either. */
  put(key: KeyLike, value: ValueLike, options?: Omit<PutOptions, 'fence'>): Promise<WriteResult>
  /** Calls `kv.delete` with `guard()` as its fence. Rejects with the errors of either. */
  delete(key: KeyLike, options?: Omit<WriteOptions, 'fence'>): Promise<DeleteResult>
  /**
   * Releases the lock. Repeated calls return the same result. If the store does not respond, it keeps trying until the
   * lease expires. It rejects only if `timeoutMs` (default: no limit) or `signal` ends the wait, and goes on even then.
   *
   * @example
   * const handle = await locks.acquire('report')
   * const result = await handle.release()
   * if (!result.released) console.error('The work may have overlapped with another holder:', result.lost.why)
   */
  release(options?: WaitOptions): Promise<ReleaseResult>
}

/** Several locks that were acquired together. */
export interface LockGroup extends AsyncDisposable {
  /** The handles, sorted by lock name. */
  readonly handles: readonly LockHandle[]
  /** Whether all of the locks are held. */
  readonly held: boolean
  /** Aborts as soon as any of the locks is lost. */
  readonly signal: AbortSignal
  /** Releases each lock as its handle does. If any were lost, `lost` is the error of the first of them. */
  release(options?: WaitOptions): Promise<ReleaseResult>
}

/** The argument of a `run` callback. */
export interface RunScope {
  /** The fencing token (`handle.token`), for resources outside the store. For writes to the store, use `guard`. */
  readonly token: bigint
  /**
   * The result of `handle.guard()`. Pass it as the `fence` of a write, and the store rejects the write once the lock is
   * no longer held.
   *
   * @example
   * await locks.lock('{order 7}').run(({ guard }) => kv.put('{order 7}/state', 'paid', { fence: guard }))
   */
  readonly guard: Fence
  /** Aborts when the lock is lost. Pass it to everything that the callback awaits. */
  readonly signal: AbortSignal
  /** The handle of the lock. It is released when the callback ends. */
  readonly handle: LockHandle
}

/** A lock or a semaphore, bound to its name. `acquire` and `tryAcquire` behave as they do on `Locks`. */
export interface NamedLock {
  /** The name of the lock or semaphore. */
  readonly name: string
  /** Waits for the lock, or for a permit of the semaphore. See `Locks.acquire`. */
  acquire(options?: AcquireOptions): Promise<LockHandle>
  /** Acquires the lock or a permit if that needs no waiting, and otherwise resolves to null. */
  tryAcquire(options?: AcquireOptions): Promise<LockHandle | null>
  /**
   * Acquires the lock, runs the callback, releases the lock, and returns the callback's value. Rejects with
   * `LockLostError` if the lock was lost in the meantime, unless `onLost` is `'ignore'`.
   *
   * @throws LockTimeoutError if the lock is not granted within `timeoutMs`.
   * @throws InvalidArgumentError if the callback is a generator or returns one, which would run after the release.
   * @example
   * import { writeFile } from 'node:fs/promises'
   *
   * await locks.lock('report').run(async ({ token, signal }) => {
   *   await writeFile(`report-${token}.txt`, 'All is well', { signal })
   * })
   */
  run<T>(callback: (scope: RunScope) => Promise<T> | T, options?: RunOptions): Promise<T>
  /** Resolves to the current holders and waiters. */
  inspect(options?: WaitOptions): Promise<LockInspection>
}

/** A client in the queue of a lock. */
export interface LockWaiter {
  /** A hexadecimal id that is unique to each call of `acquire`. */
  readonly id: string
  /** The `label` with which the client asked for the lock. */
  readonly label: string
  /** Whether the client asked for the lock in exclusive or in shared mode. */
  readonly mode: LockMode
  /** The host name of the client's machine. */
  readonly host: string
  /** The process id on `host`. */
  readonly process: number
  /**
   * When the client joined the queue, in milliseconds since the Unix epoch by its host's clock. For a holder, this is
   * earlier than the grant by the time that it waited.
   */
  readonly sinceMs: number
}

/** A client that holds a lock. */
export interface LockHolder extends LockWaiter {
  /** The fencing token of this grant. */
  readonly token: bigint
  /** The TTL of the holder's lease, in milliseconds. */
  readonly ttlMs: number
  /** How long the lock would stay taken if the holder stopped renewing its lease, in milliseconds. */
  readonly leaseLeftMs: number
}

/** The holders and waiters of a lock, as `inspect` returns them. */
export interface LockInspection {
  /** The name of the lock. */
  readonly name: string
  /** The first holder, or null if the lock is free. */
  readonly holder: LockHolder | null
  /** All holders: a shared lock or a semaphore can have several. Absent if the lock is free. */
  readonly holders?: readonly LockHolder[]
  /** The waiters, in the order in which they will be served. */
  readonly waiters: readonly LockWaiter[]
}

/** The options of `Locks.list`. */
export interface ListOptions extends WaitOptions {
  /** Lists only the locks whose names start with this string. Default: all locks. */
  readonly prefix?: string
}

/** The leader of an election, as reported by `observe`. */
export interface Leader {
  /** The label that the leader passed to `campaign`. */
  readonly leader: string
  /** The fencing token of this leadership. */
  readonly token: bigint
}

/** A leader election. The winner leads until it resigns or loses its lease. It uses the lock of the same name. */
export interface Election {
  /** The name of the election. */
  readonly name: string
  /** Waits until this candidate is the leader. The handle's `signal` aborts when the leadership is lost. */
  campaign(options?: AcquireOptions): Promise<LockHandle>
  /**
   * Gives up any leadership that this object has won, as `LockHandle.release` does. Its pending campaigns reject with
   * `ClosedError`.
   */
  resign(options?: WaitOptions): Promise<void>
  /**
   * Yields the current leader and then each change, with null while there is no leader. It runs until `signal` aborts.
   *
   * @example
   * const election = locks.election('scheduler')
   * for await (const current of election.observe({ signal })) console.log(current?.leader ?? 'no leader')
   */
  observe(options?: {
    /** Stops the iteration when it aborts. */
    readonly signal?: AbortSignal | undefined
  }): AsyncIterable<Leader | null>
}

/** The events of a `Locks` object. */
export interface LocksEvents {
  /**
   * An acquisition has to wait. `position` counts the clients ahead of it, including holders. The event is not emitted
   * for every step forward.
   */
  waiting: [wait: { readonly name: string; readonly position: number }]
  /** A lock was granted. */
  acquired: [handle: LockHandle]
  /** A lock was released while it was still held. */
  released: [handle: LockHandle]
  /** The store has not responded for half of a lease's TTL, so the locks on that lease may be lost soon. */
  suspended: []
  /** The store responded again before the lease expired. */
  resumed: []
  /** A lock was lost. */
  lost: [error: LockLostError]
}

/**
 * Distributed locks (mutexes), read-write locks, semaphores and leader elections on a KV store.
 *
 * Every error has a stable `code`: `LOCK_LOST`, `LOCK_TIMEOUT`, `LOCK_NOT_HELD` or `CLOSED`. Store errors that are not
 * transient are passed through.
 */
export interface Locks extends AsyncDisposable {
  /**
   * Waits for the lock. Waiters are served first in, first out. Locks are not reentrant: a holder that acquires the
   * same lock again waits for itself.
   *
   * @throws LockTimeoutError if the lock is not granted within `timeoutMs`.
   * @example
   * await using handle = await locks.acquire('report', { timeoutMs: 5000 })
   */
  acquire(name: string, options?: AcquireOptions): Promise<LockHandle>
  /**
   * Acquires the lock if it is free and has no waiters. Otherwise resolves to null.
   *
   * It reads the lock's queue first, so an attempt on a taken lock writes nothing.
   *
   * @throws UnavailableError or OutcomeUnknownError if the store does not respond within `timeoutMs`. You do not hold
   * the lock then, and an entry that the attempt left in the lock's queue is removed in the background.
   * @example
   * await using handle = await locks.tryAcquire('report')
   * if (handle === null) console.log('Another process is writing the report')
   */
  tryAcquire(name: string, options?: AcquireOptions): Promise<LockHandle | null>
  /**
   * Acquires several locks. It takes them in the order of their names, so that two callers cannot deadlock. If one is
   * not granted in time, all are released. If one is lost while waiting for the next, it starts again.
   *
   * @example
   * await using both = await locks.acquireAll(['account 1', 'account 2'], { timeoutMs: 5000 })
   */
  acquireAll(names: readonly string[], options?: AcquireOptions): Promise<LockGroup>
  /** Returns an object for the lock with this name, without acquiring it. */
  lock(name: string): NamedLock
  /**
   * Returns a semaphore, which up to `permits` clients can hold at once. All clients must pass the same `permits`. A
   * semaphore is independent of the lock with the same name.
   *
   * No caller takes a permit that an earlier one needs, so `tryAcquire` succeeds if the holders and the earlier callers
   * leave a permit free. A caller in another process that has just given up still counts for one round trip.
   *
   * @example
   * import { writeFile } from 'node:fs/promises'
   *
   * await locks.semaphore('exports', 3).run(({ signal }) => writeFile('export.csv', 'id,total\n', { signal }))
   */
  semaphore(name: string, permits: number): NamedLock
  /**
   * Returns the leader election with this name.
   *
   * @example
   * const election = locks.election('scheduler')
   * const leadership = await election.campaign({ label: 'host-1' })
   * leadership.signal.addEventListener('abort', () => console.log('No longer the leader'))
   * process.once('SIGTERM', () => election.resign())
   */
  election(name: string): Election
  /**
   * Resolves to the current holders and waiters of a lock. The default `timeoutMs` is 10,000.
   *
   * @example
   * const { holder, waiters } = await locks.inspect('report')
   */
  inspect(name: string, options?: WaitOptions): Promise<LockInspection>
  /** Lists all locks that have a holder or a waiter. Semaphores are not included. */
  list(options?: ListOptions): Promise<LockInspection[]>
  /** Yields the holders and waiters of a lock, now and after each change. It runs until `signal` aborts. */
  watch(
    name: string,
    options?: {
      /** Stops the iteration when it aborts. */
      readonly signal?: AbortSignal | undefined
    },
  ): AsyncIterable<LockInspection>
  /**
   * Takes the lock away from the holder with this token, so that the next waiter gets it at once. This is meant for
   * operators. The old holder finds out within a third of its TTL. Until then, only a guard or the fencing token keeps
   * the two holders apart. Resolves to whether the token's owner held the lock.
   *
   * The token may also be that of a shared holder, of a permit of the semaphore with this name, or of the leader of the
   * election with this name. Other holders are not affected.
   *
   * @example
   * const { holder } = await locks.inspect('report')
   * if (holder !== null) await locks.forceRelease('report', holder.token)
   */
  forceRelease(name: string, token: bigint, options?: WaitOptions): Promise<boolean>
  /** Adds a listener for one of the `LocksEvents`. */
  on<Name extends keyof LocksEvents>(event: Name, listener: (...data: LocksEvents[Name]) => void): this
  /** Adds a listener that is called only for the next such event. */
  once<Name extends keyof LocksEvents>(event: Name, listener: (...data: LocksEvents[Name]) => void): this
  /** Removes a listener. */
  off<Name extends keyof LocksEvents>(event: Name, listener: (...data: LocksEvents[Name]) => void): this
  /**
   * Releases all locks, whose handles see a `LockLostError` with `session-closed`. Pending acquisitions reject with
   * `ClosedError`. Waits at most `timeoutMs` (default: 2000) for the store. The lock of a function that is still
   * running stays taken until that function ends, or else expires.
   */
  close(options?: {
    /** Ends the wait for the store. The call then rejects with the signal's reason. */
    readonly signal?: AbortSignal | undefined
    /** How long to wait for the store, in milliseconds. Default: 2,000. */
    readonly timeoutMs?: number | undefined
  }): Promise<void>
}
