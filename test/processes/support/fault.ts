/** The interface of a fault, and the context in which it runs. */
import type { Node } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import type { Checks } from './checks.js'
import type { ColdKeys } from './cold-keys.js'
import type { Load } from './load.js'
import type { ProcessCluster } from './process-cluster.js'

/** What became of the damages to files. */
export interface DamageCounts {
  /** Found before the fault asked for a check: by a request, a backup or a move, or when the node opened. */
  foundByRead: number
  foundByCheck: number
  /** Removed by compaction before anything depended on them. */
  discarded: number
  /** The kills that left a node's state database set aside, in the middle of its repair. */
  killsDuringRepair: number
}

export interface FaultContext {
  readonly cluster: ProcessCluster
  readonly load: Load
  readonly random: SeededRandom
  /** A client that administers the cluster. */
  readonly operator: Node
  readonly checks: Checks
  readonly coldKeys: ColdKeys
  readonly damages: DamageCounts
  /** Records how long writes stalled after a leader was killed or closed. */
  recordStall(how: 'killed' | 'closed', ms: number): void
}

export interface Fault {
  /** The codes of the hazards in `/docs` that the fault exercises. */
  readonly hazards: string
  /** What the fault requires: link proxies, a disk that can be filled, syncs that can fail, or data to damage. */
  readonly needs?: 'links' | 'small-disk' | 'sync-faults' | 'cold-keys'
  /**
   * Runs before `run`, and before the round takes snapshots. It may wait for rebalancing, which snapshots that follow
   * each other without a gap would postpone for minutes.
   */
  prepare?(context: FaultContext): Promise<void>
  run(context: FaultContext): Promise<void>
}
