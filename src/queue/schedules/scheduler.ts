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
import { InvalidArgumentError, messageOf, OverloadedError, RefusedError } from '../../base/errors.js'
import { backoff } from '../../base/retry.js'
import { formatDateMs, type Runtime } from '../../base/runtime.js'
import { whenAborted } from '../../base/signals.js'
import { waitAtMost } from '../../base/waiting.js'
import type { WatchEvent } from '../../kv/kv.js'
import { type Partition, partitionsOf } from '../../kv/partitions.js'
import type { Transaction } from '../../kv/transaction.js'
import { nextStart, readPage } from '../pages.js'
import type { QueueRecords, Retries } from '../records.js'
import { type CalendarOf, loadCalendars } from './calendar.js'
import { type Marker, ScheduleRecords } from './schedule-records.js'
import { delayedAt, maxSkewMs, stepOf, type Timer } from './timer.js'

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

interface Search {
  readonly partition: Partition
  readonly readsClocks: boolean
}

type FoundMarker = Marker & { readonly revision: number }

/** Why a marker is left alone. It ends early if the marker is written again. */
interface Hold {
  readonly revision: number
  readonly untilMs: number
  readonly failure?: { readonly message: string; readonly count: number; readonly firstDelayMs: number }
}

const never = Number.POSITIVE_INFINITY
const pageEntries = 64
/** The number of schedules of one partition that are handled at a time. */
const concurrency = 8
/** A schedule that catches up lets the others go first after this many jobs. */
const maxStepsInTurn = 100
const maxStallMs = 1000
const maxRetryDelayMs = 30_000
/** The wall clock is read this often while there is a timer, and the clock markers at most this often. */
const clockIntervalMs = 4000
const skewReportIntervalMs = 3_600_000

export class ScheduleRunner {
  readonly #options: SchedulerOptions
  readonly #schedules: ScheduleRecords
  readonly #loop: ControlLoop
  /** The partitions that are being searched, each with the search that must follow, if any. */
  readonly #searching = new Map<number, Search | undefined>()
  /** The ids of the schedules that are being handled. */
  readonly #busy = new Set<string>()
  /** By the key of the marker. */
  readonly #holds = new Map<string, Hold>()
  /** The earliest known timer, on the wall clock. All other times of this class are monotonic. */
  #dueMs = never
  #searchAtMs = never
  #readClocksAtMs = never
  #clocksReadMs = -never
  #skewReportedMs = -never
  /** The wall clock minus the monotonic clock, at its highest since the clock markers were read. */
  #clockOffsetMs = -never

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
    if (marker?.kind === 'due') this.#expect(marker.timeMs)
    else if (marker !== undefined && this.#isAhead(marker.timeMs)) this.#readClocksSoon()
  }

  /** Searches for timers. Call it at the start, and whenever events may have been missed. */
  refresh(): void {
    this.#readClocksAtMs = -never
    this.#loop.wake()
  }

  #isAhead(clockMs: number): boolean {
    return clockMs > this.#options.runtime.wallClockMs() + maxSkewMs
  }

  #expect(dueMs: number): void {
    if (dueMs >= this.#dueMs) return
    this.#dueMs = dueMs
    this.#loop.wake()
  }

  #searchAt(atMs: number, readsClocks: boolean): void {
    if (readsClocks) this.#readClocksAtMs = Math.min(this.#readClocksAtMs, atMs)
    else this.#searchAtMs = Math.min(this.#searchAtMs, atMs)
    this.#loop.wake()
  }

  #readClocksSoon(): void {
    this.#searchAt(this.#clocksReadMs + clockIntervalMs, true)
  }

  #reconcile(): void {
    const { records, runtime } = this.#options
    const [nowMs, wallClockMs] = [runtime.nowMs(), runtime.wallClockMs()]
    this.#clockOffsetMs = Math.max(this.#clockOffsetMs, wallClockMs - nowMs)
    // After its clock has gone back, this process may itself be the one that was ahead.
    const readsClocks = nowMs >= this.#readClocksAtMs || this.#isAhead(nowMs + this.#clockOffsetMs)
    if (readsClocks)
      [this.#readClocksAtMs, this.#clocksReadMs, this.#clockOffsetMs] = [never, nowMs, wallClockMs - nowMs]
    if (readsClocks || nowMs >= this.#searchAtMs || wallClockMs >= this.#dueMs) {
      this.#dueMs = this.#searchAtMs = never
      for (const [key, { untilMs }] of this.#holds) if (untilMs + maxRetryDelayMs < nowMs) this.#holds.delete(key)
      for (const partition of partitionsOf(records.kv)) inBackground(this.#request({ partition, readsClocks }))
    }
    const timerDelayMs = this.#dueMs - wallClockMs
    const delayMs = Math.min(
      runtime.isManual || timerDelayMs === never ? timerDelayMs : Math.min(timerDelayMs, clockIntervalMs),
      this.#searchAtMs - nowMs,
      this.#readClocksAtMs - nowMs,
    )
    if (delayMs < never) this.#loop.wakeWithin(Math.ceil(delayMs))
  }

  /** Runs a search now, or after the one that is running in its partition. */
  async #request(search: Search): Promise<void> {
    const { runtime, signal, onError } = this.#options
    const { partition, readsClocks } = search
    if (this.#searching.has(partition.id)) {
      const waiting = this.#searching.get(partition.id)
      return void this.#searching.set(partition.id, { partition, readsClocks: readsClocks || !!waiting?.readsClocks })
    }
    for (let next: Search | undefined = search; next && !signal.aborted; next = this.#searching.get(partition.id)) {
      this.#searching.set(partition.id, undefined)
      try {
        await this.#search(next)
      } catch (error) {
        if (!signal.aborted) this.#searchAt(runtime.nowMs() + onError(error), next.readsClocks)
      }
    }
    this.#searching.delete(partition.id)
  }

  /** Gives each schedule of a partition that needs it one turn, and stops at the first timer that is not due. */
  async #search({ partition, readsClocks }: Search): Promise<void> {
    const { runtime, signal } = this.#options
    const schedules = this.#schedules
    const wallClockMs = runtime.wallClockMs()
    const handled = new Set<string>()
    const start = readsClocks ? schedules.position('clock', wallClockMs + maxSkewMs) : schedules.position('due', 0)
    for (let gte: Uint8Array | undefined = Buffer.from(start); gte !== undefined && !signal.aborted;) {
      const range = { gte, lt: schedules.endOfMarkers, keysOnly: true, signal }
      const { entries, last } = await readPage(partition, range, pageEntries)
      gte = last && nextStart(last)
      const markers: FoundMarker[] = []
      for (const { key, revision } of entries) {
        const marker = schedules.parseMarker(Buffer.from(key).toString())
        if (marker === undefined) continue
        if (marker.kind === 'due' && marker.timeMs > wallClockMs) {
          this.#expect(marker.timeMs)
          gte = undefined
          break
        }
        if (handled.has(marker.kind + marker.id)) this.#searchAt(runtime.nowMs(), false)
        else if (!this.#isHeld({ ...marker, revision })) {
          handled.add(marker.kind + marker.id)
          markers.push({ ...marker, revision })
        }
      }
      await this.#handleAll(markers)
    }
  }

  #isHeld({ key, kind, revision }: FoundMarker): boolean {
    const hold = this.#holds.get(key)
    if (hold?.revision !== revision || hold.untilMs <= this.#options.runtime.nowMs()) return false
    if (hold.failure !== undefined) this.#searchAt(hold.untilMs, kind === 'clock')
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
    const { key, kind, id, revision } = marker
    if (this.#busy.has(id)) return this.#searchAt(runtime.nowMs() + maxStallMs, kind === 'clock')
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
        if (timer === undefined || timer.nextMs > runtime.wallClockMs()) break
      }
      if (timer === undefined) return
      this.#expect(timer.nextMs)
      if (kind !== 'clock' || !this.#isAhead(timer.clockMs)) return
      this.#holds.set(key, { revision, untilMs: runtime.nowMs() + skewReportIntervalMs })
      this.#reportSkew(id, timer)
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
    const { runtime, add } = this.#options
    const schedules = this.#schedules
    const entry = await tx.get(schedules.keyOf(id))
    const record = entry && schedules.decode(entry)
    // An import, or the replacement of an unreadable schedule, can leave a marker behind.
    const isCurrent = record !== undefined && schedules.markersOf(id, record.timer).includes(key)
    if (!isCurrent && (await tx.get(key)) !== undefined) tx.delete(key)
    if (record === undefined) return undefined
    const { data, group, missed, retries } = record
    const nowMs = Math.floor(runtime.wallClockMs())
    const step = stepOf(calendarOf, record.timer, missed, nowMs)
    if (step === undefined || (isFull && record.timer.isDelayed)) return record.timer
    const { atMs } = step
    const timer = isFull && atMs !== undefined ? delayedAt(record.timer, atMs, nowMs) : step.timer
    if (!isFull && atMs !== undefined) await add({ data, group, occurrence: { schedule: id, atMs }, retries }, tx)
    schedules.write(tx, id, record, { ...record, timer })
    return timer
  }

  /** Holds a marker after a failure. A failure that repeats is reported once. */
  #postpone({ key, kind, id, revision }: FoundMarker, cause: unknown): void {
    const { runtime, onError } = this.#options
    const message = messageOf(cause)
    const error =
      cause instanceof InvalidArgumentError
        ? new InvalidArgumentError(`${this.#schedules.describe(id)} cannot add its job: ${message}`)
        : cause
    const hold = this.#holds.get(key)
    const earlier = hold?.revision === revision ? hold.failure : undefined
    const firstDelayMs = earlier?.message === message ? earlier.firstDelayMs : onError(error)
    const count = earlier?.count ?? 0
    // Whole seconds let the schedules that have failed together share a search.
    const untilMs = Math.ceil((runtime.nowMs() + backoff(count, firstDelayMs, maxRetryDelayMs)) / 1000) * 1000
    this.#holds.set(key, { revision, untilMs, failure: { message, count: count + 1, firstDelayMs } })
    this.#searchAt(untilMs, kind === 'clock')
  }

  #reportSkew(id: string, { clockMs, nextMs }: Timer): void {
    const { runtime, onError } = this.#options
    if (runtime.nowMs() < this.#skewReportedMs + skewReportIntervalMs) return
    this.#skewReportedMs = runtime.nowMs()
    const [theirs, ours, next] = [clockMs, runtime.wallClockMs(), nextMs].map(formatDateMs)
    const message =
      `${this.#schedules.describe(id)} adds no job before ${next}, because a clock that showed ${theirs} has ` +
      `moved it. This process's clock shows ${ours}. Correct the wrong clock. If that was the other one, call ` +
      '`unschedule` and then `schedule` for each schedule whose `nextMs` is too late'
    onError(new RefusedError('WRONG_CLOCK', message))
  }
}
