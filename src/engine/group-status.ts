/** GroupStatus: what a node tells of a group that it has a replica of. */
import { type MemberId, type NodeId, nodeOf } from '../base/node-id.js'
import { votersOf } from '../raft/quorum.js'
import type { Configuration, RaftStatus } from '../raft/types.js'
import type { TransferStatus } from '../snapshot/receiver.js'
import type { Replica } from './replica.js'

/**
 * A replica on this node, and how well its group is replicated as far as this one knows. Nodes are named by their ids.
 */
export interface GroupStatus extends Omit<RaftStatus, 'id' | 'leader'> {
  readonly group: number
  /** The node that leads the group; null when none is known. */
  readonly leader: NodeId | null
  /** The snapshot that this replica is fetching; null when it needs none. */
  readonly receiving: TransferStatus | null
  /**
   * Nodes whose disks count for a majority; during a change of members those that are leaving too: the group still
   * needs them.
   */
  readonly voters: readonly NodeId[]
  /** Nodes that get everything and do not count yet; on the leader, new voters too until their change is complete. */
  readonly learners: readonly NodeId[]
  /** How many of the voters the leader hears, itself included and learners not; null on other replicas. */
  readonly live: number | null
  /** The voters that the leader does not hear; empty on other replicas. */
  readonly silent: readonly NodeId[]
}

/** `receiving`: the snapshot that the replica is fetching. */
export function statusOf(replica: Replica, receiving: TransferStatus | null): GroupStatus {
  const { core, group, appliedIndex, member } = replica
  const { id: _id, leader, ...status } = core.status()
  const { learners } = core.configuration
  const voters = votersOf(core.configuration)
  const heard = new Set(core.progress().flatMap(({ peer, isActive }) => (isActive ? [peer] : [])))
  heard.add(member)
  const isLeader = core.role === 'leader'
  const arriving = isLeader ? arrivingOf(voters, core.configurationAt(core.commitIndex)) : []
  const counted = new Set([...heard].filter((each) => !arriving.includes(each)))
  const live = isLeader ? countLive(voters, counted) : null
  const silent = isLeader ? silentOf(voters, heard) : []
  const members = { voters: nodesOf(voters), learners: nodesOf([...learners, ...arriving]), live, silent }
  return { group, ...status, leader: leader === null ? null : nodeOf(leader), appliedIndex, ...members, receiving }
}

/**
 * The voters that a change brings whose end is not committed. Until then the group may need a majority of those that it
 * had before, so the new ones stand in for nobody.
 */
function arrivingOf(voters: readonly MemberId[], committed: Configuration | undefined): MemberId[] {
  if (committed === undefined) return []
  const before = committed.votersOutgoing.length > 0 ? committed.votersOutgoing : committed.voters
  return voters.filter((voter) => !before.includes(voter))
}

/**
 * How many nodes of the voters are heard. While a node that lost its disk takes the place of what it was, both of its
 * lives vote: as long as the group still needs the old one, the node does not count.
 */
export function countLive(voters: readonly MemberId[], heard: ReadonlySet<MemberId>): number {
  return nodesOf(voters).length - silentOf(voters, heard).length
}

function silentOf(voters: readonly MemberId[], heard: ReadonlySet<MemberId>): NodeId[] {
  return nodesOf(voters.filter((voter) => !heard.has(voter)))
}

/** The nodes that these members are lives of, each once. */
function nodesOf(members: readonly MemberId[]): NodeId[] {
  return [...new Set(members.map(nodeOf))]
}
