/**
 * LeaseHandle is the holder's side of a lease. It registers the lease in each shard that has keys attached to it, and
 * renews it there.
 *
 * Invariants:
 * 1. A shard has confirmed the lease before the first key is written there, so a delayed duplicate of a write cannot
 *    revive a lease that has ended.
 * 2. The holder relies on less time than the shards grant: it counts from before it sent the request, and subtracts one
 *    tenth for clock drift. A response that arrives after that time is ignored, because the lease may have expired in
 *    between.
 * 3. A lease that is lost in one shard is lost in all of them.
 * 4. Any check after the lease's time has passed finds it lost, even if the timers have not fired yet.
 */

import { detached } from '../../base/detached.js'
import {
  ClosedError,
  InvalidArgumentError,
  LeaseLostError,
  OutcomeUnknownError,
  UnavailableError,
} from '../../base/errors.js'
import { HeldTime, onWake, selfCheckingSignal } from '../../base/held-time.js'
import { describe } from '../../base/options/messages.js'
import { waitShape } from '../../base/options/option-kinds.js'
import { checkOptions } from '../../base/options/options.js'
import { publicMethods } from '../../base/public-calls.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { LeaseAction, leaseIdBytes, maxTtlMs } from '../../protocol/entries/expiry.js'
import type { Lease, LeaseOptions, WaitOptions } from '../kv.js'
import { kvShapes } from '../option-shapes.js'

const minTtlMs = 100
const heldFraction = 0.9
const renewalsPerTtl = 3

/**
 * The earliest expiry over all shards. No grant expires before one of the two clocks reaches its time here
 * (held-time.ts). It is cached because a lease may be registered in hundreds of shards.
 */
interface EarliestExpiry {
  readonly untilMs: number
  readonly untilWallMs: number
  /** How far the wall clock was ahead of the monotonic clock. Each grant must notice if the wall clock is set back. */
  readonly leadMs: number
}

/** A tolerance, because the two clocks are not read at the same instant. */
const leadNoiseMs = 2

function isBeforeExpiry({ untilMs, untilWallMs, leadMs }: EarliestExpiry, nowMs: number, wallMs: number): boolean {
  return nowMs < untilMs && wallMs < untilWallMs && wallMs - nowMs > leadMs - leadNoiseMs
}

export interface LeaseHandleOptions {
  readonly runtime: Runtime
  /** The KV that created the lease. Only its keys may be attached. */
  readonly owner: object
  /** Sends a lease action to a shard. Rejects with LeaseLostError if the shard does not know the lease. */
  readonly send: (shard: number, lease: LeaseHandle, action: LeaseAction, options: WaitOptions) => Promise<unknown>
}

export class LeaseHandle implements Lease {
  readonly ttlMs: number
  readonly id: Uint8Array
  readonly owner: object
  /** The clock of the renewals. */
  readonly runtime: Runtime
  readonly #options: LeaseHandleOptions
  /** The part of the granted time that the holder relies on: `ttlMs` minus `marginMs`. */
  readonly #reliableMs: number
  readonly #controller = new AbortController()
  readonly #signal: AbortSignal
  /** For each shard, the time since which the lease is known to be valid there. */
  readonly #since = new Map<number, HeldTime>()
  readonly #timers = new Map<number, Cancel>()
  #cancelWakeListener: Cancel | null = null
  /** The cached earliest expiry over all shards; null when it must be recomputed. */
  #earliestExpiry: EarliestExpiry | null = null
  #isRevoked = false
  #lostError: LeaseLostError | null = null

  constructor(leaseOptions: LeaseOptions, options: LeaseHandleOptions) {
    const { ttlMs, marginMs = 0 } = checkOptions(kvShapes.lease, leaseOptions)
    if (!(ttlMs >= minTtlMs && ttlMs <= maxTtlMs))
      throw new InvalidArgumentError(
        `Expected \`ttlMs\` of a lease to be a number from ${minTtlMs} to ${maxTtlMs}, got ${describe(ttlMs)}`,
      )
    if (!(marginMs >= 0 && ttlMs - marginMs >= minTtlMs))
      throw new InvalidArgumentError(
        `Expected \`marginMs\` of a lease to be a number from 0 to ${ttlMs - minTtlMs}, got ${describe(marginMs)}`,
      )
    this.ttlMs = Math.ceil(ttlMs)
    this.#reliableMs = this.ttlMs - marginMs
    this.owner = options.owner
    this.runtime = options.runtime
    this.id = options.runtime.randomBytes(leaseIdBytes)
    this.#options = options
    this.#signal = selfCheckingSignal(this.#controller, () => this.#checkTime())
  }

  get signal(): AbortSignal {
    return this.#signal
  }

  /**
   * Whether the lease is registered in a shard, so that keys can be attached there. Throws LeaseLostError if it has
   * ended.
   */
  isRegisteredIn(shard: number): boolean {
    const since = this.#since.get(shard)
    if (since !== undefined && this.#remainingMs(since) <= 0) this.#lose(undefined)
    this.#check()
    return since !== undefined
  }

  #remainingMs(since: HeldTime): number {
    return this.#reliableMs * heldFraction - since.elapsedMs
  }

  #checkTime(): void {
    if (this.#isRevoked || this.#lostError !== null) return
    const nowMs = this.#options.runtime.nowMs()
    const wallMs = this.#options.runtime.wallClockMs()
    if (this.#earliestExpiry !== null && isBeforeExpiry(this.#earliestExpiry, nowMs, wallMs)) return
    const remainingMs = Math.min(...[...this.#since.values()].map((since) => this.#remainingMs(since)))
    if (remainingMs <= 0) this.#lose(undefined)
    else
      this.#earliestExpiry = { untilMs: nowMs + remainingMs, untilWallMs: wallMs + remainingMs, leadMs: wallMs - nowMs }
  }

  /**
   * Registers the lease in a shard, so that keys can be attached there. Rejects with LeaseLostError if it has ended. A
   * failure never leaves the outcome of a write unknown, because the write has not been sent yet.
   */
  async attach(shard: number, options: WaitOptions): Promise<void> {
    if (this.isRegisteredIn(shard)) return
    try {
      await this.#send(shard, LeaseAction.grant, options)
    } catch (error) {
      if (!(error instanceof OutcomeUnknownError)) throw error
      if (options.signal?.aborted) throw options.signal.reason
      throw new UnavailableError('The lease could not be registered in time; nothing was written', 'TIMEOUT', {
        cause: error,
      })
    }
    this.#check()
    this.#renewLater(shard)
  }

  #check(): void {
    if (this.#isRevoked) throw new LeaseLostError('The lease was revoked')
    if (this.#lostError !== null) throw this.#lostError
  }

  async #send(shard: number, action: LeaseAction, options: WaitOptions): Promise<void> {
    const { runtime, send } = this.#options
    const since = new HeldTime(runtime)
    await send(shard, this, action, options)
    const known = this.#since.get(shard)
    if (this.#remainingMs(known ?? since) <= 0)
      throw new UnavailableError('The lease was confirmed too late', 'TIMEOUT')
    if (known === undefined || since.elapsedMs < known.elapsedMs) this.#since.set(shard, since)
    this.#earliestExpiry = null
  }

  /**
   * Schedules the next renewal. The interval counts from when the last confirmed request was sent, as the lease's time
   * does, so that a slow response does not use up the time of the next renewal. After a failure it counts from now.
   */
  #renewLater(shard: number, hasFailed = false): void {
    if (this.#isRevoked || this.#lostError !== null || this.#timers.has(shard)) return
    const { runtime } = this.#options
    this.#cancelWakeListener ??= onWake(runtime, () => this.#checkTime())
    const since = this.#since.get(shard)!
    const intervalMs = this.#reliableMs / renewalsPerTtl
    const delayMs = hasFailed ? Math.min(intervalMs, this.#remainingMs(since)) : intervalMs - since.elapsedMs
    const cancel = runtime.schedule(Math.max(0, delayMs), () => {
      this.#timers.delete(shard)
      void this.#renew(shard)
    })
    this.#timers.set(shard, cancel)
  }

  async #renew(shard: number): Promise<void> {
    const timeoutMs = this.#remainingMs(this.#since.get(shard)!)
    if (timeoutMs <= 0) return this.#lose(undefined)
    try {
      await this.#send(shard, LeaseAction.renew, { timeoutMs })
      this.#renewLater(shard)
    } catch (error) {
      // Any other error may be transient, so the renewal is retried while time remains.
      if (error instanceof LeaseLostError || error instanceof ClosedError) this.#lose(error)
      else this.#renewLater(shard, true)
    }
  }

  #lose(cause: unknown): void {
    if (this.#isRevoked || this.#lostError !== null) return
    this.#stopTimers()
    this.#lostError =
      cause instanceof LeaseLostError ? cause : new LeaseLostError('The lease could not be renewed in time', { cause })
    detached(() => this.#controller.abort(this.#lostError))
  }

  #stopTimers(): void {
    for (const cancel of this.#timers.values()) cancel()
    this.#timers.clear()
    this.#cancelWakeListener?.()
    this.#cancelWakeListener = null
  }

  async revoke(waitOptions?: WaitOptions): Promise<void> {
    const options = checkOptions(waitShape, waitOptions)
    this.#isRevoked = true
    this.#stopTimers()
    // Shards that have confirmed an earlier revocation are no longer listed.
    const outcomes = await Promise.allSettled(
      [...this.#since.keys()].map(async (shard) => {
        try {
          await this.#options.send(shard, this, LeaseAction.revoke, options)
        } catch (error) {
          if (!(error instanceof LeaseLostError)) throw error
        }
        this.#since.delete(shard)
      }),
    )
    for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.revoke()
  }
}

publicMethods(LeaseHandle.prototype, { subject: 'store' })
