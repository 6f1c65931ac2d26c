/**
 * Measures how long a time-limited grant, such as a lease or lock, has been held. The holder must stop using the grant
 * before it expires, even if the machine was suspended in between.
 *
 * Neither clock is sufficient alone. The monotonic clock (CLOCK_MONOTONIC, and therefore `performance.now()`) stops
 * while a Linux machine is suspended, but other machines keep running. The wall clock keeps running, or is corrected
 * after the resume, but it can be set to any value. The elapsed time is therefore the larger of the two readings:
 *
 * 1. If the machine was suspended, the wall clock reports more time, and it counts.
 * 2. If the wall clock was set forward, the effect is the same and the grant is given up early. That is safe, because a
 *    holder must expect to lose its grant at any time.
 * 3. If the wall clock was set back, it reports less time, and the monotonic clock counts. A later suspension is
 *    measured from the smallest offset seen between the clocks, so the step back does not hide it.
 *
 * A pause that neither clock has registered (a resumed virtual machine whose time has not been corrected yet) cannot be
 * detected here. Fencing tokens protect against that case.
 */
import type { Cancel, Runtime } from './runtime.js'

/** The wall clock minus the monotonic clock. Only changes of this offset are meaningful. */
const clockOffsetMs = (runtime: Runtime): number => runtime.wallClockMs() - runtime.nowMs()

export class HeldTime {
  readonly #runtime: Runtime
  readonly #startMs: number
  #minOffsetMs: number

  /** Starts measuring. Create it before sending the request that may result in the grant. */
  constructor(runtime: Runtime) {
    this.#runtime = runtime
    this.#startMs = runtime.nowMs()
    this.#minOffsetMs = clockOffsetMs(runtime)
  }

  get elapsedMs(): number {
    const nowMs = this.#runtime.nowMs()
    const offsetMs = this.#runtime.wallClockMs() - nowMs
    if (offsetMs < this.#minOffsetMs) this.#minOffsetMs = offsetMs
    return nowMs - this.#startMs + offsetMs - this.#minOffsetMs
  }
}

/** How often the clocks are checked for a suspension while there are listeners. */
const checkIntervalMs = 200
/** The smallest jump that counts as a suspension. Gradual clock correction gains less than this between two checks. */
const minSleepMs = 20

class SleepDetector {
  readonly #runtime: Runtime
  readonly #listeners = new Set<() => void>()
  #offsetMs = 0
  #cancel: Cancel | null = null

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  add(listener: () => void): Cancel {
    this.#listeners.add(listener)
    if (this.#cancel === null) this.#scheduleCheck()
    return () => {
      this.#listeners.delete(listener)
      if (this.#listeners.size > 0) return
      this.#cancel?.()
      this.#cancel = null
    }
  }

  #scheduleCheck(): void {
    this.#offsetMs = clockOffsetMs(this.#runtime)
    this.#cancel = this.#runtime.schedule(checkIntervalMs, () => {
      const hasSlept = clockOffsetMs(this.#runtime) - this.#offsetMs >= minSleepMs
      this.#scheduleCheck()
      if (hasSlept) for (const listener of [...this.#listeners]) listener()
    })
  }
}

/** For this long after a suspension, a timestamp taken before it may appear more recent than it is. */
const recentMs = 60_000

/** Reports whether the machine may have been suspended recently, for code that relies on the monotonic clock alone. */
export class RecentSleep {
  readonly #runtime: Runtime
  #offsetMs: number
  #untilMs = Number.NEGATIVE_INFINITY

  constructor(runtime: Runtime) {
    this.#runtime = runtime
    this.#offsetMs = clockOffsetMs(runtime)
  }

  get isPossible(): boolean {
    const offsetMs = clockOffsetMs(this.#runtime)
    const nowMs = this.#runtime.nowMs()
    if (offsetMs - this.#offsetMs >= minSleepMs) this.#untilMs = nowMs + recentMs
    this.#offsetMs = offsetMs
    return nowMs < this.#untilMs
  }
}

const detectors = new WeakMap<Runtime, SleepDetector>()

/** Calls the listener soon after the machine resumes from a suspension, whose duration timers do not count. */
export function onWake(runtime: Runtime, listener: () => void): Cancel {
  if (runtime.isManual) return () => {}
  return detectors.getOrInsertComputed(runtime, () => new SleepDetector(runtime)).add(listener)
}

/**
 * Returns the controller's signal, modified to call `check` whenever it is read. `check` aborts the controller if the
 * deadline has passed. Timers can fire late after a suspension or a long task, and a reader must not see a stale "not
 * aborted" in the meantime.
 */
export function selfCheckingSignal({ signal }: AbortController, check: () => void): AbortSignal {
  const checkedGetter = (get: (this: AbortSignal) => unknown) => ({
    get: () => {
      check()
      return get.call(signal)
    },
  })
  const throwIfAborted = () => {
    if (signal.aborted) throw signal.reason
  }
  return Object.defineProperties(signal, {
    aborted: checkedGetter(isAborted),
    reason: checkedGetter(reasonOf),
    throwIfAborted: { value: throwIfAborted },
  })
}

const getterOf = (name: 'aborted' | 'reason') => Object.getOwnPropertyDescriptor(AbortSignal.prototype, name)!.get!
const isAborted = getterOf('aborted')
const reasonOf = getterOf('reason')
