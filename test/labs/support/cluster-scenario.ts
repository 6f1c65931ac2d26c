/**
 * Declares a test of lab 4, which runs on its own cluster in simulated time. A failure names its seed, and `SEED=…`
 * reproduces it.
 */
import { firstSeed as seed } from '../../support/seed.js'
import { ClusterLab, type ClusterLabOptions } from './cluster-lab.js'

export interface ScenarioOptions {
  readonly servers: number
  readonly unreliable?: boolean
  /** The log size in bytes that triggers compaction. Default: never compact. */
  readonly maxRaftState?: number
  /** How long clients run in the timed scenarios of lab 2. Default: the lab's duration. */
  readonly durationMs?: number | undefined
}

export function scenario(title: string, options: ScenarioOptions, run: (lab: ClusterLab) => Promise<void>): void {
  const { servers, unreliable = false, maxRaftState = null } = options
  it(`${title} (${servers} servers, ${unreliable ? 'unreliable' : 'reliable'})`, async () => {
    const labOptions: ClusterLabOptions = { seed, servers, unreliable, maxRaftState }
    const lab = new ClusterLab(labOptions)
    if (options.durationMs !== undefined) lab.durationMs = options.durationMs
    try {
      await lab.run(run)
    } catch (cause) {
      throw new Error(`seed ${seed}: ${cause instanceof Error ? cause.message : String(cause)}`, { cause })
    } finally {
      lab.close()
    }
  })
}
