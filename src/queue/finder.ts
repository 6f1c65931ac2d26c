/**
 * JobFinder tells a worker which job to claim next. It keeps a short, sorted list of candidates.
 *
 * While the list holds every job that is due, a watch keeps it current. When the queue has a backlog, the watch is
 * closed, because it would send every job to every worker, and frequent searches refill the list instead.
 *
 * Invariants:
 * 1. Each partition is searched by itself. One that does not respond delays the others by `maxRoundMs`, and then not
 *    again until its request has timed out.
 * 2. A candidate is only a hint. The claim decides who gets the job, so a stale or missing candidate costs only time.
 */

import { inBackground } from '../base/background.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import { ownWatch } from '../base/store-work.js'
import { waitAtMost } from '../base/waiting.js'
import type { Watch, WatchPut } from '../kv/kv.js'
import { partitionOf, partitionsOf } from '../kv/partitions.js'
import { compareJobs, type JobKey, parkedPriority, type QueueRecords } from './records.js'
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
  #candidates: Candidate[] = []
  /** The partitions whose search is in flight, with the jobs that were held or reported since it began. */
  readonly #searching = new Map<number, Set<string>>()
  /** For each partition, the number of overdue claims. It gets no further ones. */
  readonly #blocked = new Map<number, number>()
  /** The time until which each of these jobs is skipped. */
  readonly #postponed = new Map<string, number>()
  #watch: Watch | null = null
  #hasBacklog = false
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
    options.signal.addEventListener('abort', () => this.#cancelTimer())
  }

  /** With a backlog, the next search begins when fewer candidates than this are left. */
  get #refillBelow(): number {
    return Math.min(this.#options.concurrency, minSearchLimit)
  }

  /** Removes and returns the next candidate. If there is none, `onChange` is called when it is worth asking again. */
  next(): Candidate | undefined {
    const { runtime, onChange } = this.#options
    const nowMs = runtime.nowMs()
    const isPaused = this.#postponed.size >= maxPostponed
    const isRunningOut = this.#hasBacklog && !isPaused && this.#candidates.length < this.#refillBelow
    if (this.#usableUntilMs === null && (nowMs >= this.#searchAtMs || isRunningOut)) inBackground(this.#searchAll())
    if (this.#usableUntilMs !== null && nowMs > this.#usableUntilMs) return undefined
    const candidate = isPaused ? undefined : this.#pick()
    if (candidate === undefined && this.#usableUntilMs === null) {
      this.#cancelTimer()
      this.#cancelTimer = runtime.schedule(this.#searchAtMs - nowMs, onChange)
    }
    return candidate
  }

  #pick(): Candidate | undefined {
    const candidates = this.#candidates
    while (candidates.length > 0) {
      const [candidate] = candidates.splice(this.#options.rivals.isContended ? this.#bestIndex() : 0, 1) as [Candidate]
      if (this.#isExcluded(candidate.key) || this.#blocked.has(candidate.partition)) continue
      this.#taken++
      // A search in flight may still see the job as unclaimed.
      this.#searching.get(candidate.partition)?.add(candidate.key)
      return candidate
    }
    return undefined
  }

  /** Among the most urgent candidates, chooses the first of this worker's share, or else the one closest to it. */
  #bestIndex(): number {
    const candidates = this.#candidates
    let best = 0
    for (let index = 0; candidates[index]?.priority === candidates[0]!.priority; index++) {
      const affinity = this.#affinityOf(candidates[index]!)
      if (affinity > 0) return index
      if (affinity > candidates[best]!.affinity!) best = index
    }
    return best
  }

  readonly #affinityOf = (job: Candidate): number => (job.affinity ??= this.#options.rivals.affinityOf(job))

  readonly #isExcluded = (key: string): boolean => this.#options.held.has(key) || this.#postponed.has(key)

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
    const { records, runtime, rivals, concurrency, signal, onChange } = this.#options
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
      if (apply().length > 0) this.#hasBacklog = true
      onChange()
    })
    await waitAtMost(runtime, maxRoundMs, Promise.all(searches))
    const [cutoff] = arrived.flatMap((apply) => apply()).sort(compareJobs)
    arrived = null
    this.#usableUntilMs = null
    if (cutoff !== undefined) {
      this.#candidates = this.#candidates.filter((candidate) => compareJobs(candidate, cutoff) <= 0)
      if (rivals.isContended) this.#keepShare(cutoff)
      this.#enterBacklog(runtime.nowMs() + refreshIntervalMs)
    } else {
      this.#hasBacklog = false
      if (this.#watch === null && !signal.aborted) inBackground(this.#follow())
    }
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
      const [wallClockMs, isExcluded] = [runtime.wallClockMs(), this.#isExcluded]
      result = await searchPartition({ ...request, records, rivals, wallClockMs, isExcluded, signal })
      if (result.hasLargeValues) this.#keysOnlyUntilMs = runtime.nowMs() + keysOnlyMs
      delayMs = result.nextDueMs - runtime.wallClockMs()
    } catch (error) {
      delayMs = onError(error)
    }
    return () => {
      this.#searching.delete(partition.id)
      this.#searchAtMs = Math.min(this.#searchAtMs, runtime.nowMs() + delayMs)
      const isKept = (old: Candidate) =>
        old.partition !== partition.id || changedKeys.has(old.key) || (old.version > 1 && !isSweep)
      const found = result?.candidates.filter(({ key }) => !changedKeys.has(key)) ?? []
      this.#candidates = this.#candidates.filter(isKept).concat(found).sort(compareJobs)
      return result?.cutoffs ?? []
    }
  }

  /**
   * Drops the candidates that other workers will take before the next search. More urgent jobs stay, and a worker whose
   * share is running out keeps some jobs of the slower workers.
   */
  #keepShare(cutoff: JobKey): void {
    const affinities = this.#candidates.map(this.#affinityOf).sort((one, other) => other - one)
    const lowest = Math.min(0, affinities[this.#refillBelow + minSearchLimit] ?? Number.NEGATIVE_INFINITY)
    this.#candidates = this.#candidates.filter((job) => job.priority < cutoff.priority || job.affinity! >= lowest)
  }

  #enterBacklog(searchAtMs: number): void {
    this.#hasBacklog = true
    this.#searchAtMs = Math.min(this.#searchAtMs, searchAtMs)
    inBackground(this.#watch?.close())
    this.#watch = null
  }

  /** Keeps the candidates current until the watch is closed. */
  async #follow(): Promise<void> {
    const { records, runtime, signal } = this.#options
    let watch: Watch | null = null
    try {
      watch = this.#watch = ownWatch(records.kv.watch({ prefix: records.prefix, signal }))
      // The sweep finds what changed before the watch began. A watch is not ready while any group is unavailable.
      const cancel = runtime.schedule(maxRoundMs, () => this.sweep())
      watch.ready.finally(cancel).then(
        () => this.sweep(),
        () => {},
      )
      await this.#consume(watch)
    } catch {
      // The next search runs into any lasting error too, and reports it.
    }
    if (this.#watch !== watch) return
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
        if (!key.startsWith(records.claimPrefix)) continue
        if (event.type === 'put') rivals.onClaimSeen(event.value)
        // A claim that disappears without its job has expired, or was given up.
        else if (key.slice(records.claimPrefix.length) !== lastDeletedId) this.sweep()
        continue
      }
      const index = this.#candidates.findIndex((candidate) => candidate.key === key)
      if (index >= 0) this.#candidates.splice(index, 1)
      if (event.type === 'delete') lastDeletedId = job.id
      // A transaction that replaces a tracked job may rewrite it in place.
      else if (event.version === 1 || (key.startsWith(records.trackedPrefix) && !records.isStarted(event)))
        this.#onAdded(job, event)
    }
  }

  #onAdded(job: JobKey, event: WatchPut): void {
    const { records, runtime, concurrency, onChange } = this.#options
    const delayMs = job.dueMs - runtime.wallClockMs()
    if (delayMs > 0 || job.priority === parkedPriority) return this.#searchAt(runtime.nowMs() + Math.max(0, delayMs))
    const partition = partitionOf(records.kv, job.key).id
    this.#searching.get(partition)?.add(job.key)
    const index = this.#candidates.findLastIndex((candidate) => compareJobs(candidate, job) <= 0) + 1
    this.#candidates.splice(index, 0, candidateOf(job, partition, event))
    if (this.#candidates.length > 4 * Math.max(concurrency, minSearchLimit)) this.#enterBacklog(runtime.nowMs())
    onChange()
  }
}
