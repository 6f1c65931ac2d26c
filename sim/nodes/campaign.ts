/** Runs the node simulator over a range of seeds (a campaign) and sums up the results for `npm run sim -- --node`. */

import { type CampaignTotals, Tally } from '../campaign.js'
import { type MutationOutcome, searchSeeds } from '../injected-bug.js'
import type { Violation } from '../violation.js'
import { directedPlan } from './bugs/directed-plans.js'
import type { NodeMutation } from './bugs/mutation.js'
import { generateNodePlan, type NodePlan } from './plan.js'
import { type InjectBug, type NodeSimulationResult, runNodeSimulation } from './simulation.js'

export interface NodeCampaignOptions {
  readonly firstSeed: number
  readonly seeds: number
  readonly inject?: InjectBug
  /** Every nth seed is run twice and must produce the same trace. 0 disables the check. Default: 20. */
  readonly repeatEvery?: number
  /** Called after each seed. */
  readonly onResult?: (result: NodeSimulationResult) => void
}

export interface NodeCampaignSummary extends CampaignTotals<Violation> {
  /** The number of seeds that were run twice to check determinism. */
  readonly repeated: number
  readonly frames: number
}

/** Runs consecutive seeds. */
export async function runNodeCampaign(options: NodeCampaignOptions): Promise<NodeCampaignSummary> {
  const { firstSeed, seeds, inject, repeatEvery = 20 } = options
  const tally = new Tally<Violation>()
  const sums = { frames: 0, repeated: 0 }
  for (let seed = firstSeed; seed < firstSeed + seeds; seed++) {
    const result = await runNodeSimulation({ seed, ...(inject === undefined ? {} : { inject }) })
    let { violation } = result
    if (repeatEvery > 0 && (seed - firstSeed) % repeatEvery === 0) {
      sums.repeated++
      const rerun = await runNodeSimulation({ seed, ...(inject === undefined ? {} : { inject }) })
      if (rerun.traceHash !== result.traceHash) {
        violation ??= {
          seed,
          invariant: 'determinism',
          message: `Two runs of the same seed produced different traces: ${result.traceHash} and ${rerun.traceHash}`,
        }
      }
    }
    sums.frames += result.frames
    tally.add({ ...result, violation })
    options.onResult?.({ ...result, violation })
  }
  return { ...sums, ...tally.totals() }
}

/** Runs consecutive seeds with a bug injected, until one catches the bug or the budget is exhausted. */
export function runNodeMutation(
  mutation: NodeMutation,
  firstSeed: number,
  budgetSeeds: number,
): Promise<MutationOutcome> {
  const run = (seed: number) => runNodeSimulation({ seed, plan: planOfSeed(seed, mutation), inject: mutation.inject })
  return searchSeeds(mutation, firstSeed, budgetSeeds, run)
}

/** Returns the plan of a seed: the directed plan of the injected bug if there is one, and otherwise a random plan. */
export function planOfSeed(seed: number, mutation: NodeMutation | undefined): NodePlan {
  return mutation === undefined ? generateNodePlan(seed) : directedPlan(mutation.plan, seed)
}
