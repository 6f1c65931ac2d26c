/**
 * LeaseHandle: the holder's side of a lease: makes it known in each shard that has keys of it, and renews it there.
 *
 * Invariants:
 * 1. A shard is told of the lease, and has answered, before the first key is written there: no late copy of a write
 *    brings a lease back that has ended.
 * 2. What the holder believes to hold is less than what the shards grant: it counts from before it asked, and a tenth
 *    less, for clocks that run at other rates. An answer that comes after that time changes nothing any more: the lease
 *    may have ended in between.
 * 3. A lease that is lost in one shard is lost.
 * 4. Whoever looks at it after its time is over finds it lost, whatever timers did.
 */
import {
  ClosedError,
  InvalidArgumentError,
  LeaseLostError,
  OutcomeUnknownError,
  UnavailableError,
} from '../../../base/errors.js'
import { HeldTime, onWake, punctualSignal } from '../../../base/held-time.js'
import { describe } from '../../../base/options/messages.js'
import { checkOptions, noOptions, optionTable } from '../../../base/options/options.js'
import type { Cancel, Runtime } from '../../../base/runtime.js'
import { LeaseAction } from '../codec/command.js'
import { leaseIdBytes, maxTtlMs } from '../codec/expiry.js'
import type { Lease, LeaseOptions, WaitOptions } from '../kv.js'

const minTtlMs = 100
const heldFraction = 0.9
const renewalsPerTtl = 3

/**
 * No grant is over before one of the clocks has come to its time (held-time.ts). A lease may be in hundreds of shards.
 */
interface Calm {
  readonly untilMs: number
  readonly untilWallMs: number
  /** What the wall clock was ahead: each grant is to know when it was set back. */
  readonly leadMs: number
}

/** The two clocks are not read in the same moment. */
const leadNoiseMs = 2

function isCalm({ untilMs, untilWallMs, leadMs }: Calm, nowMs: number, wallMs: number): boolean {
  return nowMs < untilMs && wallMs < untilWallMs && wallMs - nowMs > leadMs - leadNoiseMs
}

export interface LeaseHandleOptions {
  readonly runtime: Runtime
  /** Whose keys may have it. */
  readonly owner: object
  /** Asks a shard; rejects with LeaseLostError when it knows no such lease. */
  readonly ask: (shard: number, lease: LeaseHandle, action: LeaseAction, options: WaitOptions) => Promise<unknown>
}

export class LeaseHandle implements Lease {
  readonly ttlMs: number
  readonly id: Uint8Array
  readonly owner: object
  readonly #options: LeaseHandleOptions
  /** Of the time that the shards grant, what the holder counts on. */
  readonly #countedMs: number
  readonly #controller = new AbortController()
  readonly #signal: AbortSignal
  /** By shard: since when it is certain that the lease runs there. */
  readonly #since = new Map<number, HeldTime>()
  readonly #timers = new Map<number, Cancel>()
  #forgetSleep: Cancel | null = null
  /** Until when no shard needs to be looked at; null: they do. */
  #calm: Calm | null = null
  #isRevoked = false
  #lostBy: LeaseLostError | null = null
  /** The revocation under way. */
  #revoking: Promise<void> | null = null

  constructor(wanted: LeaseOptions, options: LeaseHandleOptions) {
    const { ttlMs, marginMs = 0 } = checkOptions(optionTable.lease, wanted)
    if (!(ttlMs >= minTtlMs && ttlMs <= maxTtlMs))
      throw new InvalidArgumentError(
        `Expected \`ttlMs\` of a lease to be a number from ${minTtlMs} to ${maxTtlMs}, got ${describe(ttlMs)}`,
      )
    if (!(marginMs >= 0 && ttlMs - marginMs >= minTtlMs))
      throw new InvalidArgumentError(
        `Expected \`marginMs\` of a lease to be a number from 0 to ${ttlMs - minTtlMs}, got ${describe(marginMs)}`,
      )
    this.ttlMs = Math.ceil(ttlMs)
    this.#countedMs = this.ttlMs - marginMs
    this.owner = options.owner
    this.id = options.runtime.randomBytes(leaseIdBytes)
    this.#options = options
    this.#signal = punctualSignal(this.#controller, () => this.#checkTime())
  }

  get signal(): AbortSignal {
    return this.#signal
  }

  /** Whether a shard is ready for keys of this lease. Throws LeaseLostError when it has ended. */
  isIn(shard: number): boolean {
    const since = this.#since.get(shard)
    if (since !== undefined && this.#leftMs(since) <= 0) this.#lose(undefined)
    this.#check()
    return since !== undefined
  }

  #leftMs(since: HeldTime): number {
    return this.#countedMs * heldFraction - since.passedMs
  }

  #checkTime(): void {
    if (this.#isRevoked || this.#lostBy !== null) return
    const nowMs = this.#options.runtime.nowMs()
    const wallMs = this.#options.runtime.wallClockMs()
    if (this.#calm !== null && isCalm(this.#calm, nowMs, wallMs)) return
    const leftMs = Math.min(...[...this.#since.values()].map((since) => this.#leftMs(since)))
    if (leftMs <= 0) this.#lose(undefined)
    else this.#calm = { untilMs: nowMs + leftMs, untilWallMs: wallMs + leftMs, leadMs: wallMs - nowMs }
  }

  /**
   * Makes a shard ready for keys of this lease. Rejects with LeaseLostError when it has ended. In no case does a key
   * depend on it: what was to be written with it was not sent.
   */
  async attach(shard: number, options: WaitOptions): Promise<void> {
    if (this.isIn(shard)) return
    try {
      await this.#ask(shard, LeaseAction.grant, options)
    } catch (error) {
      if (!(error instanceof OutcomeUnknownError)) throw error
      if (options.signal?.aborted) throw options.signal.reason
      throw new UnavailableError('the lease could not be made known in time; nothing was written', 'TIMEOUT', {
        cause: error,
      })
    }
    this.#check()
    this.#renewLater(shard)
  }

  #check(): void {
    if (this.#isRevoked) throw new LeaseLostError('the lease was revoked')
    if (this.#lostBy !== null) throw this.#lostBy
  }

  async #ask(shard: number, action: LeaseAction, options: WaitOptions): Promise<void> {
    const { runtime, ask } = this.#options
    const since = new HeldTime(runtime)
    await ask(shard, this, action, options)
    const known = this.#since.get(shard)
    if (this.#leftMs(known ?? since) <= 0) throw new UnavailableError('the lease was confirmed too late', 'TIMEOUT')
    if (known === undefined || since.passedMs < known.passedMs) this.#since.set(shard, since)
    this.#calm = null
  }

  #renewLater(shard: number): void {
    if (this.#isRevoked || this.#lostBy !== null || this.#timers.has(shard)) return
    const { runtime } = this.#options
    this.#forgetSleep ??= onWake(runtime, () => this.#checkTime())
    const cancel = runtime.schedule(
      Math.min(this.#countedMs / renewalsPerTtl, this.#leftMs(this.#since.get(shard)!)),
      () => {
        this.#timers.delete(shard)
        void this.#renew(shard)
      },
    )
    this.#timers.set(shard, cancel)
  }

  async #renew(shard: number): Promise<void> {
    const timeoutMs = this.#leftMs(this.#since.get(shard)!)
    if (timeoutMs <= 0) return this.#lose(undefined)
    try {
      await this.#ask(shard, LeaseAction.renew, { timeoutMs })
    } catch (error) {
      // All else may pass: it is tried again while there is time.
      if (error instanceof LeaseLostError || error instanceof ClosedError) this.#lose(error)
    }
    this.#renewLater(shard)
  }

  #lose(cause: unknown): void {
    if (this.#isRevoked || this.#lostBy !== null) return
    this.#stopTimers()
    this.#lostBy =
      cause instanceof LeaseLostError ? cause : new LeaseLostError('the lease could not be renewed in time', { cause })
    this.#controller.abort(this.#lostBy)
  }

  #stopTimers(): void {
    for (const cancel of this.#timers.values()) cancel()
    this.#timers.clear()
    this.#forgetSleep?.()
    this.#forgetSleep = null
  }

  async revoke(given: WaitOptions = noOptions): Promise<void> {
    const options = checkOptions(optionTable.wait, given)
    this.#isRevoked = true
    this.#stopTimers()
    this.#revoking ??= this.#revoke(options).finally(() => {
      this.#revoking = null
    })
    return this.#revoking
  }

  /** Asks all shards that have not confirmed yet. */
  async #revoke(options: WaitOptions): Promise<void> {
    const outcomes = await Promise.allSettled(
      [...this.#since.keys()].map(async (shard) => {
        try {
          await this.#options.ask(shard, this, LeaseAction.revoke, options)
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
