/**
 * Sampler takes restore points, and makes the groups keep the history that is not stored yet. It never waits for the
 * destination, so the time of an outage has restore points too.
 *
 * Invariants:
 * 1. A point has every write that was acknowledged before `startedAtMs`, and none that began at `atMs` or later.
 * 2. The point before a sample has every write that was acknowledged before that sample's `sinceMs`.
 * 3. The queue is limited. When it is full, the point that is closest to its neighbors gives way.
 */

import type { Runtime } from '../../base/runtime.js'
import type { StoreClock } from '../../base/store-clock.js'
import { type Progress, revisionsOfLastPoint } from './progress.js'
import { idleIntervalMs } from './settings.js'
import type { StoreSource } from './store-source.js'
import type { Point } from './timeline.js'

export interface Sample {
  readonly point: Point
  /** Numbers the samples in the order in which they began. Those of an earlier archiver are negative. */
  readonly serial: number
  readonly sinceMs: number
  readonly startedAtMs: number
  readonly atMs: number
}

/** What an archiver has seen but not stored. The archive record keeps it for the next one. */
export interface Waiting {
  /** The last stored segment. It is outdated if a member of 0.4.0 was the last to archive. */
  readonly after: number
  readonly samples: readonly Sample[]
  /** The `sinceMs` of the next sample. */
  readonly sinceMs?: number | undefined
}

/** The revisions of a store at one moment. */
export interface Observation {
  readonly revisions: readonly number[]
  readonly atMs: number
}

/** The state from which a sampler goes on. `revisions` are those of the last point, if they are known. */
export interface SamplerStart {
  readonly samples: readonly Sample[]
  readonly revisions: string | undefined
  readonly sinceMs: number
}

const maxQueuedSamples = 720
/** The record is rewritten with each heartbeat, so it keeps only about 64 KiB of samples. */
const maxWaitingRevisions = 2048
/** The writer learns this often of new changes, which it must read before a small history drops them. */
const holdIntervalMs = 500

/** `opened` shows a local store before its first write, and so whether it has changed while it was not archived. */
export function startAfter(progress: Progress, waiting: Waiting | undefined, opened?: Observation): SamplerStart {
  const { samples = [], sinceMs } = waiting?.after === progress.sequence ? waiting : {}
  const revisions = (samples.at(-1)?.point.revisions ?? revisionsOfLastPoint(progress))?.join()
  const knownMs = sinceMs ?? (samples.at(-1) ?? progress.lastPoint ?? progress).startedAtMs
  const isUnchanged = opened !== undefined && opened.revisions.join() === revisions
  return { samples, revisions, sinceMs: isUnchanged ? Math.max(knownMs, opened.atMs) : knownMs }
}

export class Sampler {
  /** Oldest first. The writer removes a sample once it is stored. */
  queue: Sample[]
  /** The revisions after which the history is needed, or null before `restart`. */
  positions: readonly number[] | null = null
  /** Revisions that the store had before any sample that is not in the queue yet. */
  latest: readonly number[] = []
  /** The `sinceMs` of the next sample. */
  sinceMs: number
  readonly #source: StoreSource
  readonly #runtime: Runtime
  readonly #clock: StoreClock
  readonly #intervalMs: number
  #reader: number
  #nextSerial = 0
  #requestedSerial = 0
  #lastRevisions: string | undefined
  /** `offsetMs` is the difference between the store's time and the monotonic clock. */
  #lastTaken: { readonly serial: number; readonly timeMs: number; readonly offsetMs: number } | undefined

  constructor(source: StoreSource, runtime: Runtime, clock: StoreClock, intervalMs: number, start: SamplerStart) {
    this.#source = source
    this.#runtime = runtime
    this.#clock = clock
    this.#intervalMs = intervalMs
    this.#reader = this.#newReader()
    this.queue = start.samples.map((sample, at, { length }) => ({ ...sample, serial: at - length }))
    this.#lastRevisions = start.revisions
    this.sinceMs = start.sinceMs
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
    const [timeMs, last] = [this.#runtime.nowMs(), this.#lastTaken]
    // The time that a clock skips must not count as a time without changes.
    const wallClockMs = Math.floor(last === undefined ? this.#clock.wallClockMs() : timeMs + last.offsetMs)
    this.latest = await this.#source.hold(this.#reader, this.positions)
    const isUnchanged = this.latest.join() === this.#lastRevisions
    if (isUnchanged) this.sinceMs = Math.max(this.sinceMs, wallClockMs)
    const stepMs = this.#intervalMs / Math.ceil(this.#intervalMs / holdIntervalMs)
    const dueAfterMs = (isUnchanged ? idleIntervalMs : this.#intervalMs) - stepMs / 2
    if (this.#isRequested || timeMs - last!.timeMs >= dueAfterMs) await this.#take(timeMs)
    return this.#isRequested ? 0 : Math.max(timeMs + stepMs - this.#runtime.nowMs(), 0)
  }

  /** Drops the samples before `minSerial`, and those that another one follows within `skipMs`. Returns the next. */
  next(minSerial: number, skipMs: number): Sample | undefined {
    const usable = this.queue.filter(({ serial }) => serial >= minSerial)
    const far = usable.findIndex(({ atMs }) => Math.abs(atMs - usable[0]!.atMs) > skipMs)
    this.queue = select(usable, (at) => at >= (far < 0 ? usable.length : far) - 1)
    return this.queue[0]
  }

  /** Returns as many of the queued samples as the record keeps, always with the last one. */
  waiting(): Sample[] {
    const { length } = this.queue
    const stride = Math.ceil((length * (this.queue[0]?.point.revisions.length ?? 0)) / maxWaitingRevisions)
    return select(this.queue, (at) => (length - 1 - at) % stride === 0)
  }

  get #isRequested(): boolean {
    return (this.#lastTaken?.serial ?? -1) < this.#requestedSerial
  }

  async #take(timeMs: number): Promise<void> {
    const serial = this.#nextSerial++
    const startedAtMs = Math.floor(this.#clock.wallClockMs())
    const offsetMs = startedAtMs - this.#runtime.nowMs()
    const point = await this.#source.takePoint()
    const { queue, sinceMs } = this
    queue.push({ point, serial, sinceMs, startedAtMs, atMs: Math.floor(this.#clock.wallClockMs()) + 1 })
    this.#lastTaken = { serial, timeMs, offsetMs }
    this.#lastRevisions = point.revisions.join()
    this.sinceMs = startedAtMs
    if (queue.length <= maxQueuedSamples) return
    const spans = queue.slice(2).map(({ atMs }, at) => Math.abs(atMs - queue[at]!.atMs))
    const closest = spans.indexOf(Math.min(...spans)) + 1
    this.queue = select(queue, (at) => at !== closest)
  }

  #newReader(): number {
    return Buffer.from(this.#runtime.randomBytes(6)).readUIntBE(0, 6)
  }
}

/** Leaves out samples, and corrects the `sinceMs` of those that follow them. */
function select(samples: readonly Sample[], isKept: (at: number) => boolean): Sample[] {
  const kept: Sample[] = []
  let sinceMs: number | undefined
  for (const [at, sample] of samples.entries()) {
    if (isKept(at)) {
      kept.push(sinceMs === undefined ? sample : { ...sample, sinceMs })
      sinceMs = undefined
    } else if (sample.point.revisions.join() !== kept.at(-1)?.point.revisions.join()) sinceMs ??= sample.sinceMs
  }
  return kept
}
