/**
 * Session: a lease of the store, with which all places of one `Locks` object last that have the same time. The store
 * itself ends it when this process is gone.
 *
 * Invariants:
 * 1. A place is written, and given back, until the store has answered or the session is over. So none is in doubt while
 *    the session lasts, and after that the store refuses what comes late: nothing stays behind.
 * 2. The session is over for this process before it is for the store (`LeaseHandle`), and once over it stays so.
 * 3. It lasts for as long as it has places, and a while longer: renewing costs something.
 *
 * It is renewed on this event loop on purpose: a process whose loop is stuck loses its locks instead of holding them
 * for ever.
 */
import { setMaxListeners } from 'node:events'
import { ConditionFailedError, LeaseLostError, OutcomeUnknownError } from '../base/errors.js'
import { HeldTime } from '../base/held-time.js'
import { pause } from '../base/pacer.js'
import { retry } from '../base/retry.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import type { KeyValue, KV, Lease, TxnOperation } from '../engine/kv/kv.js'
import type { LockLostReason } from './errors.js'
import { placeId, randomIdBytes } from './queue-entries.js'
import type { LocksEvents } from './types.js'
import { ignore, retryPolicy } from './waiting.js'

/** A lock that is held, as its session sees it. */
export interface SessionHandle {
  readonly key: string
  readonly token: bigint
  lose(why: LockLostReason, cause?: unknown): void
}

/** Emits an event of the `Locks` object. */
export type Tell = <Name extends keyof LocksEvents>(event: Name, ...data: LocksEvents[Name]) => void

export interface SessionOptions {
  readonly kv: KV
  readonly runtime: Runtime
  readonly ttlMs: number
  /** For how much longer the store keeps the places. */
  readonly lockDelayMs: number
  readonly tell: Tell
}

export class Session {
  readonly ttlMs: number
  /** What is held, until it is lost or given back. */
  readonly handles = new Set<SessionHandle>()
  readonly #options: SessionOptions
  readonly #lease: Lease
  readonly #over = new AbortController()
  /** What the ids of its places begin with. */
  readonly #id: string
  #nextPlace = 0
  /** Places that stand, or may. */
  #places = 0
  #cancelEnd: Cancel = ignore
  #lostWhy: LockLostReason = 'expired'
  /** When this process was seen to run last, while it has places. */
  #ranLast: HeldTime
  #isLooking = false
  #isSuspended = false

  constructor(options: SessionOptions) {
    const { kv, runtime, ttlMs, lockDelayMs } = options
    this.ttlMs = ttlMs
    this.#options = options
    this.#lease = kv.lease(lockDelayMs === 0 ? { ttlMs } : { ttlMs: ttlMs + lockDelayMs, marginMs: lockDelayMs })
    this.#ranLast = new HeldTime(runtime)
    this.#id = Buffer.from(runtime.randomBytes(randomIdBytes)).toString('hex')
    // Everybody who waits listens.
    setMaxListeners(0, this.#lease.signal, this.#over.signal)
    this.#lease.signal.addEventListener('abort', () => this.#lose(this.#lease.signal.reason), { once: true })
  }

  /** Aborts when the session is over. */
  get over(): AbortSignal {
    return this.#over.signal
  }

  /** Whether it is over, by the time of this very moment. */
  get isOver(): boolean {
    // Whoever looks at the signal of a lease makes it look at the clocks.
    return this.#lease.signal.aborted || this.#over.signal.aborted
  }

  /** No place ever had it. */
  newPlaceId(): string {
    return placeId(this.#id, this.#nextPlace++)
  }

  /** Why what was held is lost, once the session is over. */
  get lostWhy(): LockLostReason {
    return this.#lostWhy
  }

  /** The store has not answered for half of the lease. */
  get isSuspended(): boolean {
    return this.#isSuspended
  }

  #lose(cause: unknown): void {
    if (this.#over.signal.aborted) return
    // A process that ran all the time has tried to renew: it was the store that did not answer.
    this.#end(this.#ranLast.passedMs > this.ttlMs / 2 ? 'expired' : 'unreachable', cause)
  }

  #end(why: LockLostReason, cause: unknown): void {
    this.#lostWhy = why
    this.#over.abort(cause)
    for (const handle of [...this.handles]) handle.lose(why, cause)
    this.handles.clear()
    if (this.#places === 0) void this.#revoke()
  }

  /** Takes a place that lasts with the session. Resolves to its revision; rejects when the session is over first. */
  async take(key: string, value: string): Promise<number> {
    const { kv } = this.#options
    this.#enter()
    try {
      return await this.#write(async (wait) => {
        try {
          // Nobody else has this key: where it is there, an earlier attempt was executed.
          return (await kv.put(key, value, { ...wait, lease: this.#lease, ifVersion: 0 })).revision
        } catch (error) {
          if (error instanceof ConditionFailedError) return error.actualRevision
          throw error
        }
      })
    } catch (error) {
      this.leave()
      throw error
    }
  }

  /** Puts a place in the stead of another, in one step. Resolves to its revision; null when the other one was gone. */
  async exchange(from: string, to: string, value: string): Promise<number | null> {
    const { kv } = this.#options
    const then: TxnOperation[] = [{ delete: from }, { put: to, value, lease: this.#lease }]
    return this.#write(async (wait) => {
      const { succeeded, revision, results } = await kv.txn(
        { if: [{ key: from, absent: false }], then, else: [{ get: to }] },
        wait,
      )
      if (succeeded) return revision
      return (results[0] as KeyValue | undefined)?.revision ?? null
    })
  }

  /** Gives a place back. Resolves to whether it stood until then; rejects when the session is over first. */
  async drop(key: string): Promise<boolean> {
    try {
      return (await this.#write((wait) => this.#options.kv.delete(key, wait))).deleted
    } finally {
      this.leave()
    }
  }

  /** Writes until the store has answered, or the session is over (invariant 1). */
  async #write<Result>(write: (wait: { signal: AbortSignal; timeoutMs: number }) => Promise<Result>): Promise<Result> {
    const wait = { signal: this.over, timeoutMs: Number.POSITIVE_INFINITY }
    for (;;) {
      try {
        return await retry(retryPolicy(this.#options.runtime, this.over), () => write(wait))
      } catch (error) {
        if (error instanceof LeaseLostError) this.#lose(error)
        // It was done, and the store does not know any more how it ended: asked again, it tells.
        if (!(error instanceof OutcomeUnknownError) || this.over.aborted) throw error
      }
    }
  }

  #enter(): void {
    this.#places++
    this.#cancelEnd()
    if (!this.#isLooking) void this.#look()
  }

  /** One place less. */
  leave(): void {
    if (--this.#places > 0) return
    if (this.isOver) void this.#revoke()
    else this.#cancelEnd = this.#options.runtime.schedule(this.ttlMs, () => void this.close())
  }

  /** Sees to what is held: whether its places still stand, and whether the store answers. */
  async #look(): Promise<void> {
    const { kv, runtime } = this.#options
    this.#isLooking = true
    while (this.#places > 0 && !this.isOver) {
      this.#ranLast = new HeldTime(runtime)
      await pause(runtime, this.ttlMs / (this.#isSuspended ? 12 : 3), this.over).catch(ignore)
      if (this.isOver) break
      this.#ranLast = new HeldTime(runtime)
      const handles = [...this.handles]
      if (handles.length === 0) continue
      try {
        const keys = handles.map(({ key }) => key)
        const found = await kv.getMany(keys, { signal: this.over, timeoutMs: this.ttlMs / 6 })
        this.#suspend(false)
        for (const [at, handle] of handles.entries())
          if (found[at]?.revision !== Number(handle.token) && !this.isOver && this.handles.has(handle))
            handle.lose('revoked')
      } catch {
        if (!this.isOver) this.#suspend(true)
      }
    }
    this.#isLooking = false
  }

  #suspend(isSuspended: boolean): void {
    if (this.#isSuspended === isSuspended) return
    this.#isSuspended = isSuspended
    this.#options.tell(isSuspended ? 'suspended' : 'resumed')
  }

  /** Ends the session, and with it all its places. Never rejects; the store does it by itself when it is away. */
  async close(): Promise<void> {
    if (!this.#over.signal.aborted) this.#end('session-closed', new LeaseLostError('the session was closed'))
    await this.#revoke()
  }

  async #revoke(): Promise<void> {
    this.#cancelEnd()
    await this.#lease.revoke({ timeoutMs: this.ttlMs }).catch(ignore)
  }
}
