/**
 * Reads the jobs of one partition that a worker may start: those that are due and unclaimed, most urgent first. On the
 * way, it moves parked jobs that have become due to the lanes of their priorities.
 *
 * Invariant: the delayed jobs of a lane cost at most one page, however many there are.
 */

import { asBuffer, type KeptBytes, toKept } from '../base/bytes.js'
import { isTransient } from '../base/retry.js'
import type { KeyLike, KeyValue } from '../kv/kv.js'
import type { Partition } from '../kv/partitions.js'
import { getEach } from '../kv/partitions.js'
import { dueAgain, isDue } from './due.js'
import { nextStart, readPage } from './pages.js'
import { type JobKey, parkedPriority, type QueueRecords } from './records.js'
import type { Rivals } from './rivals.js'

/** A job that was due and unclaimed when the worker saw it. */
export interface Candidate extends JobKey {
  readonly partition: number
  readonly version: number
  readonly revision: number
  /** The job's value, which saves the claim a read. Large jobs are not kept in memory. */
  readonly value: KeptBytes | undefined
  /** The cached result of `Rivals.affinityOf`. */
  affinity: number | undefined
}

export interface SearchRequest {
  readonly records: QueueRecords
  readonly rivals: Rivals
  readonly partition: Partition
  readonly wallClockMs: number
  /** The number of new jobs to collect, for plain, tracked and grouped jobs each. */
  readonly limit: number
  /** Whether to look for interrupted jobs too, which reads the claims of the running ones. */
  readonly isSweep: boolean
  readonly readsValues: boolean
  readonly isExcluded: (key: string) => boolean
  readonly signal: AbortSignal
}

export interface SearchResult {
  readonly candidates: Candidate[]
  /** For each range that has more due jobs, the last one that was collected. */
  readonly cutoffs: JobKey[]
  /** When the next delayed job becomes due. */
  nextDueMs: number
  /** Whether the values were too large to be worth reading with the keys. */
  hasLargeValues: boolean
}

/** The size of a page at the start of a lane, which may hold only delayed jobs. */
const firstPageEntries = 16
const maxPageEntries = 1000
const maxKeptValueBytes = 16_384
/** The maximum number of running or interrupted jobs that a search passes. */
const maxStarted = 30_000

export async function searchPartition(request: SearchRequest): Promise<SearchResult> {
  const nextDueMs = Number.POSITIVE_INFINITY
  const result: SearchResult = { candidates: [], cutoffs: [], nextDueMs, hasLargeValues: false }
  const started: Candidate[] = []
  await Promise.all(request.records.lanePrefixes.map((prefix) => searchRange(request, prefix, result, started)))
  if (request.isSweep && started.length > 0) result.candidates.push(...(await unclaimedOf(request, started)))
  return result
}

async function searchRange(request: SearchRequest, prefix: string, result: SearchResult, started: Candidate[]) {
  const { records, partition, wallClockMs, limit, readsValues, isExcluded, signal } = request
  const isPlain = prefix === records.plainPrefix
  let collected = 0
  /** Returns whether enough jobs have been collected. */
  const collect = (job: JobKey, entry: KeyValue): boolean => {
    const isDelayed = !isDue(job, wallClockMs)
    if (isDelayed) result.nextDueMs = Math.min(result.nextDueMs, job.dueMs)
    if (isDelayed || isExcluded(job.key)) return false
    const found = entry.version > 1 ? started : result.candidates
    found.push(candidateOf(job, partition.id, entry))
    return entry.version === 1 && ++collected >= limit
  }
  const fullEntries = Math.ceil(1.5 * limit)
  let pageEntries = isPlain && readsValues ? fullEntries : firstPageEntries
  let gte: KeyLike = prefix
  let lt: string | undefined
  while (started.length < maxStarted) {
    const options = { prefix, gte, lt, keysOnly: !readsValues || result.hasLargeValues, signal }
    const page = await readPage(partition, options, Math.min(pageEntries, maxPageEntries))
    result.hasLargeValues ||= page.isLarge
    const jobs = page.entries.map((entry) => jobOf(records, entry))
    const isToPromote = ({ priority, dueMs }: JobKey) => priority === parkedPriority && dueMs <= wallClockMs
    const stop = jobs.findIndex((job, index) => isToPromote(job) || collect(job, page.entries[index]!))
    const [job, entry] = [jobs.at(stop), page.entries[stop] ?? page.last]
    if (job === undefined || entry === undefined) return
    if (stop < 0 && isDue(job, wallClockMs)) {
      gte = nextStart(entry)
      pageEntries = fullEntries
      continue
    }
    if (isToPromote(job)) for (const left of await promote(request, job, result)) collect(jobOf(records, left), left)
    else if (stop >= 0) {
      result.cutoffs.push(job)
      if (job.isInSecondLane) return
      // Another lane of this priority may have older jobs.
      lt = records.priorityPrefix(job.kind === 'placed' ? records.grouped : records.ungrouped, job.priority + 1)
      collected = 0
    }
    if (isPlain) return
    gte = nextStart(entry, stop < 0 ? records.endOfDelayed(job, wallClockMs) : records.endOfLane(job))
    // Delayed jobs that 0.2.0 stored are not parked, so there may be many short lanes.
    pageEntries = stop < 0 && jobs[0]!.lane !== job.lane ? 2 * pageEntries : firstPageEntries
  }
}

/**
 * Moves a page of due jobs out of a lane of parked jobs, starting at `first`. Resolves to those that stay: a worker of
 * 0.2.0 had started them there, or they have a fault that their claim will report.
 */
async function promote(request: SearchRequest, first: JobKey, result: SearchResult): Promise<KeyValue[]> {
  const { records, partition, wallClockMs, signal } = request
  const range = { gte: first.key, lt: records.positionInLane(first, Math.floor(wallClockMs) + 1), signal }
  const [due, delayed] = await Promise.all([
    readPage(partition, range, maxPageEntries),
    readPage(partition, { gte: range.lt, lt: records.endOfLane(first), keysOnly: true, signal }, 1),
  ])
  if (delayed.last !== undefined) result.nextDueMs = Math.min(result.nextDueMs, jobOf(records, delayed.last).dueMs)
  const staying: KeyValue[] = []
  const moves = due.entries.map(async (entry) => {
    if (records.isStarted(entry)) return void staying.push(entry)
    const job = jobOf(records, entry)
    const { key, id } = job
    try {
      const then = [{ delete: key }, ...records.enqueue(id, dueAgain(job), records.decode(entry))]
      await records.kv.txn({ if: [{ key, revision: entry.revision }], then }, { signal })
      if (due.last !== undefined) result.nextDueMs = wallClockMs
    } catch (error) {
      if (isTransient(error, { idempotent: true })) throw error
      staying.push(entry)
    }
  })
  await Promise.all(moves)
  return staying
}

function jobOf(records: QueueRecords, { key }: KeyValue): JobKey {
  return records.parse(asBuffer(key).toString())!
}

export function candidateOf(job: JobKey, partition: number, stored: KeyValue): Candidate {
  const { key, id, kind, lane, priority, isInSecondLane, maxWaitMs, dueMs, rank } = job
  const { version, revision } = stored
  const value = stored.value.length > 0 && stored.value.length <= maxKeptValueBytes ? toKept(stored.value) : undefined
  const affinity = undefined
  return {
    key,
    id,
    kind,
    lane,
    priority,
    isInSecondLane,
    maxWaitMs,
    dueMs,
    rank,
    partition,
    version,
    revision,
    value,
    affinity,
  }
}

/** The claim of a job that has just ended is gone too, so the job is read again after the claims. */
async function unclaimedOf(request: SearchRequest, started: readonly Candidate[]): Promise<Candidate[]> {
  const { records, rivals, partition, signal } = request
  const claimed = new Set<string>()
  for (const prefix of new Set(started.map(({ kind }) => records[kind === 'placed' ? 'grouped' : 'ungrouped'].claims)))
    for await (const { key, value } of partition.scan({ prefix, signal })) {
      claimed.add(asBuffer(key).toString().slice(prefix.length))
      rivals.onClaimSeen(value)
    }
  const unclaimed = started.filter(({ id }) => !claimed.has(id))
  const keys = unclaimed.map(({ key }) => key)
  const jobs = await getEach(records.kv, keys, { signal })
  return unclaimed.filter(({ revision }, index) => jobs[index]?.revision === revision)
}
