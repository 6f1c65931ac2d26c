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
 * 3. The finder never writes.
 */
import { inBackground } from '../base/background.js'
import type { Cancel, Runtime } from '../base/runtime.js'
import { waitAtMost } from '../base/waiting.js'
import type { Watch, WatchPut } from '../kv/kv.js'
import { type Partition, partitionOf, partitionsOf } from '../kv/partitions.js'
import { compareJobs, type JobKey, type QueueRecords } from './records.js'
import { type Candidate, candidateOf, type SearchResult, searchPartition } from './search.js'

export interface FinderOptions {
  readonly records: QueueRecords
  readonly runtime: Runtime
  readonly concurrency: number
  /** Stops the finder. */
  readonly signal: AbortSignal
  /** Whether the worker is already claiming or running the job with this key. */
  readonly isHeld: (key: string) => boolean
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
const maxSpread = 1000
const minSearchLimit = 50
/** When this many jobs cannot be claimed, the cause is not in the jobs, and trying the rest of them is pointless. */
const maxPostponed = 1000

export class JobFinder {
  readonly #options: FinderOptions
  #candidates: Candidate[] = []
  /** The partitions whose search is in flight, with the jobs that the watch has reported there meanwhile. */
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
  /** The number of candidates among which one is chosen at random. It exceeds 1 only while workers collide. */
  #spread = 1

  constructor(options: FinderOptions) {
    this.#options = options
    options.signal.addEventListener('abort', () => this.#cancelTimer())
  }

  /** Removes and returns the next candidate. If there is none, `onChange` is called when it is worth asking again. */
  next(): Candidate | undefined {
    const { runtime, concurrency, onChange } = this.#options
    const nowMs = runtime.nowMs()
    const isPaused = this.#postponed.size >= maxPostponed
    const isRunningOut =
      this.#hasBacklog && !isPaused && this.#candidates.length < Math.min(concurrency, minSearchLimit)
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
      let index = Math.floor(this.#options.runtime.random() * Math.min(Math.floor(this.#spread), candidates.length))
      while (candidates[index]!.priority !== candidates[0]!.priority) index >>= 1
      const [candidate] = candidates.splice(index, 1) as [Candidate]
      if (!this.#isExcluded(candidate.key) && !this.#blocked.has(candidate.partition)) return candidate
    }
    return undefined
  }

  readonly #isExcluded = (key: string): boolean => this.#options.isHeld(key) || this.#postponed.has(key)

  /** Widens the spread while more than about one claim in eight is lost to other workers. */
  onClaim(isWon: boolean): void {
    this.#spread = isWon
      ? Math.max(1, this.#spread * 0.97)
      : Math.min(this.#spread * 1.25, this.#hasBacklog ? maxSpread : this.#candidates.length + 1)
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
    const { records, runtime, concurrency, signal, onChange } = this.#options
    const nowMs = runtime.nowMs()
    const isSweep = nowMs >= this.#sweepAtMs
    if (isSweep) this.#sweepAtMs = nowMs + sweepIntervalMs
    this.#usableUntilMs = Math.min(this.#searchAtMs, nowMs) + refreshIntervalMs
    this.#searchAtMs = runtime.isManual && isSweep ? Number.POSITIVE_INFINITY : nowMs + pollIntervalMs
    for (const [key, untilMs] of this.#postponed)
      if (untilMs <= nowMs) this.#postponed.delete(key)
      else this.#searchAtMs = Math.min(this.#searchAtMs, untilMs)

    const all = partitionsOf(records.kv)
    const limit = Math.max(minSearchLimit, Math.ceil((4 * concurrency + this.#spread) / all.length))
    const partitions = all.filter(({ id }) => !this.#searching.has(id) && !this.#blocked.has(id))
    // Results are applied together, or the first to arrive would overtake more urgent jobs of another partition.
    let arrived: (() => readonly JobKey[])[] | null = []
    const searches = partitions.map(async (partition) => {
      const apply = await this.#search(partition, limit, isSweep)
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
      this.#enterBacklog(runtime.nowMs() + refreshIntervalMs)
    } else {
      this.#hasBacklog = false
      if (this.#watch === null && !signal.aborted) inBackground(this.#follow())
    }
    onChange()
  }

  /** Resolves to a function that replaces the partition's candidates, and returns where the search was cut off. */
  async #search(partition: Partition, limit: number, isSweep: boolean): Promise<() => readonly JobKey[]> {
    const { records, runtime, signal, onError } = this.#options
    const reported = new Set<string>()
    this.#searching.set(partition.id, reported)
    let result: SearchResult | undefined
    let delayMs: number
    try {
      const [wallClockMs, isExcluded] = [runtime.wallClockMs(), this.#isExcluded]
      result = await searchPartition({ records, partition, wallClockMs, limit, isSweep, isExcluded, signal })
      delayMs = result.nextDueMs - runtime.wallClockMs()
    } catch (error) {
      delayMs = onError(error)
    }
    return () => {
      this.#searching.delete(partition.id)
      this.#searchAtMs = Math.min(this.#searchAtMs, runtime.nowMs() + delayMs)
      const isKept = (old: Candidate) =>
        old.partition !== partition.id || reported.has(old.key) || (old.isInterrupted && !isSweep)
      const found = result?.candidates.filter(({ key }) => !reported.has(key)) ?? []
      this.#candidates = this.#candidates.filter(isKept).concat(found).sort(compareJobs)
      return result?.cutoffs ?? []
    }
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
      watch = this.#watch = records.kv.watch({ prefix: records.prefix, signal })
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
    const { records, runtime } = this.#options
    let lastDeletedId: string | undefined
    for await (const event of watch) {
      if (event.type === 'bookmark') continue
      if (runtime.isManual) this.#searchAt(runtime.nowMs() + pollIntervalMs)
      const key = Buffer.from(event.key).toString()
      const job = records.parse(key)
      if (job === undefined) {
        // A claim that disappears without its job has expired, or was given up.
        const isClaimGone = event.type === 'delete' && key.startsWith(records.claimPrefix)
        if (isClaimGone && key.slice(records.claimPrefix.length) !== lastDeletedId) this.sweep()
        continue
      }
      const index = this.#candidates.findIndex((candidate) => candidate.key === key)
      if (index >= 0) this.#candidates.splice(index, 1)
      if (event.type === 'delete') lastDeletedId = job.id
      else if (event.version === 1) this.#onAdded(job, event)
    }
  }

  #onAdded(job: JobKey, { revision }: WatchPut): void {
    const { records, runtime, concurrency, onChange } = this.#options
    const delayMs = job.dueMs - runtime.wallClockMs()
    if (delayMs > 0) return this.#searchAt(runtime.nowMs() + delayMs)
    const partition = partitionOf(records.kv, job.key).id
    this.#searching.get(partition)?.add(job.key)
    const index = this.#candidates.findLastIndex((candidate) => compareJobs(candidate, job) <= 0) + 1
    this.#candidates.splice(index, 0, candidateOf(job, partition, revision, false))
    if (this.#candidates.length > 4 * Math.max(concurrency, minSearchLimit)) this.#enterBacklog(runtime.nowMs())
    onChange()
  }
}
