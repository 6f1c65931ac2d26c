/**
 * The keys and values in which a queue is stored. All keys start with `queues/NAME/`. Values are JSON,
 * except those of claims.
 *
 *     ready/DUE/ID           a plain job; DUE is when it becomes due (15 digits, milliseconds since the Unix epoch)
 *     jobs/PRIORITY/DUE/ID   a tracked job: one with an id of the caller's or options of its own, or one that was moved
 *     status/ID              the current key of a tracked job, or its result
 *     taken/ID               a worker's claim on a job, which expires unless the worker renews it (reserved-keys.ts)
 *     alone/ID               a marker with a TTL that workers of 0.2.0 stored; it is ignored
 *     cancelled/ID           tells the worker of a running job to stop; the value is the revision of the job
 *     failed/ID              a dead-lettered job
 *
 * A lane is a range of jobs that sort by due time. The plain jobs are one lane. Each priority has two: the second holds
 * the jobs with retry options of their own, whose DUE has an offset. Delayed jobs with a priority are parked under one
 * reserved priority until they are due, so they take two lanes, however many priorities they have.
 *
 * Invariants:
 * 1. A stored id contains a `{tag}`, so all keys of a job are in one shard.
 * 2. A claim rewrites a job in place. A job with version 1 is therefore unclaimed, and a job with a higher version, an
 *    attempt and no claim was interrupted.
 */

import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { Runtime } from '../base/runtime.js'
import type { TraceHeaders } from '../base/tracing.js'
import { plainJson } from '../base/values/json-text.js'
import type { BatchOperation, KeyValue, PutOperation } from '../kv/kv.js'
import { formatTag, hasTag, tagOfString } from '../protocol/keys/sharding.js'
import type { Store } from '../view/store.js'
import type { View } from '../view/view.js'
import type { AddOptions } from './types.js'

/** The options that make a job a tracked one. */
export interface Tracking {
  readonly priority: number
  readonly jobTimeoutMs?: number | undefined
  readonly keepResultMs: number
  readonly retries?: Pick<AddOptions, 'maxAttempts' | 'retryAfterMs' | 'maxRetryAfterMs'> | undefined
}

export interface JobRecord<Data = unknown> {
  readonly data: Data
  /** How many attempts have been started. */
  readonly attempts: number
  /** How many of them do not count against `maxAttempts`, because they were interrupted or released. */
  readonly excused?: number | undefined
  /** How many attempts were interrupted since the last one that failed. */
  readonly crashes?: number | undefined
  readonly tracking?: Tracking | undefined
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
export interface JobKey {
  readonly key: string
  /** The stored id; see `storedIdOf`. */
  readonly id: string
  readonly priority: number
  /** Whether the job is in the second lane of its priority. */
  readonly hasOwnRetries: boolean
  readonly dueMs: number
}

export const queuesPrefix = 'queues/'
export const maxPriority = 2 ** 21
/** It sorts first, so a search moves the parked jobs before it reads the lanes to which they go. */
export const parkedPriority = -4_000_000
/** This is below the store's limit for a value, which leaves space for a trace context and the error of an attempt. */
export const maxJobBytes = 1_000_000

const dueDigits = 15
/** It exceeds every due time. */
const secondLaneOffsetMs = 5e14
const priorityDigits = 7
/** Makes every priority a positive number of seven digits. */
const priorityOffset = 5_000_000
const maxIdLength = 500

export class QueueRecords {
  readonly prefix: string
  readonly plainPrefix: string
  readonly trackedPrefix: string
  readonly statusPrefix: string
  readonly claimPrefix: string
  readonly cancelledPrefix: string
  readonly failedPrefix: string
  /** Encodes and decodes the values. Its keys are those of the store. */
  readonly json: View<unknown>

  constructor(
    readonly kv: Store,
    readonly name: string,
  ) {
    this.prefix = `${queuesPrefix}${name}/`
    this.plainPrefix = `${this.prefix}ready/`
    this.trackedPrefix = `${this.prefix}jobs/`
    this.statusPrefix = `${this.prefix}status/`
    this.claimPrefix = `${this.prefix}taken/`
    this.cancelledPrefix = `${this.prefix}cancelled/`
    this.failedPrefix = `${this.prefix}failed/`
    this.json = kv.view<unknown>('', plainJson)
  }

  /** The prefixes of all jobs that are waiting, delayed or running. */
  get jobPrefixes(): readonly string[] {
    return [this.plainPrefix, this.trackedPrefix]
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

  /** Returns the prefix of the tracked jobs with a priority. */
  priorityPrefix(priority: number): string {
    return `${this.trackedPrefix}${priority + priorityOffset}/`
  }

  /** Returns the key at which the jobs with a due time begin, in the lane of a job. */
  positionInLane({ key, priority, hasOwnRetries }: JobKey, dueMs: number): string {
    const prefix = key.startsWith(this.plainPrefix) ? this.plainPrefix : this.priorityPrefix(priority)
    return prefix + formatDue(dueMs, hasOwnRetries)
  }

  endOfLane(job: JobKey): string {
    return this.positionInLane(job, secondLaneOffsetMs - 1)
  }

  /** Returns the writes that put a job into the queue. The first is that of the job itself. */
  enqueue(id: string, dueMs: number, record: JobRecord, wallClockMs: number): PutOperation[] {
    if (record.tracking === undefined) return [this.put(`${this.plainPrefix}${formatDue(dueMs)}/${id}`, record)]
    const { priority, retries } = record.tracking
    const prefix = this.priorityPrefix(priority !== 0 && dueMs > wallClockMs ? parkedPriority : priority)
    const key = `${prefix}${formatDue(dueMs, retries !== undefined)}/${id}`
    const status: PendingStatus = { key }
    return [this.put(key, record), this.put(this.statusPrefix + id, status)]
  }

  /** Returns the writes that take a job out of the queue. */
  dequeue({ key, id }: JobKey): BatchOperation[] {
    return key.startsWith(this.trackedPrefix)
      ? [{ delete: key }, { delete: this.statusPrefix + id }]
      : [{ delete: key }]
  }

  /** Returns undefined for a key that is not that of a waiting, delayed or running job. */
  parse(key: string): JobKey | undefined {
    let start = this.plainPrefix.length
    let priority = 0
    if (key.startsWith(this.trackedPrefix)) {
      start = this.trackedPrefix.length + priorityDigits + 1
      priority = Number(key.slice(this.trackedPrefix.length, start - 1)) - priorityOffset || 0
    } else if (!key.startsWith(this.plainPrefix)) return undefined
    const due = Number(key.slice(start, start + dueDigits)) || 0
    const id = key.slice(start + dueDigits + 1)
    return { key, id, priority, hasOwnRetries: due >= secondLaneOffsetMs, dueMs: due % secondLaneOffsetMs }
  }
}

/** Whether a key describes a running attempt, and therefore has no meaning in another store. */
export function isAttemptKey(key: string): boolean {
  return /^queues\/[^/{}]+\/(?:taken|alone|cancelled)\/[^{]*\{/.test(key)
}

export function formatDue(dueMs: number, hasOwnRetries = false): string {
  return String(Math.ceil(dueMs) + (hasOwnRetries ? secondLaneOffsetMs : 0)).padStart(dueDigits, '0')
}

/** The order in which jobs start. */
export function compareJobs(one: JobKey, other: JobKey): number {
  return one.priority - other.priority || one.dueMs - other.dueMs
}

/** The id of a plain job ends with its due time, from which its key can be derived without a status record. */
export function newJobId(runtime: Runtime, tag: string, plainDueMs: number | undefined): string {
  const random = Buffer.from(runtime.randomBytes(12)).toString('hex')
  return `${formatTag(tag)}${random}-${plainDueMs === undefined ? 't' : Math.ceil(plainDueMs)}`
}

/** Returns undefined unless the id can be that of a plain job. Jobs that 0.1.0 stored have no due time in it. */
export function parsePlainId(id: string): { readonly dueMs: number | undefined } | undefined {
  const match = /^\{.*[0-9a-f]{24}\}?(?:-(\d+))?$/s.exec(id)
  return match === null ? undefined : { dueMs: match[1] === undefined ? undefined : Number(match[1]) }
}

export function tagOfNear(near: string): string {
  const tag = tagOfString(near)
  if (tag !== undefined) return tag
  throw new InvalidArgumentError(
    `Expected \`near\` to be a key with a {tag}, such as "{order 7}/state", got ${describe(near)}`,
  )
}

/** Throws InvalidArgumentError unless a caller may give a job this id. */
export function checkJobId(id: string, near: string | undefined): void {
  if (id.length === 0 || id.length > maxIdLength)
    throw new InvalidArgumentError(`Expected \`id\` to have 1 to ${maxIdLength} characters, got ${id.length}`)
  if (id.startsWith('#{') || (!hasTag(id) && /[{}]/.test(id)))
    throw new InvalidArgumentError(
      `Expected \`id\` to contain braces only as a {tag}, and not to start with "#{", got ${describe(id)}`,
    )
  if (near !== undefined && tagOfNear(near) !== (tagOfString(id) ?? id))
    throw new InvalidArgumentError(
      `The \`id\` determines the shard of a job, so it must contain the tag of \`near\`: use ${describe(formatTag(tagOfNear(near)) + id)}`,
    )
}

/** Returns the id as it appears in keys. An id without a tag becomes its own tag. */
export function storedIdOf(id: string): string {
  return hasTag(id) ? id : `#${formatTag(id)}`
}

export function publicIdOf(storedId: string): string {
  return storedId.startsWith('#{') ? storedId.slice(2, -1) : storedId
}
