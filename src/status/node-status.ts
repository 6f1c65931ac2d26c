/** The types of the status that a node reports about itself. findings.ts describes what follows from it. */

import type { ArchiveStatus } from '../base/archive-types.js'
import type { Timers } from '../base/timers.js'
import type { AwaitedFounder } from '../cluster/bootstrap/bootstrap.js'
import type { CheckStatus } from '../cluster/check/report.js'
import type { MembershipState } from '../cluster/membership.js'
import type { SetAsideData } from '../engine/directory/set-aside.js'
import type { DiskFault } from '../engine/disk-watch.js'
import type { GroupStatus } from '../engine/group-status.js'
import type { DiskSpaceStatus } from '../engine/space/space-monitor.js'
import type { LevelDbBuild } from '../engine/storage/leveldb/binding.js'
import type { JobStatus } from '../mapreduce/index.js'
import type { BrokenLink } from '../shard/client/links.js'
import type { CertificateStatus } from './certificates.js'
import type { MemberMetrics } from './member-metrics.js'
import type { Notice } from './notices.js'

/** After `cluster.drain`, a node is `draining` while it still holds replicas, and `drained` once it holds none. */
export type DrainState = 'draining' | 'drained'

/** The replication factor, and whether the cluster has enough nodes for it. */
export interface Replication {
  /** The number of replicas that each group should have. */
  readonly wanted: number
  /** The number of nodes that may hold replicas: those that are not drained, whether or not they respond. */
  readonly eligibleNodes: number
}

/** A replica on this node that was found corrupt. It is rebuilt from a healthy replica, if there is one. */
export interface FailedReplica {
  /** The group of the replica. */
  readonly group: number
  /** `corrupt`: the replica waits to be rebuilt. `catching-up`: it is copying the group's data. */
  readonly stage: 'corrupt' | 'catching-up'
  /** The message of the error that stopped the replica. */
  readonly reason: string
  /** Present if no other replica has a healthy copy. The replica then serves what it can, and is not rebuilt. */
  readonly isLastCopy?: true
  /** Present while the replica is part of an old copy of the data directory, and waits for a healthy majority. */
  readonly isOldCopy?: true
}

/** What a node has found and repaired since it was opened. */
export interface CorruptionCounts {
  /** How often a replica was found corrupt, by a checksum or by a check. */
  readonly found: number
  /** How many replicas were rebuilt. */
  readonly rebuilt: number
  /** How often the node's state database was replaced because one of its files was corrupt. */
  readonly databasesReplaced: number
}

/** The status that a node reports about itself. Nodes of protocol 1 omit most of the optional members. */
export interface NodeStatus {
  /** The id of the node. */
  readonly id: string
  /** Whether the node stores data (`member`) or not (`client`). */
  readonly role: 'member' | 'client'
  /** The node's membership state: for example, whether it is still joining or has been removed. */
  readonly state: MembershipState | 'client'
  /** The id of the cluster. It is empty while the cluster is bootstrapping. */
  readonly clusterId: string
  /** The release of quorate that the node runs, such as `'0.5.0'`. */
  readonly release?: string
  /** The highest protocol version that the node's release supports. */
  readonly maxProtocolVersion?: number
  /**
   * The cluster's protocol version, as far as this node knows. Absent while the cluster is bootstrapping.
   */
  readonly protocolVersion?: number
  /**
   * A description of each problem that this node knows of, such as "group 2 has 2 of 3 replicas: c does not respond".
   * Only the leader of a group reports its missing replicas, and only the node's own `status()` reports that it is
   * shutting down. Empty while the node is healthy.
   */
  readonly problems: readonly string[]
  /** What needs no repair yet but deserves attention, such as a drained node or a certificate that expires soon. */
  readonly warnings?: readonly string[]
  /** Present from `cluster.drain` until `cluster.undrain`. The `state` remains `member`. */
  readonly drain?: DrainState
  /** The groups that serve no requests because a restore is running or was interrupted. */
  readonly restoring?: readonly number[]
  /** Present while the member cannot write to its disk. It recovers by itself when the disk does. */
  readonly diskFault?: DiskFault
  /**
   * The groups that count on this member, but in which it does not vote with current data yet: after a start, a disk
   * fault, or as the replacement of another member. It is not ready until the list is empty.
   */
  readonly catchingUp?: readonly number[]
  /**
   * The groups whose replicas on this node are briefly without a leader, because the leadership or the replica is being
   * moved. The node stays ready meanwhile.
   */
  readonly inTransition?: readonly number[]
  /** The data groups that have no replica on this node, and none of whose members reports a leader. */
  readonly leaderless?: readonly number[]
  /** The replication factor, and the number of nodes that may hold replicas. */
  readonly replication?: Replication
  /** The certificates of the node's transport. Empty if it has none, or does not report them. */
  readonly certificates?: readonly CertificateStatus[]
  /** The initial members that the cluster needs to finish bootstrapping, with the reason for each. Empty afterwards. */
  readonly waitingFor?: readonly AwaitedFounder[]
  /**
   * The replicas on this node, with the replication of their groups: `live` of the `voters` are responding, and
   * `wanted` is the target number of replicas. On the leader, `behind` names the responding voters that lack a write
   * from more than five seconds ago, if there are any.
   */
  readonly groups: readonly (GroupStatus & { readonly wanted: number; readonly behind?: readonly string[] })[]
  /** The running jobs that were started on this node. */
  readonly jobs: readonly JobStatus[]
  /** The last 20 warnings and errors of this node, oldest first. */
  readonly troubles: readonly Notice[]
  /**
   * The error that made this node, or one of its replicas, stop serving. Null if there is none, and again once a
   * corrupt replica has been replaced.
   */
  readonly failure: unknown
  /** Present while there is a `failure`. A failed `node` must be restarted, and a failed `replica` is replaced. */
  readonly failureScope?: 'node' | 'replica'
  /** The corrupt replicas on this node, until they have been rebuilt. */
  readonly failedReplicas?: readonly FailedReplica[]
  /** The corruption that this node has found and repaired. Absent for a client. */
  readonly corruption?: CorruptionCounts
  /** The space on this node's volume. Absent for a client, and if the volume has no size. */
  readonly diskSpace?: DiskSpaceStatus
  /** The groups that refuse writes with `NO_SPACE`, as far as this node knows. Absent for a client. */
  readonly fullGroups?: readonly number[]
  /** The set-aside data that is still on disk, oldest first. Absent for a client. */
  readonly setAside?: readonly SetAsideData[]
  /** This node's binary of LevelDB. Absent for a client, and for nodes before protocol 3, which run the stock one. */
  readonly leveldb?: LevelDbBuild
  /** The cluster's replica checks, as far as this node knows. Absent for a client, which can use `clusterStatus`. */
  readonly checks?: CheckStatus
  /** The state of continuous backup. Present on members that have the option `archive`. */
  readonly archive?: ArchiveStatus
  /** Present once `close` has been called. */
  readonly isClosed?: true
  /** Present while the node has no replicas of its own, as a client, and cannot reach any other node. */
  readonly isCutOff?: true
  /** Present with `isCutOff`: why each node cannot be reached, such as a refused connection or a rejected secret. */
  readonly unreachable?: readonly { readonly id: string; readonly reason: string }[]
  /** The members that this node has tried and failed to reach directly. Nodes before protocol 3 omit it. */
  readonly brokenLinks?: readonly BrokenLink[]
  /**
   * How many milliseconds this process's clock is ahead of `store.now()`, or behind it if negative. It is 0 while they
   * differ by at most 250 ms. Nodes of 0.5.0 omit it.
   */
  readonly clockOffsetMs?: number
  /** The `problems` that concern node ids, such as another process with this node's id. Absent for a client. */
  readonly identityProblems?: readonly string[]
  /** How many requests this node has forwarded and dropped as a relay since it was opened. Absent for a client. */
  readonly relayRequests?: { readonly forwarded: number; readonly dropped: number }
  /** Present while all data groups that have shards are `leaderless`. */
  readonly isLeaderless?: true
  /** The timers in effect. They are the cluster's, whatever this node's options say. Absent for a client. */
  readonly timers?: Timers
  /**
   * Whether Raft, storage and the network run on a thread of their own. If false, they share the event loop of the
   * application. See the option `thread`.
   */
  readonly thread?: boolean
  /** The number of log writes (fsyncs) since the node was opened. */
  readonly logWrites: number
}

/** A node's status with its measurements, which take more work than `status()` should do. */
export interface MeasuredStatus extends NodeStatus {
  /** The node's measurements. Absent for a client, and for a node of protocol 1. */
  readonly metrics?: MemberMetrics
}
