/**
 * What a job's record keeps about attempts, so that a takeover or a restart does not give the job a fresh start: the
 * failed attempts of its tasks, and how often its coordinator has died. It has a key of its own, which the
 * records of 0.1.0 lack.
 *
 * Invariant: a death counts against the first unfinished task, and the count starts again when that task has finished.
 * A task that kills its node therefore ends the job, while a long job survives any number of unrelated deaths.
 */
import type { AttemptRecord } from '../api/errors.js'
import { limits } from '../api/limits.js'
import { type JournalEntry, reducerCounts } from '../protocol/record-messages.js'
import { attempt, jobName, jobVersion, nodeId, taskId } from '../protocol/task-messages.js'
import {
  choice,
  fields,
  finite,
  integer,
  list,
  Message,
  optional,
  type Shaped,
  text,
  trailing,
} from '../util/schema.js'

/** Older failures are dropped. They belong to tasks that have most likely succeeded since. */
const maxFailures = 100
const maxTextLength = 500

const history = fields({
  /** Only releases up to 0.4.0 set it: the application's jobs in this run that have the name of a built-in job. */
  replacedJobs: optional(list(jobName, limits.maxStages + 1)),
  failures: list(
    fields({
      kind: choice('map', 'reduce'),
      taskId,
      attempt,
      nodeId,
      code: text(100),
      durationMs: finite,
      message: text(maxTextLength),
      at: optional(text(maxTextLength)),
    }),
    maxFailures,
  ),
  /** The last epoch whose coordinator was closed, and so did not die. */
  releasedEpoch: integer(),
  deaths: integer(),
  /** The ids of the first unfinished map and reduce at the time of the last death. */
  stalledAt: text(100),
})
/** These fields are in a further key, which the records of 0.2.0 and earlier lack. */
const run = fields({
  /** The version that all tasks use. It is empty in a record whose tasks ran on nodes of 0.2.0 or earlier. */
  version: trailing(jobVersion),
  /** The reason for each time that the job has started over. */
  restarts: trailing(list(text(maxTextLength), 1000)),
})
export const runMessage = new Message('job run', run, 2000)
/** This field is in a third key, which the records of 0.4.0 lack. Without it, the job's options have the numbers. */
const tasks = fields({ reducers: trailing(reducerCounts) })
export const tasksMessage = new Message('job tasks', tasks)
export type JobHistory = Shaped<typeof history> & Shaped<typeof run> & Shaped<typeof tasks>
export const historyMessage = new Message('job history', history, 2000)

export const emptyHistory: JobHistory = {
  replacedJobs: undefined,
  failures: [],
  releasedEpoch: 0,
  deaths: 0,
  stalledAt: '',
}

export function withFailure(
  { failures }: JobHistory,
  task: { readonly kind: 'map' | 'reduce'; readonly id: number },
  { attempt, nodeId, code, message, at, durationMs }: AttemptRecord,
): Pick<JobHistory, 'failures'> {
  const texts = { message: message.slice(0, maxTextLength), at: at?.slice(0, maxTextLength) }
  const failure = { kind: task.kind, taskId: task.id, attempt, nodeId, code, durationMs, ...texts }
  return { failures: [...failures, failure].slice(-maxFailures) }
}

export function withDeath(
  { deaths, stalledAt }: JobHistory,
  journal: readonly JournalEntry[],
): Pick<JobHistory, 'deaths' | 'stalledAt'> {
  const firstUnfinished = (kind: 'mapped' | 'reduced'): number => {
    const finished = new Set(journal.map((entry) => entry.kind === kind && entry.taskId))
    let id = 0
    while (finished.has(id)) id++
    return id
  }
  const now = `${firstUnfinished('mapped')} ${firstUnfinished('reduced')}`
  return { deaths: now === stalledAt ? deaths + 1 : 1, stalledAt: now }
}
