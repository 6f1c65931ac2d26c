/**
 * Runs a short random fault test over a range of seeds, as a quick check on every change to the core. The simulator
 * in sim/core is more thorough.
 */
import { seedRange } from '../support/seed.js'
import { sized } from '../support/thorough.js'
import { storm } from './support/storm.js'

describe('raft under random faults', () => {
  it('preserves every safety invariant and recovers', () => {
    for (const seed of seedRange(sized(40, 200))) {
      try {
        storm(seed)
      } catch (cause) {
        throw new Error(`seed ${seed}: ${(cause as Error).message}`, { cause })
      }
    }
  })
})
