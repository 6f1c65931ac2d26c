/** The public types of replica checks: the options and the report of `cluster.check`, and what the status shows. */
import type { NodeId } from '../../base/node-id.js'
import type { WaitOptions } from '../../engine/kv/kv.js'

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

export interface CheckProgress {
  /** The group that is being checked. */
  readonly group: number
  readonly phase: 'comparing' | 'rebuilding'
  readonly doneGroups: number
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

export interface GroupCheck {
  readonly group: number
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

/** The result of `cluster.check`. Times are in milliseconds since the Unix epoch. */
export interface CheckReport {
  /** The worst outcome of any group. */
  readonly outcome: CheckOutcome
  readonly startedAtMs: number
  readonly endedAtMs: number
  readonly groups: readonly GroupCheck[]
}

/** What the cluster remembers of a check of all groups. */
export interface CheckSummary {
  readonly outcome: CheckOutcome
  readonly startedAtMs: number
  readonly endedAtMs: number
  /** The groups whose outcome was `incomplete` or `inconsistent`. */
  readonly unresolvedGroups: readonly number[]
  readonly rebuilt: readonly { readonly group: number; readonly node: NodeId }[]
}

export interface RunningCheck extends CheckProgress {
  readonly id: string
  /** The node or client that coordinates the check. */
  readonly node: NodeId
  readonly isBackground: boolean
}

/** A group whose replicas were found to differ, and were not repaired. It stays until a check finds them equal. */
export interface ReplicaDifference {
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
  readonly running: readonly RunningCheck[]
  readonly differences: readonly ReplicaDifference[]
  /** Of two nodes, the one with the higher revision has the newer `last` and `differences`. */
  readonly revision: number
}
