/**
 * The event loop of the node simulator: virtual time, the simulated processes, and the driver that runs events one at a
 * time.
 *
 * Invariants:
 * 1. Everything that happens is an event in one heap, ordered by (time, sequence). There is no other source of events.
 * 2. All microtasks run between one event and the next. Node.js drains microtasks between `setImmediate` callbacks, so
 *    each event runs in its own callback. This is as thorough as a full event loop tick, at a tenth of the cost.
 * 3. All code, including microtasks, runs on behalf of the one process that `current` names. A crashed process runs
 *    nothing.
 * 4. Two runs with the same seed and plan have the same rolling hash of events. A difference reveals nondeterminism.
 */
import type { Cancel, Runtime } from '../../src/base/runtime.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { EventQueue } from '../core/event-queue.js'
import { mixHash } from '../core/log-shape.js'

/** The number of events that run in one tick of the Node.js event loop. */
const eventsPerTick = 128
/** After this many events at one instant, some code is in a busy loop, and no time limit would ever end the run. */
const maxEventsPerInstant = 1_000_000

/** The kinds of task that can wait for a process, in the order in which Node.js runs them after a pause. */
export const TaskKind = { timer: 0, io: 1, deferred: 2 } as const
export type TaskKind = (typeof TaskKind)[keyof typeof TaskKind]

export class World {
  /** By machine: the offset of its wall clock from the true time. */
  readonly wallClockErrorsMs = new Map<string, number>()
  readonly seed: number
  readonly queue = new EventQueue()
  /** The process that is running, or null between processes. */
  current: SimulatedProcess | null = null
  #hash = 0
  #instantUs = 0
  #eventsAtInstant = 0
  #failure: unknown
  #failed = false

  constructor(seed: number) {
    this.seed = seed
  }

  get nowUs(): number {
    return this.queue.nowUs
  }

  /** A hash of all events so far. */
  get hash(): string {
    return (this.#hash >>> 0).toString(16).padStart(8, '0')
  }

  mix(value: number): void {
    this.#hash = mixHash(this.#hash, value)
  }

  /** Returns an independent random stream, determined by the seed and the name. */
  stream(name: string): SeededRandom {
    return new SeededRandom(this.seed, name)
  }

  /** Schedules a task that belongs to no process, such as a network, disk or fault event. */
  schedule(delayUs: number, task: () => void): void {
    this.queue.schedule(delayUs, () => {
      this.current = null
      task()
    })
  }

  /**
   * Ends the run with this error, unless it has already failed. This works anywhere, even where a thrown error would be
   * swallowed.
   */
  fail(error: unknown): void {
    if (this.#failed) return
    this.#failed = true
    this.#failure = error
  }

  get failed(): boolean {
    return this.#failed
  }

  /**
   * Runs events until the condition holds or the duration has passed, and returns whether the condition holds. The
   * condition is checked before each event. Rejects with the error passed to `fail`, if there is one.
   */
  runUntil(condition: () => boolean, durationUs: number, maxEvents = Number.POSITIVE_INFINITY): Promise<boolean> {
    const { queue } = this
    const limitUs = queue.nowUs + Math.floor(durationUs)
    const lastStep = queue.steps + maxEvents
    return new Promise((resolve, reject) => {
      let ended = false
      const step = (): void => {
        if (ended) return
        try {
          if (this.#failed) {
            ended = true
            reject(this.#failure)
          } else if (condition()) {
            ended = true
            resolve(true)
          } else if (queue.steps >= lastStep || !queue.runNext(limitUs)) {
            ended = true
            resolve(condition())
          } else {
            this.#hash = mixHash(this.#hash, queue.nowUs)
            this.#checkTimeAdvances()
          }
        } catch (error) {
          ended = true
          reject(error)
        }
      }
      const tick = (): void => {
        for (let count = 0; count < eventsPerTick; count++) setImmediate(step)
        setImmediate(() => {
          if (!ended) tick()
        })
      }
      tick()
    })
  }

  #checkTimeAdvances(): void {
    if (this.nowUs !== this.#instantUs) this.#eventsAtInstant = 0
    this.#instantUs = this.nowUs
    if (++this.#eventsAtInstant > maxEventsPerInstant)
      throw new Error(`${this.current?.name ?? 'The simulator'} is in a busy loop at ${this.nowUs / 1e6} s`)
  }

  runFor(durationUs: number): Promise<boolean> {
    return this.runUntil(() => false, durationUs)
  }

  /** Advances time until the promise settles. Rejects if it does not settle within the duration. */
  async settle<T>(promise: Promise<T>, durationUs: number, description: string): Promise<T> {
    let settled = false
    const mark = (): void => {
      settled = true
    }
    promise.then(mark, mark)
    if (!(await this.runUntil(() => settled, durationUs)))
      throw new Error(`Timed out after ${durationUs / 1e6} s of simulated time: ${description}`)
    return promise
  }
}

/**
 * One incarnation of a process, with its own clock, random stream and task queue. A killed process never runs again; a
 * restart on the same machine creates a new object.
 */
export class SimulatedProcess implements Runtime {
  readonly name: string
  readonly world: World
  readonly clockRate: number
  /** False for a process that is no part of the cluster, and that the checks therefore ignore. */
  isObserved = true
  readonly #random: SeededRandom
  readonly #startMs: number
  readonly #number: number
  /** The offset of this process's wall clock from the true time. */
  readonly #wallClockErrorMs: number
  #alive = true
  #paused = false
  /** The time that each task takes while the process is slowed down. */
  #taskUs = 0
  #busyUntilUs = 0
  #backlog: { kind: TaskKind; task: () => void }[] = []
  #draining = false

  constructor(world: World, name: string, incarnation: number, clockRate: number) {
    this.world = world
    this.name = name
    this.clockRate = clockRate
    this.#random = world.stream(`process ${name} ${incarnation}`)
    // The clocks of different incarnations are unrelated.
    this.#startMs = this.#random.integer(0, 1_000_000)
    this.#number = this.#random.uint32()
    const clocks = world.stream(`wall clock ${name} ${incarnation}`)
    const errorMs = clocks.pick([0, 0, clocks.integer(-60_000, 60_000), clocks.integer(-1e12, 1e12)])
    // A restart only sets a machine's clock back. A majority of clocks that jump ahead would rightly expire keys early.
    this.#wallClockErrorMs = Math.min(errorMs, world.wallClockErrorsMs.get(name) ?? errorMs)
    world.wallClockErrorsMs.set(name, this.#wallClockErrorMs)
  }

  get alive(): boolean {
    return this.#alive
  }

  get paused(): boolean {
    return this.#paused
  }

  nowMs(): number {
    return this.#startMs + (this.world.nowUs / 1000) * this.clockRate
  }

  wallClockMs(): number {
    return 1_700_000_000_000 + this.nowMs() - this.#startMs + this.#wallClockErrorMs
  }

  random(): number {
    return this.#random.next()
  }

  randomBytes(length: number): Uint8Array {
    return this.#random.bytes(length)
  }

  defer(task: () => void): void {
    this.world.queue.schedule(0, () => this.#due(TaskKind.deferred, task))
  }

  schedule(delayMs: number, task: () => void): Cancel {
    if (Number.isNaN(delayMs)) throw new RangeError('The delay must be a number, got NaN')
    let pending: (() => void) | null = task
    const run = (): void => {
      const due = pending
      pending = null
      due?.()
    }
    // Clamp the delay to the longest that Node.js supports, where a longer timer would fire immediately.
    const delayUs = Math.ceil((Math.min(Math.max(delayMs, 0), 0x7fffffff) * 1000) / this.clockRate)
    this.world.queue.schedule(delayUs, () => {
      if (pending !== null) this.#due(TaskKind.timer, run)
    })
    return () => {
      pending = null
    }
  }

  /** Delivers an I/O completion or a frame to the process after a delay. */
  complete(delayUs: number, task: () => void): void {
    this.world.queue.schedule(delayUs, () => this.#due(TaskKind.io, task))
  }

  /** Stops the process permanently. */
  kill(): void {
    this.#alive = false
    this.#backlog = []
  }

  /** Pauses the process, like SIGSTOP. Tasks that become due are queued. */
  pause(): void {
    this.#paused = true
  }

  /**
   * Resumes the process, like SIGCONT. Queued tasks run in the order of the Node.js event loop: timers, then I/O, then
   * deferred tasks.
   */
  resume(): void {
    if (!this.#paused) return
    this.#paused = false
    this.#backlog.sort((one, other) => one.kind - other.kind)
    this.#drain()
  }

  /** Makes each later task take `taskUs` microseconds. With 0, tasks take no time. */
  slow(taskUs: number): void {
    this.#taskUs = taskUs
  }

  #due(kind: TaskKind, task: () => void): void {
    if (!this.#alive) return
    if (this.#paused || this.#draining || this.#busyUntilUs > this.world.nowUs) {
      this.#backlog.push({ kind, task })
      if (!this.#paused && !this.#draining) this.#drain()
      return
    }
    this.#run(task)
  }

  #drain(): void {
    if (this.#backlog.length === 0 || this.#draining) return
    this.#draining = true
    this.world.queue.schedule(Math.max(0, this.#busyUntilUs - this.world.nowUs), () => {
      this.#draining = false
      if (!this.#alive || this.#paused) return
      const next = this.#backlog.shift()
      if (next !== undefined) this.#run(next.task)
      this.#drain()
    })
  }

  #run(task: () => void): void {
    const { world } = this
    world.current = this.isObserved ? this : null
    world.mix(this.#number)
    if (this.#taskUs > 0) this.#busyUntilUs = world.nowUs + this.#taskUs
    try {
      task()
    } catch (error) {
      world.fail(new Error(`Uncaught exception in ${this.name}`, { cause: error }))
    }
  }
}
