/**
 * JobFinder tells a worker which job to claim next. It keeps short, sorted lists of candidates.
 *
 * While the lists hold every job that is due, a watch keeps them current. When the lanes have a backlog, the watch is
 * closed, because it would send every job to every worker, and frequent searches refill the lists instead.
 *
 * Invariants:
 * 1. Each partition is searched by itself. One that does not respond delays the others by `maxRoundMs`, and then not
 *    again until its request has timed out.
 * 2. A candidate is only a hint. The claim decides who gets the job, so a stale or missing candidate costs only time.
 * 3. Jobs of groups alternate with the others. By due time, each next job of a group would wait behind all of those.
 */

import { inBackground } from '../base/background.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import { ownWatch } from '../base/store-work.js'
import { pause, waitAtMost } from '../base/waiting.js'
import type { Watch, WatchOptions, WatchPut } from '../kv/kv.js'
import { partitionOf, partitionsOf } from '../kv/partitions.js'
import { Candidates } from './candidates.js'
import { isDue } from './due.js'
import { type JobKey, parkedPriority, type QueueRecords } from './records.js'
import type { Rivals } from './rivals.js'
import { type Candidate, candidateOf, type SearchRequest, type SearchResult, searchPartition } from './search.js'

export interface FinderOptions {
  readonly records: QueueRecords
  readonly runtime: Runtime
  readonly rivals: Rivals
  readonly concurrency: number
  /** Stops the finder. */
  readonly signal: AbortSignal
  /** The jobs that the worker is already claiming or running, by key. */
  readonly held: ReadonlyMap<string, unknown>
  /** Called before `next` returns a job. If it refuses, the caller must call `next` again when it would not. */
  readonly mayTake: () => boolean
  /** Called when `next` may have a job. */
  readonly onChange: () => void
  /** Called when a search has failed. Returns the delay before the next one. */
  readonly onError: (error: unknown) => number
}

/**
 * Periodic searches catch what no event reports, such as a change of the clock. On a manual clock, they pause from a
 * sweep until the next event.
 */
export const pollIntervalMs = 5000
/** With a backlog, the list is refreshed this often, so that an urgent job does not wait behind old candidates. */
const refreshIntervalMs = 100
const sweepIntervalMs = 1000
const maxRoundMs = 250
/** After a search has met large jobs, searches read only keys for this long. */
const keysOnlyMs = 10_000
const maxSearchLimit = 4000
const minSearchLimit = 50
const minTakenForValues = 5
/** When this many jobs cannot be claimed, the cause is not in the jobs, and trying the rest of them is pointless. */
const maxPostponed = 1000

export class JobFinder {
  readonly #options: FinderOptions
  readonly #ungrouped: Candidates
  readonly #grouped: Candidates
  /** The partitions whose search is in flight, with the jobs that were held or reported since it began. */
  readonly #searching = new Map<number, Set<string>>()
  /** For each partition, the number of overdue claims. It gets no further ones. */
  readonly #blocked = new Map<number, number>()
  /** The time until which each of these jobs is skipped. */
  readonly #postponed = new Map<string, number>()
  /** The jobs that wait in memory for their group to allow a start. */
  readonly #snoozed = new Set<string>()
  #watch: { readonly isWhole: boolean; readonly events: Watch } | null = null
  #hasBacklog = false
  #hasSeenGroups = false
  #isTurnOfGroups = false
  #wasRefused = false
  /** During a round of searches, the time until which the old candidates may be used. Otherwise null. */
  #usableUntilMs: number | null = null
  #searchAtMs = 0
  #sweepAtMs = 0
  #cancelTimer: Cancel = () => {}
  #keysOnlyUntilMs = 0
  /** The number of candidates that were taken since the last round of searches began. */
  #taken = 0

  constructor(options: FinderOptions) {
    this.#options = options
    this.#ungrouped = new Candidates(options.rivals)
    this.#grouped = new Candidates(options.rivals)
    options.signal.addEventListener('abort', () => this.#cancelTimer())
  }

  /** With a backlog, the next search begins when fewer candidates than this are left. */
  get #refillBelow(): number {
    return Math.min(this.#options.concurrency, minSearchLimit)
  }

  /** Removes and returns the next candidate. If there is none, `onChange` is called when it is worth asking again. */
  next(): Candidate | undefined {
    const { runtime, mayTake, onChange } = this.#options
    const nowMs = runtime.nowMs()
    const isPaused = this.#postponed.size >= maxPostponed
    const isRunningOut = !isPaused && (this.#isRunningOut(this.#ungrouped) || this.#isRunningOut(this.#grouped))
    if (this.#usableUntilMs === null && (nowMs >= this.#searchAtMs || isRunningOut)) inBackground(this.#searchAll())
    // A permission to start does not last, so on a slow network it might expire during every search.
    if (this.#usableUntilMs !== null && nowMs > this.#usableUntilMs && !this.#wasRefused) return undefined
    const candidate = isPaused ? undefined : this.#peek()
    this.#wasRefused = candidate !== undefined && !mayTake()
    if (this.#wasRefused) return undefined
    if (candidate !== undefined) this.#take(candidate)
    else if (this.#usableUntilMs === null) {
      this.#cancelTimer()
      this.#cancelTimer = runtime.schedule(this.#searchAtMs - nowMs, onChange)
    }
    return candidate
  }

  #isRunningOut({ isCutOff, length }: Candidates): boolean {
    return isCutOff && length < this.#refillBelow
  }

  #listOf({ kind }: JobKey): Candidates {
    return kind === 'placed' ? this.#grouped : this.#ungrouped
  }

  #peek(): Candidate | undefined {
    const [ungrouped, grouped] = [this.#ungrouped.peek(this.#isUnwanted), this.#grouped.peek(this.#isUnwanted)]
    if (ungrouped === undefined || grouped === undefined) return ungrouped ?? grouped
    return (ungrouped.priority === 0 ? this.#isTurnOfGroups : ungrouped.priority > 0) ? grouped : ungrouped
  }

  #take(candidate: Candidate): void {
    this.#listOf(candidate).remove(candidate.key)
    this.#isTurnOfGroups = candidate.kind !== 'placed'
    this.#taken++
    // A search in flight may still see the job as unclaimed.
    this.#searching.get(candidate.partition)?.add(candidate.key)
  }

  readonly #isExcluded = (key: string): boolean =>
    this.#options.held.has(key) || this.#postponed.has(key) || this.#snoozed.has(key)

  readonly #isUnwanted = ({ key, partition }: Candidate): boolean =>
    this.#isExcluded(key) || this.#blocked.has(partition)

  /** Suggests a job again after a time, without a search. */
  snooze(candidate: Candidate, delayMs: number): void {
    const { runtime, signal, onChange } = this.#options
    this.#snoozed.add(candidate.key)
    const wake = () => {
      this.#snoozed.delete(candidate.key)
      this.#insert(candidate)
      onChange()
    }
    inBackground(pause(runtime, delayMs, signal).then(wake, () => {}))
  }

  #insert(candidate: Candidate): void {
    this.#searching.get(candidate.partition)?.add(candidate.key)
    this.#listOf(candidate).insert(candidate)
  }

  /** Skips a job that could not be claimed. */
  postpone(key: string, delayMs: number): void {
    const untilMs = this.#options.runtime.nowMs() + delayMs
    this.#postponed.set(key, untilMs)
    this.#searchAt(untilMs)
  }

  /** Skips a partition until the returned function is called. */
  block(partition: number): () => void {
    this.#blocked.set(partition, (this.#blocked.get(partition) ?? 0) + 1)
    return () => {
      const count = this.#blocked.get(partition)! - 1
      if (count > 0) return void this.#blocked.set(partition, count)
      this.#blocked.delete(partition)
      this.sweep()
    }
  }

  /** Searches for all kinds of jobs as soon as the worker has a free slot. */
  sweep(): void {
    this.#sweepAtMs = 0
    this.#searchAt(this.#options.runtime.nowMs())
  }

  #searchAt(atMs: number): void {
    if (atMs >= this.#searchAtMs) return
    this.#searchAtMs = atMs
    this.#options.onChange()
  }

  async #searchAll(): Promise<void> {
    const { records, runtime, rivals, concurrency, onChange } = this.#options
    const nowMs = runtime.nowMs()
    const isSweep = !this.#hasBacklog || nowMs >= this.#sweepAtMs
    if (isSweep) this.#sweepAtMs = nowMs + sweepIntervalMs
    this.#usableUntilMs = Math.min(this.#searchAtMs, nowMs) + refreshIntervalMs
    this.#searchAtMs = runtime.isManual && isSweep ? Number.POSITIVE_INFINITY : nowMs + pollIntervalMs
    for (const [key, untilMs] of this.#postponed)
      if (untilMs <= nowMs) this.#postponed.delete(key)
      else this.#searchAtMs = Math.min(this.#searchAtMs, untilMs)

    const all = partitionsOf(records.kv)
    const share = Math.max(minSearchLimit, Math.ceil((6 * concurrency) / all.length))
    const limit = Math.min(share * rivals.countWorkers(), maxSearchLimit)
    // A worker with slow jobs would use few of the values, so it reads each one when it claims the job.
    const readsValues = this.#hasBacklog && this.#taken >= minTakenForValues && nowMs >= this.#keysOnlyUntilMs
    this.#taken = 0
    const partitions = all.filter(({ id }) => !this.#searching.has(id) && !this.#blocked.has(id))
    // Results are applied together, or the first to arrive would overtake more urgent jobs of another partition.
    let arrived: (() => readonly JobKey[])[] | null = []
    const searches = partitions.map(async (partition) => {
      const apply = await this.#search({ partition, limit, isSweep, readsValues })
      if (arrived !== null) return void arrived.push(apply)
      for (const cutoff of apply()) this.#hasBacklog = this.#listOf(cutoff).isCutOff = true
      onChange()
    })
    await waitAtMost(runtime, maxRoundMs, Promise.all(searches))
    const cutoffs = arrived.flatMap((apply) => apply())
    arrived = null
    this.#usableUntilMs = null
    for (const list of [this.#ungrouped, this.#grouped])
      list.cutAt(
        cutoffs.filter((cutoff) => this.#listOf(cutoff) === list),
        this.#refillBelow + minSearchLimit,
      )
    this.#hasSeenGroups ||= this.#grouped.length > 0
    this.#hasBacklog = cutoffs.length > 0
    if (this.#hasBacklog) this.#searchAtMs = Math.min(this.#searchAtMs, runtime.nowMs() + refreshIntervalMs)
    this.#adjustWatch()
    onChange()
  }

  /** Resolves to a function that replaces the partition's candidates, and returns where the search was cut off. */
  async #search(request: Pick<SearchRequest, 'partition' | 'limit' | 'isSweep' | 'readsValues'>) {
    const { partition, isSweep } = request
    const { records, runtime, rivals, signal, onError } = this.#options
    const changedKeys = new Set(this.#options.held.keys())
    this.#searching.set(partition.id, changedKeys)
    let result: SearchResult | undefined
    let delayMs: number
    try {
      if (records.clock.settling !== undefined) await records.clock.settling
      const [wallClockMs, isExcluded] = [records.clock.wallClockMs(), this.#isExcluded]
      result = await searchPartition({ ...request, records, rivals, wallClockMs, isExcluded, signal })
      if (result.hasLargeValues) this.#keysOnlyUntilMs = runtime.nowMs() + keysOnlyMs
      delayMs = result.nextDueMs - records.clock.wallClockMs()
    } catch (error) {
      delayMs = onError(error)
    }
    return () => {
      this.#searching.delete(partition.id)
      this.#searchAtMs = Math.min(this.#searchAtMs, runtime.nowMs() + delayMs)
      const isKept = (old: Candidate) =>
        old.partition !== partition.id || changedKeys.has(old.key) || (old.version > 1 && !isSweep)
      const found = result?.candidates.filter(({ key }) => !changedKeys.has(key)) ?? []
      for (const list of [this.#ungrouped, this.#grouped])
        list.replace(
          isKept,
          found.filter((job) => this.#listOf(job) === list),
        )
      return result?.cutoffs ?? []
    }
  }

  /** Beside a backlog of other jobs, the groups are still watched, or each would run one job for each search. */
  #adjustWatch(): void {
    const { records, signal } = this.#options
    const groupsOnly = this.#hasSeenGroups && !this.#grouped.isCutOff ? { prefix: records.grouped.jobs } : undefined
    const range = this.#hasBacklog ? groupsOnly : records.watchedRange
    if (range !== undefined && this.#watch?.isWhole === !this.#hasBacklog) return
    inBackground(this.#watch?.events.close())
    this.#watch = null
    if (range !== undefined && !signal.aborted) inBackground(this.#follow(range, !this.#hasBacklog))
  }

  /** Keeps the candidates current until the watch is closed. */
  async #follow(range: WatchOptions, isWhole: boolean): Promise<void> {
    const { records, runtime, signal } = this.#options
    let watch: Watch | undefined
    try {
      watch = ownWatch(records.kv.watch({ ...range, signal }))
      this.#watch = { isWhole, events: watch }
      // The sweep finds what changed before the watch began.
      whenReady(runtime, watch, () => this.sweep())
      await this.#consume(watch)
    } catch {
      // The next search runs into any lasting error too, and reports it.
    }
    if (this.#watch?.events !== watch) return
    this.#watch = null
    this.#searchAt(runtime.nowMs() + sweepIntervalMs)
  }

  async #consume(watch: Watch): Promise<void> {
    const { records, runtime, rivals } = this.#options
    let lastDeletedId: string | undefined
    for await (const event of watch) {
      if (event.type === 'bookmark') continue
      if (runtime.isManual) this.#searchAt(runtime.nowMs() + pollIntervalMs)
      const key = Buffer.from(event.key).toString()
      const job = records.parse(key)
      if (job === undefined) {
        const claimedId = records.claimedId(key)
        if (claimedId === undefined) continue
        if (event.type === 'put') rivals.onClaimSeen(event.value)
        // A claim that disappears without its job has expired, or was given up.
        else if (claimedId !== lastDeletedId) this.sweep()
        continue
      }
      this.#listOf(job).remove(key)
      if (event.type === 'delete') lastDeletedId = job.id
      // A transaction that replaces a tracked job may rewrite it in place.
      else if (event.version === 1 || (job.kind === 'tracked' && !records.isStarted(event))) this.#onAdded(job, event)
    }
  }

  #onAdded(job: JobKey, event: WatchPut): void {
    const { records, runtime, concurrency, onChange } = this.#options
    if (records.clock.settling !== undefined) return this.#searchAt(runtime.nowMs())
    const wallClockMs = records.clock.wallClockMs()
    if (!isDue(job, wallClockMs) || job.priority === parkedPriority)
      return this.#searchAt(runtime.nowMs() + Math.max(0, job.dueMs - wallClockMs))
    this.#insert(candidateOf(job, partitionOf(records.kv, job.key).id, event))
    this.#hasSeenGroups ||= job.kind === 'placed'
    const list = this.#listOf(job)
    if (list.length > 4 * Math.max(concurrency, minSearchLimit)) {
      this.#hasBacklog = list.isCutOff = true
      this.#searchAtMs = Math.min(this.#searchAtMs, runtime.nowMs())
      this.#adjustWatch()
    }
    onChange()
  }
}

/**
 * Calls a function when a watch is ready. That waits for every Raft group, so it is also called once that is overdue.
 */
export function whenReady(runtime: Runtime, watch: Watch, call: () => void): void {
  const cancel = runtime.schedule(maxRoundMs, call)
  watch.ready.finally(cancel).then(call, () => {})
}
