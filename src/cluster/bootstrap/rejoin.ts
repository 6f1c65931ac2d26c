/**
 * Decides whether a node whose data directory is corrupt may give up its data and join its cluster again as a new
 * member. It asks the other nodes, and changes nothing.
 *
 * Invariants:
 * 1. Every group of the node has a leader, and a majority of voters that have just responded, hold a working replica and
 *    are in contact with that leader. A node with a corrupt directory does not respond, and one that has rejoined does
 *    not count until it votes again, so the nodes that give up their data never make up a majority.
 * 2. A node rejoins only the cluster that it belonged to, and only if that cluster still lists it.
 */
import { messageOf, QuorateError, UnavailableError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { checkMemberVersion } from '../../base/protocol.js'
import type { Runtime } from '../../base/runtime.js'
import { pause } from '../../base/waiting.js'
import type { Rejoin } from '../../engine/directory/set-aside.js'
import { writableNodes } from '../../engine/disk-watch.js'
import type { Identity } from '../../engine/storage/metadata/identity.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { type ClusterMap, protocolVersionOf } from '../../shard/map/cluster-map.js'
import { decodeClusterMap, encodeClusterMap } from '../../shard/map/map-codec.js'
import type { Messenger } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'
import { isSameAddress } from '../discovery/advertised-address.js'
import { checkRunningCluster, describeSeed } from '../discovery/seeds.js'
import { decodeStatus, type PeerStatus, statusMethod } from '../peer-status.js'
import { checkIdNotInUse, randomDirectoryId } from './startup.js'

export interface RejoinOptions {
  /** An open messenger with the node's id. */
  readonly messenger: Messenger
  readonly runtime: Runtime
  /** The identity in the corrupt directory, if it can be read. */
  readonly previous: Identity | undefined
  /** Addresses at which nodes of the cluster may be found. */
  readonly addresses: readonly Address[]
  readonly timeoutMs: number
}

const statusTimeoutMs = 500
const pollPauseMs = 100
const maxListedAddresses = 5

/**
 * Polls the other nodes until the node may rejoin, and returns its new identity. Rejects with a QuorateError whose
 * message says why it may not: UnavailableError after `timeoutMs`, or another one if waiting cannot help.
 */
export async function planRejoin(options: RejoinOptions): Promise<Rejoin> {
  const { messenger, runtime, previous, timeoutMs } = options
  const { nodeId } = messenger
  const addresses = new Set(options.addresses.filter((address) => !isSameAddress(address, messenger.address)))
  if (addresses.size === 0) throw refusal('it knows the address of no other node; if there is one, pass `seeds`')
  // With its cluster id, the node gets no response from nodes of another cluster.
  if (previous !== undefined) messenger.setClusterId(Buffer.from(previous.clusterId, 'hex'))
  const deadlineMs = runtime.nowMs() + timeoutMs
  for (;;) {
    const map = await latestMap(messenger, addresses)
    let obstacle: string
    if (typeof map === 'string') obstacle = `no other node of its cluster responded (${map})`
    else {
      checkRunningCluster(map)
      checkMemberVersion(`cluster ${map.clusterId}`, protocolVersionOf(map))
      messenger.setClusterId(Buffer.from(map.clusterId, 'hex'))
      for (const { id, address } of map.nodes) if (id !== nodeId) addresses.add(address)
      const groups = groupsWithoutMajority(map, nodeId, await requestStatuses(messenger, map, addresses))
      if (groups.length === 0) return admit(options, map)
      obstacle = `${groups.length === 1 ? `group ${groups[0]} has` : `groups ${groups.join(', ')} have`} no healthy majority without this node`
    }
    if (runtime.nowMs() >= deadlineMs)
      throw new UnavailableError(`${obstacle}, after ${timeoutMs} ms of waiting`, 'TIMEOUT')
    await pause(runtime, pollPauseMs)
  }
}

async function admit({ messenger, runtime, previous }: RejoinOptions, map: ClusterMap): Promise<Rejoin> {
  const { nodeId } = messenger
  const { clusterId } = map
  const listed = map.nodes.find(({ id }) => id === nodeId)
  if (listed === undefined || (previous !== undefined && listed.directoryId !== previous.directoryId))
    throw refusal(`this directory of node ${nodeId} is not, or no longer, a member of cluster ${clusterId}`)
  await checkIdNotInUse(map, messenger)
  const identity = { nodeId, clusterId, originId: clusterId, directoryId: randomDirectoryId(runtime) }
  return { identity, map: encodeClusterMap(map) }
}

const refusal = (reason: string) => new QuorateError('CORRUPTION', reason, false)

/** If no node responds, resolves to the addresses and their errors. */
async function latestMap(messenger: Messenger, addresses: ReadonlySet<Address>): Promise<ClusterMap | string> {
  const described = [...addresses].map((address) => describeSeed(messenger, address).then(decodeClusterMap))
  const results = await Promise.allSettled(described)
  const maps = fulfilled(results).sort((one, other) => other.epoch - one.epoch)
  if (maps.some(({ clusterId }) => clusterId !== maps[0]!.clusterId))
    throw refusal('the addresses that it knows lead to different clusters')
  const errorAt = (address: Address, at: number) =>
    `${address}: ${messageOf((results[at] as PromiseRejectedResult).reason)}`
  return maps[0] ?? [...addresses].slice(0, maxListedAddresses).map(errorAt).join('; ')
}

/**
 * Returns the status of the nodes that can write. Asks at every known address, because a node may be reachable at
 * another one than the map has.
 */
async function requestStatuses(messenger: Messenger, map: ClusterMap, addresses: ReadonlySet<Address>) {
  const requests = [...addresses].map(async (address) => {
    const reply = await messenger.request(address, statusMethod, new Uint8Array(0), { timeoutMs: statusTimeoutMs })
    const status = decodeStatus(reply)
    const writable = await writableNodes({ messenger, router: { addressOf: () => address } }, [status.id])
    return writable.size > 0 ? [status] : []
  })
  return fulfilled(await Promise.allSettled(requests))
    .flat()
    .filter(({ id }) => map.nodes.some((node) => node.id === id))
}

function fulfilled<Value>(results: readonly PromiseSettledResult<Value>[]): Value[] {
  return results.flatMap((result) => (result.status === 'fulfilled' ? [result.value] : []))
}

/** Returns the groups that may need the node's data. The meta group is needed in any case, to admit the node. */
export function groupsWithoutMajority(map: ClusterMap, nodeId: NodeId, statuses: readonly PeerStatus[]): number[] {
  const peers = statuses.filter(
    ({ id, state, isClosed, failureScope }) =>
      id !== nodeId && state === 'member' && !isClosed && failureScope !== 'node',
  )
  const isMajority = (nodes: readonly NodeId[], counts: (id: NodeId) => boolean) =>
    2 * nodes.filter(counts).length > nodes.length
  const isSafe = ({ id: group, members, beginsOn }: ClusterMap['groups'][number]) => {
    const replicas = peers
      .filter(({ failedReplicas }) => !failedReplicas?.some((failed) => failed.group === group))
      .flatMap(({ id, groups }) => groups.flatMap((each) => (each.group === group ? [{ ...each, id }] : [])))
      .filter(({ isStopped, receiving, voters }) => !isStopped && receiving === null && voters.length > 0)
      .sort((one, other) => other.term - one.term)
    // A group that has not started holds no data.
    if (replicas.length === 0) return beginsOn !== undefined
    const isOwn = members.includes(nodeId) || replicas.some(({ voters }) => voters.includes(nodeId))
    if (!isOwn && group !== metaGroup) return true
    const leader = replicas.find(({ role, term }) => role === 'leader' && term === replicas[0]!.term)
    if (leader === undefined) return false
    const isHealthy = (id: NodeId) =>
      !leader.silent.includes(id) &&
      !leader.learners.includes(id) &&
      replicas.some((replica) => replica.id === id && replica.term === leader.term && replica.leader === leader.id)
    // The leader is moving the group towards `members`, so those need a majority too.
    return isMajority(leader.voters, isHealthy) && isMajority(members, (id) => peers.some((peer) => peer.id === id))
  }
  return map.groups.filter((group) => !isSafe(group)).map(({ id }) => id)
}
