/** The interface of a fault, and the context in which it runs. */
import type { Node } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import type { Load } from './load.js'
import type { ProcessCluster } from './process-cluster.js'

export interface FaultContext {
  readonly cluster: ProcessCluster
  readonly load: Load
  readonly random: SeededRandom
  /** A client that administers the cluster. */
  readonly operator: Node
  /** Records how long writes stalled after a leader was killed or closed. */
  recordStall(how: 'killed' | 'closed', ms: number): void
}

export interface Fault {
  /** The codes of the hazards in `/docs` that the fault exercises. */
  readonly hazards: string
  /** What the fault requires: link proxies, a disk that can be filled, or syncs that can fail. */
  readonly needs?: 'links' | 'small-disk' | 'sync-faults'
  run(context: FaultContext): Promise<void>
}
