/**
 * Chooses the number of reduce tasks of a job that names none: one for each of its map tasks, up to the default. A
 * small input then costs one task of each kind, which one process runs.
 *
 * Invariant: the numbers are chosen once for a run. Later coordinators take them from the job's record.
 */
import { type CheckedOptions, stagesOf } from '../api/job-options.js'

/** The number of reduce tasks for each job of a chain. It is undefined where the plan has yet to choose it. */
export type ReducerCounts = readonly (number | undefined)[]

export const countsOf = (job: CheckedOptions): ReducerCounts =>
  stagesOf(job).map(({ reducers, hasDefaultReducers }) => (hasDefaultReducers ? undefined : reducers))

/** Returns the job with these numbers, as a record or a client has passed them on. */
export function withCounts(job: CheckedOptions, counts: ReducerCounts | undefined): CheckedOptions {
  if (counts === undefined) return job
  const stages = stagesOf(job).map((stage, at) => ({
    ...stage,
    reducers: counts[at] ?? stage.reducers,
    hasDefaultReducers: counts[at] === undefined,
  }))
  return { ...job, ...stages.pop(), before: stages }
}

/** In a chain, each part of a job is one map task of the next. */
export function chooseCounts(job: CheckedOptions, inputSplits: number): number[] {
  let maps = Math.max(1, inputSplits)
  return stagesOf(job).map(({ reducers, hasDefaultReducers }) => {
    maps = hasDefaultReducers ? Math.min(reducers, maps) : reducers
    return maps
  })
}
