/** The public types of replica checks: the options and the report of `cluster.check`, and what the status shows. */
import type { NodeId } from '../../base/node-id.js'
import type { WaitOptions } from '../../kv/kv.js'

/** The options of `cluster.check`. By default there is no timeout. */
export interface CheckOptions extends WaitOptions {
  /**
   * Whether to rebuild a replica that differs from the majority. A replica that fails its own checksums stops and is
   * rebuilt in any case. Default: true.
   */
  readonly repair?: boolean | undefined
  /** The groups to check. Default: all of them, including group 0, which holds the cluster map. */
  readonly groups?: readonly number[] | undefined
  /** Called as the check advances. An exception from it becomes a process warning. */
  readonly onProgress?: ((progress: CheckProgress) => void) | undefined
}

/** The progress of a check, as `onProgress` receives it. */
export interface CheckProgress {
  /** The group that is being checked. */
  readonly group: number
  /** Whether the group's replicas are being compared, or one of them is being rebuilt. */
  readonly phase: 'comparing' | 'rebuilding'
  /** The number of groups that have been checked. */
  readonly doneGroups: number
  /** The number of groups that the check covers. */
  readonly totalGroups: number
  /** An estimate of how much of the whole check is done, from 0 to 1. It never decreases. */
  readonly fraction: number
}

/**
 * The result of a check, from best to worst:
 *
 * - `equal`: all voters hold the same data.
 * - `repaired`: a replica was corrupt or differed and has been rebuilt, and all voters now hold the same data.
 * - `incomplete`: a replica could not be compared, for example because it is down. No corruption is known to remain.
 * - `inconsistent`: replicas differ or one is corrupt, and that has not been repaired.
 */
export type CheckOutcome = 'equal' | 'repaired' | 'incomplete' | 'inconsistent'

/** What a check found on one voter of a group. */
export interface ReplicaCheck {
  /** The node that holds the replica. */
  readonly node: NodeId
  /**
   * - `equal`: its digest is that of the majority, or of every replica that could be compared.
   * - `odd`: its digest differs from that of a majority of the group's voters.
   * - `undecided`: the digests differ, and no majority of the voters has the same one.
   * - `corrupt`: its stored data does not match its checksums.
   * - `unavailable`: it could not be compared.
   */
  readonly state: 'equal' | 'odd' | 'undecided' | 'corrupt' | 'unavailable'
  /** The digest of its data, in hexadecimal. It is comparable only with those of the same `GroupCheck`. */
  readonly digest?: string
  /** The number of keys that the digest covers. */
  readonly keys?: number
  /** The total size of what the digest covers, in bytes. */
  readonly bytes?: number
  /** The shards in which it differs from the majority or, without a majority, from any other replica. */
  readonly differingShards?: readonly number[]
  /** Why it is corrupt or unavailable. */
  readonly reason?: string
  /** Present if it has been replaced. The other fields then describe the old replica, as the check found it. */
  readonly isRebuilt?: true
}

/** What a check found in one group. */
export interface GroupCheck {
  /** The id of the group. */
  readonly group: number
  /** The result for this group. */
  readonly outcome: CheckOutcome
  /** The log index at which the replicas were last compared. Null if no replica produced a digest. */
  readonly index: number | null
  /** Why the outcome is `incomplete` or `inconsistent`. */
  readonly reason?: string
  /** The group's voters, sorted by node. */
  readonly replicas: readonly ReplicaCheck[]
  /**
   * Corrupt files that made no replica corrupt, such as a segment of the Raft log that was replaced. Each sentence
   * starts with its node, and appears once per check. Warnings do not affect the outcome.
   */
  readonly warnings?: readonly string[]
}

/** The result of `cluster.check`. */
export interface CheckReport {
  /** The worst outcome of any group. */
  readonly outcome: CheckOutcome
  /** When the check started, in milliseconds since the Unix epoch. */
  readonly startedAtMs: number
  /** When the check ended, in milliseconds since the Unix epoch. */
  readonly endedAtMs: number
  /** The result for each group that was checked. */
  readonly groups: readonly GroupCheck[]
}

/** The summary that the cluster stores of a check of all groups. */
export interface CheckSummary {
  /** The worst outcome of any group. */
  readonly outcome: CheckOutcome
  /** When the check started, in milliseconds since the Unix epoch. */
  readonly startedAtMs: number
  /** When the check ended, in milliseconds since the Unix epoch. */
  readonly endedAtMs: number
  /** The groups whose outcome was `incomplete` or `inconsistent`. */
  readonly unresolvedGroups: readonly number[]
  /** The replicas that were rebuilt. */
  readonly rebuilt: readonly { readonly group: number; readonly node: NodeId }[]
}

/** A check that is in progress. */
export interface RunningCheck extends CheckProgress {
  /** The unique id of the check. */
  readonly id: string
  /** The node or client that coordinates the check. */
  readonly node: NodeId
  /** True for a periodic background check, and false for one that `cluster.check` requested. */
  readonly isBackground: boolean
}

/** A group whose replicas were found to differ, and were not repaired. It stays until a check finds them equal. */
export interface ReplicaDifference {
  /** The id of the group. */
  readonly group: number
  /** The nodes that were compared, grouped by equal digests. The largest set comes first. */
  readonly sets: readonly (readonly NodeId[])[]
  /** Whether the first set is a majority of the group's voters. */
  readonly hasMajority: boolean
}

/** The state of a cluster's replica checks. */
export interface CheckStatus {
  /** The last check of all groups, in the background or on demand. Null if none has ended yet. */
  readonly last: CheckSummary | null
  /** The checks that are in progress. */
  readonly running: readonly RunningCheck[]
  /** The groups whose replicas differ and have not been repaired. */
  readonly differences: readonly ReplicaDifference[]
  /**
   * A counter that increases with each change of `last` or `differences`. Use it to find the newer of two nodes'
   * reports.
   */
  readonly revision: number
}
