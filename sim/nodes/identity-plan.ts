/** Plans the identity trials of a run (identity-trials.ts), from a random stream of their own. */
import { SeededRandom } from '../../src/testing/seeded-random.js'

const kinds = ['clone', 'clone-cut-off', 'clone-of-paused', 'clone-at-same-address', 'moved', 'emptied'] as const

export interface IdentityTrial {
  readonly kind: (typeof kinds)[number]
  /** Chooses the member. */
  readonly node: number
  /** When a clone's disk is copied, as a share of the phase with faults. */
  readonly copiedAt: number
}

/** By default, half of the runs get two trials. */
export function planIdentityTrials(seed: number, wanted?: readonly IdentityTrial['kind'][]): IdentityTrial[] {
  const random = new SeededRandom(seed, 'node identities')
  const chosen = wanted ?? (random.chance(0.5) ? [random.pick(kinds), random.pick(kinds)] : [])
  return chosen.map((kind) => ({ kind, node: random.integer(0, 99), copiedAt: random.next() }))
}
