/**
 * Counts the jobs of one queue or of all queues, in a single pass over their keys in each partition.
 *
 * Invariants:
 * 1. Small queues share pages. When a page ends inside a lane, the store counts the rest of that lane, so neither many
 *    queues nor many jobs take many requests.
 * 2. Counts show no single point in time.
 */

import { isUtf8 } from 'node:buffer'
import { asBuffer } from '../base/bytes.js'
import { fullStore, waitShape } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, checkSurplus, noOptions } from '../base/options/options.js'
import type { KeyValue, ScanOptions, WaitOptions } from '../kv/kv.js'
import { getEach, type Partition, partitionsOf } from '../kv/partitions.js'
import type { Store } from '../view/store.js'
import { isDue } from './due.js'
import { groupOf } from './ids.js'
import type { QueueConfiguration } from './limits/types.js'
import { nextStart, type Page, readPage } from './pages.js'
import { endOf, type JobKey, QueueRecords, queuesPrefix, startOfClaim } from './records.js'
import type { JobCounts, QueueSummary } from './types.js'

/** What the store can count. The due ones include the running jobs. */
export type Counter = 'due' | 'delayed' | 'failed' | 'dueInGroups' | 'delayedInGroups'

export interface CountOptions extends WaitOptions {
  /** The prefix of one queue, or that of all queues. */
  readonly prefix: string
  readonly wallClockMs: number
  /** The counters that must be complete. Default: all. */
  readonly counters?: readonly ('due' | 'delayed')[]
  /** A counter may stop at this number. */
  readonly limit?: number
}

/** The keys that a count need not read after a page. */
interface Skip {
  /** The key at which to read on. Default: the next key. */
  readonly to?: string | undefined
  /** The ranges up to there, which the store counts instead. */
  readonly ranges: readonly { readonly counter: Counter; readonly range: ScanOptions }[]
}

const noSkip: Skip = { ranges: [] }
const pageEntries = 256

/** The keys of one queue that a count has seen. */
class Tally {
  due = 0
  delayed = 0
  failed = 0
  dueInGroups = 0
  delayedInGroups = 0
  /** The key of a copy of the queue's settings, if it has any. */
  configurationKey: string | undefined
  readonly claimed = new Set<string>()
  /** The due jobs that may have a claim. */
  readonly #started: JobKey[] = []
  #oldestDueMs: number

  constructor(
    readonly records: QueueRecords,
    readonly wallClockMs: number,
  ) {
    this.#oldestDueMs = wallClockMs
  }

  add(key: string, version: number): void {
    const { records } = this
    const job = records.parse(key)
    const claimedId = records.claimedId(key)
    if (job !== undefined) this.#addJob(job, version)
    else if (claimedId !== undefined) this.claimed.add(claimedId)
    else if (this.#failedPrefixOf(key) !== undefined) this.failed++
    else if (key.startsWith(records.configurationPrefix)) this.configurationKey = key
  }

  #failedPrefixOf(key: string): string | undefined {
    const { ungrouped, grouped } = this.records
    return [ungrouped.failed, grouped.failed].find((prefix) => key.startsWith(prefix))
  }

  #addJob(job: JobKey, version: number): void {
    const [due, delayed] = countersOf(job)
    if (!isDue(job, this.wallClockMs)) {
      this[delayed]++
      return
    }
    this[due]++
    // A claim rewrites the job's key.
    if (version > 1) this.#started.push(job)
    else this.#oldestDueMs = Math.min(this.#oldestDueMs, job.dueMs)
  }

  /** Decides what to skip after the last entry of a page. */
  skipAfter(last: KeyValue, countsGroups: boolean): Skip {
    const key = asBuffer(last.key).toString()
    const { groupedPrefix } = this.records
    if (!countsGroups && key.startsWith(groupedPrefix)) return { to: endOf(groupedPrefix), ranges: [] }
    const job = this.records.parse(key)
    if (job === undefined) return this.#skipSection(key)
    if (job.kind !== 'backlog') return this.#skipLane(job, last.version)
    const to = endOf(`${this.records.groupKey('backlog', groupOf(job.id) ?? '')}/`)
    return { to, ranges: [{ counter: 'dueInGroups', range: { gt: key, lt: to } }] }
  }

  /** A lane is sorted by due time, so its due and its delayed jobs are two ranges. */
  #skipLane(job: JobKey, version: number): Skip {
    const { records, wallClockMs } = this
    const [due, delayed] = countersOf(job)
    const isDelayed = !isDue(job, wallClockMs)
    // The oldest waiting job may be behind the running ones, and delayed jobs behind those of a clock that is ahead.
    if (!isDelayed && (version > 1 || job.dueMs > wallClockMs)) return noSkip
    const to = isDelayed
      ? records.endOfDelayed(job, wallClockMs)
      : records.positionInLane(job, Math.floor(wallClockMs) + 1)
    return { to, ranges: [{ counter: isDelayed ? delayed : due, range: { gt: job.key, lt: to } }] }
  }

  /** Skips from a key that is no queued job to the next prefix that matters, or to the next queue. */
  #skipSection(key: string): Skip {
    const { records } = this
    // The ids of the claims are needed, and not only their number.
    if (records.claimedId(key) !== undefined) return noSkip
    const ofAreas = [records.ungrouped, records.grouped].flatMap(({ failed, jobs, claims }) => [failed, jobs, claims])
    const starts = [records.configurationPrefix, records.backlogPrefix, records.plainPrefix, ...ofAreas]
    const to = [...starts.sort(), endOf(records.prefix)].find((start) => start > key)
    const prefix = this.#failedPrefixOf(key)
    return { to, ranges: prefix === undefined ? [] : [{ counter: 'failed', range: { gt: key, prefix } }] }
  }

  /** Reads the claims, whose values say when their attempts have started, and completes the counts. */
  async counts(options: WaitOptions): Promise<JobCounts> {
    const { records, failed, wallClockMs, claimed } = this
    let [oldestDueMs, oldestStartMs] = [this.#oldestDueMs, wallClockMs]
    for (const { id, dueMs } of this.#started) if (!claimed.has(id)) oldestDueMs = Math.min(oldestDueMs, dueMs)
    const keys = [...claimed].map((id) => records.claimKey(id))
    for (let at = 0; at < keys.length; at += pageEntries)
      for (const claim of await getEach(records.kv, keys.slice(at, at + pageEntries), options))
        oldestStartMs = Math.min(oldestStartMs, (claim && startOfClaim(claim)?.startedMs) ?? wallClockMs)
    return {
      waiting: Math.max(0, this.due + this.dueInGroups - claimed.size),
      delayed: this.delayed + this.delayedInGroups,
      running: claimed.size,
      failed,
      oldestWaitingMs: wallClockMs - oldestDueMs,
      oldestRunningMs: wallClockMs - oldestStartMs,
    }
  }
}

function countersOf({ kind }: JobKey): readonly [due: Counter, delayed: Counter] {
  return kind === 'placed' || kind === 'backlog' ? ['dueInGroups', 'delayedInGroups'] : ['due', 'delayed']
}

/** Reads partitions page by page, and adds their keys to the tallies of their queues. */
class CountingPass {
  readonly tallies = new Map<string, Tally>()
  readonly #kv: Store
  readonly #options: CountOptions

  constructor(kv: Store, options: CountOptions) {
    this.#kv = kv
    this.#options = options
  }

  async count(partition: Partition): Promise<void> {
    let page = await this.#read(partition)
    for (;;) {
      let lastTally: Tally | undefined
      for (const entry of page.entries) lastTally = this.#add(entry)
      if (page.last === undefined) return
      const skip = lastTally?.skipAfter(page.last, this.#options.counters === undefined) ?? noSkip
      const counting = lastTally && this.#countSkipped(partition, lastTally, skip)
      const [nextPage] = await Promise.all([this.#read(partition, nextStart(page.last, skip.to)), counting])
      page = nextPage
    }
  }

  #read(partition: Partition, gte?: Uint8Array): Promise<Page> {
    const { prefix, signal, timeoutMs } = this.#options
    return readPage(partition, { prefix, gte, keysOnly: true, signal, timeoutMs }, pageEntries)
  }

  /** Adds an entry to the tally of its queue, and returns that tally. */
  #add(entry: KeyValue): Tally | undefined {
    const key = asBuffer(entry.key).toString()
    const end = key.indexOf('/', queuesPrefix.length)
    // The application may have keys of its own under the prefix.
    if (end < 0 || !isUtf8(entry.key)) return undefined
    const name = key.slice(queuesPrefix.length, end)
    const tally = this.tallies.get(name) ?? new Tally(new QueueRecords(this.#kv, name), this.#options.wallClockMs)
    this.tallies.set(name, tally)
    tally.add(key, entry.version)
    return tally
  }

  #countSkipped(partition: Partition, tally: Tally, { ranges }: Skip): Promise<unknown> {
    const { counters, limit, signal, timeoutMs } = this.#options
    const wanted = ranges.filter(({ counter }) => counters?.some((each) => each === counter) ?? true)
    const counting = wanted.map(async ({ counter, range }) => {
      // Other partitions add to the counter during the wait, so it must be read afterwards.
      const count = await partition.count({ ...range, limit, signal, timeoutMs })
      tally[counter] += count
    })
    return Promise.all(counting)
  }
}

/** Resolves to a tally for each queue that has keys in these partitions. */
export async function tallyQueues(
  kv: Store,
  partitions: readonly Partition[],
  options: CountOptions,
): Promise<Tally[]> {
  const pass = new CountingPass(kv, options)
  await Promise.all(partitions.map((partition) => pass.count(partition)))
  return [...pass.tallies.values()]
}

export async function countJobs(records: QueueRecords, wallClockMs: number, options: WaitOptions): Promise<JobCounts> {
  const { kv, prefix } = records
  const [tally] = await tallyQueues(kv, partitionsOf(kv), { ...options, prefix, wallClockMs })
  return (tally ?? new Tally(records, wallClockMs)).counts(options)
}

/**
 * Resolves to the name and the counts of every queue that is paused or has waiting, delayed, running or failed jobs,
 * in the order of their keys. `timeoutMs` applies to each request.
 *
 * @example
 * for (const { name, waiting } of await listQueues(store.kv)) console.log(name, waiting)
 */
export async function listQueues(kv: Store, rawOptions: WaitOptions = noOptions): Promise<QueueSummary[]> {
  checkSurplus('listQueues', 2, arguments)
  checkArgument('kv', kv, fullStore)
  const { signal, timeoutMs } = checkOptions(waitShape, rawOptions)
  const options = { signal, timeoutMs }
  const wallClockMs = kv.context.clock.wallClockMs()
  const tallies = await tallyQueues(kv, partitionsOf(kv), { ...options, prefix: queuesPrefix, wallClockMs })
  tallies.sort((one, other) => Buffer.compare(Buffer.from(one.records.prefix), Buffer.from(other.records.prefix)))
  const summaries = await Promise.all(tallies.map((tally) => summaryOf(tally, options)))
  return summaries.filter(
    ({ waiting, delayed, running, failed, paused }) => paused || waiting + delayed + running + failed > 0,
  )
}

async function summaryOf(tally: Tally, options: WaitOptions): Promise<QueueSummary> {
  const { records, configurationKey } = tally
  const entry = configurationKey === undefined ? undefined : await records.json.get(configurationKey, options)
  const paused = (entry?.value as QueueConfiguration | undefined)?.paused === true
  return { name: records.name, ...(await tally.counts(options)), paused }
}
