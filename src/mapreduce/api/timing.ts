/** The intervals and timeouts of jobs, and their defaults. */

/** The intervals and timeouts of a job's coordinator, in milliseconds. `defaultJobTiming` has the defaults. */
export interface CoordinatorTiming {
  /** The interval between heartbeats to each worker node, in milliseconds. Default: 500. */
  readonly heartbeatMs: number
  /** How long a node may fail to respond before its tasks run again elsewhere, in milliseconds. Default: 3,000. */
  readonly nodeTimeoutMs: number
  /**
   * How long a job waits for a node that can run it before it fails with `NO_WORKERS`, in milliseconds.
   * Default: 30,000.
   */
  readonly noWorkersTimeoutMs: number
  /**
   * How many milliseconds a task runs before a speculative attempt may start on a second node, unless the job sets its
   * own `backupAfterMs`. 0 disables speculative attempts. Default: 10,000.
   */
  readonly backupAfterMs: number
}

/** The times to live of a job's record in the store, and of the coordinator's ownership of the job. */
export interface RecordTiming {
  /** How long a coordinator's ownership of a job lasts without a renewal, in milliseconds. Default: 4,000. */
  readonly claimMs: number
  /**
   * How long the rest of the record is kept without renewal, and how long a result can be fetched, in milliseconds.
   * Default: 600,000.
   */
  readonly keepMs: number
}

/** The timing of the output lock, which a job holds on the prefix of `toKv`. It is set with `timing.claim`. */
export interface ClaimTiming {
  /** The interval between renewals of the output lock, in milliseconds. Default: 4,000. */
  readonly renewMs: number
  /** How long an output lock lasts without a renewal, in milliseconds. Default: 15,000. */
  readonly expiryMs: number
}

/** The intervals and timeouts of jobs, in milliseconds. */
export interface JobTiming extends CoordinatorTiming {
  /** How long a worker node keeps a job without a message from its coordinator, in milliseconds. Default: 15,000. */
  readonly coordinatorTimeoutMs: number
  /** The times to live of the coordinator's ownership of a job, and of the job's record in the store. */
  readonly record: RecordTiming
  /** The timing of the output lock, which marks an unfinished output in the store as belonging to a running job. */
  readonly claim: ClaimTiming
}

/**
 * The default timing: a heartbeat every 500 ms. A worker node counts as lost after 3 s and a coordinator after 15 s. A
 * job fails after 30 s without a usable node.
 */
export const defaultJobTiming: JobTiming = {
  heartbeatMs: 500,
  nodeTimeoutMs: 3000,
  noWorkersTimeoutMs: 30_000,
  backupAfterMs: 10_000,
  coordinatorTimeoutMs: 15_000,
  record: { claimMs: 4000, keepMs: 600_000 },
  claim: { renewMs: 4000, expiryMs: 15_000 },
}
