/**
 * The keys and values in which a queue is stored. All keys start with `queues/NAME/`. Values are JSON, except those of
 * claims. ID is a stored id (ids.ts). DUE is a time of 15 digits, followed by a slash if the job waits for that time,
 * and by its rank if it is immediate (due.ts).
 *
 *     ready/DUE ID           a plain job: one whose key follows from its generated id
 *     jobs/PRIORITY/DUE ID   a tracked job: any other job without a group
 *     status/ID              the current key of a job that is not plain, or its result
 *     taken/ID               a worker's claim on a job, which expires unless the worker renews it (reserved-keys.ts)
 *     failed/ID              a dead-lettered job
 *     cancelled/ID           tells the worker of a running job to stop; the value is the revision of the job
 *     alone/ID               a marker with a TTL that workers of 0.2.0 stored; it is ignored
 *     config/, concurrency/, rate/     the settings and limits of the whole queue (limits/)
 *     cron/, cron-due/                 schedules (schedules/)
 *
 * The jobs of groups have their own `status/`, `taken/` and `failed/` under `grouped/`, where no earlier release looks.
 * These keys are there too. The claims and lanes sort last, so that one range has all the keys that workers watch.
 *
 *     work/PRIORITY/DUE ID             a job that has a place in its group
 *     backlog/{GROUP}/NUMBER/DUE ID    a job that has no place in its group yet
 *     state/{GROUP}                    the places and the backlog of a group that has jobs (groups/group-change.ts)
 *     limits/{GROUP}                   the settings of one group
 *     rate/{GROUP}/                    its recent starts (limits/rate.ts)
 *     stopping/{GROUP}                 the aborted attempts whose handlers may still run (groups/holds.ts)
 *
 * A lane is a range of jobs that sort by due time. The plain jobs are one lane, and so are the jobs of each priority.
 * Delayed jobs are under two reserved priorities, so that they hide no immediate job, and take two lanes however many
 * priorities they have. Earlier releases stored delayed jobs in the other lanes too, and gave each priority a second
 * lane, whose DUE has an offset.
 *
 * Invariant: a claim rewrites a job in place. A job with version 1 is therefore unclaimed, and a job with a higher
 * version, an attempt and no claim was interrupted.
 */

import { asBuffer } from '../base/bytes.js'
import type { StoreClock } from '../base/store-clock.js'
import type { TraceHeaders } from '../base/tracing.js'
import { plainJson } from '../base/values/json-text.js'
import type { BatchOperation, KeyValue, PutOperation } from '../kv/kv.js'
import { formatTag } from '../protocol/keys/sharding.js'
import type { Store } from '../view/store.js'
import type { View } from '../view/view.js'
import { type Due, timed } from './due.js'
import { groupOf, parsePlainId } from './ids.js'
import type { AddOptions, Occurrence } from './types.js'

export type Retries = Pick<AddOptions, 'maxAttempts' | 'retryAfterMs' | 'maxRetryAfterMs'>

/** The options that make a job a tracked one. */
export interface Tracking {
  readonly priority: number
  readonly jobTimeoutMs?: number | undefined
  readonly keepResultMs: number
  readonly retries?: Retries | undefined
}

export interface JobRecord<Data = unknown> {
  readonly data: Data
  /** How many attempts have been started. */
  readonly attempts: number
  /** How many of them do not count against `maxAttempts`, because they were interrupted, deferred or released. */
  readonly excused?: number | undefined
  /** How many attempts were interrupted since the last one that failed or was deferred. */
  readonly crashes?: number | undefined
  readonly tracking?: Tracking | undefined
  /** The retry options of the Queue object that added the job. */
  readonly retries?: Retries | undefined
  /** The number of a job in its group, and when it joined the group. */
  readonly turn?: { readonly number: number; readonly sinceMs: number } | undefined
  readonly occurrence?: Occurrence | undefined
  /** The trace context of the producer. */
  readonly trace?: TraceHeaders | undefined
  readonly error?: string | undefined
  readonly errorDetails?: string | undefined
  readonly failedMs?: number | undefined
}

export interface PendingStatus {
  readonly key: string
}

export interface CompletedStatus {
  readonly attempts: number
  readonly result?: unknown
  /** Why the result could not be stored. */
  readonly resultError?: string
}

export type StatusRecord = PendingStatus | CompletedStatus

/** The parts of a job's key. */
export interface JobKey extends Due {
  readonly key: string
  /** The stored id. */
  readonly id: string
  readonly kind: 'plain' | 'tracked' | 'placed' | 'backlog'
  /** The key up to the due time. */
  readonly lane: string
  readonly priority: number
  readonly isInSecondLane: boolean
  /** For a job that its group's rate delays, the longest wait in its lane. */
  readonly maxWaitMs: number | undefined
}

/** The prefixes that exist once for the jobs of groups, and once for the others. */
export interface Area {
  readonly jobs: string
  readonly status: string
  readonly claims: string
  readonly failed: string
}

export const queuesPrefix = 'queues/'
export const maxPriority = 2 ** 21
/**
 * The delayed jobs with a priority. They sort first, so a search moves them before it reads the lanes to which they go.
 */
export const parkedPriority = -4_000_000
/** The other delayed jobs. They start from there, with priority 0. */
export const timedPriority = parkedPriority + 1
/** The lanes after that have the jobs that a group's rate delays: by at most 4 s, 16 s, 64 s and so on. */
const throttledLanes = 20
const maxWaitMsIn = (lane: number) => 1000 * 4 ** lane
/** This is below the store's limit for a value, which leaves space for a trace context and the error of an attempt. */
export const maxJobBytes = 1_000_000

const dueDigits = 15
/** It exceeds every due time. */
const secondLaneOffsetMs = 5e14
const priorityDigits = 7
/** Makes every priority a positive number of seven digits. */
const priorityOffset = 5_000_000
const numberDigits = 16
/** The character of rank 0. That of `timed` is the slash before it. */
const firstRankCode = 0x30
const untracked: Tracking = { priority: 0, keepResultMs: 0 }

function areaAt(prefix: string, lanes: string): Area {
  return { jobs: prefix + lanes, status: `${prefix}status/`, claims: `${prefix}taken/`, failed: `${prefix}failed/` }
}

export class QueueRecords {
  readonly prefix: string
  readonly plainPrefix: string
  readonly cancelledPrefix: string
  readonly configurationPrefix: string
  readonly groupedPrefix: string
  readonly backlogPrefix: string
  readonly statePrefix: string
  readonly ungrouped: Area
  readonly grouped: Area
  /** Encodes and decodes the values. Its keys are those of the store. */
  readonly json: View<unknown>

  constructor(
    readonly kv: Store,
    readonly name: string,
    readonly clock: StoreClock = kv.context.clock,
  ) {
    this.prefix = `${queuesPrefix}${name}/`
    this.plainPrefix = `${this.prefix}ready/`
    this.cancelledPrefix = `${this.prefix}cancelled/`
    this.configurationPrefix = `${this.prefix}config/`
    this.groupedPrefix = `${this.prefix}grouped/`
    this.backlogPrefix = `${this.groupedPrefix}backlog/`
    this.statePrefix = `${this.groupedPrefix}state/`
    this.ungrouped = areaAt(this.prefix, 'jobs/')
    this.grouped = areaAt(this.groupedPrefix, 'work/')
    this.json = kv.view<unknown>('', plainJson)
  }

  /** The prefixes of the lanes. */
  get lanePrefixes(): readonly string[] {
    return [this.plainPrefix, this.ungrouped.jobs, this.grouped.jobs]
  }

  /** The range of all lanes and claims. */
  get watchedRange(): { readonly gte: string; readonly lt: string } {
    return { gte: this.grouped.claims, lt: endOf(this.ungrouped.claims) }
  }

  #areaOf(id: string): Area {
    return groupOf(id) === undefined ? this.ungrouped : this.grouped
  }

  statusKey(id: string): string {
    return this.#areaOf(id).status + id
  }

  claimKey(id: string): string {
    return this.#areaOf(id).claims + id
  }

  failedKey(id: string): string {
    return this.#areaOf(id).failed + id
  }

  /** Returns the id of the job whose claim has this key, if it is that of a claim. */
  claimedId(key: string): string | undefined {
    const { claims } = key.startsWith(this.grouped.claims) ? this.grouped : this.ungrouped
    return key.startsWith(claims) ? key.slice(claims.length) : undefined
  }

  groupKey(kind: 'backlog' | 'state' | 'limits' | 'rate' | 'stopping', group: string): string {
    return `${this.groupedPrefix}${kind}/${formatTag(group)}`
  }

  /** Returns the key at which the job with a number begins in the backlog of a group. */
  backlogAt(group: string, number: number): string {
    return `${this.groupKey('backlog', group)}/${String(number).padStart(numberDigits, '0')}/`
  }

  /** Returns the number of a job that is in a backlog. */
  numberInBacklog({ lane }: JobKey): number {
    return Number(lane.slice(-numberDigits - 1, -1))
  }

  decode<Value = JobRecord>(entry: KeyValue): Value {
    return this.json.decode(entry).value as Value
  }

  /** Whether a job is running or was interrupted. An import or a transaction can rewrite a new job in place too. */
  isStarted(entry: KeyValue): boolean {
    try {
      return entry.version > 1 && this.decode(entry).attempts > 0
    } catch {
      // The claim reports an unreadable job.
      return false
    }
  }

  /** The explicit TTL keeps the key from expiring with the other puts of a caller's batch. */
  put(key: string, value: unknown, ttlMs = Number.POSITIVE_INFINITY): PutOperation {
    return { put: key, value: this.json.encode(value), ttlMs }
  }

  /** Returns the prefix of the jobs with a priority. */
  priorityPrefix({ jobs }: Area, priority: number): string {
    return `${jobs}${priority + priorityOffset}/`
  }

  /** Returns the key at which the jobs with a due time begin, in the lane of a job. */
  positionInLane({ lane, isInSecondLane }: JobKey, dueMs: number): string {
    return lane + formatDue(dueMs + (isInSecondLane ? secondLaneOffsetMs : 0))
  }

  endOfLane(job: JobKey): string {
    return this.positionInLane(job, secondLaneOffsetMs - 1)
  }

  /** Returns the end of the delayed jobs in the lane of a job. */
  endOfDelayed(job: JobKey, wallClockMs: number): string {
    if (job.maxWaitMs === undefined) return this.endOfLane(job)
    return this.positionInLane(job, Math.floor(wallClockMs + job.maxWaitMs) + 1)
  }

  /** Returns the keys that follow from the id of a plain job: its own, and the one that 0.4.0 would have given it. */
  plainKeysOf(id: string): string[] {
    const due = parsePlainId(id)?.due
    return due === undefined ? [] : [due, { ...due, rank: timed }].map((each) => keyIn(this.plainPrefix, each, id))
  }

  /** Returns the writes that put a job into a lane. The first is that of the job itself. */
  enqueue(id: string, due: Due, record: JobRecord): PutOperation[] {
    if (record.tracking === undefined && due.rank !== timed) {
      const key = keyIn(this.plainPrefix, due, id)
      if (key === this.plainKeysOf(id)[0]) return [this.put(key, record)]
    }
    const { tracking = untracked } = record
    const priority = due.rank !== timed ? tracking.priority : tracking.priority === 0 ? timedPriority : parkedPriority
    const lane = this.priorityPrefix(this.#areaOf(id), priority)
    return this.track(lane, due, id, this.json.encode({ ...record, tracking }))
  }

  /** Returns the writes that delay a job for its group's rate. */
  throttle(id: string, record: JobRecord, waitMs: number, wallClockMs: number): PutOperation[] {
    let lane = 1
    while (maxWaitMsIn(lane) <= waitMs + 1 && lane < throttledLanes) lane++
    const due = { dueMs: Math.ceil(wallClockMs + waitMs), rank: timed }
    return this.track(this.priorityPrefix(this.grouped, timedPriority + lane), due, id, this.json.encode(record))
  }

  get throttledRange(): { readonly gte: string; readonly lt: string } {
    const startOf = (lane: number) => this.priorityPrefix(this.grouped, timedPriority + lane)
    return { gte: startOf(1), lt: startOf(throttledLanes + 1) }
  }

  /** Returns the writes that store an encoded job under a prefix, and name its key in its status record. */
  track(lane: string, due: Due, id: string, value: PutOperation['value']): PutOperation[] {
    const status: PendingStatus = { key: keyIn(lane, due, id) }
    return [{ put: status.key, value, ttlMs: Number.POSITIVE_INFINITY }, this.put(this.statusKey(id), status)]
  }

  /** Returns the writes that take a job out of the queue. */
  dequeue({ key, id, kind }: JobKey): BatchOperation[] {
    return kind === 'plain' ? [{ delete: key }] : [{ delete: key }, { delete: this.statusKey(id) }]
  }

  /** Returns undefined for a key that is not that of a waiting, delayed or running job. */
  parse(key: string): JobKey | undefined {
    if (key.startsWith(this.plainPrefix)) return parseAt(key, 'plain', this.plainPrefix.length, 0)
    if (key.startsWith(this.backlogPrefix))
      return parseAt(key, 'backlog', key.indexOf('}') + '}/'.length + numberDigits + 1, 0)
    const isPlaced = key.startsWith(this.grouped.jobs)
    const { jobs } = isPlaced ? this.grouped : this.ungrouped
    if (!key.startsWith(jobs)) return undefined
    const start = jobs.length + priorityDigits + 1
    const priority = Number(key.slice(jobs.length, start - 1)) - priorityOffset || 0
    const [kind, lane] = [isPlaced ? 'placed' : 'tracked', priority - timedPriority] as const
    if (lane < 0 || lane > throttledLanes) return parseAt(key, kind, start, priority)
    return parseAt(key, kind, start, 0, lane === 0 ? undefined : maxWaitMsIn(lane))
  }
}

function parseAt(key: string, kind: JobKey['kind'], start: number, priority: number, maxWaitMs?: number): JobKey {
  const time = Number(key.slice(start, start + dueDigits)) || 0
  return {
    key,
    id: key.slice(start + dueDigits + 1),
    kind,
    lane: key.slice(0, start),
    priority,
    isInSecondLane: time >= secondLaneOffsetMs,
    maxWaitMs,
    dueMs: time % secondLaneOffsetMs,
    rank: key.charCodeAt(start + dueDigits) - firstRankCode || 0,
  }
}

function keyIn(lane: string, { dueMs, rank }: Due, id: string): string {
  return lane + formatDue(dueMs) + String.fromCharCode(firstRankCode + rank) + id
}

/** Returns the end of a prefix that ends with a slash. "0" is the next character. */
export const endOf = (prefix: string): string => `${prefix.slice(0, -1)}0`

/** Formats a time so that keys sort by it. */
export function formatDue(timeMs: number): string {
  return String(Math.ceil(timeMs)).padStart(dueDigits, '0')
}

/** The start of an attempt. The value of its claim is a nonce, until the first renewal, followed by this. */
export interface Start {
  readonly startedMs: number
  readonly worker: string
}

export const formatStart = ({ startedMs, worker }: Start): string => ` ${startedMs} ${worker}`

/** Returns undefined for a claim of 0.4.0. */
export function startOfClaim({ value }: KeyValue): Start | undefined {
  const match = /^(?:\S+ \d+)? (\d+) (.*)$/s.exec(asBuffer(value).toString())
  return match === null ? undefined : { startedMs: Number(match[1]), worker: match[2]! }
}

/** Whether a key describes a running attempt, and therefore has no meaning in another store. */
export function isAttemptKey(key: string): boolean {
  return /^queues\/[^/{}]+\/(?:grouped\/)?(?:taken|alone|cancelled|stopping|concurrency)\/[^{]*\{/.test(key)
}

/** The order in which jobs start. */
export function compareJobs(one: JobKey, other: JobKey): number {
  return one.priority - other.priority || one.dueMs - other.dueMs || one.rank - other.rank
}
