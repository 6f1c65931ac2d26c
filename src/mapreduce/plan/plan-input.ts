/**
 * Plans the splits of a job, for any kind of input.
 *
 * Invariants:
 * 1. A coordinator that takes over a job arrives at the same splits as its predecessor, or fails.
 * 2. The splits of the later jobs in a chain follow those of the input.
 */

import { InvalidArgumentError } from '../../base/errors.js'
import { jobProtocolVersion } from '../../base/protocol.js'
import type { CheckedOptions } from '../api/job-options.js'
import type { RunnerContext } from '../api/runner-context.js'
import { sourcesOf } from '../api/store-input.js'
import { type FileOptions, planFiles, requireUpgrade } from './plan-files.js'
import { planItems } from './plan-items.js'
import { planKeys } from './plan-keys.js'
import { planOutput } from './plan-output.js'
import { planRanges } from './plan-ranges.js'
import type { EarlierPlan, InputPlan, PartSplit, PlanOptions } from './splits.js'

interface PlanContext extends RunnerContext {
  readonly job: CheckedOptions
  /** The job's own directory on this node. */
  readonly directory: string
}

export async function planInput(context: PlanContext, options: PlanOptions, earlier?: EarlierPlan): Promise<InputPlan> {
  const isVersion1 = earlier === undefined && (await needsVersion1(context, options))
  const plan = await planSource(
    context,
    { ...options, isVersion1, skipBadRecords: context.job.skipBadRecords },
    earlier,
  )
  const parts = context.job.before.flatMap(({ reducers }, at) =>
    Array.from({ length: reducers }, (_, part): PartSplit => ({ kind: 'part', stage: at + 1, part })),
  )
  return { ...plan, splits: [...plan.splits, ...parts] }
}

/** Whether the job's tasks may run on nodes of protocol 1. Throws if its output would be impossible there. */
async function needsVersion1({ job, placement }: PlanContext, { records, signal }: PlanOptions): Promise<boolean> {
  const writesCsv = job.output.kind === 'folder' && job.output.format === 'csv'
  const hasPreambles = job.input.kind === 'files' && (records === 'csv' || records === 'json-file')
  if (job.engine === 'inline' || !(writesCsv || hasPreambles)) return false
  if (((await placement?.protocolVersion?.(signal)) ?? jobProtocolVersion) >= jobProtocolVersion) return false
  return writesCsv ? requireUpgrade("`format: 'csv'`") : true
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
        earlierDigest: earlier?.digest,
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
      if (input.kind === 'ranges') return planRanges(kv, input, { ...keyOptions, slots })
      return (await planOutput(kv, input.prefix, keyOptions)) ?? planKeys(kv, sourcesOf(input), keyOptions)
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
