/**
 * TrustPolicy decides how far the sender of a frame is trusted, and which channels it may therefore use. It compares
 * the frame's header with this node's cluster id, and with the identity that the transport has authenticated.
 *
 * Invariants:
 * 1. From another cluster only refusals and the responses to `requestAsStranger` are delivered. A refusal is never
 *    refused in return.
 * 2. Frames without a cluster id (from a node that has not joined yet) reach only the open methods.
 * 3. A member accepts only responses from a cluster whose protocol version is newer than this release supports.
 * 4. An authenticated node cannot pose as another node. A client with restricted permissions may send only requests to
 *    the store, which enforces those permissions, and call the client methods.
 */
import { InvalidArgumentError, RefusedError } from '../../base/errors.js'
import { isClientId } from '../../base/node-id.js'
import { protocol } from '../../base/protocol.js'
import type { Identity } from '../transport.js'
import { clusterIdBytes, encodeHeader, type FrameReader, SystemChannel } from './frame.js'
import type { MessengerCounters } from './messenger-counters.js'
import { Channel } from './messenger-types.js'
import type { Peer } from './peer.js'
import { RefusalReason, type Refusals, requestToRefuse } from './refusals.js'
import type { Requests } from './requests.js'

export const Trust = {
  /** The sender belongs to this cluster and has full permissions. */
  full: 0,
  /** The sender or this node does not know its cluster id yet. */
  unjoined: 1,
  /** The sender belongs to another cluster, or claims a node id that is not its own. */
  none: 2,
  /** The cluster has reached a protocol version that this release does not support. */
  newerProtocol: 3,
  /** The sender is a client of this cluster with restricted permissions. */
  client: 4,
  /** Like `none`, but this node awaits the sender's response to `requestAsStranger`. */
  stranger: 5,
} as const
export type Trust = (typeof Trust)[keyof typeof Trust]

// Sets of channels are bit masks.
const bit = (channel: number): number => 1 << channel
export const allChannels = -1
const fromAnyone = bit(SystemChannel.refused)
/** The channels that a node without a cluster id may use. */
const fromUnjoined = bit(SystemChannel.request) | bit(SystemChannel.cancel) | bit(SystemChannel.chunkAck)
/** The channels that are accepted while this node has no cluster id, or its release is too old for its cluster. */
const responses =
  bit(SystemChannel.reply) | bit(SystemChannel.errorReply) | bit(SystemChannel.chunk) | bit(SystemChannel.chunkAck)
/** The channels that a client with restricted permissions may use. */
export const clientChannels =
  fromAnyone | fromUnjoined | bit(SystemChannel.chunk) | bit(Channel.kvRequest) | bit(Channel.kvRelay)

export function hasChannel(channels: number, channel: number): boolean {
  return channel <= 31 && (channels & bit(channel)) !== 0
}

export function isSameCluster(trust: Trust): boolean {
  return trust === Trust.full || trust === Trust.client
}

export interface TrustPolicyOptions {
  readonly nodeId: string
  readonly role: 'member' | 'client'
  readonly clusterId: Uint8Array
  readonly counters: MessengerCounters
  readonly requests: Requests
  readonly refusals: Refusals
  /** Called for a frame from a member with full permissions, whose cluster is not known to be this node's. */
  readonly onStranger: (peer: Peer) => void
}

export class TrustPolicy {
  readonly #options: TrustPolicyOptions
  #clusterId: Uint8Array
  #hasJoined: boolean

  constructor(options: TrustPolicyOptions) {
    this.#options = options
    this.#clusterId = options.clusterId
    this.#hasJoined = isKnown(options.clusterId)
  }

  get clusterId(): Uint8Array {
    return this.#clusterId
  }

  set clusterId(clusterId: Uint8Array) {
    this.#clusterId = clusterId
    this.#hasJoined = isKnown(clusterId)
  }

  /** Whether this node knows its cluster id. */
  get hasJoined(): boolean {
    return this.#hasJoined
  }

  /**
   * Records the sender of a frame in `peer`, and returns how far it is trusted. Refuses the frame if necessary. Only a
   * fully trusted header is cached in `peer.lastHeader`, which lets the following frames skip this check.
   */
  assess(peer: Peer, reader: FrameReader, isFromSelf: boolean, identity: Identity | undefined): Trust {
    const { nodeId: ownNodeId, role, counters, requests, refusals } = this.#options
    const nodeId = Buffer.from(reader.nodeIdBytes).toString('utf8')
    const isClient = identity?.rights !== undefined
    if (peer.sender.nodeId !== nodeId || peer.sender.identity !== identity) {
      peer.sender = { nodeId: isClient ? '' : nodeId, address: peer.address, identity }
      peer.lastHeader = null
    }
    const peerClusterId = reader.clusterId
    if (isFromSelf) return Trust.full
    const certifiedId = identity?.nodeId
    if (certifiedId !== undefined && certifiedId !== nodeId && !isClientId(nodeId)) {
      const request = requestToRefuse(reader)
      if (request === null) return Trust.none
      counters.wrongNode++
      refusals.send(peer, RefusalReason.wrongName, request)
      const detail = `the certificate is issued to node ${certifiedId}, but the sender claims to be ${nodeId}`
      refusals.report('wrong-node', peer, () => detail)
      refusals.recordIdConflict(peer, `${peer.address} was refused: ${detail}`)
      // Otherwise a node that is trying to join would see only timeouts.
      if (!this.#hasJoined)
        requests.peerRefused(peer, new RefusedError('UNAUTHENTICATED', `${peer.address} was rejected: ${detail}`))
      return Trust.none
    }
    if (!isKnown(peerClusterId)) return Trust.unjoined
    const wrongCluster = !isSameId(peerClusterId, this.#clusterId)
    const isMember = !isClient && !isClientId(nodeId)
    const isAsked = isMember && peer.strangerRequests > 0
    if (wrongCluster && isMember) this.#options.onStranger(peer)
    if (!this.#hasJoined) return Trust.unjoined
    if (wrongCluster || nodeId === ownNodeId) {
      if (isAsked) return Trust.stranger
      const request = requestToRefuse(reader)
      // Refusing a refusal would start an endless exchange.
      if (request === null) return Trust.none
      if (wrongCluster) {
        counters.wrongCluster++
        refusals.send(peer, RefusalReason.wrongCluster, request)
        refusals.report('wrong-cluster', peer, () => `node ${nodeId} belongs to cluster ${hex(peerClusterId)}`)
      } else if (!requests.failIfOwnRequest(request.session, request.id)) {
        counters.wrongNode++
        refusals.send(peer, RefusalReason.wrongNode, request)
        refusals.report('wrong-node', peer, () => `another node claims this node's id, ${nodeId}`)
        if (isMember)
          refusals.recordIdConflict(
            peer,
            `another process at ${peer.address} claims this node's id, ${nodeId}: each node needs its own id and data directory`,
          )
      }
      return Trust.none
    }
    // A client is exempt, because nodes respond to it in the protocol version of its requests.
    if (reader.protocolVersion > protocol.latest && role === 'member') {
      counters.wrongProtocol++
      refusals.report(
        'wrong-protocol',
        peer,
        () =>
          `node ${nodeId} uses protocol version ${reader.protocolVersion}, but this release supports at most ${protocol.latest}: upgrade this node`,
      )
      return Trust.newerProtocol
    }
    if (isClient) return Trust.client
    peer.protocolVersion = reader.protocolVersion
    peer.lastHeader = encodeHeader(peerClusterId, nodeId, reader.protocolVersion)
    return Trust.full
  }

  /** Returns the mask of the channels that are accepted in a frame. */
  allowedChannels(trust: Trust, reader: FrameReader, identity: Identity | undefined): number {
    let allowed = allChannels
    if (trust === Trust.unjoined)
      allowed = fromAnyone | (isKnown(reader.clusterId) ? 0 : fromUnjoined) | (this.#hasJoined ? 0 : responses)
    else if (trust === Trust.none) allowed = fromAnyone
    else if (trust === Trust.newerProtocol || trust === Trust.stranger) allowed = fromAnyone | responses
    return identity?.rights === undefined ? allowed : allowed & clientChannels
  }
}

/** Returns a copy of a cluster id. Throws InvalidArgumentError if its length is wrong. */
export function checkClusterId(clusterId: Uint8Array): Uint8Array {
  if (clusterId.length !== clusterIdBytes)
    throw new InvalidArgumentError(`A cluster id must have ${clusterIdBytes} bytes, got ${clusterId.length}`)
  return Uint8Array.from(clusterId)
}

function isKnown(clusterId: Uint8Array): boolean {
  for (const byte of clusterId) if (byte !== 0) return true
  return false
}

function isSameId(left: Uint8Array, right: Uint8Array): boolean {
  for (let index = 0; index < clusterIdBytes; index++) if (left[index] !== right[index]) return false
  return true
}

function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('hex')
}
