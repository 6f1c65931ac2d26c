/** The definition of an injected bug of the core simulator. mutations.ts lists the bugs. */

import type { InjectedBug } from '../../injected-bug.js'
import type { SimulationPlan } from '../plan.js'
import type { SimulationParts } from '../simulation.js'

/** A bug that can be injected by name. */
export interface Mutation extends InjectedBug {
  /** Returns the simulation parts that contain the bug. */
  parts(): SimulationParts
  /** Generates the plan for a seed. Default: the plan that the seed has without the bug. */
  readonly plan?: (seed: number) => SimulationPlan
}
