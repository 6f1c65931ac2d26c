/**
 * ManualClock is a Runtime whose time stands still until a test advances it. Unlike with a SimulatedRuntime, work that
 * does not wait for time runs on the real event loop, so a test can simply await it.
 *
 * Invariant: during `advance`, all work that one timer starts is finished before the next timer fires. A lease is
 * therefore renewed in time, however large the step is.
 */
import {
  afterTick,
  type Cancel,
  keepProcessAlive,
  type Runtime,
  systemRuntime,
  throwUncaught,
} from '../base/runtime.js'
import { SimulatedRuntime } from './simulated-runtime.js'

/** After this many tasks at one instant, time moves on. Otherwise an endless loop of calls would block `advance`. */
const maxTasksPerInstant = 100_000

export class ManualClock implements Runtime {
  readonly isManual = true
  readonly #simulation = new SimulatedRuntime({ seed: 1 })
  readonly #startMs = systemRuntime.wallClockMs()
  #isAdvancing = false
  #lastAdvance: Promise<void> = Promise.resolve()
  #instant = { timeMs: 0, tasks: 0 }

  nowMs(): number {
    return this.#simulation.nowMs()
  }

  wallClockMs(): number {
    return this.#startMs + this.nowMs()
  }

  random(): number {
    return this.#simulation.random()
  }

  randomBytes(length: number): Uint8Array {
    return this.#simulation.randomBytes(length)
  }

  defer(task: () => void): void {
    if (this.#instant.timeMs !== this.nowMs()) this.#instant = { timeMs: this.nowMs(), tasks: 0 }
    if (this.#isAdvancing && this.#instant.tasks++ < maxTasksPerInstant) this.#simulation.defer(task)
    else afterTick().then(task).catch(throwUncaught)
  }

  schedule(delayMs: number, task: () => void): Cancel {
    if (delayMs > 0) return this.#simulation.schedule(delayMs, task)
    let isCancelled = false
    this.defer(() => isCancelled || task())
    return () => {
      isCancelled = true
    }
  }

  /** Returns a runtime whose time passes with this clock and in reality too, for waits that may involve real I/O. */
  withRealTime(): Runtime {
    return {
      ...systemRuntime,
      nowMs: () => this.nowMs() + systemRuntime.nowMs(),
      schedule: (delayMs, task) => {
        const fire = () => {
          cancel()
          task()
        }
        const cancels = [this.schedule(delayMs, fire), systemRuntime.schedule(delayMs, fire), keepProcessAlive()]
        const cancel = () => {
          for (const each of cancels) each()
        }
        return cancel
      },
    }
  }

  /** Fires the timers of the next `durationMs` in order. Calls that overlap run one after another. */
  advance(durationMs: number): Promise<void> {
    const run = async () => {
      this.#isAdvancing = true
      this.#instant.tasks = 0
      try {
        await this.#simulation.advance(durationMs)
      } finally {
        this.#isAdvancing = false
      }
    }
    this.#lastAdvance = this.#lastAdvance.then(run, run)
    return this.#lastAdvance
  }
}
