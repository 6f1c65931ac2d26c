/** The options of the calls of queues. */
import {
  boolean,
  callback,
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
import { fenced, read } from '../kv/option-shapes.js'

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
  addJob: shape({ ...newJob, id: string, group: string, transaction, replace: boolean }),
  tryAddJob: shape({ ...newJob, id: required(string), group: string, transaction }),
  cancelJob: shape({ ...waitShape, transaction }),
  rescheduleJob: shape({ ...waitShape, ...due, transaction }),
  jobOperations: shape(newJob),
  listJobs: shape({ ...waitShape, state: string, group: string, limit: number }),
  pageJobs: shape({ ...waitShape, state: string, group: string, limit: number, cursor: stringOrNull }),
  configuration: shape({ ...waitShape, group: string }),
  retryLater: shape(due),
  countJobs: shape({ ...read, limit: number }),
  retryJob: shape({ ...fenced, ...due, interrupt: boolean }),
  work: shape({ concurrency: number, onError: callback, signal }),
}
