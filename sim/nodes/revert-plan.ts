/** Plans the revert trials of a run, in which a member's disk is replaced by an earlier image of it. */
import { SeededRandom } from '../../src/testing/seeded-random.js'

export interface RevertTrial {
  /** These choose two voters of the meta group: the one that is reverted, and one that misses the last writes. */
  readonly victim: number
  readonly laggard: number
  /** Whether the image is taken of a running node, whose run then goes on. */
  readonly isRunning: boolean
  /** If true, the laggard stops before the image is taken, and only nodes that it cannot reach know a later state. */
  readonly isLaggardUnaware: boolean
  /** How often the copy starts and loses power before any other node runs. */
  readonly loneStarts: number
}

export function generateRevertTrials(seed: number, count: number): RevertTrial[] {
  const random = new SeededRandom(seed, 'node reverts')
  return Array.from({ length: count }, () => ({
    victim: random.integer(0, 99),
    laggard: random.integer(0, 99),
    isRunning: random.chance(0.5),
    isLaggardUnaware: random.chance(0.3),
    loneStarts: random.pick([0, 0, 3]),
  }))
}

/** Generates trials for a third of the runs. */
export function randomRevertTrials(seed: number): RevertTrial[] {
  return generateRevertTrials(seed, new SeededRandom(seed, 'node revert count').pick([0, 0, 0, 0, 1, 2]))
}
