/** Reads the jobs of one partition that a worker may start: those that are due and unclaimed, most urgent first. */

import type { KeyValue } from '../kv/kv.js'
import type { Partition } from '../kv/partitions.js'
import type { JobKey, JobRecord, QueueRecords } from './records.js'

/** A job that was due and unclaimed when the worker saw it. */
export interface Candidate extends JobKey {
  readonly partition: number
  readonly revision: number
  /** Whether the last attempt ended without an outcome. */
  readonly isInterrupted: boolean
}

export interface SearchRequest {
  readonly records: QueueRecords
  readonly partition: Partition
  readonly wallClockMs: number
  /** The maximum number of new jobs to collect, for plain and for tracked jobs each. */
  readonly limit: number
  /** Whether to look for interrupted jobs too, which costs a read for each running job. */
  readonly isSweep: boolean
  readonly isExcluded: (key: string) => boolean
  readonly signal: AbortSignal
}

export interface SearchResult {
  readonly candidates: Candidate[]
  /** For each range that has more due jobs, the last one that was collected. */
  readonly cutoffs: JobKey[]
  /** When the next delayed job becomes due. */
  nextDueMs: number
}

/** After this many delayed jobs in a row, a new request for the next priority is cheaper than reading on. */
const maxDelayedInRow = 50
/** The maximum number of running or interrupted jobs that a search passes. */
const maxStarted = 30_000

export async function searchPartition(request: SearchRequest): Promise<SearchResult> {
  const result: SearchResult = { candidates: [], cutoffs: [], nextDueMs: Number.POSITIVE_INFINITY }
  const started: Candidate[] = []
  await Promise.all(request.records.jobPrefixes.map((prefix) => searchRange(request, prefix, result, started)))
  if (request.isSweep && started.length > 0) result.candidates.push(...(await interruptedOf(request, started)))
  return result
}

async function searchRange(request: SearchRequest, prefix: string, result: SearchResult, started: Candidate[]) {
  const { records, partition, wallClockMs, limit, isExcluded, signal } = request
  let collected = 0
  for (let gte: string | null = prefix; gte !== null; ) {
    const entries = partition.scan({ prefix, gte, keysOnly: true, pageEntries: 2 * limit, signal })
    let delayedInRow = 0
    gte = null
    for await (const { key, version, revision } of entries) {
      const job = records.parse(Buffer.from(key).toString())!
      if (job.dueMs > wallClockMs) {
        result.nextDueMs = Math.min(result.nextDueMs, job.dueMs)
        if (prefix === records.plainPrefix) return
        if (++delayedInRow < maxDelayedInRow) continue
        gte = records.priorityPrefix(job.priority + 1)
        break
      }
      delayedInRow = 0
      if (isExcluded(job.key)) continue
      const candidate = candidateOf(job, partition.id, revision, version > 1)
      if (version > 1) {
        if (started.push(candidate) >= maxStarted) return
        continue
      }
      result.candidates.push(candidate)
      if (++collected === limit) return void result.cutoffs.push(job)
    }
  }
}

export function candidateOf(job: JobKey, partition: number, revision: number, isInterrupted: boolean): Candidate {
  return { key: job.key, id: job.id, priority: job.priority, dueMs: job.dueMs, partition, revision, isInterrupted }
}

/** The claim of a job that has just ended is gone too, so the job is read again after its claim. */
async function interruptedOf({ records, signal }: SearchRequest, started: readonly Candidate[]): Promise<Candidate[]> {
  const read = (keys: string[]) => records.kv.getMany(keys, { signal })
  const claims = await read(started.map(({ id }) => records.claimPrefix + id))
  const unclaimed = started.filter((_, index) => claims[index] === undefined)
  const jobs = await read(unclaimed.map(({ key }) => key))
  return unclaimed.flatMap((candidate, index) => {
    const job = jobs[index]
    // A repeated import rewrites jobs too.
    return job?.revision === candidate.revision ? [{ ...candidate, isInterrupted: hasStarted(records, job) }] : []
  })
}

function hasStarted(records: QueueRecords, job: KeyValue): boolean {
  try {
    return (records.json.decode(job).value as JobRecord).attempts > 0
  } catch {
    // The claim reports an unreadable job.
    return false
  }
}
