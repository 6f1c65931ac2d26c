/** GroupStatus is what a node reports about a group of which it has a replica. */
import { type MemberId, type NodeId, nodeOf } from '../base/node-id.js'
import { isWorking, sameMembers, votersOf } from '../raft/quorum.js'
import type { Configuration, RaftStatus } from '../raft/types.js'
import type { TransferStatus } from '../snapshot/receiver.js'
import type { Replica } from './replica.js'

/**
 * The status of a replica on this node, and the health of its group as far as this replica knows. Nodes are identified
 * by their ids.
 */
export interface GroupStatus extends Omit<RaftStatus, 'id' | 'leader'> {
  /** The id of the group. Group 0 holds the cluster map, and the others hold shards. */
  readonly group: number
  /** The node that leads the group; null if no leader is known. */
  readonly leader: NodeId | null
  /** The Raft snapshot that this replica is fetching; null if it needs none. */
  readonly receiving: TransferStatus | null
  /**
   * The nodes that count towards a majority. During a membership change this includes the nodes that are leaving,
   * because the group still needs them.
   */
  readonly voters: readonly NodeId[]
  /**
   * The nodes that receive the log but do not count towards a majority yet. On the leader this includes new voters
   * until their membership change is complete.
   */
  readonly learners: readonly NodeId[]
  /**
   * The number of voters that the leader is in contact with and that can write, including itself and excluding learners;
   * null on other replicas.
   */
  readonly live: number | null
  /** The voters that the leader is not in contact with, and the `stalled` ones; empty on other replicas. */
  readonly silent: readonly NodeId[]
  /** The voters that respond to the leader, but have stopped acknowledging its writes. Absent if there are none. */
  readonly stalled?: readonly NodeId[]
  /** Present on the leader while a change of the group's members is not completely committed. */
  readonly isChanging?: true
  /** Present if the replica has stopped, after a failure or `close`. It then counts as a follower without a leader. */
  readonly isStopped?: true
  /** Present while the replica's state is corrupt. The replica still votes, and is rebuilt from another one. */
  readonly isCorrupt?: true
}

/** @internal Builds a replica's status. `receiving` is the Raft snapshot that the replica is fetching. */
export function statusOf(replica: Replica, receiving: TransferStatus | null): GroupStatus {
  const { core, group, appliedIndex, member, stopped } = replica
  const { id: _id, leader, ...status } = core.status()
  const { learners } = core.configuration
  const voters = votersOf(core.configuration)
  const progress = core.progress()
  const reachable = new Set(progress.filter(isWorking).map(({ peer }) => peer))
  reachable.add(member)
  const isLeader = core.role === 'leader' && !stopped
  const joining = isLeader ? joiningVoters(voters, core.configurationAt(core.commitIndex)) : []
  const counted = new Set([...reachable].filter((voter) => !joining.includes(voter)))
  const live = isLeader ? countLive(voters, counted) : null
  const silent = isLeader ? silentOf(voters, reachable) : []
  const stalled = progress.filter(({ peer, isActive, isStalled }) => isActive && isStalled && voters.includes(peer))
  const members = { voters: nodesOf(voters), learners: nodesOf([...learners, ...joining]), live, silent }
  // The core of a stopped replica keeps its last role and leader forever.
  const leadership = stopped
    ? ({ role: 'follower', leader: null, isStopped: true } as const)
    : { leader: leader === null ? null : nodeOf(leader) }
  return {
    group,
    ...status,
    ...leadership,
    appliedIndex,
    ...members,
    ...(isLeader && stalled.length > 0 && { stalled: nodesOf(stalled.map(({ peer }) => peer)) }),
    ...(isLeader && isChanging(replica) && { isChanging: true }),
    receiving,
    ...(replica.corruption !== null && { isCorrupt: true }),
  }
}

function isChanging({ core }: Replica): boolean {
  const committed = core.configurationAt(core.commitIndex)
  return committed === undefined || committed.votersOutgoing.length > 0 || !sameMembers(committed, core.configuration)
}

/**
 * Returns the voters that are added by a membership change whose completion is not committed yet. Until then the group
 * may need a majority of its previous voters, so the new ones cannot substitute for any of them.
 */
function joiningVoters(voters: readonly MemberId[], committed: Configuration | undefined): MemberId[] {
  if (committed === undefined) return []
  const before = committed.votersOutgoing.length > 0 ? committed.votersOutgoing : committed.voters
  return voters.filter((voter) => !before.includes(voter))
}

/**
 * Counts the voter nodes that the leader is in contact with. While a node that lost its disk replaces its old replica,
 * both incarnations are voters. The node does not count as long as the group still needs the old one.
 */
export function countLive(voters: readonly MemberId[], reachable: ReadonlySet<MemberId>): number {
  return nodesOf(voters).length - silentOf(voters, reachable).length
}

function silentOf(voters: readonly MemberId[], reachable: ReadonlySet<MemberId>): NodeId[] {
  return nodesOf(voters.filter((voter) => !reachable.has(voter)))
}

/** Returns the distinct nodes that host these members. */
function nodesOf(members: readonly MemberId[]): NodeId[] {
  return [...new Set(members.map(nodeOf))]
}
