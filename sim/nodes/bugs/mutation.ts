/** The definition of an injected bug of the node simulator. mutations.ts lists the bugs. */
import type { Seams } from '../seams.js'
import type { DirectedPlanName } from './directed-plans.js'

export interface NodeMutation {
  readonly name: string
  /** Describes what goes wrong. */
  readonly description: string
  readonly inject: (seams: Seams) => void
  /** The directed plan that exposes the bug. */
  readonly plan: DirectedPlanName
}
