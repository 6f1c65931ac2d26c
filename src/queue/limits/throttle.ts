/**
 * Throttle makes one worker obey the pause, the concurrency (permits.ts) and the rate (tokens.ts) of its queue. They are
 * further conditions on taking a slot.
 *
 * Invariants:
 * 1. A slot is taken only with fresh settings (configuration.ts).
 * 2. After a refusal, `onChange` is called whenever a slot may have become available. The demand is forgotten at that
 *    moment, so it lasts only while the worker keeps asking.
 * 3. A worker that neither runs a job nor waits with one reads and writes nothing, once it has returned its permits.
 */
import { waitAtMost } from '../../base/waiting.js'
import type { QueueRecords } from '../records.js'
import type { StoredConfiguration } from './configuration.js'
import { type PassContext, Passes } from './passes.js'
import { Permits, turnMs } from './permits.js'
import { Tokens } from './tokens.js'
import type { QueueConfiguration } from './types.js'

export interface ThrottleOptions extends PassContext {
  readonly records: QueueRecords
  readonly configuration: StoredConfiguration
  readonly leaseMs: number
  /** The worker's own limit. */
  readonly concurrency: number
  /** Says that `tryTake` may succeed now. The worker must try before it returns, because a token may be about to expire. */
  readonly onChange: () => void
  /** Says that the permits could not be renewed in time, so the worker must abort its running jobs. */
  readonly onLost: () => void
}

/** How often a waiting worker reads the settings, in case that its watch has missed a change. */
const pollIntervalMs = 4000
const closeTimeoutMs = 2000

export class Throttle {
  readonly #options: ThrottleOptions
  readonly #passes: Passes
  readonly #permits: Permits
  readonly #tokens: Tokens
  #settings: QueueConfiguration = {}
  /** The kind of job that was refused since the last offer. */
  #waiting: 'new' | 'claimed' | undefined
  #closed: Promise<void> | undefined

  constructor(options: ThrottleOptions) {
    this.#options = options
    this.#passes = new Passes(options, () => this.#readSettings())
    this.#tokens = new Tokens({ ...options, offer: this.#offer })
    this.#permits = new Permits({ ...options, offer: this.#offer, isWaiting: () => this.#needsPermit })
  }

  /**
   * Takes a slot for a job, or notes the demand and returns false. A job that `isClaimed` only regains its slot, so a
   * pause does not hold it back.
   */
  tryTake(isClaimed: boolean): boolean {
    const { configuration, runtime } = this.#options
    const settings = configuration.peek()
    if (settings === undefined) this.#passes.wake()
    else {
      this.#apply(settings)
      if ((isClaimed || !settings.paused) && this.#permits.hasFree() && this.#tokens.tryTake()) {
        this.#permits.take()
        this.#waiting = undefined
        return true
      }
    }
    if (this.#waiting !== 'claimed') this.#waiting = isClaimed ? 'claimed' : 'new'
    if (!runtime.isManual) this.#passes.wakeWithin(pollIntervalMs)
    return false
  }

  /** Frees a slot. If no handler has started in it, its token is returned. */
  release(hasStarted: boolean): void {
    this.#permits.release()
    if (!hasStarted) this.#tokens.giveBack()
  }

  /** Takes the key of any event of the worker's watch. */
  onEvent(key: string): void {
    if (key.startsWith(this.#options.records.configurationPrefix)) this.refresh()
    else this.#permits.onEvent(key)
  }

  /** Reads everything again, because events may have been missed. */
  refresh(): void {
    this.#options.configuration.invalidate()
    this.#passes.wake()
    this.#permits.refresh()
  }

  /** Returns the permits, and stops all timers. What cannot be returned in time expires. */
  close(): Promise<void> {
    const close = async () => {
      const options = { timeoutMs: closeTimeoutMs }
      const closing = [this.#passes.end(), this.#permits.close(options), this.#tokens.close(options)]
      await waitAtMost(this.#options.runtime, closeTimeoutMs, Promise.allSettled(closing))
    }
    this.#closed ??= close()
    return this.#closed
  }

  /** A permit is of no use to a job that must wait long for another reason. */
  get #needsPermit(): boolean {
    const isHeldBack = this.#waiting === 'new' && this.#settings.paused === true
    return this.#waiting !== undefined && !isHeldBack && this.#tokens.waitMs <= turnMs
  }

  #apply(settings: QueueConfiguration): void {
    if (settings === this.#settings) return
    this.#settings = settings
    this.#permits.setLimit(settings.concurrency)
    this.#tokens.setRate(settings.rate)
  }

  /** A worker with running jobs needs the settings too, because those jobs count against a new limit. */
  async #readSettings(): Promise<void> {
    if (this.#waiting === undefined && this.#permits.used === 0) return
    this.#apply(await this.#options.configuration.current({ signal: this.#passes.signal }))
    this.#offer()
  }

  readonly #offer = (): void => {
    if (this.#waiting === undefined || this.#passes.signal.aborted) return
    this.#waiting = undefined
    this.#options.onChange()
    this.#permits.review()
  }
}
