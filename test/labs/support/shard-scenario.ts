/** Declares a test on its own ShardLab in simulated time. A failure names its seed, and `SEED=…` reproduces it. */
import { firstSeed as seed } from '../../support/seed.js'
import { ShardLab, type ShardLabOptions } from './shard-lab.js'

export function shardScenario(
  title: string,
  options: Omit<ShardLabOptions, 'seed'>,
  run: (lab: ShardLab) => Promise<void>,
): void {
  it(title, async () => {
    const lab = new ShardLab({ ...options, seed })
    try {
      await lab.run(() => run(lab))
    } catch (cause) {
      throw new Error(`seed ${seed}: ${cause instanceof Error ? cause.message : String(cause)}`, { cause })
    } finally {
      lab.close()
    }
  })
}
