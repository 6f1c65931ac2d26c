/** The state that a coordinator keeps for each task and attempt. TaskTable performs the transitions. */
import type { AttemptRecord } from '../api/errors.js'
import type { Split } from '../plan/splits.js'
import type { SegmentIndex } from '../shuffle/map-buffer.js'

export interface ScheduledAttempt {
  readonly number: number
  readonly nodeId: string
  readonly session: number
  readonly startedMs: number
  /** When the node last confirmed that it has accepted the attempt. */
  acknowledgedMs: number | undefined
  /** Whether `task-started` has been emitted for it. */
  isStarted: boolean
  /** Whether its report has been processed, or is being processed. */
  isReported: boolean
  /** Whether a previous coordinator started it. */
  readonly isResumed?: boolean
}

interface TaskBase {
  readonly id: number
  current: ScheduledAttempt | undefined
  /** A second attempt on another node, started because the current attempt is slow. */
  speculative: ScheduledAttempt | undefined
  /** The highest attempt number used so far. */
  attempts: number
  failures: number
  losses: number
  notBeforeMs: number
  /** Whether the task is included in the job's statistics. A second run adds nothing to them. */
  isCounted: boolean
  readonly history: AttemptRecord[]
}

export interface MapOutput {
  readonly nodeId: string
  readonly attempt: number
  readonly segments: readonly SegmentIndex[]
}

export interface MapTask extends TaskBase {
  readonly kind: 'map'
  state: 'waiting' | 'running' | 'done'
  split: Split
  output: MapOutput | undefined
}

export interface ReduceTask extends TaskBase {
  readonly kind: 'reduce'
  state: 'waiting' | 'running' | 'collecting' | 'storing' | 'done'
}

export type Task = MapTask | ReduceTask
export type TaskId = Pick<Task, 'kind' | 'id'>

export function taskName(task: TaskId): string {
  return `${task.kind}-${task.id}`
}

/** The fields of a task that has not run yet. */
export function initialTaskState(): Omit<TaskBase, 'id'> {
  return {
    current: undefined,
    speculative: undefined,
    attempts: 0,
    failures: 0,
    losses: 0,
    notBeforeMs: 0,
    isCounted: false,
    history: [],
  }
}
