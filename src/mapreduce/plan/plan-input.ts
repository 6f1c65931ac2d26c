/**
 * The plan of a job, whatever it reads.
 *
 * Invariants:
 * 1. A coordinator that takes a job over comes to the splits of the one before, or fails.
 * 2. The splits of later jobs of a chain come behind those of the input.
 */
import { InvalidArgumentError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { CheckedOptions } from '../api/job-options.js'
import type { PlacedStore } from './placement.js'
import { planFiles } from './plan-files.js'
import { planItems } from './plan-items.js'
import { planKeys } from './plan-keys.js'
import { planOutput } from './plan-output.js'
import type { EarlierPlan, InputPlan, PartSplit, PlanOptions } from './splits.js'

interface PlannedJob extends PlacedStore {
  readonly job: CheckedOptions
  readonly runtime: Runtime
  /** The job's own folder on this node. */
  readonly folder: string
}

export async function planInput(planned: PlannedJob, options: PlanOptions, earlier?: EarlierPlan): Promise<InputPlan> {
  const plan = await planSource(planned, options, earlier)
  const parts = planned.job.before.flatMap(({ reducers }, at) =>
    Array.from({ length: reducers }, (_, part): PartSplit => ({ kind: 'part', stage: at + 1, part })),
  )
  return { ...plan, splits: [...plan.splits, ...parts] }
}

async function planSource(planned: PlannedJob, options: PlanOptions, earlier?: EarlierPlan): Promise<InputPlan> {
  const { job, kv, placement, runtime, folder } = planned
  const { input, output } = job
  switch (input.kind) {
    case 'files': {
      const outputFolder = output.kind === 'folder' ? output.path : undefined
      const reading = { ...input, latest: earlier?.latest, folder }
      return asBefore(await planFiles(input.paths, outputFolder, options, reading), earlier)
    }
    case 'kv': {
      const ofKeys = { ...options, placement, runtime, earlier: earlier?.ranges }
      return (await planOutput(kv, input.prefix, ofKeys)) ?? planKeys(kv, input.prefix, ofKeys)
    }
    case 'items':
      return planItems(input.items, folder, options)
  }
}

/** Refuses files that are not those that the job has begun with. */
async function asBefore(plan: InputPlan, earlier: EarlierPlan | undefined): Promise<InputPlan> {
  const { digest, isLasting } = earlier ?? {}
  if (isLasting === false) {
    await plan.close()
    throw new InvalidArgumentError(
      'the input could be read once only, and the node that had it is gone',
      'INPUT_CHANGED',
    )
  }
  if (digest === undefined || (plan.source !== undefined && Buffer.compare(digest, plan.source.digest) === 0))
    return plan
  await plan.close()
  throw new InvalidArgumentError(
    'the input files are not as they were, or not the same on the node that took the job over',
    'INPUT_CHANGED',
  )
}
