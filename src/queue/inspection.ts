/**
 * Reads the state of one job, and waits for results. It never writes.
 *
 * A job moves between keys, and these functions read one key after another. They read again until they see a state
 * that the job really had.
 */

import { CompactedError, InvalidArgumentError } from '../base/errors.js'
import { retry } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { ownWatch } from '../base/store-work.js'
import type { KeyValue, WaitOptions, Watch } from '../kv/kv.js'
import { partitionOf } from '../kv/partitions.js'
import type { Read } from './access.js'
import { isDue } from './due.js'
import { describeJob, jobError, storedReason } from './errors.js'
import { groupOf, parsePlainId, publicIdOf } from './ids.js'
import {
  type CompletedStatus,
  type JobKey,
  type JobRecord,
  type QueueRecords,
  type StatusRecord,
  startOfClaim,
} from './records.js'
import type { JobInfo, JobState } from './types.js'

export interface Queued {
  readonly job: JobKey
  readonly record: JobRecord
  readonly entry: KeyValue
}

/** Where a job is. */
export type Location = Queued | { readonly failed: JobRecord } | { readonly completed: CompletedStatus }

/** Finds a job by its stored id. Every key on which the result depends is read with `read`. */
export async function locate(
  records: QueueRecords,
  id: string,
  options: WaitOptions,
  read: Read = (key) => records.kv.get(key, options),
): Promise<Location | undefined> {
  const plainId = parsePlainId(id)
  let [key] = records.plainKeysOf(id)
  /** A status record or a scan that names such a key again is out of date. */
  const missingKeys = new Set<string | undefined>([undefined])
  // The job may be dead-lettered, retried or moved between two reads, so it is absent only after a second pass.
  for (let misses = 0; ;) {
    const entry = key === undefined ? undefined : await read(key)
    if (entry !== undefined) return { job: records.parse(key!)!, record: records.decode(entry), entry }
    missingKeys.add(key)
    const [statusEntry, failed] = await Promise.all([read(records.statusKey(id)), read(records.failedKey(id))])
    if (failed !== undefined) return { failed: records.decode(failed) }
    const status = statusEntry && records.decode<StatusRecord>(statusEntry)
    if (isCompleted(status)) return { completed: status }
    key = status?.key ?? (plainId && misses === 0 ? await findPlainKey(records, id, options) : undefined)
    if (missingKeys.has(key) && ++misses === 2) return undefined
  }
}

/** Until a job has completed, its status record names its key. */
export function isCompleted(status: StatusRecord | undefined): status is CompletedStatus {
  return status !== undefined && !('key' in status)
}

/**
 * Finds a plain job that 0.4.0 has stored or retried. A retry moved it to a later key, so the scan cannot miss it. It
 * reads only the job's shard.
 */
async function findPlainKey(records: QueueRecords, id: string, options: WaitOptions): Promise<string | undefined> {
  const [, unranked] = records.plainKeysOf(id)
  if (unranked !== undefined && (await records.kv.get(unranked, options)) !== undefined) return unranked
  const partition = partitionOf(records.kv, id)
  for await (const entry of partition.scan({ ...options, prefix: records.plainPrefix, keysOnly: true })) {
    const job = records.parse(Buffer.from(entry.key).toString())!
    if (job.id === id) return job.key
  }
  return undefined
}

function definedOf<Fields extends object>(fields: Fields): { [Name in keyof Fields]?: NonNullable<Fields[Name]> } {
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== undefined)) as object
}

export function infoOf(id: string, state: JobState, record: JobRecord): JobInfo {
  const { data, attempts, tracking, occurrence, errorDetails, failedMs } = record
  const error = state === 'failed' || record.error !== undefined ? storedReason(record) : undefined
  const optional = definedOf({ group: groupOf(id), occurrence, error, errorDetails, failedMs })
  return { id: publicIdOf(id), state, attempts, data, priority: tracking?.priority ?? 0, ...optional }
}

export function queuedInfoOf({ job, record }: Queued, claim: KeyValue | undefined, wallClockMs: number): JobInfo {
  const info = infoOf(job.id, stateOf(job, claim, wallClockMs), record)
  return { ...info, dueMs: job.dueMs, ...(claim && startOfClaim(claim)) }
}

export function stateOf(job: JobKey, claim: KeyValue | undefined, wallClockMs: number): JobState {
  return claim !== undefined ? 'running' : isDue(job, wallClockMs) ? 'waiting' : 'delayed'
}

export function completedInfoOf(id: string, { attempts, result }: CompletedStatus): JobInfo {
  return { id: publicIdOf(id), state: 'completed', attempts, result, ...definedOf({ group: groupOf(id) }) }
}

export async function getJob(records: QueueRecords, id: string, options: WaitOptions) {
  const location = await locate(records, id, options)
  if (location === undefined) return undefined
  if ('failed' in location) return infoOf(id, 'failed', location.failed)
  if ('completed' in location) return completedInfoOf(id, location.completed)
  const claim = await claimOf(records, location, (key) => records.kv.get(key, options))
  return queuedInfoOf(location, claim, records.clock.wallClockMs())
}

/** Resolves to the claim of a job that is running. */
export async function claimOf(records: QueueRecords, { job, entry }: Queued, read: Read) {
  return entry.version > 1 ? read(records.claimKey(job.id)) : undefined
}

/** Waits until a job has ended, and resolves to its result. The caller limits the wait with `signal`. */
export async function awaitResult(records: QueueRecords, runtime: Runtime, id: string, signal: AbortSignal) {
  const description = describeJob(records.name, publicIdOf(id))
  const find = () => retry({ runtime, idempotent: true, delayMs: 200, signal }, () => locate(records, id, { signal }))
  for (let wasQueued = false; ; wasQueued = true) {
    // The watch starts before the read, so that no change falls between them.
    await using watch = ownWatch(records.kv.watch({ key: records.statusKey(id), signal }))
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
    `${description} does not exist: it was never added, was cancelled, or has completed and its result is not kept. Use the id that \`add\` has returned`,
  )
}

function notKeptError(description: string): InvalidArgumentError {
  return new InvalidArgumentError(
    `${description} keeps no result: pass \`keepResultMs\` to \`add()\` or \`new Queue()\``,
  )
}
