/**
 * ScheduleRunner is the part of a worker that adds the jobs of due occurrences. It remembers only the earliest timer,
 * which searches and the worker's watch tell it, and sends no request until that timer is due.
 *
 * Invariants:
 * 1. One transaction reads a schedule, adds the job of one occurrence and moves the timer. It may be repeated at will.
 * 2. Each partition is searched by itself. A schedule delays the others by at most `maxStallMs` at a time, and is left
 *    alone for a growing time after each failure.
 * 3. A search covers all partitions, because the shard of a timer may have moved since the timer was seen.
 */
import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import { InvalidArgumentError, messageOf, OverloadedError } from '../../base/errors.js'
import { backoff } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import { whenAborted } from '../../base/signals.js'
import { waitAtMost } from '../../base/waiting.js'
import type { WatchEvent } from '../../kv/kv.js'
import { type Partition, partitionsOf } from '../../kv/partitions.js'
import type { Transaction } from '../../kv/transaction.js'
import { nextStart, readPage } from '../pages.js'
import type { QueueRecords, Retries } from '../records.js'
import { type CalendarOf, loadCalendars } from './calendar.js'
import { type Marker, ScheduleRecords } from './schedule-records.js'
import { delayedAt, stepOf, type Timer } from './timer.js'

export interface ScheduledJob {
  readonly data: unknown
  readonly group: string | undefined
  readonly occurrence: { readonly schedule: string; readonly atMs: number }
  readonly retries: Retries | undefined
}

export interface SchedulerOptions {
  readonly records: QueueRecords
  readonly runtime: Runtime
  /** Stops the scheduler. */
  readonly signal: AbortSignal
  readonly add: (job: ScheduledJob, transaction: Transaction) => Promise<unknown>
  /** Reports an error unless it is transient, and returns the delay before the next attempt. */
  readonly onError: (error: unknown) => number
}

type FoundMarker = Marker & { readonly revision: number }

/** A marker is left alone after a failure. The hold ends early if the marker is written again. */
interface Hold {
  readonly revision: number
  readonly untilMs: number
  readonly message: string
  readonly count: number
  readonly firstDelayMs: number
}

const never = Number.POSITIVE_INFINITY
const pageEntries = 64
/** The number of schedules of one partition that are handled at a time. */
const concurrency = 8
/** A schedule that catches up lets the others go first after this many jobs. */
const maxStepsInTurn = 100
const maxStallMs = 1000
const maxRetryDelayMs = 30_000
/** The store's time is read this often while there is a timer, because it may jump. */
const clockIntervalMs = 4000

export class ScheduleRunner {
  readonly #options: SchedulerOptions
  readonly #schedules: ScheduleRecords
  readonly #loop: ControlLoop
  /** The partitions that are being searched, each with the one to search next, if a search must follow. */
  readonly #searching = new Map<number, Partition | undefined>()
  /** The ids of the schedules that are being handled. */
  readonly #busy = new Set<string>()
  /** By the key of the marker. */
  readonly #holds = new Map<string, Hold>()
  /** The earliest known timer, in the store's time. All other times of this class are monotonic. */
  #dueMs = never
  #searchAtMs = never

  constructor(options: SchedulerOptions) {
    this.#options = options
    this.#schedules = new ScheduleRecords(options.records)
    this.#loop = new ControlLoop(options.runtime, () => this.#reconcile())
    if (options.signal.aborted) this.#loop.close()
    else whenAborted(options.signal, () => this.#loop.close())
  }

  /** Takes any event of the worker's watch. */
  onEvent(key: string, event: WatchEvent): void {
    const marker = event.type === 'put' ? this.#schedules.parseMarker(key) : undefined
    if (marker !== undefined) this.#expect(marker.timeMs)
  }

  /** Searches for timers. Call it at the start, and whenever events may have been missed. */
  refresh(): void {
    this.#searchAt(-never)
  }

  #expect(dueMs: number): void {
    if (dueMs >= this.#dueMs) return
    this.#dueMs = dueMs
    this.#loop.wake()
  }

  #searchAt(atMs: number): void {
    this.#searchAtMs = Math.min(this.#searchAtMs, atMs)
    this.#loop.wake()
  }

  #reconcile(): void {
    const { records, runtime } = this.#options
    const [nowMs, wallClockMs] = [runtime.nowMs(), records.clock.wallClockMs()]
    if (nowMs >= this.#searchAtMs || wallClockMs >= this.#dueMs) {
      this.#dueMs = this.#searchAtMs = never
      for (const [key, { untilMs }] of this.#holds) if (untilMs + maxRetryDelayMs < nowMs) this.#holds.delete(key)
      for (const partition of partitionsOf(records.kv)) inBackground(this.#request(partition))
    }
    const timerDelayMs = this.#dueMs - wallClockMs
    const delayMs = Math.min(
      runtime.isManual || timerDelayMs === never ? timerDelayMs : Math.min(timerDelayMs, clockIntervalMs),
      this.#searchAtMs - nowMs,
    )
    if (delayMs < never) this.#loop.wakeWithin(Math.ceil(delayMs))
  }

  /** Runs a search now, or after the one that is running in its partition. */
  async #request(partition: Partition): Promise<void> {
    const { runtime, signal, onError } = this.#options
    if (this.#searching.has(partition.id)) return void this.#searching.set(partition.id, partition)
    for (
      let next: Partition | undefined = partition;
      next && !signal.aborted;
      next = this.#searching.get(partition.id)
    ) {
      this.#searching.set(partition.id, undefined)
      try {
        await this.#search(next)
      } catch (error) {
        if (!signal.aborted) this.#searchAt(runtime.nowMs() + onError(error))
      }
    }
    this.#searching.delete(partition.id)
  }

  /** Gives each schedule of a partition that needs it one turn, and stops at the first timer that is not due. */
  async #search(partition: Partition): Promise<void> {
    const { records, runtime, signal } = this.#options
    const schedules = this.#schedules
    await records.clock.settling
    const wallClockMs = records.clock.wallClockMs()
    const handled = new Set<string>()
    for (
      let gte: Uint8Array | undefined = Buffer.from(schedules.startOfMarkers);
      gte !== undefined && !signal.aborted;
    ) {
      const range = { gte, lt: schedules.endOfMarkers, keysOnly: true, signal }
      const { entries, last } = await readPage(partition, range, pageEntries)
      gte = last && nextStart(last)
      const markers: FoundMarker[] = []
      for (const { key, revision } of entries) {
        const marker = schedules.parseMarker(Buffer.from(key).toString())
        if (marker === undefined) continue
        if (marker.timeMs > wallClockMs) {
          this.#expect(marker.timeMs)
          gte = undefined
          break
        }
        if (handled.has(marker.id)) this.#searchAt(runtime.nowMs())
        else if (!this.#isHeld({ ...marker, revision })) {
          handled.add(marker.id)
          markers.push({ ...marker, revision })
        }
      }
      await this.#handleAll(markers)
    }
  }

  #isHeld({ key, revision }: FoundMarker): boolean {
    const hold = this.#holds.get(key)
    if (hold?.revision !== revision || hold.untilMs <= this.#options.runtime.nowMs()) return false
    this.#searchAt(hold.untilMs)
    return true
  }

  async #handleAll(markers: FoundMarker[]): Promise<void> {
    const { runtime, signal } = this.#options
    const takeTurns = async () => {
      while (markers.length > 0 && !signal.aborted) {
        // All workers wake at the same time, and would conflict on every schedule if they kept the same order.
        const [marker] = markers.splice(Math.floor(runtime.random() * markers.length), 1)
        await waitAtMost(runtime, maxStallMs, this.#handle(marker!))
      }
    }
    await Promise.all(Array.from({ length: Math.min(concurrency, markers.length) }, takeTurns))
  }

  async #handle(marker: FoundMarker): Promise<void> {
    const { records, runtime, signal } = this.#options
    const { id } = marker
    if (this.#busy.has(id)) return this.#searchAt(runtime.nowMs() + maxStallMs)
    this.#busy.add(id)
    try {
      const calendarOf = await loadCalendars()
      let timer: Timer | undefined
      const step = (isFull: boolean) =>
        records.kv.transaction((tx) => this.#step(tx, calendarOf, marker, isFull), { signal })
      for (let steps = 0; steps < maxStepsInTurn; steps++) {
        timer = await step(false).catch(async (error) => {
          // A refused job fails its transaction, so it takes another one to record the delay.
          if (error instanceof OverloadedError) await step(true)
          throw error
        })
        if (timer === undefined || timer.nextMs > records.clock.wallClockMs()) break
      }
      if (timer !== undefined) this.#expect(timer.nextMs)
    } catch (error) {
      if (!signal.aborted) this.#postpone(marker, error)
    } finally {
      this.#busy.delete(id)
    }
  }

  /** Moves a timer by one step if it needs that. Resolves to the timer, or to undefined if the schedule is gone. */
  async #step(
    tx: Transaction,
    calendarOf: CalendarOf,
    { key, id }: Marker,
    isFull: boolean,
  ): Promise<Timer | undefined> {
    const { records, add } = this.#options
    const schedules = this.#schedules
    const entry = await tx.get(schedules.keyOf(id))
    const record = entry && schedules.decode(entry)
    // An import, or the replacement of an unreadable schedule, can leave a marker behind.
    const isCurrent = record !== undefined && schedules.markerOf(id, record.timer) === key
    if (!isCurrent && (await tx.get(key)) !== undefined) tx.delete(key)
    if (record === undefined) return undefined
    const { data, group, missed, retries } = record
    const nowMs = Math.floor(records.clock.wallClockMs())
    const step = stepOf(calendarOf, record.timer, missed, nowMs)
    if (step === undefined || (isFull && record.timer.isDelayed)) return record.timer
    const { atMs } = step
    const timer = isFull && atMs !== undefined ? delayedAt(record.timer, atMs, nowMs) : step.timer
    if (!isFull && atMs !== undefined) await add({ data, group, occurrence: { schedule: id, atMs }, retries }, tx)
    schedules.write(tx, id, record, { ...record, timer })
    return timer
  }

  /** Holds a marker after a failure. A failure that repeats is reported once. */
  #postpone({ key, id, revision }: FoundMarker, cause: unknown): void {
    const { runtime, onError } = this.#options
    const message = messageOf(cause)
    const error =
      cause instanceof InvalidArgumentError
        ? new InvalidArgumentError(`${this.#schedules.describe(id)} cannot add its job: ${message}`)
        : cause
    const hold = this.#holds.get(key)
    const earlier = hold?.revision === revision ? hold : undefined
    const firstDelayMs = earlier?.message === message ? earlier.firstDelayMs : onError(error)
    const count = earlier?.count ?? 0
    // Whole seconds let the schedules that have failed together share a search.
    const untilMs = Math.ceil((runtime.nowMs() + backoff(count, firstDelayMs, maxRetryDelayMs)) / 1000) * 1000
    this.#holds.set(key, { revision, untilMs, message, count: count + 1, firstDelayMs })
    this.#searchAt(untilMs)
  }
}
