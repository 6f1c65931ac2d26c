/**
 * Discovers a cluster through seeds: nodes of which only the address is known. It keeps this node out of a running
 * cluster that is below the oldest supported protocol version. The messenger is the second line of defence: it
 * exchanges no Raft messages with such members, even if they were unreachable at the start.
 *
 * Invariant: that verdict rests on a map that a running peer has described, never on a stored one. Nodes of this
 * release describe their cluster at the oldest supported version or above, so a cluster of any release can start after
 * a full stop.
 */
import { Reader, Writer } from '../../base/codec.js'
import { QuorateError, RefusedError, UnavailableError } from '../../base/errors.js'
import { checkPeerVersion, firstProtocolVersion, oldestRelease, protocol } from '../../base/protocol.js'
import { hedge, isTransient } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import { pause } from '../../base/waiting.js'
import { type ClusterMap, isOutdated } from '../../shard/map/cluster-map.js'
import { decodeClusterMap } from '../../shard/map/map-codec.js'
import type { Messenger, MessengerFace } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'

const describeTimeoutMs = 500
/** How long to wait for one seed before asking the next as well. */
const nextSeedMs = 100
/** The pause that keeps a seed that refuses immediately from being asked in a tight loop. */
const describePauseMs = 50
/** It delays only the first start after an upgrade, and must outlast a connection to an overloaded member. */
const olderMemberTimeoutMs = 5000

/** Encodes a `describe` request: the highest protocol version that the sender supports. */
function describeRequest(): Uint8Array {
  return new Writer(2).varint(protocol.latest).finish()
}

/** Throws RefusedError `WRONG_PROTOCOL` if the sender supports only protocol versions that this release has dropped. */
export function checkDescribeRequest(payload: Uint8Array): void {
  checkPeerVersion('this process', payload.length === 0 ? firstProtocolVersion : new Reader(payload).varint())
}

/** Requests the encoded map of a seed's cluster. Rejects like `messenger.request`. */
export function describeSeed(messenger: MessengerFace, seed: Address, signal?: AbortSignal): Promise<Uint8Array> {
  return messenger.request(seed, 'describe', describeRequest(), { timeoutMs: describeTimeoutMs, signal })
}

/** Returns the map of a node that has another cluster or this node's id, or undefined if the request fails. */
export function describeStranger(messenger: Messenger, address: Address): Promise<ClusterMap | undefined> {
  return messenger
    .requestAsStranger(address, 'describe', describeRequest(), { timeoutMs: 2 * describeTimeoutMs })
    .then(decodeClusterMap)
    .catch(() => undefined)
}

/**
 * Asks the other members of a stored map whether its cluster is still running at too old a protocol version, and then
 * rejects with RefusedError `WRONG_PROTOCOL`. The messenger must not know its cluster id yet, because such members
 * ignore the other frames of this release.
 */
export async function checkNoOlderMembers(messenger: Messenger, stored: ClusterMap, hints: readonly Address[]) {
  const others = stored.nodes.flatMap(({ id, address }) => (id === messenger.nodeId ? [] : [address]))
  const check = async (address: Address) => {
    const map = await messenger
      .request(address, 'describe', describeRequest(), { timeoutMs: olderMemberTimeoutMs })
      .then(decodeClusterMap, () => undefined)
    if (map?.clusterId === stored.clusterId) checkRunningCluster(map)
  }
  await Promise.all(Array.from(new Set([...others, ...hints]), check))
}

/** Throws RefusedError `WRONG_CLUSTER` if the option `clusterId` is set, and differs from the id that was found. */
export function checkExpectedCluster(subject: string, found: string, expected: string | undefined): void {
  if (expected === undefined || found === expected) return
  throw new RefusedError(
    'WRONG_CLUSTER',
    `${subject} belongs to cluster ${found}, but \`clusterId\` is ${expected}. If the cluster was restored or recovered, it has a new id`,
  )
}

/**
 * Ranks the errors of seeds by how much they explain. A seed that is down must not hide the refusal of another, and
 * requests time out while a refused connection is dialled again.
 */
function weightOf(error: QuorateError): number {
  if (error.code === 'TIMEOUT') return 0
  return isTransient(error, { idempotent: false }) ? 1 : 2
}

/**
 * Returns the cluster map of the first seed that responds, skipping seeds that refuse or are not in the expected
 * cluster. Rejects with UnavailableError `TIMEOUT` if none responds in time, with the last refusal if all seeds
 * refuse permanently, and with RefusedError `WRONG_PROTOCOL` if the cluster is too old.
 */
export async function describeCluster(
  messenger: MessengerFace,
  seeds: readonly Address[],
  runtime: Runtime,
  timeoutMs: number,
  expectedId?: string,
): Promise<ClusterMap> {
  const deadlineMs = runtime.nowMs() + timeoutMs
  let failure: QuorateError | undefined
  while (runtime.nowMs() < deadlineMs) {
    let refusals = 0
    const map = await hedge(runtime, nextSeedMs, seeds, async (seed) => {
      try {
        if (runtime.nowMs() >= deadlineMs) return undefined
        const described = decodeClusterMap(await describeSeed(messenger, seed))
        checkExpectedCluster(`The node at ${seed}`, described.clusterId, expectedId)
        return described
      } catch (error) {
        if (!(error instanceof QuorateError)) throw error
        if (!isTransient(error, { idempotent: false }) && ++refusals === seeds.length) throw error
        if (failure === undefined || weightOf(error) >= weightOf(failure)) failure = error
        return undefined
      }
    })
    if (map !== undefined) {
      checkRunningCluster(map)
      return map
    }
    await pause(runtime, describePauseMs)
  }
  const last = failure === undefined ? '' : `; last error: ${failure.message}`
  // The requests may have arrived, and the return address may be what is wrong.
  const isSilent = failure?.code === 'TIMEOUT'
  const returnAddressHint = isSilent ? ` (responses are sent to ${messenger.address})` : ''
  const idHint = expectedId === undefined ? '' : '. With `clusterId`, no node creates or restores a cluster'
  throw new UnavailableError(
    `No seed responded within ${timeoutMs} ms: ${seeds.join(', ')}${last}${returnAddressHint}${idHint}`,
    'TIMEOUT',
    {
      cause: failure,
    },
  )
}

/** Throws RefusedError `WRONG_PROTOCOL`, with the upgrade step, if the map that a peer has described is too old. */
export function checkRunningCluster(map: ClusterMap): void {
  if (!isOutdated(map)) return
  const older = map.nodes
    .filter(({ maxProtocolVersion = firstProtocolVersion }) => maxProtocolVersion < protocol.oldest)
    .map(({ id }) => id)
  throw new RefusedError(
    'WRONG_PROTOCOL',
    `Incompatible release: cluster ${map.clusterId} is running at protocol version ${map.protocolVersion ?? firstProtocolVersion}, but this release needs version ${protocol.oldest}. Stop all its members, and then start them with this release. To avoid that stop, run quorate ${oldestRelease} here for now, and upgrade these members to it one at a time, or remove them with its command if they are gone: ${older.join(', ')}`,
  )
}
