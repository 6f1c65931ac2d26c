/**
 * The keys and values in which a queue is stored.
 *
 *     queues/NAME/ready/DUE/ID    a job; DUE is when it becomes due (15 digits, milliseconds since the Unix epoch)
 *     queues/NAME/taken/ID        a worker's claim on the job, attached to that worker's lease
 *     queues/NAME/failed/ID       a dead-lettered job
 *
 * Invariant: a job's id contains a `{tag}`, so all keys of the job are in one shard.
 */
import type { Store } from '../engine/kv/store.js'
import type { View } from '../engine/kv/view.js'

/** A job as it is stored, in JSON. */
export interface JobRecord<Data> {
  readonly data: Data
  /** How many attempts have been started. */
  readonly attempts: number
  readonly error?: string
  readonly failedMs?: number
}

export interface QueueViews<Data> {
  /** The prefix of all keys of the queue. */
  readonly prefix: string
  readonly ready: View<JobRecord<Data>>
  readonly claims: View<string>
  readonly failed: View<JobRecord<Data>>
}

const dueDigits = 15

export function queueViews<Data>(kv: Store, name: string): QueueViews<Data> {
  const prefix = `queues/${name}/`
  return {
    prefix,
    ready: kv.view(`${prefix}ready/`),
    claims: kv.view(`${prefix}taken/`, 'text'),
    failed: kv.view(`${prefix}failed/`),
  }
}

/** Returns a job's key within the `ready` view. These keys sort by due time. */
export function readyKey(dueMs: number, id: string): string {
  return `${String(Math.ceil(dueMs)).padStart(dueDigits, '0')}/${id}`
}

export function parseReadyKey(key: string): { readonly dueMs: number; readonly id: string } {
  return { dueMs: Number(key.slice(0, dueDigits)), id: key.slice(dueDigits + 1) }
}
