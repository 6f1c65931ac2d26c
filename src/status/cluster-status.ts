/**
 * ClusterStatus: what all nodes of a cluster say of themselves, asked from one of them or from a client.
 *
 * Invariant: it always comes, and in time: a node that does not answer is a part of the answer.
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

/** A node's status as it travels: what stopped it is a text. */
export type NodeReport = Omit<NodeStatus, 'failure'> & { readonly failure: string | null }

export interface NodeEntry {
  readonly id: NodeId
  readonly address: string
  /** Null when it does not answer. */
  readonly status: NodeReport | null
  /** Why there is no status. */
  readonly silence?: string
}

export interface GroupEntry {
  readonly group: number
  /** Null when no node that answers leads it. */
  readonly leader: NodeId | null
  /** The nodes that should hold it. */
  readonly members: readonly NodeId[]
  /** How many of its replicas the leader hears, itself included; null without a leader. */
  readonly live: number | null
  /** How many shards of the key space it has. Group 0 has none: it keeps the map of the cluster. */
  readonly shards: number
}

/** Shards that are still to go from one group to another. */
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
  /** What is not as it should be, in words. Empty while all is well. */
  readonly problems: readonly string[]
}

export interface ClusterStatusSource {
  readonly messenger: MessengerFace
  readonly router: Router
  readonly nodeId: NodeId
  /** What this node says of itself. */
  readonly own: () => NodeStatus
}

export function toReport({ failure, ...status }: NodeStatus): NodeReport {
  return { ...status, failure: failure === null ? null : messageOf(failure) }
}

/** Answers other nodes, and clients. */
export function serveStatus({ messenger, own }: Pick<ClusterStatusSource, 'messenger' | 'own'>): void {
  messenger.handle(method, () => Buffer.from(JSON.stringify(toReport(own()))))
}

export async function statusOfCluster(source: ClusterStatusSource, options: WaitOptions): Promise<ClusterStatus> {
  const { messenger, router, nodeId, own } = source
  const { timeoutMs = defaultTimeoutMs, signal } = options
  const ask = async (id: NodeId, address: string): Promise<NodeEntry> => {
    if (id === nodeId) return { id, address, status: toReport(own()) }
    try {
      const answer = await messenger.request(address, method, new Uint8Array(0), { timeoutMs, signal })
      const status = JSON.parse(Buffer.from(answer).toString()) as NodeReport
      if (status.id === id) return { id, address, status }
      return { id, address, status: null, silence: `node ${status.id} is at its address, ${address}` }
    } catch (error) {
      if (signal?.aborted) throw signal.reason
      const isOlder = isError(error) && (error as { code?: unknown }).code === 'UNKNOWN_METHOD'
      return { id, address, status: null, silence: isOlder ? 'it is of an earlier release' : messageOf(error) }
    }
  }
  const { map } = router
  const nodes = await Promise.all(map.nodes.map(({ id, address }) => ask(id, router.addressOf(id) ?? address)))
  const groups = map.groups.map(({ id: group }): GroupEntry => {
    const replicas = nodes.flatMap(({ status }) => status?.groups.filter((each) => each.group === group) ?? [])
    // One that was cut off may not know yet that it leads no more.
    const led = replicas.filter(({ role }) => role === 'leader').sort((one, other) => other.term - one.term)[0]
    const { leader = null, live = null } = led ?? {}
    return { group, leader, live, members: router.membersOf(group), shards: router.shardsOf(group).length }
  })
  const problems = nodes.flatMap(({ id, status, silence }) =>
    status === null
      ? [`node ${id} does not answer: ${silence}`]
      : status.problems.map((problem) => `${id}: ${problem}`),
  )
  return { clusterId: map.clusterId, nodes, groups, moves: movesOf(map), problems }
}

/** By where they come from and go to. */
export function movesOf({ moved = [] }: ClusterMap): MoveEntry[] {
  const moves = new Map<string, MoveEntry>()
  for (const { group: from, target: to } of moved) {
    if (to === 0) continue
    const { shards } = moves.get(`${from} ${to}`) ?? { shards: 0 }
    moves.set(`${from} ${to}`, { from, to, shards: shards + 1 })
  }
  return [...moves.values()]
}
