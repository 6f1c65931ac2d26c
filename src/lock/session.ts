/**
 * A Session owns the store lease to which one `Locks` object attaches all queue entries that have the same TTL. The
 * store expires the lease when this process is gone.
 *
 * Invariants:
 * 1. Adding or removing an entry is retried until the store responds or the session ends. So no entry is in doubt while
 *    the session lasts. After that, the store rejects late writes, and nothing is left behind.
 * 2. The session ends for this process before it ends for the store (see `LeaseHandle`), and it never resumes.
 * 3. The session lasts while it has entries, and for one more TTL. Then it is closed, because renewals are not free.
 * 4. Closing deletes every entry, except that of a function that is still running. It stays until the function ends,
 *    or for as long as if the process had died.
 *
 * The lease is deliberately renewed on this event loop: a process whose event loop is stuck loses its locks instead of
 * holding them forever.
 */

import { setMaxListeners } from 'node:events'
import { detached } from '../base/detached.js'
import { ConditionFailedError, LeaseLostError, OutcomeUnknownError } from '../base/errors.js'
import { HeldTime } from '../base/held-time.js'
import { retry } from '../base/retry.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import { pause } from '../base/waiting.js'
import type { KeyValue, KV, Lease, TxnOperation, WriteResult } from '../kv/kv.js'
import type { LockLostReason } from './errors.js'
import { entryId, randomIdBytes } from './queue-entries.js'
import type { LocksEvents } from './types.js'
import { ignore, retryPolicy } from './waiting.js'

/** The part of a held lock that its session needs. */
export interface SessionHandle {
  readonly key: string
  readonly token: bigint
  markLost(why: LockLostReason, cause?: unknown): void
}

/** Emits an event of the `Locks` object. */
export type EmitEvent = <Name extends keyof LocksEvents>(event: Name, ...data: LocksEvents[Name]) => void

export interface SessionOptions {
  readonly kv: KV
  readonly runtime: Runtime
  readonly ttlMs: number
  /** How much longer than `ttlMs` the store keeps the entries. */
  readonly lockDelayMs: number
  readonly emit: EmitEvent
}

export class Session {
  readonly ttlMs: number
  /** The locks that are held in this session. A handle is removed when it is lost or released. */
  readonly handles = new Set<SessionHandle>()
  readonly #options: SessionOptions
  readonly #lease: Lease
  readonly #ended = new AbortController()
  /** The prefix of the ids of this session's entries. */
  readonly #id: string
  readonly #monitorClock: Runtime
  #nextSequence = 0
  /** The number of entries that exist or may exist. */
  #entryCount = 0
  /** Their keys. */
  readonly #keys = new Set<string>()
  /** The keys of the entries whose functions are running. */
  readonly #running = new Set<string>()
  #cancelIdleClose: Cancel = ignore
  /** The revocation in flight. It is cleared afterwards, so that a later call retries one that has failed. */
  #revocation: Promise<void> | null = null
  #lostReason: LockLostReason = 'expired'
  /** When this process was last seen running. It is updated only while the session has entries. */
  #lastSeenRunning: HeldTime
  #isMonitoring = false
  #isSuspended = false

  constructor(options: SessionOptions) {
    const { kv, runtime, ttlMs, lockDelayMs } = options
    this.ttlMs = ttlMs
    this.#options = options
    this.#lease = kv.lease(lockDelayMs === 0 ? { ttlMs } : { ttlMs: ttlMs + lockDelayMs, marginMs: lockDelayMs })
    this.#monitorClock = runtime === kv.context.runtime ? kv.context.heartbeatClock() : runtime
    this.#lastSeenRunning = new HeldTime(this.#monitorClock)
    this.#id = Buffer.from(runtime.randomBytes(randomIdBytes)).toString('hex')
    // Every waiter adds a listener.
    setMaxListeners(0, this.#lease.signal, this.#ended.signal)
    this.#lease.signal.addEventListener('abort', () => this.#onLeaseLost(this.#lease.signal.reason), { once: true })
  }

  /** Aborts when the session ends. */
  get ended(): AbortSignal {
    return this.#ended.signal
  }

  /** Whether the session has ended, according to the clocks right now. */
  get hasEnded(): boolean {
    // Reading the signal of a lease makes the lease check the clocks.
    return this.#lease.signal.aborted || this.#ended.signal.aborted
  }

  /** Returns an id that no entry has had before. */
  newEntryId(): string {
    return entryId(this.#id, this.#nextSequence++)
  }

  /** Why the session's locks were lost. It is meaningful only after the session has ended. */
  get lostReason(): LockLostReason {
    return this.#lostReason
  }

  /** Whether the store has not responded for half of the TTL. */
  get isSuspended(): boolean {
    return this.#isSuspended
  }

  #onLeaseLost(cause: unknown): void {
    if (this.#ended.signal.aborted) return
    // If the process kept running, it did try to renew the lease, so the store must have been unreachable.
    this.#end(this.#lastSeenRunning.elapsedMs > this.ttlMs / 2 ? 'expired' : 'unreachable', cause)
  }

  #end(why: LockLostReason, cause: unknown): void {
    this.#lostReason = why
    this.#ended.abort(cause)
    for (const handle of [...this.handles]) handle.markLost(why, cause)
    this.handles.clear()
    if (this.#entryCount === 0) void this.#revoke()
  }

  /** Writes an entry that is attached to the lease, and resolves to the put's result. Rejects if the session ends first. */
  async addEntry(key: string, value: string): Promise<Pick<WriteResult, 'revision'>> {
    const { kv } = this.#options
    this.#countEntry()
    this.#keys.add(key)
    try {
      return await this.#write(async (wait) => {
        try {
          // Nobody else writes this key, so if it exists, an earlier attempt succeeded.
          return await kv.put(key, value, { lease: this.#lease, ifVersion: 0, ...wait })
        } catch (error) {
          if (error instanceof ConditionFailedError) return { revision: error.actualRevision }
          throw error
        }
      })
    } catch (error) {
      this.forgetEntry(key)
      throw error
    }
  }

  /** Atomically replaces one entry with another. Resolves to the new revision, or to null if the old entry was gone. */
  async replaceEntry(from: string, to: string, value: string): Promise<number | null> {
    const { kv } = this.#options
    const then: TxnOperation[] = [{ delete: from }, { put: to, value, lease: this.#lease }]
    this.#keys.add(to)
    const replaced = await this.#write(async (wait) => {
      const { succeeded, revision, results } = await kv.txn(
        { if: [{ key: from, absent: false }], then, else: [{ get: to }] },
        wait,
      )
      if (succeeded) return revision
      return (results[0] as KeyValue | undefined)?.revision ?? null
    })
    this.#keys.delete(replaced === null ? to : from)
    return replaced
  }

  /** Deletes an entry, and resolves to whether it still existed. Rejects if the session ends first. */
  async removeEntry(key: string): Promise<boolean> {
    try {
      return (await this.#write((wait) => this.#options.kv.delete(key, wait))).deleted
    } finally {
      this.forgetEntry(key)
    }
  }

  /** Retries a write until the store responds or the session ends (invariant 1). */
  async #write<Result>(write: (wait: { signal: AbortSignal; timeoutMs: number }) => Promise<Result>): Promise<Result> {
    const wait = { signal: this.ended, timeoutMs: Number.POSITIVE_INFINITY }
    for (;;) {
      try {
        return await retry(retryPolicy(this.#options.runtime, this.ended), () => write(wait))
      } catch (error) {
        if (error instanceof LeaseLostError) this.#onLeaseLost(error)
        // The store applied the write but no longer knows its result. Repeating it immediately reveals the result.
        if (!(error instanceof OutcomeUnknownError) || this.ended.aborted) throw error
      }
    }
  }

  #countEntry(): void {
    this.#entryCount++
    this.#cancelIdleClose()
    if (!this.#isMonitoring) void detached(() => this.#monitor())
  }

  /** Records that one entry no longer exists. */
  forgetEntry(key: string): void {
    this.#keys.delete(key)
    if (--this.#entryCount > 0) return
    if (this.hasEnded) void this.#revoke()
    else this.#cancelIdleClose = this.#options.runtime.schedule(this.ttlMs, () => void this.close())
  }

  /** Periodically checks that the entries of the held locks still exist and that the store responds. */
  async #monitor(): Promise<void> {
    const clock = this.#monitorClock
    this.#isMonitoring = true
    while (this.#entryCount > 0 && !this.hasEnded) {
      this.#lastSeenRunning = new HeldTime(clock)
      await pause(clock, this.ttlMs / (this.#isSuspended ? 12 : 3), this.ended).catch(ignore)
      if (this.hasEnded) break
      this.#lastSeenRunning = new HeldTime(clock)
      if (this.handles.size > 0) await this.#checkHandles()
    }
    this.#isMonitoring = false
  }

  async #checkHandles(): Promise<void> {
    const handles = [...this.handles]
    try {
      // Each lock is judged by itself, so the single point in time of `getMany` is not needed.
      const options = { signal: this.ended, timeoutMs: this.ttlMs / 6 }
      const found = await Promise.all(handles.map(({ key }) => this.#options.kv.get(key, options)))
      this.#setSuspended(false)
      for (const [index, handle] of handles.entries())
        if (found[index]?.revision !== Number(handle.token) && !this.hasEnded && this.handles.has(handle))
          handle.markLost('revoked')
    } catch {
      if (!this.hasEnded) this.#setSuspended(true)
    }
  }

  #setSuspended(isSuspended: boolean): void {
    if (this.#isSuspended === isSuspended) return
    this.#isSuspended = isSuspended
    this.#options.emit(isSuspended ? 'suspended' : 'resumed')
  }

  /** How long the entries last without a renewal. */
  get expiryMs(): number {
    return this.ttlMs + this.#options.lockDelayMs
  }

  /** Records whether a function is running under an entry. */
  setRunning(key: string, isRunning: boolean): void {
    if (isRunning) this.#running.add(key)
    else this.#running.delete(key)
  }

  /**
   * Ends the session, and deletes its entries (invariant 4). Call it again when a function has ended. It never rejects:
   * if the store is unreachable, the lease expires.
   */
  async close(): Promise<void> {
    const { kv, runtime } = this.#options
    if (!this.#ended.signal.aborted) {
      if (this.#running.size > 0) this.#cancelIdleClose = runtime.schedule(this.expiryMs, () => void this.#revoke())
      this.#end('session-closed', new LeaseLostError('The lock session was closed'))
    }
    if (this.#running.size === 0) return this.#revoke()
    const idle = [...this.#keys].filter((key) => !this.#running.has(key))
    for (const key of idle) this.#keys.delete(key)
    await Promise.allSettled(idle.map((key) => kv.delete(key, { timeoutMs: this.ttlMs })))
  }

  /** Concurrent calls share one revocation, because a second would cost a write and be counted as a lost lease. */
  async #revoke(): Promise<void> {
    this.#cancelIdleClose()
    this.#revocation ??= this.#lease.revoke({ timeoutMs: this.ttlMs }).finally(() => {
      this.#revocation = null
    })
    await this.#revocation.catch(ignore)
  }
}
