/**
 * Shrinks a failing plan to a smaller plan that violates the same invariant. Each purpose and each node has its own
 * random stream, so removing one part of a plan barely affects the rest.
 *
 * The plan is first truncated at the time of the failure. Then whole fault rates and kinds are removed, then individual
 * faults and operations by delta debugging (ddmin, Zeller and Hildebrandt 2002), and finally client nodes and groups. A
 * candidate is kept only if it violates the same invariant.
 */

import type { ViolationCode } from '../violation.js'
import type { NodePlan } from './plan.js'
import { type InjectBug, type NodeSimulationResult, runNodeSimulation } from './simulation.js'

export interface ShrinkOptions {
  readonly plan: NodePlan
  /** The invariant that every smaller plan must still violate. */
  readonly invariant: ViolationCode
  readonly inject?: InjectBug
  /** The maximum number of runs. Default: 300. */
  readonly maxRuns?: number
}

export interface ShrunkPlan {
  readonly plan: NodePlan
  readonly runs: number
  /** The result of running the smallest plan. */
  readonly result: NodeSimulationResult
}

/** Shrinks a failing plan. Throws if the plan does not violate the invariant. */
export async function shrinkPlan({ plan, invariant, inject, maxRuns = 300 }: ShrinkOptions): Promise<ShrunkPlan> {
  let best = plan
  let bestResult: NodeSimulationResult | null = null
  let runs = 0
  const attempt = async (candidate: NodePlan): Promise<boolean> => {
    if (runs >= maxRuns) return false
    runs++
    const result = await runNodeSimulation({
      seed: candidate.seed,
      plan: candidate,
      ...(inject === undefined ? {} : { inject }),
    })
    if (result.violation?.invariant !== invariant) return false
    best = candidate
    bestResult = result
    return true
  }
  if (!(await attempt(plan))) throw new Error(`The plan of seed ${plan.seed} does not violate ${invariant}`)
  await truncateEnd()
  for (const rate of ['lossRate', 'repeatRate', 'heldRate', 'flipRate'] as const) {
    if (best.network[rate] > 0) await attempt({ ...best, network: { ...best.network, [rate]: 0 } })
  }
  if (best.clockDrift > 0) await attempt({ ...best, clockDrift: 0 })
  for (const kind of new Set(best.faults.map((fault) => fault.kind)))
    await attempt({ ...best, faults: best.faults.filter((fault) => fault.kind !== kind) })
  await minimise('stopTrials')
  await minimise('revertTrials')
  await minimise('restartTrials')
  await minimise('operations')
  await minimise('transactions')
  await minimise('faults')
  await minimise('locks')
  await minimise('jobs')
  await minimise('queueControls')
  await minimise('indexCalls')
  await minimise('totalsReaders')
  await minimise('totalsWrites')
  await minimise('moves')
  await minimise('groupChanges')
  await minimise('comparisons')
  await minimise('snapshots')
  if (best.clientNodes > 0) await attempt({ ...best, clientNodes: 0 })
  for (let groups = 1; groups < best.groups; groups++)
    if (await attempt({ ...best, groups, hasDefaultGroups: false })) break
  for (let nodes = best.replicas; nodes < best.nodes; nodes++) if (await attempt({ ...best, nodes })) break
  await minimise('faults')
  return { plan: best, runs, result: bestResult! }

  async function truncateEnd(): Promise<void> {
    const endUs = Math.min(best.faultyUs, bestResult!.simulatedUs + 1)
    const truncatedAt = (atUs: number): NodePlan => ({
      ...best,
      faultyUs: atUs,
      faults: best.faults.filter((fault) => fault.atUs <= atUs),
      operations: best.operations.filter((operation) => operation.atUs <= atUs),
    })
    await attempt(truncatedAt(endUs))
    for (const part of [0.25, 0.5, 0.75]) if (await attempt(truncatedAt(best.faultyUs * part))) break
  }

  /** Removes progressively smaller parts of a list (ddmin). */
  async function minimise(
    list:
      | 'faults'
      | 'stopTrials'
      | 'revertTrials'
      | 'restartTrials'
      | 'operations'
      | 'transactions'
      | 'locks'
      | 'jobs'
      | 'queueControls'
      | 'indexCalls'
      | 'totalsReaders'
      | 'totalsWrites'
      | 'moves'
      | 'groupChanges'
      | 'comparisons'
      | 'snapshots',
  ): Promise<void> {
    let parts = 2
    while (runs < maxRuns) {
      const items: readonly unknown[] = best[list] ?? []
      if (items.length === 0) return
      const size = Math.ceil(items.length / parts)
      let smaller = false
      for (let start = 0; start < items.length && !smaller; start += size) {
        const rest = [...items.slice(0, start), ...items.slice(start + size)]
        smaller = await attempt({ ...best, [list]: rest })
      }
      if (smaller) parts = Math.max(2, parts - 1)
      else if (size === 1) return
      else parts = Math.min(items.length, parts * 2)
    }
  }
}
