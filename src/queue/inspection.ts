/**
 * Reads the state of jobs, and waits for results. It never writes.
 *
 * A job moves between keys, and these functions read one key after another. Lists therefore show no single
 * point in time. The calls for one job read again until they see a state that the job really had.
 */

import { CompactedError, InvalidArgumentError } from '../base/errors.js'
import { retry } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { ownWatch } from '../base/store-work.js'
import type { KeyValue, WaitOptions, Watch } from '../kv/kv.js'
import { partitionOf } from '../kv/partitions.js'
import { describeJob, jobError, storedReason } from './errors.js'
import {
  type CompletedStatus,
  formatDue,
  type JobKey,
  type JobRecord,
  parsePlainId,
  publicIdOf,
  type QueueRecords,
  type StatusRecord,
} from './records.js'
import type { JobInfo, JobState } from './types.js'

export interface Queued {
  readonly job: JobKey
  readonly record: JobRecord
  readonly entry: KeyValue
}

/** Where a job is. */
export type Location = Queued | { readonly failed: JobRecord } | { readonly completed: CompletedStatus }

export type Read = (key: string) => Promise<KeyValue | undefined>

/** Finds a job by its stored id. Every key on which the result depends is read with `read`. */
export async function locate(
  records: QueueRecords,
  id: string,
  options: WaitOptions,
  read: Read = (key) => records.kv.get(key, options),
): Promise<Location | undefined> {
  const plainId = parsePlainId(id)
  let key = plainId?.dueMs === undefined ? undefined : `${records.plainPrefix}${formatDue(plainId.dueMs)}/${id}`
  /** A status record or a scan that names such a key again is out of date. */
  const missingKeys = new Set<string | undefined>([undefined])
  // The job may be dead-lettered, retried or moved between two reads, so it is absent only after a second pass.
  for (let misses = 0; ;) {
    const entry = key === undefined ? undefined : await read(key)
    if (entry !== undefined) return { job: records.parse(key!)!, record: records.decode(entry), entry }
    missingKeys.add(key)
    const [statusEntry, failed] = await Promise.all([read(records.statusPrefix + id), read(records.failedPrefix + id)])
    if (failed !== undefined) return { failed: records.decode(failed) }
    const status = statusEntry && records.decode<StatusRecord>(statusEntry)
    if (isCompleted(status)) return { completed: status }
    key = status?.key ?? (plainId && misses === 0 ? await findPlainKey(records, id, options) : undefined)
    if (missingKeys.has(key) && ++misses === 2) return undefined
  }
}

/** Until a job has completed, its status record names its key. */
function isCompleted(status: StatusRecord | undefined): status is CompletedStatus {
  return status !== undefined && !('key' in status)
}

/** A retry moves a job to a later key, so the scan cannot miss it. It reads only the job's shard. */
async function findPlainKey(records: QueueRecords, id: string, options: WaitOptions): Promise<string | undefined> {
  const partition = partitionOf(records.kv, id)
  for await (const entry of partition.scan({ ...options, prefix: records.plainPrefix, keysOnly: true })) {
    const job = records.parse(Buffer.from(entry.key).toString())!
    if (job.id === id) return job.key
  }
  return undefined
}

function infoOf(id: string, state: JobState, record: JobRecord, dueMs?: number): JobInfo {
  const { data, attempts, tracking, errorDetails, failedMs } = record
  const error = state === 'failed' || record.error !== undefined ? storedReason(record) : undefined
  const optional = Object.entries({ dueMs, error, errorDetails, failedMs }).filter(([, value]) => value !== undefined)
  return {
    id: publicIdOf(id),
    state,
    attempts,
    data,
    priority: tracking?.priority ?? 0,
    ...Object.fromEntries(optional),
  }
}

function completedInfoOf(id: string, { attempts, result }: CompletedStatus): JobInfo {
  return { id: publicIdOf(id), state: 'completed', attempts, result }
}

function stateOf({ dueMs }: JobKey, isClaimed: boolean, wallClockMs: number): JobState {
  return isClaimed ? 'running' : dueMs > wallClockMs ? 'delayed' : 'waiting'
}

export async function getJob(records: QueueRecords, runtime: Runtime, id: string, options: WaitOptions) {
  const location = await locate(records, id, options)
  if (location === undefined) return undefined
  if ('failed' in location) return infoOf(id, 'failed', location.failed)
  if ('completed' in location) return completedInfoOf(id, location.completed)
  const { job, record, entry } = location
  const isClaimed = entry.version > 1 && (await records.kv.get(records.claimPrefix + id, options)) !== undefined
  return infoOf(id, stateOf(job, isClaimed, runtime.wallClockMs()), record, job.dueMs)
}

async function claimedIds(records: QueueRecords, options: WaitOptions): Promise<Set<string>> {
  const ids = new Set<string>()
  for await (const key of records.json.keys({ ...options, prefix: records.claimPrefix }))
    ids.add(key.slice(records.claimPrefix.length))
  return ids
}

/** After this many unwanted delayed jobs, a new request for the next lane is cheaper than reading on. */
const maxDelayedInRow = 100

/** Lists the jobs in one state, or in all of them. */
export async function* listJobs(
  records: QueueRecords,
  runtime: Runtime,
  state: JobState | undefined,
  options: WaitOptions,
): AsyncGenerator<JobInfo, void, void> {
  if (state !== 'failed' && state !== 'completed') yield* listQueued(records, runtime, state, options)
  if (state === undefined || state === 'failed') yield* listFailed(records, options)
  if (state === undefined || state === 'completed') yield* listCompleted(records, options)
}

async function* listQueued(
  records: QueueRecords,
  runtime: Runtime,
  wanted: JobState | undefined,
  options: WaitOptions,
): AsyncGenerator<JobInfo, void, void> {
  const claimed = await claimedIds(records, options)

  /** Returns the start of the next lane if it has skipped the rest of one, and null at the end of the prefix. */
  async function* listFrom(prefix: string, gte: string): AsyncGenerator<JobInfo, string | null, void> {
    let delayedInRow = 0
    for await (const { key, value } of records.json.scan({ ...options, prefix, gte })) {
      const job = records.parse(key)!
      const state = stateOf(job, claimed.has(job.id), runtime.wallClockMs())
      delayedInRow = state === 'delayed' ? delayedInRow + 1 : 0
      if (wanted === undefined || state === wanted) yield infoOf(job.id, state, value as JobRecord, job.dueMs)
      else if (delayedInRow >= maxDelayedInRow && records.endOfLane(job) > key) return records.endOfLane(job)
    }
    return null
  }

  for (const prefix of records.jobPrefixes) {
    let start: string | null = prefix
    while (start !== null) start = yield* listFrom(prefix, start)
  }
}

async function* listFailed(records: QueueRecords, options: WaitOptions): AsyncGenerator<JobInfo, void, void> {
  const prefix = records.failedPrefix
  for await (const { key, value } of records.json.scan({ ...options, prefix }))
    yield infoOf(key.slice(prefix.length), 'failed', value as JobRecord)
}

async function* listCompleted(records: QueueRecords, options: WaitOptions): AsyncGenerator<JobInfo, void, void> {
  const prefix = records.statusPrefix
  for await (const { key, value } of records.json.scan({ ...options, prefix })) {
    const status = value as StatusRecord
    if (isCompleted(status)) yield completedInfoOf(key.slice(prefix.length), status)
  }
}

/** Waits until a job has ended, and resolves to its result. The caller limits the wait with `signal`. */
export async function awaitResult(records: QueueRecords, runtime: Runtime, id: string, signal: AbortSignal) {
  const description = describeJob(records.name, publicIdOf(id))
  const find = () => retry({ runtime, idempotent: true, delayMs: 200, signal }, () => locate(records, id, { signal }))
  for (let wasQueued = false; ; wasQueued = true) {
    // The watch starts before the read, so that no change falls between them.
    await using watch = ownWatch(records.kv.watch({ key: records.statusPrefix + id, signal }))
    await watch.ready
    const location = await find()
    if (location === undefined) throw absentJobError(description, id, wasQueued)
    if ('completed' in location) return resultOf(description, location.completed)
    if ('failed' in location)
      throw jobError('QUEUE_JOB_FAILED', `${description} has failed: ${storedReason(location.failed)}`)
    if (!location.record.tracking?.keepResultMs) throw notKeptError(description)
    // The event carries the result, which may expire before it could be read.
    const status = await nextStatus(records, watch)
    if (isCompleted(status)) return resultOf(description, status)
  }
}

/** Waits for a change of a status record. Resolves to undefined if it was deleted, or if the watch has ended. */
async function nextStatus(records: QueueRecords, watch: Watch): Promise<StatusRecord | undefined> {
  try {
    const { value: event } = await watch[Symbol.asyncIterator]().next()
    return event?.type === 'put' ? records.decode<StatusRecord>(event) : undefined
  } catch (error) {
    if (error instanceof CompactedError) return undefined
    throw error
  }
}

function resultOf(description: string, { result, resultError }: CompletedStatus): unknown {
  if (resultError === undefined) return result
  throw jobError('BAD_RESULT', `${description} has completed, but its result could not be stored: ${resultError}`)
}

function absentJobError(description: string, id: string, wasQueued: boolean): Error {
  if (wasQueued) return jobError('QUEUE_JOB_CANCELLED', `${description} was cancelled`)
  if (parsePlainId(id) !== undefined) return notKeptError(description)
  return jobError(
    'QUEUE_JOB_NOT_FOUND',
    `${description} does not exist: it was never added, was cancelled, or has completed and its result is not kept`,
  )
}

function notKeptError(description: string): InvalidArgumentError {
  return new InvalidArgumentError(
    `${description} keeps no result: pass \`keepResultMs\` to \`add()\` or \`new Queue()\``,
  )
}
