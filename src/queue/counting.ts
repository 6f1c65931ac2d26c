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
import { runtimeOf } from '../base/runtime.js'
import type { KeyValue, ScanOptions, WaitOptions } from '../kv/kv.js'
import { type Partition, partitionsOf } from '../kv/partitions.js'
import type { Store } from '../view/store.js'
import { nextStart, type Page, readPage } from './pages.js'
import { type JobKey, QueueRecords, queuesPrefix } from './records.js'
import type { JobCounts, QueueSummary } from './types.js'

/** What the store can count. `due` includes the running jobs. */
export type Counter = 'due' | 'delayed' | 'failed'

export interface CountOptions extends WaitOptions {
  /** The prefix of one queue, or that of all queues. */
  readonly prefix: string
  readonly wallClockMs: number
  /** The counters that must be complete. Default: all. */
  readonly counters?: readonly Counter[]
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
  readonly #claimed = new Set<string>()
  /** The due jobs that may have a claim. Claims are read after the jobs. */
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
    if (job !== undefined) this.#addJob(job, version)
    else if (key.startsWith(records.failedPrefix)) this.failed++
    else if (key.startsWith(records.claimPrefix)) this.#claimed.add(key.slice(records.claimPrefix.length))
  }

  #addJob(job: JobKey, version: number): void {
    if (job.dueMs > this.wallClockMs) {
      this.delayed++
      return
    }
    this.due++
    // A claim rewrites the job's key.
    if (version > 1) this.#started.push(job)
    else this.#oldestDueMs = Math.min(this.#oldestDueMs, job.dueMs)
  }

  /** Decides what to skip after the last entry of a page. */
  skipAfter(last: KeyValue): Skip {
    const key = asBuffer(last.key).toString()
    const job = this.records.parse(key)
    return job === undefined ? this.#skipSection(key) : this.#skipLane(job, last.version)
  }

  /** A lane is sorted by due time, so its due and its delayed jobs are two ranges. */
  #skipLane(job: JobKey, version: number): Skip {
    const { records, wallClockMs } = this
    const to = records.endOfLane(job)
    if (job.dueMs > wallClockMs) return { to, ranges: [{ counter: 'delayed', range: { gt: job.key, lt: to } }] }
    // The oldest waiting job may be behind the running ones.
    if (version > 1) return noSkip
    const firstDelayed = records.positionInLane(job, Math.floor(wallClockMs) + 1)
    return {
      to,
      ranges: [
        { counter: 'due', range: { gt: job.key, lt: firstDelayed } },
        { counter: 'delayed', range: { gte: firstDelayed, lt: to } },
      ],
    }
  }

  /** Skips from a key that is no queued job to the next prefix that matters, or to the next queue. */
  #skipSection(key: string): Skip {
    const { prefix, failedPrefix, trackedPrefix, plainPrefix, claimPrefix } = this.records
    // The ids of the claims are needed, and not only their number.
    if (key.startsWith(claimPrefix)) return noSkip
    // "0" is the character after the slash.
    const endOfQueue = `${prefix.slice(0, -1)}0`
    const to = [failedPrefix, trackedPrefix, plainPrefix, claimPrefix, endOfQueue].find((start) => start > key)
    if (!key.startsWith(failedPrefix)) return { to, ranges: [] }
    return { to, ranges: [{ counter: 'failed', range: { gt: key, prefix: failedPrefix } }] }
  }

  get counts(): JobCounts {
    const { due, delayed, failed, wallClockMs } = this
    const running = this.#claimed.size
    let oldestDueMs = this.#oldestDueMs
    for (const { id, dueMs } of this.#started) if (!this.#claimed.has(id)) oldestDueMs = Math.min(oldestDueMs, dueMs)
    return { waiting: Math.max(0, due - running), delayed, running, failed, oldestWaitingMs: wallClockMs - oldestDueMs }
  }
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
      const skip = lastTally?.skipAfter(page.last) ?? noSkip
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
    const wanted = ranges.filter(({ counter }) => counters?.includes(counter) ?? true)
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
  return (tally ?? new Tally(records, wallClockMs)).counts
}

/**
 * Resolves to the name and the counts of every queue that has waiting, delayed, running or failed jobs, in the order of
 * their keys. `timeoutMs` applies to each request.
 *
 * @example
 * for (const { name, waiting } of await listQueues(store.kv)) console.log(name, waiting)
 */
export async function listQueues(kv: Store, rawOptions: WaitOptions = noOptions): Promise<QueueSummary[]> {
  checkSurplus('listQueues', 2, arguments)
  checkArgument('kv', kv, fullStore)
  const { signal, timeoutMs } = checkOptions(waitShape, rawOptions)
  const options = { prefix: queuesPrefix, wallClockMs: runtimeOf(kv).wallClockMs(), signal, timeoutMs }
  return (await tallyQueues(kv, partitionsOf(kv), options))
    .sort((one, other) => Buffer.compare(Buffer.from(one.records.prefix), Buffer.from(other.records.prefix)))
    .map(({ records, counts }) => ({ name: records.name, ...counts }))
    .filter(({ waiting, delayed, running, failed }) => waiting + delayed + running + failed > 0)
}
