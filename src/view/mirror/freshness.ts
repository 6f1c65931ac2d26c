/**
 * Freshness knows the age of a mirror, and runs the syncs that renew it, one at a time. The background syncs of all
 * mirrors of a store start in the same tick, so that they share one request to each group.
 *
 * Invariants:
 * 1. The age counts from when the last successful sync began, however late it ended.
 * 2. The age is the larger of two clocks' readings, because the monotonic one stops while a machine is suspended.
 * 3. A caller is resolved only by a sync that began after its call, and leaves nothing behind when it gives up.
 */

import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import { detached } from '../../base/detached.js'
import { isTransient } from '../../base/retry.js'
import type { Cancel, Runtime } from '../../base/runtime.js'
import type { DecodingWatch, KV } from '../../kv/kv.js'

export interface Moment {
  readonly monotonicMs: number
  readonly wallMs: number
}

export const momentOf = (runtime: Runtime): Moment => ({ monotonicMs: runtime.nowMs(), wallMs: runtime.wallClockMs() })

/** The clock of the ages and the background syncs of a store's mirrors. */
export const clockOf = ({ context }: KV): Runtime => context.caches.of('mirror clock', context.heartbeatClock)

export class Freshness {
  readonly #runtime: Runtime
  readonly #maxStaleMs: number
  readonly #onRenewed: () => void
  readonly #callers = new Set<PromiseWithResolvers<void>>()
  #confirmed: Moment = { monotonicMs: Number.NEGATIVE_INFINITY, wallMs: Number.NEGATIVE_INFINITY }
  #watch: DecodingWatch | null = null
  #isRunning = false
  #isWanted = false

  constructor(runtime: Runtime, maxStaleMs: number, onRenewed: () => void) {
    this.#runtime = runtime
    this.#maxStaleMs = maxStaleMs
    this.#onRenewed = onRenewed
  }

  get ageMs(): number {
    const { monotonicMs, wallMs } = this.#confirmed
    return Math.max(this.#runtime.nowMs() - monotonicMs, this.#runtime.wallClockMs() - wallMs)
  }

  get isStale(): boolean {
    return this.#maxStaleMs !== Number.POSITIVE_INFINITY && this.ageMs > this.#maxStaleMs
  }

  /** Call it after a load, whose snapshot was requested at `since`. */
  follow(watch: DecodingWatch, since: Moment): void {
    this.#watch = watch
    this.#confirmed = since
    this.renew()
  }

  /** Starts a sync now, or after the one in flight. */
  readonly renew = (): void => {
    this.#isWanted = true
    if (!this.#isRunning) inBackground(detached(() => this.#run()))
  }

  /** Waits for a new sync that leaves the copy readable. `limit` adds the caller's deadline and signal. */
  async awaitRenewal(limit: (renewed: Promise<void>) => Promise<void>): Promise<void> {
    const caller = Promise.withResolvers<void>()
    this.#callers.add(caller)
    this.renew()
    try {
      await limit(caller.promise)
    } finally {
      this.#callers.delete(caller)
    }
  }

  rejectCallers(error: unknown): void {
    for (const { reject } of this.#callers) reject(error)
  }

  async #run(): Promise<void> {
    this.#isRunning = true
    // The calls of one tick share a sync.
    await null
    while (this.#isWanted && this.#watch !== null) {
      this.#isWanted = false
      const callers = [...this.#callers]
      const began = momentOf(this.#runtime)
      try {
        if (!(await this.#watch.sync())) continue
      } catch (error) {
        if (!isTransient(error, { idempotent: true })) this.rejectCallers(error)
        continue
      }
      this.#confirmed = began
      // A sync that has waited through an outage is already old.
      if (this.ageMs > this.#maxStaleMs / 3) this.#isWanted = true
      if (this.isStale) continue
      this.#onRenewed()
      for (const { resolve } of callers) resolve()
    }
    this.#isRunning = false
  }
}

/** Starts the background syncs of one store, at the shortest interval that any of its mirrors needs. */
interface Refresher {
  readonly loop: ControlLoop
  readonly intervals: Map<() => void, number>
}

/** Calls `refresh` at least once per interval, until the returned function is called. */
export function refreshEvery(kv: KV, intervalMs: number, refresh: () => void): Cancel {
  const { loop, intervals } = kv.context.caches.of('mirror refresher', () => createRefresher(kv))
  intervals.set(refresh, intervalMs)
  loop.wakeWithin(intervalMs)
  return () => void intervals.delete(refresh)
}

function createRefresher(kv: KV): Refresher {
  const intervals = new Map<() => void, number>()
  const loop: ControlLoop = new ControlLoop(clockOf(kv), () => {
    for (const [refresh, intervalMs] of intervals) {
      loop.wakeWithin(intervalMs)
      refresh()
    }
  })
  return { loop, intervals }
}
