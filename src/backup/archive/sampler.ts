/**
 * Sampler takes restore points, and makes the groups keep the history that is not stored yet. It never waits for the
 * destination, so the time of an outage has restore points too.
 *
 * Invariants:
 * 1. A point has every write that was acknowledged before `startedAtMs`, and none that began at `atMs` or later.
 * 2. The queue is limited. When it is full, the point that is closest to its neighbors gives way.
 */
import type { Runtime } from '../../base/runtime.js'
import { idleIntervalMs } from './settings.js'
import type { StoreSource } from './store-source.js'
import type { Point } from './timeline.js'

export interface Sample {
  readonly point: Point
  /** Numbers the samples in the order in which they began. */
  readonly serial: number
  readonly startedAtMs: number
  readonly atMs: number
}

const maxQueuedSamples = 720
const holdIntervalMs = 5000

export class Sampler {
  /** Oldest first. */
  readonly queue: Sample[] = []
  /** The revisions after which the history is needed, or null before `restart`. */
  positions: readonly number[] | null = null
  readonly #source: StoreSource
  readonly #runtime: Runtime
  readonly #intervalMs: number
  #reader: number
  #nextSerial = 0
  #requestedSerial = 0
  #lastTaken: { readonly serial: number; readonly revisions: string; readonly timeMs: number } | undefined

  constructor(source: StoreSource, runtime: Runtime, intervalMs: number) {
    this.#source = source
    this.#runtime = runtime
    this.#intervalMs = intervalMs
    this.#reader = this.#newReader()
  }

  /** Makes the next step take a point even if nothing has changed. Returns the serial of the next sample. */
  request(): number {
    this.#requestedSerial = this.#nextSerial
    return this.#nextSerial
  }

  /** Holds the history from now on, and resolves to the revisions at which it begins. */
  async restart(): Promise<readonly number[]> {
    // With the same id, a step that is in flight could replace the new hold.
    const reader = this.#newReader()
    this.positions = await this.#source.hold(reader, null)
    this.#reader = reader
    return this.positions
  }

  /** Renews the hold, and takes a point if one is due. Resolves to the delay before the next step. */
  async step(): Promise<number> {
    const timeMs = this.#runtime.nowMs()
    const revisions = (await this.#source.hold(this.#reader, this.positions)).join()
    const last = this.#lastTaken
    const stepMs = this.#intervalMs / Math.ceil(this.#intervalMs / holdIntervalMs)
    const dueAfterMs = (revisions === last?.revisions ? idleIntervalMs : this.#intervalMs) - stepMs / 2
    if (this.#isRequested || timeMs - last!.timeMs >= dueAfterMs) await this.#take(timeMs)
    return this.#isRequested ? 0 : Math.max(timeMs + stepMs - this.#runtime.nowMs(), 0)
  }

  get #isRequested(): boolean {
    return (this.#lastTaken?.serial ?? -1) < this.#requestedSerial
  }

  async #take(timeMs: number): Promise<void> {
    const { queue } = this
    const serial = this.#nextSerial++
    const startedAtMs = Math.floor(this.#runtime.wallClockMs())
    const point = await this.#source.takePoint()
    this.#lastTaken = { serial, revisions: point.revisions.join(), timeMs }
    queue.push({ point, serial, startedAtMs, atMs: Math.floor(this.#runtime.wallClockMs()) + 1 })
    if (queue.length <= maxQueuedSamples) return
    const spans = queue.slice(2).map(({ atMs }, at) => atMs - queue[at]!.atMs)
    queue.splice(spans.indexOf(Math.min(...spans)) + 1, 1)
  }

  #newReader(): number {
    return Buffer.from(this.#runtime.randomBytes(6)).readUIntBE(0, 6)
  }
}
