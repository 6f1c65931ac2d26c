/** Runs a lab scenario with several seeds. Every scenario is randomized, so a single passing run proves little. */
import { seedRange } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import { RaftLab, type RaftLabOptions } from './raft-lab.js'

/**
 * Declares a test, under the lab's name for it, that runs the scenario with consecutive seeds: `seeds` in the thorough
 * suite, and otherwise a fifth of them.
 */
export function scenario(
  title: string,
  options: Omit<RaftLabOptions, 'seed'> & { readonly seeds: number },
  run: (lab: RaftLab) => void,
): void {
  const seeds = sized(Math.ceil(options.seeds / 5), options.seeds)
  it(`${title} (${options.servers} servers, ${options.unreliable ? 'unreliable' : 'reliable'}, ${seeds} seeds)`, () => {
    for (const seed of seedRange(seeds)) {
      try {
        run(new RaftLab({ ...options, seed }))
      } catch (cause) {
        throw new Error(`seed ${seed}: ${cause instanceof Error ? cause.message : String(cause)}`, { cause })
      }
    }
  })
}
