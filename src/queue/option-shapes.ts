/** The options of the calls of queues. */
import {
  boolean,
  callback,
  defined,
  number,
  required,
  runtime,
  shape,
  signal,
  string,
  stringOrNull,
  time,
  transaction,
  waitShape,
} from '../base/options/option-kinds.js'
import { fenced } from '../kv/option-shapes.js'

/** An unset variable would otherwise take a job out of its order, or select the jobs of all tenants. */
export const group = defined(string)
const due = { delayMs: number, runAt: time }
const retries = { maxAttempts: number, retryAfterMs: number, maxRetryAfterMs: number }
const newJob = {
  ...waitShape,
  ...due,
  ...retries,
  near: string,
  priority: number,
  jobTimeoutMs: number,
  keepResultMs: number,
}

export const queueShapes = {
  queue: shape({
    ...retries,
    maxCrashes: number,
    maxJobs: number,
    maxDelayedJobs: number,
    keepFailedMs: number,
    leaseMs: number,
    runtime,
    keepResultMs: number,
    jobTimeoutMs: number,
  }),
  addJob: shape({ ...newJob, id: string, group, transaction, replace: boolean }),
  tryAddJob: shape({ ...newJob, id: required(string), group, transaction }),
  cancelJob: shape({ ...waitShape, transaction }),
  rescheduleJob: shape({ ...waitShape, ...due, transaction }),
  jobOperations: shape(newJob),
  listJobs: shape({ ...waitShape, state: string, group, limit: number }),
  pageJobs: shape({ ...waitShape, state: string, group, limit: number, cursor: stringOrNull }),
  configuration: shape({ ...waitShape, group }),
  retryLater: shape(due),
  retryJob: shape({ ...fenced, ...due, interrupt: boolean }),
  work: shape({ concurrency: number, onError: callback, signal }),
}
