/**
 * Counts the jobs of one queue or of all queues, in a single pass over their keys in each partition.
 *
 * Invariants:
 * 1. Small queues share pages. When a page ends inside a lane, the store counts the rest of that lane, so neither many
 *    queues nor many jobs take many requests.
 * 2. Counts are not a point-in-time snapshot.
 */

import { isUtf8 } from 'node:buffer'
import { asBuffer } from '../base/bytes.js'
import { fullStore } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, noOptions, optionTable } from '../base/options/options.js'
import { runtimeOf } from '../base/runtime.js'
import { checkSurplus } from '../base/surplus-arguments.js'
import type { KeyValue, ScanOptions, WaitOptions } from '../kv/kv.js'
import { type Partition, partitionsOf } from '../kv/partitions.js'
import type { Store } from '../kv/store.js'
import { nextStart, readPage } from './pages.js'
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
    if (job === undefined) {
      if (key.startsWith(records.failedPrefix)) this.failed++
      else if (key.startsWith(records.claimPrefix)) this.#claimed.add(key.slice(records.claimPrefix.length))
    } else if (job.dueMs > this.wallClockMs) this.delayed++
    else {
      this.due++
      if (version > 1) this.#started.push(job)
      else this.#oldestDueMs = Math.min(this.#oldestDueMs, job.dueMs)
    }
  }

  /** Returns the key at which to read on after the last entry of a page, and the ranges to count up to there. */
  skip(last: KeyValue): { to?: string | undefined; ranges?: [Counter, ScanOptions][] } {
    const { records, wallClockMs } = this
    const gt = asBuffer(last.key).toString()
    const job = records.parse(gt)
    if (job !== undefined) {
      const to = records.endOfLane(job)
      if (job.dueMs > wallClockMs) return { to, ranges: [['delayed', { gt, lt: to }]] }
      // The oldest waiting job may be behind the running ones.
      if (last.version > 1) return {}
      const now = records.positionInLane(job, Math.floor(wallClockMs) + 1)
      return {
        to,
        ranges: [
          ['due', { gt, lt: now }],
          ['delayed', { gte: now, lt: to }],
        ],
      }
    }
    const { prefix, failedPrefix, trackedPrefix, plainPrefix, claimPrefix } = records
    if (gt.startsWith(claimPrefix)) return {}
    // "0" is the character after the slash.
    const to = [failedPrefix, trackedPrefix, plainPrefix, claimPrefix, `${prefix.slice(0, -1)}0`].find((at) => at > gt)
    return { to, ranges: gt.startsWith(failedPrefix) ? [['failed', { gt, prefix: failedPrefix }]] : [] }
  }

  get counts(): JobCounts {
    const { due, delayed, failed, wallClockMs } = this
    const running = this.#claimed.size
    let oldestDueMs = this.#oldestDueMs
    for (const { id, dueMs } of this.#started) if (!this.#claimed.has(id)) oldestDueMs = Math.min(oldestDueMs, dueMs)
    return { waiting: Math.max(0, due - running), delayed, running, failed, oldestWaitingMs: wallClockMs - oldestDueMs }
  }
}

/** Resolves to a tally for each queue that has keys in these partitions. */
export async function tallyQueues(
  kv: Store,
  partitions: readonly Partition[],
  options: CountOptions,
): Promise<Tally[]> {
  const { prefix, wallClockMs, counters, limit, signal, timeoutMs } = options
  const tallies = new Map<string, Tally>()
  const add = (entry: KeyValue): Tally | undefined => {
    const key = asBuffer(entry.key).toString()
    const end = key.indexOf('/', queuesPrefix.length)
    // The application may have keys of its own under the prefix.
    if (end < 0 || !isUtf8(entry.key)) return undefined
    const name = key.slice(queuesPrefix.length, end)
    const tally = tallies.get(name) ?? new Tally(new QueueRecords(kv, name), wallClockMs)
    tallies.set(name, tally)
    tally.add(key, entry.version)
    return tally
  }
  const tallyPartition = async (partition: Partition) => {
    const read = (gte?: Uint8Array) =>
      readPage(partition, { prefix, gte, keysOnly: true, signal, timeoutMs }, pageEntries)
    for (let page = await read(); ; ) {
      const tally = page.entries.map(add).at(-1)
      if (page.last === undefined) return
      const { to, ranges = [] } = tally?.skip(page.last) ?? {}
      const counting = ranges.map(async ([counter, range]) => {
        if (counters?.includes(counter) === false) return
        const count = await partition.count({ ...range, limit, signal, timeoutMs })
        tally![counter] += count
      })
      ;[page] = await Promise.all([read(nextStart(page.last, to)), ...counting])
    }
  }
  await Promise.all(partitions.map(tallyPartition))
  return [...tallies.values()]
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
 * for (const { name, waiting } of await listQueues(node.kv)) console.log(name, waiting)
 */
export async function listQueues(kv: Store, rawOptions: WaitOptions = noOptions): Promise<QueueSummary[]> {
  checkSurplus('listQueues', 2, arguments)
  checkArgument('kv', kv, fullStore)
  const { signal, timeoutMs } = checkOptions(optionTable.inspectQueue, rawOptions)
  const options = { prefix: queuesPrefix, wallClockMs: runtimeOf(kv).wallClockMs(), signal, timeoutMs }
  return (await tallyQueues(kv, partitionsOf(kv), options))
    .sort((one, other) => Buffer.compare(Buffer.from(one.records.prefix), Buffer.from(other.records.prefix)))
    .map(({ records, counts }) => ({ name: records.name, ...counts }))
    .filter(({ waiting, delayed, running, failed }) => waiting + delayed + running + failed > 0)
}
