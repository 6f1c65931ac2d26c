/** The definition of an injected bug of the node simulator. mutations.ts lists the bugs. */

import type { InjectedBug } from '../../injected-bug.js'
import type { Seams } from '../seams.js'
import type { DirectedPlanName } from './directed-plans.js'

export interface NodeMutation extends InjectedBug {
  readonly inject: (seams: Seams) => void
  /** The directed plan that exposes the bug. */
  readonly plan: DirectedPlanName
}
