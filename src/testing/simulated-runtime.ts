/**
 * SimulatedRuntime is a Runtime whose clock, randomness and event loop are determined by a seed. Time passes only while
 * `settle` or `advance` drives it.
 *
 * Invariants:
 * 1. Events run one at a time, ordered by time and then by the order in which they were scheduled.
 * 2. After each event, all microtasks are drained (by waiting for a real `setImmediate`) before the next event runs.
 * 3. The simulation never reads a real clock or random source, so the same seed and program produce the same `trace`.
 *    Simulated code must not wait for real I/O or timers: the driver would find nothing scheduled and report that it is
 *    stuck.
 */

import { pendingImports } from '../base/on-demand.js'
import { checkOptions, checkSurplus } from '../base/options/options.js'
import { checkedMethods } from '../base/public-calls.js'
import { afterTick, type Cancel, type Runtime } from '../base/runtime.js'
import { isYielding } from '../base/yielding.js'
import { testingShapes } from './option-shapes.js'
import { SeededRandom } from './seeded-random.js'

/** The wall clock time at which every simulation starts. */
const simulationEpochMs = 1_700_000_000_000

interface SimulatedEvent {
  readonly timeMs: number
  readonly sequence: number
  /**
   * Null if the event was cancelled. The task is released immediately, because it may retain a lot of memory. The event
   * itself is removed when it is due, or by the next sweep.
   */
  task: (() => void) | null
}

export interface SettleOptions {
  /** `settle` fails if this many simulated milliseconds pass first. Default: one day. */
  readonly maxSimulatedMs?: number | undefined
  /**
   * `settle` fails if this many events run first, so a livelock ends after a fixed count rather than after real time.
   * Default: 20 million.
   */
  readonly maxEvents?: number | undefined
}

/** A loop of calls that has yielded this often is taken to wait for something, so the next event runs beside it. */
const maxYieldsPerEvent = 100

/** Resolves after all pending microtasks of the real event loop have run, and the loops of calls that they began. */
async function drainMicrotasks(): Promise<void> {
  await afterTick()
  for (let yields = 0; isYielding() && yields < maxYieldsPerEvent; yields++) await afterTick()
}

/** A deterministic Runtime for tests, in which time passes only during `settle` and `advance`. */
export class SimulatedRuntime implements Runtime {
  /** The seed that determines this run. Print it when a test fails. */
  readonly seed: number
  readonly #random: SeededRandom
  #heap: SimulatedEvent[] = []
  #cancelled = 0
  #nowMs = 0
  #sequence = 0
  #eventsRun = 0
  #trace = 0x811c9dc5
  #driving = false

  constructor(options: { readonly seed: number }) {
    checkSurplus('new SimulatedRuntime', 1, arguments)
    checkOptions(testingShapes.simulation, options)
    this.seed = options.seed
    this.#random = new SeededRandom(options.seed, 'runtime')
  }

  nowMs(): number {
    return this.#nowMs
  }

  wallClockMs(): number {
    return simulationEpochMs + this.#nowMs
  }

  random(): number {
    return this.#random.next()
  }

  randomBytes(length: number): Uint8Array {
    return this.#random.bytes(length)
  }

  defer(task: () => void): void {
    this.#push(this.#nowMs, task)
  }

  schedule(delayMs: number, task: () => void): Cancel {
    if (Number.isNaN(delayMs)) throw new RangeError('delayMs must be a number, got NaN')
    const event = this.#push(this.#nowMs + Math.max(0, delayMs), task)
    return () => this.#cancel(event)
  }

  /** The number of events that have run. */
  get eventsRun(): number {
    return this.#eventsRun
  }

  /**
   * A rolling hash of the times and order of all events that have run. If it differs between two runs with the same
   * seed, the program is not deterministic.
   */
  get trace(): number {
    return this.#trace >>> 0
  }

  /** Creates an independent random stream, determined by the seed and this name. */
  stream(name: string): SeededRandom {
    return new SeededRandom(this.seed, name)
  }

  /**
   * Creates a simulated process, which can be paused as if by SIGSTOP. `clockRate` is the speed of its clock (default:
   * 1).
   */
  process(name: string, options?: { readonly clockRate?: number | undefined }): SimulatedProcess {
    const { clockRate = 1 } = checkOptions(testingShapes.process, options)
    return new SimulatedProcess(this, this.stream(`process ${name}`), clockRate)
  }

  /** Resolves after `delayMs` of simulated time. */
  sleep(delayMs: number): Promise<void> {
    return new Promise((resolve) => {
      this.schedule(delayMs, resolve)
    })
  }

  /**
   * Runs the simulation until the promise settles, and returns its value or throws its error. It also throws if nothing
   * is scheduled while the promise is pending, or if a limit in `options` is exceeded.
   *
   * @example
   * const runtime = new SimulatedRuntime({ seed: 1 })
   * const kv = new ModelKV({ runtime })
   * await runtime.settle(kv.put('k', 'v'))
   */
  async settle<T>(promise: Promise<T> | (() => Promise<T>), rawOptions?: SettleOptions): Promise<T> {
    const options = checkOptions(testingShapes.settle, rawOptions)
    const endMs = this.#nowMs + (options.maxSimulatedMs ?? 86_400_000)
    const maxEvents = this.#eventsRun + (options.maxEvents ?? 20_000_000)
    const awaited = typeof promise === 'function' ? promise() : promise
    let settled = false
    const mark = () => {
      settled = true
    }
    awaited.then(mark, mark)
    await this.#drive(() => {
      if (settled) return false
      const next = this.#peek()
      if (next === undefined)
        throw new Error(
          `The simulation is stuck at ${this.#nowMs} ms: the promise is pending and nothing is scheduled (seed ${this.seed})`,
        )
      if (next.timeMs > endMs)
        throw new Error(
          `The simulation exceeded its time limit, maxSimulatedMs, at ${this.#nowMs} ms (seed ${this.seed})`,
        )
      if (this.#eventsRun >= maxEvents)
        throw new Error(`The simulation exceeded its event limit, maxEvents, at ${this.#nowMs} ms (seed ${this.seed})`)
      return true
    })
    return awaited
  }

  /**
   * Runs every event that is due within the next `durationMs`, and leaves the clock at the end of that period.
   *
   * @example
   * runtime.schedule(100, () => console.log('fired'))
   * await runtime.advance(100)
   */
  async advance(durationMs: number): Promise<void> {
    const endMs = this.#nowMs + durationMs
    await this.#drive(() => {
      const next = this.#peek()
      return next !== undefined && next.timeMs <= endMs
    })
    this.#nowMs = endMs
  }

  async #drive(shouldContinue: () => boolean): Promise<void> {
    if (this.#driving)
      throw new Error(
        'Calls of settle and advance must not overlap, because they drive the same clock: await the earlier call first',
      )
    this.#driving = true
    try {
      for (;;) {
        await drainMicrotasks()
        if (pendingImports.size > 0) {
          await Promise.allSettled(pendingImports)
          continue
        }
        if (!shouldContinue()) return
        const event = this.#pop()
        this.#nowMs = event.timeMs
        this.#eventsRun++
        this.#trace = Math.imul(this.#trace ^ event.sequence, 0x01000193) ^ Math.floor(event.timeMs * 1000)
        const { task } = event
        event.task = null
        task?.()
      }
    } finally {
      this.#driving = false
    }
  }

  #cancel(event: SimulatedEvent): void {
    if (event.task === null) return
    event.task = null
    this.#cancelled++
    if (this.#cancelled < 64 || this.#cancelled < this.#heap.length / 2) return
    // Timers that are usually cancelled, such as deadlines, must not accumulate until they are due.
    const remaining = this.#heap.filter(({ task }) => task !== null)
    this.#heap = []
    this.#cancelled = 0
    for (const pending of remaining) this.#add(pending)
  }

  #push(timeMs: number, task: () => void): SimulatedEvent {
    const event: SimulatedEvent = { timeMs, sequence: this.#sequence++, task }
    this.#add(event)
    return event
  }

  #add(event: SimulatedEvent): void {
    const heap = this.#heap
    let position = heap.length
    heap.push(event)
    while (position > 0) {
      const parent = (position - 1) >> 1
      const above = heap[parent] as SimulatedEvent
      if (!isBefore(event, above)) break
      heap[position] = above
      position = parent
    }
    heap[position] = event
  }

  /** The next event that has not been cancelled. */
  #peek(): SimulatedEvent | undefined {
    while (this.#heap[0]?.task === null) {
      this.#pop()
      this.#cancelled--
    }
    return this.#heap[0]
  }

  #pop(): SimulatedEvent {
    const heap = this.#heap
    const first = heap[0] as SimulatedEvent
    const moved = heap.pop() as SimulatedEvent
    if (heap.length === 0) return first
    let position = 0
    for (;;) {
      let child = 2 * position + 1
      if (child >= heap.length) break
      if (child + 1 < heap.length && isBefore(heap[child + 1] as SimulatedEvent, heap[child] as SimulatedEvent)) child++
      if (!isBefore(heap[child] as SimulatedEvent, moved)) break
      heap[position] = heap[child] as SimulatedEvent
      position = child
    }
    heap[position] = moved
    return first
  }
}

/** The package itself calls these, millions of times in a simulation. */
const runtimeMethods = ['nowMs', 'wallClockMs', 'random', 'randomBytes', 'defer', 'schedule'] as const

checkedMethods(SimulatedRuntime.prototype, runtimeMethods)

function isBefore(left: SimulatedEvent, right: SimulatedEvent): boolean {
  return left.timeMs < right.timeMs || (left.timeMs === right.timeMs && left.sequence < right.sequence)
}

/**
 * The Runtime of one process in a simulation. `SimulatedRuntime.process` creates it.
 *
 * While the process is paused, its clock keeps running but its tasks do not. Everything that became due runs in order
 * as soon as `resume` is called (hazards p6, t4, t5). A process that is never resumed behaves as if it had been killed.
 * While its machine is suspended (`sleep`), its monotonic clock and timers stop too, and only its wall clock advances.
 */
export class SimulatedProcess implements Runtime {
  readonly #runtime: SimulatedRuntime
  readonly #random: SeededRandom
  readonly #clockRate: number
  #held: (() => void)[] = []
  #paused = false
  /** When the machine was suspended, or null while it is running. */
  #asleepSinceMs: number | null = null
  #sleptMs = 0
  #wallClockOffsetMs = 0

  /** @internal A `clockRate` of 1.05 makes the clock run five percent fast. */
  constructor(runtime: SimulatedRuntime, random: SeededRandom, clockRate: number) {
    this.#runtime = runtime
    this.#random = random
    this.#clockRate = clockRate
  }

  /** Whether the process is paused. */
  get paused(): boolean {
    return this.#paused
  }

  nowMs(): number {
    return ((this.#asleepSinceMs ?? this.#runtime.nowMs()) - this.#sleptMs) * this.#clockRate
  }

  wallClockMs(): number {
    return simulationEpochMs + this.#runtime.nowMs() * this.#clockRate + this.#wallClockOffsetMs
  }

  /** Moves the wall clock forward by `byMs` milliseconds, or back if it is negative. */
  setWallClock(byMs: number): void {
    this.#wallClockOffsetMs += byMs
  }

  random(): number {
    return this.#random.next()
  }

  randomBytes(length: number): Uint8Array {
    return this.#random.bytes(length)
  }

  defer(task: () => void): void {
    this.#runtime.defer(() => this.#run(task))
  }

  schedule(delayMs: number, task: () => void): Cancel {
    let cancelled = false
    const runUnlessCancelled = () => {
      if (!cancelled) task()
    }
    const sleptMs = this.#sleptMs
    const dueMs = this.nowMs() + delayMs
    let cancel = this.#runtime.schedule(delayMs / this.#clockRate, () => {
      this.#run(() => {
        // A timer can be early only after a suspension, whose duration must not count towards its delay.
        const remainingMs = this.#sleptMs === sleptMs ? 0 : dueMs - this.nowMs()
        if (remainingMs <= 0 || cancelled) runUnlessCancelled()
        else cancel = this.schedule(remainingMs, task)
      })
    })
    return () => {
      cancelled = true
      cancel()
    }
  }

  /** Suspends the machine. This is like `pause`, but timers and the monotonic clock also stop until `resume`. */
  sleep(): void {
    this.pause()
    this.#asleepSinceMs ??= this.#runtime.nowMs()
  }

  /** Stops running this process's tasks until `resume`. Its clocks keep running. */
  pause(): void {
    this.#paused = true
  }

  /** Ends a pause or suspension, and runs the tasks that became due during it. */
  resume(): void {
    if (!this.#paused) return
    this.#paused = false
    if (this.#asleepSinceMs !== null) this.#sleptMs += this.#runtime.nowMs() - this.#asleepSinceMs
    this.#asleepSinceMs = null
    const held = this.#held
    this.#held = []
    for (const task of held) this.defer(task)
  }

  #run(task: () => void): void {
    if (this.#paused) this.#held.push(task)
    else task()
  }
}

checkedMethods(SimulatedProcess.prototype, runtimeMethods)
