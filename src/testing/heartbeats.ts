/**
 * Heartbeats lets the periodic upkeep of one connection to a store in memory sleep, so that `advance` costs by the events
 * that happen. The renewals of a lease, the checks of held locks, the syncs of mirrors and the polls for bookmarks each
 * run on a HeartbeatClock (`StoreContext.heartbeatClock`).
 *
 * Invariants:
 * 1. A clock sleeps only if its timer has repeated with one period while the store did not change, the connection was
 *    up, and nothing else used the clock. Every further beat would then end in the same state.
 * 2. A change of the store or the connection wakes it, and so does any use. It then leaves out the whole periods that it
 *    has slept. Its timers, and the ages that are measured on it, are therefore the same as if every beat had run.
 */
import type { Cancel, Runtime } from '../base/runtime.js'

/** The first beat after a change may still be handling it. */
const beatsBeforeSleep = 2
/** A period that is computed from readings of the clock has rounding errors. */
const noiseMs = 0.01

export class Heartbeats {
  readonly runtime: Runtime
  readonly sleeping = new Set<HeartbeatClock>()
  changes = 0
  isConnected = true

  constructor(runtime: Runtime) {
    this.runtime = runtime
  }

  /** Returns the runtime itself unless a test advances it by hand. */
  readonly newClock = (): Runtime => (this.runtime.isManual ? new HeartbeatClock(this) : this.runtime)

  onChange(): void {
    this.changes++
    for (const clock of this.sleeping) clock.wake()
  }

  setConnected(isConnected: boolean): void {
    this.isConnected = isConnected
    this.onChange()
  }
}

interface Timer {
  readonly delayMs: number
  /** A time of the HeartbeatClock. */
  readonly dueMs: number
  readonly task: () => void
  cancel?: Cancel
}

class HeartbeatClock implements Runtime {
  readonly isManual = true
  readonly #heartbeats: Heartbeats
  readonly #runtime: Runtime
  readonly #timers = new Set<Timer>()
  #skippedMs = 0
  /** The last timer that was due, with the time of the store's clock, and the number of quiet beats up to it. */
  #last = { atMs: 0, periodMs: 0, changes: 0, beats: 0 }

  constructor(heartbeats: Heartbeats) {
    this.#heartbeats = heartbeats
    this.#runtime = heartbeats.runtime
  }

  nowMs(): number {
    this.#use()
    return this.#runtime.nowMs() - this.#skippedMs
  }

  wallClockMs(): number {
    this.#use()
    return this.#runtime.wallClockMs() - this.#skippedMs
  }

  random(): number {
    return this.#runtime.random()
  }

  randomBytes(length: number): Uint8Array {
    return this.#runtime.randomBytes(length)
  }

  defer(task: () => void): void {
    this.#runtime.defer(task)
  }

  schedule(delayMs: number, task: () => void): Cancel {
    const timer: Timer = { delayMs, dueMs: this.nowMs() + delayMs, task }
    this.#timers.add(timer)
    this.#arm(timer, delayMs)
    return () => {
      if (!this.#timers.has(timer)) return
      this.#use()
      this.#timers.delete(timer)
      timer.cancel!()
    }
  }

  /** A reading between two beats may be kept, and must not lie in the future after a sleep. So more beats must follow. */
  #use(): void {
    this.wake()
    if (this.#runtime.nowMs() !== this.#last.atMs) this.#last.beats = 0
  }

  #arm(timer: Timer, delayMs: number): void {
    timer.cancel = this.#runtime.schedule(delayMs, () => this.#onDue(timer))
  }

  #onDue(timer: Timer): void {
    const { changes, isConnected, sleeping } = this.#heartbeats
    const [last, atMs, periodMs] = [this.#last, this.#runtime.nowMs(), timer.delayMs]
    const isPeriod = (durationMs: number) => Math.abs(durationMs - periodMs) < noiseMs
    const isRepeated = periodMs > 0 && isPeriod(last.periodMs) && isPeriod(atMs - last.atMs)
    const beats = isRepeated && isConnected && changes === last.changes ? last.beats + 1 : 1
    this.#last = { atMs, periodMs, changes, beats }
    if (beats > beatsBeforeSleep) {
      for (const { cancel } of this.#timers) cancel!()
      sleeping.add(this)
    } else {
      this.#timers.delete(timer)
      timer.task()
    }
  }

  wake(): void {
    if (!this.#heartbeats.sleeping.delete(this)) return
    const { atMs, periodMs } = this.#last
    const nowMs = this.#runtime.nowMs()
    // A beat that is due at this instant counts as done, as at the end of an `advance`.
    this.#skippedMs += (Math.floor((nowMs - atMs + noiseMs) / periodMs) + 1) * periodMs
    this.#last.beats = 0
    for (const timer of this.#timers) this.#arm(timer, timer.dueMs - (nowMs - this.#skippedMs))
  }
}
