/** Plans the restart trials of a run (restart-trials.ts), from a random stream of their own. */
import { SeededRandom } from '../../src/testing/seeded-random.js'

export interface RestartTrial {
  /** The members that are drained first, as a bit for each node's number. At least one member is left undrained. */
  readonly drained: number
  /** The members that start only after the others have been judged, in the same form. */
  readonly late: number
  /** Whether all members get new addresses, and those as their seeds. */
  readonly moves: boolean
}

/** Half of the runs get two trials. */
export function planRestartTrials(seed: number): RestartTrial[] {
  const random = new SeededRandom(seed, 'node restarts')
  const some = () => random.integer(0, 0xffff)
  return Array.from({ length: random.pick([0, 2]) }, () => {
    const drained = random.pick([0, some() & some(), some(), 0xffff])
    return { drained, late: random.pick([0, drained, some()]), moves: random.chance(0.5) }
  })
}
