/**
 * Completes the input positions in task failures, so that users see `sales.csv:17: "Berlin;12"`.
 *
 * Invariant: a task knows only the line numbers within its own piece of a file. It reports the offset of that piece
 * (formats/record-position.ts), and the node that has the file computes the absolute line number.
 */
import { type AttemptRecord, JobFailedError, TaskError } from '../api/errors.js'
import type { Split } from './splits.js'

/** Converts a position within a piece to one with the line number in the whole file. */
export async function resolvePosition(position: string, split: Split): Promise<string> {
  const found = /^(.+?) \(line (\d+) after byte (\d+)\)/s.exec(position)
  if (found === null || split.kind !== 'held') return position
  const [start, key, line, pieceOffset] = found as unknown as [string, string, string, string]
  const linesBefore = await split.linesBefore?.(key, Number(pieceOffset)).catch(() => undefined)
  return linesBefore === undefined ? position : `${key}:${linesBefore + Number(line)}${position.slice(start.length)}`
}

/** Prefixes an attempt's error message with its position, if it has one. */
export function withPosition({ at, message }: Pick<AttemptRecord, 'at' | 'message'>): string {
  return at === undefined ? message : `${at}: ${message}`
}

/**
 * Creates the error of a job whose task has used up its attempts. It quotes the first attempt that names a record,
 * which is the most informative.
 */
export async function failureOf(
  jobId: string,
  taskId: string,
  history: readonly AttemptRecord[],
  split: Split | undefined,
): Promise<JobFailedError> {
  const reportedIndex = Math.max(
    0,
    history.findIndex(({ at }) => at !== undefined),
  )
  const position = history[reportedIndex]?.at
  const resolved = position === undefined || split === undefined ? position : await resolvePosition(position, split)
  const attempts = history.map((record) => (record.at === position ? { ...record, at: resolved } : record))
  const first = attempts[reportedIndex] as AttemptRecord
  const times = attempts.length === 1 ? '' : `, after ${attempts.length} attempts`
  return new JobFailedError(
    'TASK_FAILED',
    `${withPosition(first)} (in ${taskId} on node ${first.nodeId}${times})`,
    jobId,
    { taskId, attempts },
    { cause: new TaskError(first) },
  )
}
