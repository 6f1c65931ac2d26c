/**
 * Collects the status of all nodes of a cluster, from a member or from a client.
 *
 * Invariant: the call always returns within its timeout. A node that does not respond is reported in the result.
 */
import { isError, messageOf } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import type { WaitOptions } from '../engine/kv/kv.js'
import type { ClusterMap } from '../shard/map/cluster-map.js'
import type { Router } from '../shard/router.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import type { NodeStatus } from './node-status.js'

const method = 'status'
const defaultTimeoutMs = 2000

/** A node's status as it is sent over the network, with `failure` as a message instead of an error. */
export type NodeReport = Omit<NodeStatus, 'failure'> & { readonly failure: string | null }

export interface NodeEntry {
  readonly id: NodeId
  readonly address: string
  /** Null if the node does not respond. */
  readonly status: NodeReport | null
  /** The reason why `status` is null. */
  readonly silence?: string
}

export interface GroupEntry {
  readonly group: number
  /** Null if none of the responding nodes leads the group. */
  readonly leader: NodeId | null
  /** The nodes that should have a replica of the group. */
  readonly members: readonly NodeId[]
  /** How many replicas are in contact with the leader, including the leader itself. Null if there is no leader. */
  readonly live: number | null
  /** How many shards the group owns. Group 0 owns none, because it stores the cluster map. */
  readonly shards: number
}

/** The number of shards that have yet to move from one group to another. */
export interface MoveEntry {
  readonly from: number
  readonly to: number
  readonly shards: number
}

export interface ClusterStatus {
  readonly clusterId: string
  readonly nodes: readonly NodeEntry[]
  readonly groups: readonly GroupEntry[]
  readonly moves: readonly MoveEntry[]
  /** A description of each current problem. Empty while the cluster is healthy. */
  readonly problems: readonly string[]
}

export interface ClusterStatusSource {
  readonly messenger: MessengerFace
  readonly router: Router
  readonly nodeId: NodeId
  /** Returns the status of this node. */
  readonly own: () => NodeStatus
}

export function toReport({ failure, ...status }: NodeStatus): NodeReport {
  return { ...status, failure: failure === null ? null : messageOf(failure) }
}

/** Serves this node's status to other nodes and to clients. */
export function serveStatus({ messenger, own }: Pick<ClusterStatusSource, 'messenger' | 'own'>): void {
  messenger.handle(method, () => Buffer.from(JSON.stringify(toReport(own()))))
}

export async function statusOfCluster(source: ClusterStatusSource, options: WaitOptions): Promise<ClusterStatus> {
  const { messenger, router, nodeId, own } = source
  const { timeoutMs = defaultTimeoutMs, signal } = options
  const queryNode = async (id: NodeId, address: string): Promise<NodeEntry> => {
    if (id === nodeId) return { id, address, status: toReport(own()) }
    try {
      const response = await messenger.request(address, method, new Uint8Array(0), { timeoutMs, signal })
      const status = JSON.parse(Buffer.from(response).toString()) as NodeReport
      if (status.id === id) return { id, address, status }
      return { id, address, status: null, silence: `its address ${address} is used by node ${status.id}` }
    } catch (error) {
      if (signal?.aborted) throw signal.reason
      const isOlder = isError(error) && (error as { code?: unknown }).code === 'UNKNOWN_METHOD'
      return { id, address, status: null, silence: isOlder ? 'it runs an earlier release' : messageOf(error) }
    }
  }
  const { map } = router
  const nodes = await Promise.all(map.nodes.map(({ id, address }) => queryNode(id, router.addressOf(id) ?? address)))
  const groups = map.groups.map(({ id: group }): GroupEntry => {
    const replicas = nodes.flatMap(({ status }) => status?.groups.filter((each) => each.group === group) ?? [])
    // A partitioned leader may not know yet that it was replaced, so the highest term wins.
    const leaderReplica = replicas
      .filter(({ role }) => role === 'leader')
      .sort((left, right) => right.term - left.term)[0]
    const { leader = null, live = null } = leaderReplica ?? {}
    return { group, leader, live, members: router.membersOf(group), shards: router.shardsOf(group).length }
  })
  const problems = nodes.flatMap(({ id, status, silence }) =>
    status === null
      ? [`node ${id} does not respond: ${silence}`]
      : status.problems.map((problem) => `${id}: ${problem}`),
  )
  return { clusterId: map.clusterId, nodes, groups, moves: movesOf(map), problems }
}

/** Counts the pending shard moves by source and target group. */
export function movesOf({ moved = [] }: ClusterMap): MoveEntry[] {
  const moves = new Map<string, MoveEntry>()
  for (const { group: from, target: to } of moved) {
    if (to === 0) continue
    const { shards } = moves.get(`${from} ${to}`) ?? { shards: 0 }
    moves.set(`${from} ${to}`, { from, to, shards: shards + 1 })
  }
  return [...moves.values()]
}
