/** The options of a node's WorkerService, which its attempts share. */
import type { Runtime } from '../../base/runtime.js'
import type { ClaimTiming } from '../output/output-claim.js'
import type { StoreWithPlacement } from '../plan/placement.js'
import type { SplitFiles } from '../plan/splits.js'
import type { JobMessenger, PeerAddress } from '../protocol/peers.js'
import type { PersistedJobs } from './leftovers.js'

export interface WorkerServiceOptions extends StoreWithPlacement {
  readonly messenger: JobMessenger
  readonly nodeId: string
  readonly peers: () => readonly PeerAddress[]
  /** The URL of each job's module, by job name. */
  readonly jobs: Readonly<Record<string, URL>>
  /** The directory in which each job gets a subdirectory. */
  readonly directory: string
  readonly runtime: Runtime
  readonly workers: number
  /** A random id that changes each time the node starts. */
  readonly incarnation: string
  /** A job is dropped after this long without a message from its coordinator. */
  readonly coordinatorTimeoutMs: number
  /** The JavaScript heap limit of each task process. */
  readonly taskHeapBytes: number
  /** The size of each task's map buffer. */
  readonly taskMemoryBytes: number
  /** The memory for task outputs, over all jobs. */
  readonly outputMemoryBytes: number
  readonly claimTiming: ClaimTiming
  /** The attempts that a previous incarnation of this node persisted. Resolves once all other files are removed. */
  readonly persisted: Promise<PersistedJobs>
  /** How long a detached job waits for a coordinator, provided that it still has a record in the store. */
  readonly detachedTimeoutMs: number
  /** Called for each heartbeat, task or copy that a coordinator sends. */
  readonly onHeartbeat: (jobId: string, coordinator: string) => void
  /** Called when the coordinator has ended a job. */
  readonly onEnd: (jobId: string) => void
  /** Returns the files of a split, for a job that this node coordinates. */
  readonly localFilesOf: (jobId: string, taskId: number) => Promise<SplitFiles | undefined>
}
