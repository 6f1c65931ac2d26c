/**
 * Where in the input something happened, as people look for it: `sales.csv:17: "Berlin;12"`.
 *
 * Invariant: a task knows the lines of its own piece of a file alone. It says where that begins, and whoever has the
 * file completes the number.
 */
import { type AttemptRecord, JobFailedError, TaskError } from '../api/errors.js'
import type { Split } from './splits.js'

/** The same with the number of the line in the whole file. */
export async function completePlace(place: string, split: Split): Promise<string> {
  const found = /^(.+?) \(line (\d+) after byte (\d+)\)/s.exec(place)
  if (found === null || split.kind !== 'held') return place
  const [start, key, line, after] = found as unknown as [string, string, string, string]
  const before = await split.linesBefore?.(key, Number(after)).catch(() => undefined)
  return before === undefined ? place : `${key}:${before + Number(line)}${place.slice(start.length)}`
}

/** What went wrong, behind where. */
export function withPlace({ at, message }: Pick<AttemptRecord, 'at' | 'message'>): string {
  return at === undefined ? message : `${at}: ${message}`
}

/** What a job fails with when a task has had its last attempt: the first one that names a record tells most. */
export async function failureOf(
  jobId: string,
  taskId: string,
  history: readonly AttemptRecord[],
  split: Split | undefined,
): Promise<JobFailedError> {
  const telling = Math.max(
    0,
    history.findIndex(({ at }) => at !== undefined),
  )
  const place = history[telling]?.at
  const completed = place === undefined || split === undefined ? place : await completePlace(place, split)
  const attempts = history.map((record) => (record.at === place ? { ...record, at: completed } : record))
  const first = attempts[telling] as AttemptRecord
  const times = attempts.length === 1 ? '' : `, and failed ${attempts.length} times`
  return new JobFailedError(
    'TASK_FAILED',
    `${withPlace(first)} (in ${taskId} on node ${first.nodeId}${times})`,
    jobId,
    { taskId, attempts },
    { cause: new TaskError(first) },
  )
}
