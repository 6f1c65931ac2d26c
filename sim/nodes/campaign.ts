/** Runs the node simulator over a range of seeds (a campaign) and sums up the results for `npm run sim -- --node`. */

import { addCounts, sorted } from '../counts.js'
import { directedPlan } from './bugs/directed-plans.js'
import type { NodeMutation } from './bugs/mutations.js'
import { generateNodePlan, type NodePlan } from './plan.js'
import { type InjectBug, type NodeSimulationResult, type NodeViolation, runNodeSimulation } from './simulation.js'

export interface NodeCampaignOptions {
  readonly firstSeed: number
  readonly seeds: number
  readonly inject?: InjectBug
  /** Every nth seed is run twice and must produce the same trace. 0 disables the check. Default: 20. */
  readonly repeatEvery?: number
  /** Called after each seed. */
  readonly onResult?: (result: NodeSimulationResult) => void
}

export interface NodeCampaignSummary {
  readonly seeds: number
  /** The number of seeds that were run twice to check determinism. */
  readonly repeated: number
  /** The number of events that were run. */
  readonly steps: number
  readonly simulatedSeconds: number
  readonly realSeconds: number
  readonly frames: number
  readonly elections: number
  readonly committed: number
  readonly operations: Readonly<Record<string, number>>
  /** How often each kind of fault happened. */
  readonly faults: Readonly<Record<string, number>>
  /** How often each state of interest was reached. */
  readonly reached: Readonly<Record<string, number>>
  readonly violations: readonly NodeViolation[]
}

/** Runs consecutive seeds. */
export async function runNodeCampaign(options: NodeCampaignOptions): Promise<NodeCampaignSummary> {
  const startedMs = performance.now()
  const { firstSeed, seeds, inject, repeatEvery = 20 } = options
  const faults: Record<string, number> = {}
  const reached: Record<string, number> = {}
  const operations: Record<string, number> = {}
  const violations: NodeViolation[] = []
  const sums = { steps: 0, simulatedUs: 0, frames: 0, elections: 0, committed: 0, repeated: 0 }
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
    sums.steps += result.steps
    sums.simulatedUs += result.simulatedUs
    sums.frames += result.frames
    sums.elections += result.elections
    sums.committed += result.committed
    addCounts(faults, result.faults)
    addCounts(reached, result.reached)
    addCounts(operations, result.operations)
    if (violation !== null) violations.push(violation)
    options.onResult?.({ ...result, violation })
  }
  const { simulatedUs, ...counts } = sums
  return {
    seeds,
    ...counts,
    simulatedSeconds: Math.round(simulatedUs / 1e3) / 1e3,
    realSeconds: Math.round(performance.now() - startedMs) / 1e3,
    operations: sorted(operations),
    faults: sorted(faults),
    reached: sorted(reached),
    violations,
  }
}

export interface NodeMutationOutcome {
  readonly name: string
  /** The number of seeds needed to catch the bug, or null if no seed caught it. */
  readonly caughtAfterSeeds: number | null
  /** The invariant that caught the bug. */
  readonly invariant: string | null
}

/** Runs consecutive seeds with a bug injected, until one catches the bug or the budget is exhausted. */
export async function runNodeMutation(
  { name, inject, plan }: NodeMutation,
  firstSeed: number,
  budgetSeeds: number,
): Promise<NodeMutationOutcome> {
  for (let tried = 1; tried <= budgetSeeds; tried++) {
    const seed = firstSeed + tried - 1
    const { violation } = await runNodeSimulation({ seed, plan: directedPlan(plan, seed), inject })
    if (violation !== null) return { name, caughtAfterSeeds: tried, invariant: violation.invariant }
  }
  return { name, caughtAfterSeeds: null, invariant: null }
}

/** Returns the plan of a seed: the directed plan of the injected bug if there is one, and otherwise a random plan. */
export function planOfSeed(seed: number, mutation: NodeMutation | undefined): NodePlan {
  return mutation === undefined ? generateNodePlan(seed) : directedPlan(mutation.plan, seed)
}
