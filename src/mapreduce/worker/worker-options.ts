/** The options of a node's WorkerService, which its attempts share. */
import type { Runtime } from '../../base/runtime.js'
import type { ClaimTiming } from '../output/output-claim.js'
import type { PlacedStore } from '../plan/placement.js'
import type { SplitFiles } from '../plan/split-files.js'
import type { JobMessenger, PeerAddress } from '../protocol/peers.js'
import type { KeptJobs } from './job-directories.js'

export interface WorkerServiceOptions extends PlacedStore {
  readonly messenger: JobMessenger
  readonly nodeId: string
  readonly peers: () => readonly PeerAddress[]
  /** Modules by the names of their jobs. */
  readonly jobs: Readonly<Record<string, URL>>
  /** This runner's own folder. */
  readonly folder: string
  readonly runtime: Runtime
  readonly workers: number
  /** Different each time that the node starts. */
  readonly incarnation: string
  /** A job that hears nothing of its coordinator for so long is over. */
  readonly coordinatorTimeoutMs: number
  /** JavaScript heap of each thread. */
  readonly threadHeapBytes: number
  /** Map buffer of each thread. */
  readonly taskMemoryBytes: number
  /** Outputs kept in memory over all jobs. */
  readonly outputMemoryBytes: number
  readonly claimTiming: ClaimTiming
  /** What an earlier life of this node has kept, by job, once its folder is cleared of all else. */
  readonly kept: Promise<KeptJobs>
  /** How long a job that is detached waits for a coordinator, while it stands in the store. */
  readonly detachedTimeoutMs: number
  /** A node has told of a job that it coordinates. */
  readonly onBeat: (jobId: string, coordinator: string) => void
  /** A job is over. */
  readonly onEnd: (jobId: string) => void
  /** The files of a split of a job that is run from this node. */
  readonly ownFilesOf: (jobId: string, taskId: number) => Promise<SplitFiles | undefined>
}
