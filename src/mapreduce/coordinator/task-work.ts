/**
 * Builds the request in which a coordinator describes a task to a worker node.
 *
 * Invariant: a task that reduces (a reduce, or a map of a later job in a chain) gets the runs of the stage directly
 * before its own, and no others.
 */

import { toBytes } from '../../base/bytes.js'
import type { OutputFormat, RecordKind } from '../api/data-formats.js'
import type { CheckedOptions, Stage } from '../api/job-options.js'
import { overlap } from '../api/store-input.js'
import { type InputPlan, type Split, shardOf, stageOf } from '../plan/splits.js'
import type { MapWork, ReduceWork, TaskRequest, TaskWork } from '../protocol/task-messages.js'
import type { MapTask, ScheduledAttempt, Task } from './task-state.js'
import type { TaskTable } from './task-table.js'

/** The current state of a job, as far as task requests depend on it. */
export interface JobState {
  readonly jobId: string
  readonly job: CheckedOptions
  readonly plan: Pick<InputPlan, 'snapshot'>
  readonly run: TaskRequest['run']
  readonly table: TaskTable
  readonly records: RecordKind
  readonly output: OutputFormat
  /** The split points between the partitions of a sorted job. An empty list requests a sample of the keys. */
  readonly splitPoints: readonly Uint8Array[] | undefined
}

/** The job of the chain to which the task belongs. */
export function jobOfTask(job: CheckedOptions, task: Task): Stage {
  return (task.kind === 'map' && job.before[stageOf(task.split)]) || job
}

export function outputPrefixOf({ output }: CheckedOptions): Uint8Array | undefined {
  return output.kind === 'kv' ? toBytes(output.prefix) : undefined
}

export function targetOf({ output }: CheckedOptions): ReduceWork['target'] {
  return output.kind === 'view' ? { name: undefined, prefix: output.prefix, view: output.view } : undefined
}

export function sourceOfSplit({ input }: CheckedOptions, split: Split): MapWork['source'] {
  if (input.kind !== 'ranges' || split.kind !== 'range') return undefined
  return input.sources.find((source) => overlap(source, split.range))
}

export function requestFor(state: JobState, task: Task, { session, number: attempt }: ScheduledAttempt): TaskRequest {
  const { jobId, job } = state
  const { job: name, params } = jobOfTask(job, task)
  return {
    jobId,
    session,
    taskId: task.id,
    attempt,
    job: name,
    params,
    timeoutMs: job.taskTimeoutMs,
    outputPrefix: outputPrefixOf(job),
    work: workOf(state, task),
    settings: job.compress || job.detached || job.skipBadRecords > 0 ? job : undefined,
    run: state.run,
  }
}

function workOf(state: JobState, task: Task): TaskWork {
  const { job, table, output } = state
  if (task.kind === 'reduce')
    return { kind: 'reduce', ...reduceWork(table, job.before.length, task.id, output), target: targetOf(job) }
  if (task.split.kind !== 'part') return mapWork(state, task)
  const { stage, part } = task.split
  return {
    ...mapWork(state, task),
    before: { ...job.before[stage - 1]!, ...reduceWork(table, stage - 1, part, 'pairs') },
  }
}

function reduceWork(table: TaskTable, stage: number, part: number, output: OutputFormat): ReduceWork {
  const byShards = stage === 0 && shardOf(table.maps[0]?.split) !== undefined
  return { part, output, ...table.runsOf(part, stage), byShards }
}

/** The part of a map's request that is the same in every attempt. */
export function mapWork({ job, records, splitPoints, plan }: JobState, task: MapTask): MapWork {
  const stageJob = jobOfTask(job, task)
  return {
    kind: 'map',
    partitions: stageJob.reducers,
    records,
    input: inputOf(task.split),
    splitPoints: stageJob === job ? splitPoints : undefined,
    source: sourceOfSplit(job, task.split),
    snapshot: plan.snapshot,
  }
}

function inputOf(split: Split): MapWork['input'] {
  if (split.kind === 'part') return { kind: 'part' }
  if (split.kind === 'held')
    return { kind: 'split', length: split.length, ...(split.isInObjects && { isInObjects: true }) }
  const { range, maxBytes, prefixBytes, shard } = split
  const { from, to } = range
  return prefixBytes === undefined
    ? { kind: 'range', from, to, maxBytes, shard }
    : { kind: 'output', from, to, maxBytes, prefixBytes, shard }
}
