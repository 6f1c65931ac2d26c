/** The state that a coordinator keeps for each task and attempt. TaskTable performs the transitions. */
import type { AttemptRecord } from '../api/errors.js'
import type { Split } from '../plan/splits.js'
import type { SegmentIndex } from '../shuffle/map-buffer.js'

export interface Attempt {
  readonly number: number
  readonly nodeId: string
  readonly session: number
  readonly startedMs: number
  /** The node has confirmed that it works on it. */
  acknowledgedMs: number | undefined
  /** It was told as started. */
  begun: boolean
  /** Its report is being dealt with. */
  reported: boolean
  /** An earlier coordinator gave it. */
  readonly isResumed?: boolean
}

interface TaskBase {
  readonly id: number
  current: Attempt | undefined
  /** The same once more on another node, as the current one is slow. */
  backup: Attempt | undefined
  /** Numbers given so far. */
  attempts: number
  failures: number
  losses: number
  notBeforeMs: number
  /** What it reported is in the job's sums: a second run adds nothing. */
  counted: boolean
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

export function taskName(task: Task): string {
  return `${task.kind}-${task.id}`
}

/** The fields of a task that has not run yet. */
export function initialTaskState(): Omit<TaskBase, 'id'> {
  return {
    current: undefined,
    backup: undefined,
    attempts: 0,
    failures: 0,
    losses: 0,
    notBeforeMs: 0,
    counted: false,
    history: [],
  }
}
