/**
 * StoreContext is all that the features of one store share, besides its data: the clock, the closing signal, the running
 * work, the limits and the caches. Every feature finds it as `kv.context`.
 *
 * Invariant: a store has exactly one context, so two objects belong to the same store if they have the same context. The
 * `kv` cannot tell that, because an application may put a proxy around it.
 */
import { type AwaitWithin, createAwaitWithin } from '../base/await-within.js'
import { release } from '../base/protocol.js'
import type { Runtime } from '../base/runtime.js'
import type { StoreClock } from '../base/store-clock.js'
import { StoreWork } from '../base/store-work.js'
import type { Limits } from '../protocol/limits.js'

export interface StoreContext {
  /** A feature from another installation of the package accepts the store only if it has the same release. */
  readonly release: string
  readonly runtime: Runtime
  /**
   * Creates the clock for one kind of periodic upkeep, such as the renewals of a lease. Its timers and all ages that they
   * renew must use this clock alone. It is `runtime`, except in a store in memory (testing/heartbeats.ts).
   */
  readonly heartbeatClock: () => Runtime
  /** The store's time of day. The runtime's wall clock is only this machine's. */
  readonly clock: StoreClock
  /** Aborts when the store closes. It is for work that may have no call in flight at that time. */
  readonly closing: AbortSignal
  readonly work: StoreWork
  readonly limits: Limits
  /** The timeout of a call that has no `timeoutMs`. */
  readonly requestTimeoutMs: number
  readonly awaitWithin: AwaitWithin
  readonly caches: Caches
}

/** What a feature keeps for a store, because applications often create a new view or queue object for each request. */
export class Caches {
  readonly #byName = new Map<string, unknown>()

  /** Returns the value that the first call with this name has created. Each name belongs to one module. */
  of<Value>(name: string, create: () => Value): Value {
    return this.#byName.getOrInsertComputed(name, create) as Value
  }
}

export interface ContextOptions extends Pick<StoreContext, 'runtime' | 'limits' | 'requestTimeoutMs'> {
  /** Default: the runtime's wall clock. */
  readonly clock?: StoreClock
}

export function createContext(
  { runtime, clock = runtime, limits, requestTimeoutMs }: ContextOptions,
  closing: AbortSignal,
  heartbeatClock = () => runtime,
): StoreContext {
  const awaitWithin = createAwaitWithin(runtime, requestTimeoutMs, closing)
  return {
    release,
    runtime,
    heartbeatClock,
    clock,
    closing,
    work: new StoreWork(),
    limits,
    requestTimeoutMs,
    awaitWithin,
    caches: new Caches(),
  }
}
