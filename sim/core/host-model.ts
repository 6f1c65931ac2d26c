import type { RaftOptions } from '../../src/raft/types.js'

/** The options of a core that do not depend on the replica. */
export type CoreLimits = Pick<
  RaftOptions,
  | 'electionTimeoutMs'
  | 'heartbeatIntervalMs'
  | 'quiesceAfterHeartbeats'
  | 'waivesPromise'
  | 'maxInflightBytes'
  | 'maxAppendBytes'
  | 'maxTailBytes'
  | 'maxUncommittedBytes'
>

/** The behaviour of a host, generated for each run. */
export interface HostModel {
  readonly limits: CoreLimits
  /** The maximum time that inputs wait in order to be drained together. With 0, the host drains after each input. */
  readonly cycleDelayUs: number
  /** Mean time between commit and apply. */
  readonly applyDelayUs: number
  /** Bytes of entries applied in one slice. */
  readonly applySliceBytes: number
  /**
   * The applied entries that the state machine loses in a crash, because it is flushed in the background: none, the
   * latest ones, or all that were not synced.
   */
  readonly losesState: 'never' | 'some' | 'all'
  /** If true, each work item of a write is reported by a separate `persisted` input. */
  readonly reportsEachWork: boolean
  /** The number of applied entries at which the log is compacted, or 0 to disable compaction. */
  readonly compactEntries: number
  /** The number of applied entries that a compaction keeps. */
  readonly compactKeeps: number
  /** The mean time between capturing a snapshot and installing it. */
  readonly snapshotUs: number
  /** Probability of a crash right after a step that changed role or term. */
  readonly crashAtChange: number
  /** The probability that a leader crashes after appending a configuration, before sending it to any other replica. */
  readonly crashAtConfiguration: number
  /** The probability of a crash while a truncation is being written. */
  readonly crashAtTruncation: number
}
