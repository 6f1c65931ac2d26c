/**
 * Plans the splits of a job, for any kind of input.
 *
 * Invariants:
 * 1. A coordinator that takes over a job arrives at the same splits as its predecessor, or throws.
 * 2. The splits of the later jobs in a chain follow those of the input.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import type { CheckedOptions } from '../api/job-options.js'
import type { RunnerContext } from '../api/runner-context.js'
import { wholePrefixOf } from '../api/store-input.js'
import { type FileOptions, planFiles } from './plan-files.js'
import { planItems } from './plan-items.js'
import { planOutput } from './plan-output.js'
import { planRanges } from './plan-ranges.js'
import { chooseCounts } from './reduce-tasks.js'
import type { EarlierPlan, InputPlan, PartSplit, PlanOptions } from './splits.js'

interface PlanContext extends RunnerContext {
  readonly job: CheckedOptions
  /** The job's own directory on this node. */
  readonly directory: string
}

/** `reducers` has the number of reduce tasks for each job of the chain. */
export type JobPlan = InputPlan & { readonly reducers: readonly number[] }

export async function planInput(context: PlanContext, options: PlanOptions, earlier?: EarlierPlan): Promise<JobPlan> {
  const plan = await planSource(context, { ...options, skipBadRecords: context.job.skipBadRecords }, earlier)
  const reducers = chooseCounts(context.job, plan.splits.length)
  const parts = reducers
    .slice(0, -1)
    .flatMap((length, at) => Array.from({ length }, (_, part): PartSplit => ({ kind: 'part', stage: at + 1, part })))
  return { ...plan, splits: [...plan.splits, ...parts], reducers }
}

async function planSource(context: PlanContext, options: PlanOptions, earlier?: EarlierPlan): Promise<InputPlan> {
  const { job, kv, placement, runtime, directory, jobStorage } = context
  const { input, output } = job
  switch (input.kind) {
    case 'files': {
      const outputDirectory = output.kind === 'folder' ? output.path : undefined
      const fileOptions: FileOptions = {
        ...input,
        latest: earlier?.latest,
        directory,
        jobStorage,
        cwd: job.cwd,
      }
      const plan = await planFiles(input.paths, outputDirectory, options, fileOptions).catch((error) => {
        // A read that the job has aborted is not the input's fault.
        throw options.signal.reason ?? error
      })
      return requireSameFiles(plan, earlier)
    }
    case 'ranges':
    case 'kv': {
      const keyOptions = { ...options, placement, runtime, earlier: earlier?.ranges, snapshot: earlier?.snapshot }
      const slots = Math.max(1, context.peers().length) * Math.max(1, context.workers)
      const prefix = wholePrefixOf(input)
      const planned = prefix && (await planOutput(kv, prefix, keyOptions))
      return planned ?? planRanges(kv, input, { ...keyOptions, slots })
    }
    case 'items':
      return planItems(input.items, directory, options)
  }
}

/** Returns the plan if its files are those that the job started with, and throws otherwise. */
async function requireSameFiles(plan: InputPlan, earlier: EarlierPlan | undefined): Promise<InputPlan> {
  const { digest, isLasting } = earlier ?? {}
  if (isLasting === false) {
    await plan.close()
    throw new InvalidArgumentError(
      'The input could be read only once, and the node that read it is gone: run the job again',
      'INPUT_CHANGED',
    )
  }
  if (digest === undefined || (plan.source !== undefined && Buffer.compare(digest, plan.source.digest) === 0))
    return plan
  await plan.close()
  throw new InvalidArgumentError(
    'The input files have changed, or are different on the node that took over the job',
    'INPUT_CHANGED',
  )
}
