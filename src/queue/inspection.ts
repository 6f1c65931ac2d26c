/**
 * Reads the state of queues and jobs, and waits for results. It never writes.
 *
 * A job moves between keys, and these functions read one key after another. Counts and lists are therefore not
 * point-in-time snapshots. The calls for one job read again until they see a state that the job really had.
 */
import { ClosedError, CompactedError, InvalidArgumentError } from '../base/errors.js'
import { fullStore } from '../base/options/option-kinds.js'
import { checkArgument, checkOptions, noOptions, optionTable } from '../base/options/options.js'
import { retry } from '../base/retry.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import type { WaitOptions } from '../kv/kv.js'
import { partitionOf } from '../kv/partitions.js'
import type { Store } from '../kv/store.js'
import { describeJob, jobError } from './errors.js'
import {
  type CompletedStatus,
  formatDue,
  type JobKey,
  type JobRecord,
  parsePlainId,
  publicIdOf,
  QueueRecords,
  queuesPrefix,
  type StatusRecord,
} from './records.js'
import type { JobCounts, JobInfo, JobState, QueueSummary } from './types.js'

export interface Queued {
  readonly job: JobKey
  readonly record: JobRecord
  readonly version: number
  readonly revision: number
}

/** Where a job is. */
export type Location = Queued | { readonly failed: JobRecord } | { readonly completed: CompletedStatus }

/** Finds a job by its stored id. Only the job's own partition is read. */
export async function locate(records: QueueRecords, id: string, options: WaitOptions): Promise<Location | undefined> {
  const plainId = parsePlainId(id)
  const firstKey = plainId?.dueMs === undefined ? undefined : `${records.plainPrefix}${formatDue(plainId.dueMs)}/${id}`
  const unmoved = firstKey === undefined ? undefined : await readJob(records, firstKey, options)
  if (unmoved !== undefined) return unmoved
  const readFailed = async () => {
    const entry = await records.read<JobRecord>(records.failedPrefix + id, options)
    return entry && { failed: entry.value }
  }
  // The job may be dead-lettered or retried between two reads, so `failed/` is read before and after the others.
  for (let missingKey: string | undefined; ; ) {
    const failed = await readFailed()
    if (failed !== undefined) return failed
    const status = (await records.read<StatusRecord>(records.statusPrefix + id, options))?.value
    if (status !== undefined && !('key' in status)) return { completed: status }
    const key = status?.key ?? (plainId && (await findPlainKey(records, id, options)))
    if (key === undefined || key === missingKey) return readFailed()
    const queued = await readJob(records, key, options)
    if (queued !== undefined) return queued
    missingKey = key
  }
}

async function readJob(records: QueueRecords, key: string, options: WaitOptions): Promise<Queued | undefined> {
  const entry = await records.read<JobRecord>(key, options)
  return entry && { job: records.parse(key)!, record: entry.value, version: entry.version, revision: entry.revision }
}

/** A retry moves a job to a later key, so the scan cannot miss it. */
async function findPlainKey(records: QueueRecords, id: string, options: WaitOptions): Promise<string | undefined> {
  const partition = partitionOf(records.kv, id)
  for await (const entry of partition.scan({ ...options, prefix: records.plainPrefix, keysOnly: true })) {
    const job = records.parse(Buffer.from(entry.key).toString())!
    if (job.id === id) return job.key
  }
  return undefined
}

function infoOf(id: string, state: JobState, record: JobRecord, dueMs?: number): JobInfo {
  const { data, attempts, tracking, error, errorDetails, failedMs } = record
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
  const { job, record, version } = location
  const isClaimed = version > 1 && (await records.kv.get(records.claimPrefix + id, options)) !== undefined
  return infoOf(id, stateOf(job, isClaimed, runtime.wallClockMs()), record, job.dueMs)
}

async function claimedIds(records: QueueRecords, options: WaitOptions): Promise<Set<string>> {
  const ids = new Set<string>()
  for await (const key of records.json.keys({ ...options, prefix: records.claimPrefix }))
    ids.add(key.slice(records.claimPrefix.length))
  return ids
}

/** Lists the jobs in one state, or in all of them. */
export async function* listJobs(
  records: QueueRecords,
  runtime: Runtime,
  state: JobState | undefined,
  options: WaitOptions,
): AsyncGenerator<JobInfo, void, void> {
  const scan = (prefix: string) => records.json.scan({ ...options, prefix })
  if (state !== 'failed' && state !== 'completed') {
    const claimed = await claimedIds(records, options)
    for (const prefix of records.jobPrefixes)
      for await (const { key, value } of scan(prefix)) {
        const job = records.parse(key)!
        const found = stateOf(job, claimed.has(job.id), runtime.wallClockMs())
        if (state === undefined || found === state) yield infoOf(job.id, found, value as JobRecord, job.dueMs)
      }
  }
  if (state === undefined || state === 'failed')
    for await (const { key, value } of scan(records.failedPrefix))
      yield infoOf(key.slice(records.failedPrefix.length), 'failed', value as JobRecord)
  if (state === undefined || state === 'completed')
    for await (const { key, value } of scan(records.statusPrefix))
      if (!('key' in (value as StatusRecord)))
        yield completedInfoOf(key.slice(records.statusPrefix.length), value as CompletedStatus)
}

export async function countJobs(records: QueueRecords, runtime: Runtime, options: WaitOptions): Promise<JobCounts> {
  const { kv, json, plainPrefix, trackedPrefix, failedPrefix } = records
  const nowMs = runtime.wallClockMs()
  const firstDelayed = plainPrefix + formatDue(Math.floor(nowMs) + 1)
  let [claimed, due, delayed, failed] = await Promise.all([
    claimedIds(records, options),
    kv.count({ ...options, prefix: plainPrefix, lt: firstDelayed }),
    kv.count({ ...options, prefix: plainPrefix, gte: firstDelayed }),
    kv.count({ ...options, prefix: failedPrefix }),
  ])
  let oldestDueMs = nowMs
  for await (const key of json.keys({ ...options, prefix: plainPrefix, lt: firstDelayed })) {
    const { id, dueMs } = records.parse(key)!
    if (claimed.has(id)) continue
    oldestDueMs = dueMs
    break
  }
  // Tracked jobs are ordered by priority first, so no range holds exactly those that are due.
  for await (const key of json.keys({ ...options, prefix: trackedPrefix })) {
    const { id, dueMs } = records.parse(key)!
    if (dueMs > nowMs) delayed++
    else due++
    if (!claimed.has(id)) oldestDueMs = Math.min(oldestDueMs, dueMs)
  }
  const running = claimed.size
  return { waiting: Math.max(0, due - running), delayed, running, failed, oldestWaitingMs: nowMs - oldestDueMs }
}

/**
 * Resolves to the name and the counts of every queue that has waiting, delayed, running or failed jobs, in the order of
 * their keys. `timeoutMs` applies to each request.
 *
 * @example
 * for (const { name, waiting } of await listQueues(node.kv)) console.log(name, waiting)
 */
export async function listQueues(kv: Store, rawOptions: WaitOptions = noOptions): Promise<QueueSummary[]> {
  checkArgument('kv', kv, fullStore)
  const { signal, timeoutMs } = checkOptions(optionTable.inspectQueue, rawOptions)
  const summaries: QueueSummary[] = []
  for (let gte: Buffer | undefined = Buffer.from(queuesPrefix); gte !== undefined; ) {
    const keys: AsyncIterable<Uint8Array> = kv.keys({ signal, timeoutMs, prefix: queuesPrefix, gte, limit: 1 })
    gte = undefined
    for await (const bytes of keys) {
      const key = Buffer.from(bytes)
      const end = key.indexOf('/', queuesPrefix.length)
      // The application may have keys of its own under the prefix. "0" is the character after the slash.
      gte = end < 0 ? Buffer.concat([key, Buffer.of(0)]) : Buffer.concat([key.subarray(0, end), Buffer.from('0')])
      if (end < 0) continue
      const name = key.toString('utf8', queuesPrefix.length, end)
      const counts = await countJobs(new QueueRecords(kv, name), systemRuntime, { signal, timeoutMs })
      if (counts.waiting + counts.delayed + counts.running + counts.failed > 0) summaries.push({ name, ...counts })
    }
  }
  return summaries
}

/** Waits until a job has ended, and resolves to its result. The caller limits the wait with `signal`. */
export async function awaitResult(records: QueueRecords, runtime: Runtime, id: string, signal: AbortSignal) {
  const description = describeJob(records.name, publicIdOf(id))
  const notKept = () =>
    new InvalidArgumentError(`${description} keeps no result: pass \`keepResultMs\` to \`add()\` or \`new Queue()\``)
  const resultOf = ({ result, resultError }: CompletedStatus): unknown => {
    if (resultError === undefined) return result
    throw jobError('BAD_RESULT', `${description} has completed, but its result could not be stored: ${resultError}`)
  }
  const find = () => retry({ runtime, idempotent: true, delayMs: 200, signal }, () => locate(records, id, { signal }))
  for (let wasQueued = false; ; wasQueued = true) {
    await using watch = records.kv.watch({ key: records.statusPrefix + id, signal })
    await watch.ready
    const location = await find()
    if (location === undefined && wasQueued) throw jobError('QUEUE_JOB_CANCELLED', `${description} was cancelled`)
    if (location === undefined && parsePlainId(id) !== undefined) throw notKept()
    if (location === undefined)
      throw jobError(
        'QUEUE_JOB_NOT_FOUND',
        `${description} does not exist: it was never added, was cancelled, or has completed and its result is not kept`,
      )
    if ('completed' in location) return resultOf(location.completed)
    if ('failed' in location) throw jobError('QUEUE_JOB_FAILED', `${description} has failed: ${location.failed.error}`)
    if (!location.record.tracking?.keepResultMs) throw notKept()
    try {
      // The event carries the result, which may expire before it could be read.
      const { value: event } = await watch[Symbol.asyncIterator]().next()
      if (event === undefined) throw new ClosedError('The store is closed')
      const status = event.type === 'put' ? (records.json.decode(event).value as StatusRecord) : undefined
      if (status !== undefined && !('key' in status)) return resultOf(status)
    } catch (error) {
      if (!(error instanceof CompactedError)) throw error
    }
  }
}
