/**
 * The keys and values in which a queue is stored. All keys start with `queues/NAME/`. Values are JSON,
 * except those of claims.
 *
 *     ready/DUE/ID           a plain job; DUE is when it becomes due (15 digits, milliseconds since the Unix epoch)
 *     jobs/PRIORITY/DUE/ID   a tracked job: one with an id of the caller's, a priority, a timeout or a kept result
 *     status/ID              the current key of a tracked job, or its result
 *     taken/ID               a worker's claim on a job, which expires unless the worker renews it
 *     alone/ID               marks an attempt that has its process to itself; the value is the revision of the job
 *     cancelled/ID           tells the worker of a running job to stop; the value is the revision of the job
 *     failed/ID              a dead-lettered job
 *
 * Invariants:
 * 1. A stored id contains a `{tag}`, so all keys of a job are in one shard.
 * 2. Only a claim rewrites a job in place. A job with version 1 is therefore unclaimed, and a job with a higher version
 *    and no claim was interrupted.
 * 3. Workers of the release that has only plain jobs share `ready/`, `taken/` and `failed/`. They never see a tracked
 *    job, whose options they would ignore.
 */
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { Runtime } from '../base/runtime.js'
import type { BatchOperation, PutOperation, ReadOptions } from '../kv/kv.js'
import { formatTag, hasTag, tagOfString } from '../kv/sharding.js'
import type { Store } from '../kv/store.js'
import type { View, ViewEntry } from '../kv/view.js'

/** The options that make a job a tracked one. */
export interface Tracking {
  readonly priority: number
  readonly jobTimeoutMs?: number | undefined
  readonly keepResultMs: number
}

export interface JobRecord<Data = unknown> {
  readonly data: Data
  /** How many attempts have been started. */
  readonly attempts: number
  /** How many of them do not count against `maxAttempts`, because they ended through no fault of the job. */
  readonly excused?: number | undefined
  readonly tracking?: Tracking | undefined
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
  readonly dueMs: number
}

export const queuesPrefix = 'queues/'
export const maxPriority = 2 ** 21
/** This is below the store's limit for a value, which leaves space for the error of an attempt. */
export const maxJobBytes = 1_000_000

const dueDigits = 15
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
  readonly alonePrefix: string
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
    this.alonePrefix = `${this.prefix}alone/`
    this.cancelledPrefix = `${this.prefix}cancelled/`
    this.failedPrefix = `${this.prefix}failed/`
    this.json = kv.view('')
  }

  /** The prefixes of all jobs that are waiting, delayed or running. */
  get jobPrefixes(): readonly string[] {
    return [this.plainPrefix, this.trackedPrefix]
  }

  read<Value>(key: string, options?: ReadOptions): Promise<ViewEntry<Value> | undefined> {
    return this.json.get(key, options) as Promise<ViewEntry<Value> | undefined>
  }

  /** The explicit TTL keeps the key from expiring with the other puts of a caller's batch. */
  put(key: string, value: unknown, ttlMs = Number.POSITIVE_INFINITY): PutOperation {
    return { put: key, value: this.json.encode(value), ttlMs }
  }

  /** Returns the prefix of the tracked jobs with a priority. Within it, keys sort by due time. */
  priorityPrefix(priority: number): string {
    return `${this.trackedPrefix}${priority + priorityOffset}/`
  }

  /** Returns the writes that put a job into the queue. The first is that of the job itself. */
  enqueue(id: string, dueMs: number, record: JobRecord): PutOperation[] {
    const { tracking } = record
    const prefix = tracking === undefined ? this.plainPrefix : this.priorityPrefix(tracking.priority)
    const key = `${prefix}${formatDue(dueMs)}/${id}`
    if (tracking === undefined) return [this.put(key, record)]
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
    return {
      key,
      id: key.slice(start + dueDigits + 1),
      priority,
      dueMs: Number(key.slice(start, start + dueDigits)) || 0,
    }
  }
}

/** Whether a key describes a running attempt, and therefore has no meaning in another store. */
export function isAttemptKey(key: string): boolean {
  return /^queues\/[^/{}]+\/(?:taken|alone|cancelled)\/[^{]*\{/.test(key)
}

export function formatDue(dueMs: number): string {
  return String(Math.ceil(dueMs)).padStart(dueDigits, '0')
}

/** The order in which jobs start. */
export function compareJobs(one: JobKey, other: JobKey): number {
  return one.priority - other.priority || one.dueMs - other.dueMs
}

/**
 * Generates a job id that has the tag of `near`. Without `near`, the random part of the id is its tag. The id of a
 * plain job ends with its due time, from which its key can be derived without a status record.
 */
export function newJobId(runtime: Runtime, near: string | undefined, plainDueMs: number | undefined): string {
  const random = Buffer.from(runtime.randomBytes(12)).toString('hex')
  const suffix = plainDueMs === undefined ? 't' : Math.ceil(plainDueMs)
  return `${near === undefined ? formatTag(random) : formatTag(tagOfNear(near)) + random}-${suffix}`
}

/** Returns undefined unless the id can be that of a plain job. Ids from 0.1.0 have no due time. */
export function parsePlainId(id: string): { readonly dueMs: number | undefined } | undefined {
  const match = /^\{.*[0-9a-f]{24}\}?(?:-(\d+))?$/s.exec(id)
  return match === null ? undefined : { dueMs: match[1] === undefined ? undefined : Number(match[1]) }
}

function tagOfNear(near: string): string {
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
