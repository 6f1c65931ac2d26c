/** The public face of the lock layer. */
import type {
  DeleteResult,
  Fence,
  KeyLike,
  PutOptions,
  ValueLike,
  WaitOptions,
  WriteOptions,
  WriteResult,
} from '../engine/kv/kv.js'
import type { LockLostError } from './errors.js'
import type { LockMode } from './queue-entries.js'

export interface AcquireOptions {
  /** Ends the wait; `acquire` rejects with its reason and no longer waits for the lock. */
  readonly signal?: AbortSignal | undefined
  /**
   * Ends the wait with LockTimeoutError. 0 takes a lock that is free, and waits for nobody. Default: no limit.
   * Of `tryAcquire` it is the time for the store to answer; 0 is its default there, 10 000.
   */
  readonly timeoutMs?: number | undefined
  /**
   * `shared`: together with others that are shared, but with none that is exclusive. All stand in one queue, so neither
   * kind keeps the other waiting for ever. Default `exclusive`. Semaphores know no modes.
   */
  readonly mode?: LockMode | undefined
  /** The lease of this lock: for how long it outlasts a holder that died. Default: that of the `Locks` object. */
  readonly ttlMs?: number | undefined
  /** Shown to others by `inspect`. At most 128 bytes. Default: the label of the `Locks` object. */
  readonly label?: string | undefined
}

export interface RunOptions extends AcquireOptions {
  /**
   * What to do when the lock was lost although the callback succeeded: reject with LockLostError (the default), or
   * return the callback's value all the same.
   */
  readonly onLost?: 'reject' | 'ignore' | undefined
}

/**
 * How a release ended. Not released means that the lock had been lost before, or that nobody knows: either way the work
 * may have overlapped with another holder's.
 */
export type ReleaseResult =
  | { readonly released: true; readonly lost?: undefined }
  | { readonly released: false; readonly lost: LockLostError }

/**
 * A lock that was granted. A lock is a lease: whoever stalls for longer than the lease loses it, and learns of it only
 * afterwards. Pass the `token` on to whatever must not happen twice, and let that refuse a token smaller than the
 * greatest that it has seen.
 */
export interface LockHandle extends AsyncDisposable {
  readonly name: string
  /**
   * The fencing token: rises with every grant of this name and is never reused. It is the KV revision of the write that
   * took the place in the queue.
   */
  readonly token: bigint
  /** Aborts with a LockLostError when the lock is lost. */
  readonly signal: AbortSignal
  /** Whether the lease is good now, counted from before the last renewal was sent. Once false it stays so. */
  readonly held: boolean
  /**
   * It is held, but the store has not answered for half of the lease: it will soon be lost, unless the store comes
   * back.
   */
  readonly suspended: boolean
  /** Throws LockLostError when the lock was lost, LockNotHeldError when it was released. */
  assertHeld(): void
  /**
   * The condition that this very grant still stands, for the writes of what the lock protects: the store refuses them
   * (ConditionFailedError `FENCED`) once the lock was given back, lost to another or taken over, however late they
   * arrive. For keys in the shard of the lock: the lock's name must have a `{tag}`, and the keys the same one, or this
   * throws InvalidArgumentError.
   *
   * @example
   * await locks.lock('{order 7}').run(({ handle }) => kv.put('{order 7}/state', 'paid', { fence: handle.guard() }))
   */
  guard(): Fence
  /** `kv.put` with `guard()` as its fence, and the errors of both. */
  put(key: KeyLike, value: ValueLike, options?: Omit<PutOptions, 'fence'>): Promise<WriteResult>
  /** `kv.delete` with `guard()` as its fence, and the errors of both. */
  delete(key: KeyLike, options?: Omit<WriteOptions, 'fence'>): Promise<DeleteResult>
  /**
   * Gives the lock back. Never rejects, and may be called again: the result is the same. When the store does not answer
   * it tries until the lease is over.
   *
   * @example
   * const result = await handle.release()
   * if (!result.released) console.error('overlapped with another holder?', result.lost.why)
   */
  release(): Promise<ReleaseResult>
}

/** Several locks, all held or none. */
export interface LockGroup extends AsyncDisposable {
  /** In the order of their names. */
  readonly handles: readonly LockHandle[]
  /** Whether all are held. */
  readonly held: boolean
  /** Aborts when the first of them is lost. */
  readonly signal: AbortSignal
  /** Gives all back. Never rejects. Not released: `lost` is the first that was lost. */
  release(): Promise<ReleaseResult>
}

/** What the callback of `run` gets. */
export interface LockScope {
  /** The fencing token, `handle.token`: for what is outside the store. Writes of the store take `guard`. */
  readonly fence: bigint
  /**
   * What a write of the store takes as its `fence`, so that it is refused once the lock is no longer held:
   * `handle.guard()`. For locks with a `{tag}`; throws InvalidArgumentError for others.
   *
   * @example
   * await locks.lock('{order 7}').run(({ guard }) => kv.put('{order 7}/state', 'paid', { fence: guard }))
   */
  readonly guard: Fence
  /** Aborts when the lock is lost: give it to everything that the callback waits for. */
  readonly signal: AbortSignal
  readonly handle: LockHandle
}

/** One lock by its name, or one semaphore. */
export interface NamedLock {
  readonly name: string
  acquire(options?: AcquireOptions): Promise<LockHandle>
  tryAcquire(options?: AcquireOptions): Promise<LockHandle | null>
  /**
   * Takes the lock, runs the callback, gives the lock back, and returns the callback's value.
   *
   * @example
   * await locks.lock('report').run(async ({ fence, signal }) => {
   *   await uploadReport({ fence, signal })
   * })
   */
  run<T>(callback: (scope: LockScope) => Promise<T> | T, options?: RunOptions): Promise<T>
  /** Who holds it and who waits. */
  inspect(options?: WaitOptions): Promise<LockInspection>
}

/** Who stands in the queue of a lock. */
export interface LockWaiter {
  /** Hexadecimal; another one for each acquire. */
  readonly id: string
  readonly label: string
  readonly mode: LockMode
  readonly host: string
  /** The id of the process on its host. */
  readonly process: number
  /**
   * Since when it stands in the queue, the time before the grant included: milliseconds since 1970 by the clock of its
   * host.
   */
  readonly sinceMs: number
}

export interface LockHolder extends LockWaiter {
  readonly token: bigint
  readonly ttlMs: number
  /** For how long it would keep the lock if it were dead. */
  readonly leaseLeftMs: number
  /** @deprecated About how often it was renewed, by its age. `leaseLeftMs` tells whether it lives. */
  readonly renewals: number
}

export interface LockInspection {
  readonly name: string
  /** The first of those who hold it. */
  readonly holder: LockHolder | null
  /** All who hold it, when somebody does: several share a lock, or the permits of a semaphore. */
  readonly holders?: readonly LockHolder[]
  /** In the order in which they will be served. */
  readonly waiters: readonly LockWaiter[]
}

export interface ListOptions extends WaitOptions {
  /** What the names begin with. Default: all. */
  readonly prefix?: string | undefined
}

/** Who leads, as `observe` tells it. */
export interface Leader {
  /** The label that it campaigned with. */
  readonly leader: string
  /** The fencing token of its reign. */
  readonly token: bigint
}

/** An election: who wins leads until it resigns, or is lost. It is the lock of the same name. */
export interface Election {
  readonly name: string
  /** Waits until this one leads. The handle's `signal` aborts when it does no longer. */
  campaign(options?: AcquireOptions): Promise<LockHandle>
  /** Gives up what was won by `campaign` of this object, and campaigns that are under way (ClosedError). */
  resign(): Promise<void>
  /** Who leads now, and then each change; null while nobody does. It has no end but that of its signal. */
  observe(options?: { readonly signal?: AbortSignal | undefined }): AsyncIterable<Leader | null>
}

/** What a `Locks` object tells its listeners. */
export interface LocksEvents {
  /** An acquire has to wait. `position`: how many are before it, holders included. Not told at each step forward. */
  waiting: [wait: { readonly name: string; readonly position: number }]
  acquired: [handle: LockHandle]
  /** A lock was given back while it was still held. */
  released: [handle: LockHandle]
  /** The store has not answered for half of a lease: what is held with it may be lost soon. */
  suspended: []
  /** It answers again, in time. */
  resumed: []
  /** A lock was lost. */
  lost: [error: LockLostError]
}

/**
 * Locks on a KV store. All errors carry a stable `code`: `LOCK_LOST`, `LOCK_TIMEOUT`, `LOCK_NOT_HELD`, `CLOSED`; and
 * what the store answers when it will not get better by waiting.
 */
export interface Locks extends AsyncDisposable {
  /** Waits for the lock, in order of arrival. Not reentrant: who holds it and asks again waits for himself. */
  acquire(name: string, options?: AcquireOptions): Promise<LockHandle>
  /** Takes the lock when it is free and nobody waits for it, otherwise resolves to null. */
  tryAcquire(name: string, options?: AcquireOptions): Promise<LockHandle | null>
  /**
   * Takes several locks, in the order of their names, so that two who want the same never wait for each other. When one
   * cannot be had in time none is kept; when one is lost while it waits for the next, it begins anew.
   */
  acquireAll(names: readonly string[], options?: AcquireOptions): Promise<LockGroup>
  /**
   * Takes the lock, runs the callback with its handle, and always gives the lock back. Rejects with LockLostError when
   * it was lost, also when the callback succeeded (unless `onLost: 'ignore'`).
   */
  withLock<T>(name: string, options: RunOptions, callback: (handle: LockHandle) => Promise<T> | T): Promise<T>
  /** The lock of this name, as an object. */
  lock(name: string): NamedLock
  /**
   * A lock that up to so many may hold at once. All must name the same number. It is another one than the lock of that
   * name.
   *
   * @example
   * await locks.semaphore('downloads', 3).run(({ signal }) => download(url, { signal }))
   */
  semaphore(name: string, permits: number): NamedLock
  /**
   * @example
   * const leadership = await locks.election('scheduler').campaign({ label: address })
   * while (leadership.held) await schedule({ signal: leadership.signal })
   */
  election(name: string): Election
  /** Who holds it and who waits, as of now. */
  inspect(name: string, options?: WaitOptions): Promise<LockInspection>
  /** All locks that somebody holds or waits for, without semaphores. */
  list(options?: ListOptions): Promise<LockInspection[]>
  /** Who holds it and who waits, now and after each change. It has no end but that of its signal. */
  watch(name: string, options?: { readonly signal?: AbortSignal | undefined }): AsyncIterable<LockInspection>
  /**
   * Takes the lock from the holder with this token, for operators: the next one has it at once. The holder learns of it
   * within a third of its lease; until then only a guard or the token keeps the two apart. Resolves to whether that
   * holder was there.
   */
  forceRelease(name: string, token: bigint, options?: WaitOptions): Promise<boolean>
  on<Name extends keyof LocksEvents>(event: Name, listener: (...data: LocksEvents[Name]) => void): this
  once<Name extends keyof LocksEvents>(event: Name, listener: (...data: LocksEvents[Name]) => void): this
  off<Name extends keyof LocksEvents>(event: Name, listener: (...data: LocksEvents[Name]) => void): this
  /**
   * Gives back what is held (handles see LockLostError, `session-closed`) and stops waiting (ClosedError). Waits at
   * most `timeoutMs` (default 2000) for the store.
   */
  close(options?: { readonly timeoutMs?: number }): Promise<void>
}
