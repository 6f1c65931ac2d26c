/** Runs the core simulator over a range of seeds (a campaign) and sums up the results for `npm run sim`. */
import { addCounts, sorted } from '../counts.js'
import type { Mutation } from './bugs/mutations.js'
import { generatePlan } from './plan.js'
import { defaultParts, runSimulation, type SimulationResult, type Violation } from './simulation.js'

export interface CampaignOptions {
  readonly firstSeed: number
  readonly seeds: number
  /** The bug to inject, if any. */
  readonly mutation?: Mutation | undefined
  /** Called after each seed. */
  readonly onResult?: (result: SimulationResult) => void
}

export interface CampaignSummary {
  readonly seeds: number
  /** The number of events that were run. */
  readonly steps: number
  readonly simulatedSeconds: number
  readonly realSeconds: number
  readonly messages: number
  readonly elections: number
  readonly committed: number
  readonly operations: Readonly<Record<string, number>>
  /** How often each kind of fault happened. */
  readonly faults: Readonly<Record<string, number>>
  /** How often each state of interest was reached. */
  readonly reached: Readonly<Record<string, number>>
  readonly violations: readonly Violation[]
}

/** Returns what a seed runs with. A rare bug has its own plans, which provoke it more often than the usual ones. */
export function optionsFor(seed: number, mutation?: Mutation) {
  return { seed, plan: (mutation?.plan ?? generatePlan)(seed), parts: mutation?.parts() ?? defaultParts }
}

/** Runs consecutive seeds. */
export function runCampaign(options: CampaignOptions): CampaignSummary {
  const startedMs = performance.now()
  const faults: Record<string, number> = {}
  const reached: Record<string, number> = {}
  const operations: Record<string, number> = {}
  const violations: Violation[] = []
  let steps = 0
  let simulatedUs = 0
  let messages = 0
  let elections = 0
  let committed = 0
  for (let seed = options.firstSeed; seed < options.firstSeed + options.seeds; seed++) {
    const result = runSimulation(optionsFor(seed, options.mutation))
    steps += result.steps
    simulatedUs += result.simulatedUs
    messages += result.messages
    elections += result.elections
    committed += result.committed
    addCounts(faults, result.faults)
    addCounts(reached, result.reached)
    addCounts(operations, { ...result.operations })
    if (result.violation !== null) violations.push(result.violation)
    options.onResult?.(result)
  }
  return {
    seeds: options.seeds,
    steps,
    simulatedSeconds: Math.round(simulatedUs / 1e3) / 1e3,
    realSeconds: Math.round(performance.now() - startedMs) / 1e3,
    messages,
    elections,
    committed,
    operations,
    faults: sorted(faults),
    reached: sorted(reached),
    violations,
  }
}

export interface MutationOutcome {
  readonly name: string
  /** The number of seeds needed to catch the bug, or null if no seed caught it. */
  readonly caughtAfterSeeds: number | null
  /** The invariant that caught the bug. */
  readonly invariant: string | null
}

/** Runs consecutive seeds with a bug injected, until one catches the bug or the budget is exhausted. */
export function runMutation(mutation: Mutation, firstSeed: number, budgetSeeds: number): MutationOutcome {
  for (let tried = 1; tried <= budgetSeeds; tried++) {
    const { violation } = runSimulation(optionsFor(firstSeed + tried - 1, mutation))
    if (violation !== null) return { name: mutation.name, caughtAfterSeeds: tried, invariant: violation.invariant }
  }
  return { name: mutation.name, caughtAfterSeeds: null, invariant: null }
}
