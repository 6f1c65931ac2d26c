/**
 * PlannedJob is a job whose input has been divided into splits: its plan, its tasks and, if the job is sorted, the
 * split points between the partitions of its output.
 *
 * Invariant: until the split points are known, the tasks of a sorted job run only to sample keys.
 */

import { copyBytes } from '../../base/values/byte-builder.js'
import type { OutputFormat, RecordKind } from '../api/data-formats.js'
import type { CheckedOptions } from '../api/job-options.js'
import type { InputPlan } from '../plan/splits.js'
import { Sampling } from '../shuffle/key-ranges.js'
import { digestOfWork } from '../worker/worker-job.js'
import type { CoordinatorOptions } from './coordinator-options.js'
import type { Task } from './task-state.js'
import { TaskTable } from './task-table.js'
import { type JobState, jobOfTask, mapWork } from './task-work.js'

export interface JobLayout {
  readonly plan: InputPlan
  readonly records: RecordKind
  readonly output: OutputFormat
  readonly run: JobState['run']
  readonly isSorted: boolean
  /** The split points that a previous coordinator chose, if any. */
  readonly splitPoints: readonly Uint8Array[] | undefined
}

export class PlannedJob implements JobState {
  readonly jobId: string
  readonly job: CheckedOptions
  readonly plan: InputPlan
  readonly run: JobState['run']
  readonly table: TaskTable
  readonly records: RecordKind
  readonly output: OutputFormat
  #splitPoints: readonly Uint8Array[] | undefined
  /** Defined while keys are being sampled. */
  #sampling: Sampling | undefined

  constructor({ jobId, job, runtime }: CoordinatorOptions, layout: JobLayout) {
    this.jobId = jobId
    this.job = job
    this.plan = layout.plan
    this.run = layout.run
    this.records = layout.records
    this.output = layout.output
    const table = new TaskTable({
      splits: layout.plan.splits,
      reducers: job.reducers,
      retry: { maxAttempts: job.maxAttempts, backoff: job.backoff },
      random: () => runtime.random(),
    })
    this.table = table
    if (layout.isSorted && job.reducers > 1 && table.maps.length > 0) {
      this.#splitPoints = layout.splitPoints
      const maps = job.before.at(-1)?.reducers ?? table.maps.length
      if (this.#splitPoints === undefined) this.#sampling = new Sampling(maps, job.reducers, table.maps.length - maps)
    }
  }

  get splitPoints(): readonly Uint8Array[] | undefined {
    return this.#sampling === undefined ? this.#splitPoints : []
  }

  /** Whether the task needs split points that are not known yet. */
  awaitsSplitPoints(task: Task): boolean {
    return this.#sampling !== undefined && jobOfTask(this.job, task) === this.job
  }

  /** Whether the task must not start yet: it awaits the split points, and no sample is needed from it. */
  isHeldBack(task: Task): boolean {
    return this.awaitsSplitPoints(task) && !this.#sampling?.wants(task.id)
  }

  /** Adds the keys that a map sampled. Returns the split points once all samples have arrived. */
  addSample(task: Task, keys: readonly Uint8Array[]): readonly Uint8Array[] | undefined {
    // The keys are views of a message's buffer, so they are copied to outlive it.
    return this.#sampling?.add(
      task.id,
      keys.map((key) => copyBytes(key)),
    )
  }

  /** Ends the sampling, which releases the tasks that were held back. */
  useSplitPoints(splitPoints: readonly Uint8Array[]): void {
    this.#splitPoints = splitPoints
    this.#sampling = undefined
  }

  /** The digest of the input that an attempt of this task would get now. */
  inputDigestOf(task: Task): Uint8Array {
    return digestOfWork(task.kind === 'map' ? mapWork(this, task) : task, this.run?.restarts)
  }
}
