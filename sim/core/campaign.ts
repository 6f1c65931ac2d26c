/** Runs the core simulator over a range of seeds (a campaign) and sums up the results for `npm run sim`. */
import { type CampaignTotals, Tally } from '../campaign.js'
import { type MutationOutcome, searchSeeds } from '../injected-bug.js'
import type { Violation } from '../violation.js'
import type { Mutation } from './bugs/mutation.js'
import { generatePlan } from './plan.js'
import { defaultParts, runSimulation, type SimulationResult } from './simulation.js'

export interface CampaignOptions {
  readonly firstSeed: number
  readonly seeds: number
  /** The bug to inject, if any. */
  readonly mutation?: Mutation | undefined
  /** Called after each seed. */
  readonly onResult?: (result: SimulationResult) => void
}

export interface CampaignSummary extends CampaignTotals<Violation> {
  readonly messages: number
}

/** Returns what a seed runs with. A rare bug has its own plans, which provoke it more often than the usual ones. */
export function optionsFor(seed: number, mutation?: Mutation) {
  return { seed, plan: (mutation?.plan ?? generatePlan)(seed), parts: mutation?.parts() ?? defaultParts }
}

/** Runs consecutive seeds. */
export function runCampaign(options: CampaignOptions): CampaignSummary {
  const tally = new Tally<Violation>()
  let messages = 0
  for (let seed = options.firstSeed; seed < options.firstSeed + options.seeds; seed++) {
    const result = runSimulation(optionsFor(seed, options.mutation))
    messages += result.messages
    tally.add({ ...result, operations: { ...result.operations } })
    options.onResult?.(result)
  }
  return { messages, ...tally.totals() }
}

/** Runs consecutive seeds with a bug injected, until one catches the bug or the budget is exhausted. */
export function runMutation(mutation: Mutation, firstSeed: number, budgetSeeds: number): Promise<MutationOutcome> {
  return searchSeeds(mutation, firstSeed, budgetSeeds, async (seed) => runSimulation(optionsFor(seed, mutation)))
}
