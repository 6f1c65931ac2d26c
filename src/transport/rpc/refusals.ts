/**
 * Refusals reports rejected input to the application, notifies the peer that sent it, and handles the refusals that
 * peers send to this node.
 *
 *   refusal: reason u8 | session u32 | request id varint
 *
 * Invariants:
 * 1. Reports and refusal messages are rate-limited per peer, so that bad input cannot be amplified.
 * 2. A refusal names the request that it refers to, because it may arrive from an address other than the one to which
 *    the request was sent.
 */
import { RefusedError } from '../../base/errors.js'
import { oneLine } from '../../base/printable.js'
import type { Runtime } from '../../base/runtime.js'
import { varintBytes } from '../../base/varint.js'
import type { Address } from '../transport.js'
import { type FrameReader, SystemChannel } from './frame.js'
import type { MessengerCounters } from './messenger-counters.js'
import type { Refusal } from './messenger-types.js'
import type { Peer } from './peer.js'
import type { PeerTraffic } from './peer-traffic.js'
import type { Requests } from './requests.js'

/** The values are part of the wire format. */
export const RefusalReason = { wrongCluster: 1, wrongNode: 2, noClusterYet: 3, wrongName: 4 } as const

/** The minimum time between two refusals to the same peer. */
const refusalIntervalMs = 100
/** The same for `noClusterYet`. It is short because the requester is waiting for this response, and retries soon. */
const noClusterYetIntervalMs = 2
/** The most refusals of one peer that are reported to `onRefused` per second. */
const maxReportsPerSecond = 100
/** For how long a refusal because of a node id counts as current. */
const idConflictMs = 15_000

/** Identifies a request in a message that responds to it. */
export interface RequestRef {
  readonly session: number
  readonly id: number
}
export const noRequest: RequestRef = { session: 0, id: 0 }

export interface RefusalsOptions {
  readonly runtime: Runtime
  readonly nodeId: string
  readonly counters: MessengerCounters
  readonly traffic: PeerTraffic
  readonly requests: Requests
  /** Must not throw. */
  readonly onRefused: ((refusal: Refusal) => void) | undefined
  /** Called when a peer responds that it has not joined a cluster yet. */
  readonly onNoClusterYet: (peer: Peer) => void
}

export class Refusals {
  readonly #options: RefusalsOptions
  #idConflict: { readonly text: string; readonly atMs: number } | undefined

  constructor(options: RefusalsOptions) {
    this.#options = options
  }

  /** Reports a refusal to `onRefused`. `detail` is lazy, so that a flood of bad frames costs little to reject. */
  report(kind: Refusal['kind'], peer: Peer, detail: () => string): void {
    const { onRefused, runtime } = this.#options
    if (onRefused === undefined) return
    const nowMs = runtime.nowMs()
    if (nowMs - peer.reportsSinceMs >= 1000) {
      peer.reportsSinceMs = nowMs
      peer.reports = 0
    }
    if (peer.reports++ >= maxReportsPerSecond) return
    onRefused({ kind, from: peer.address, detail: detail() })
  }

  /** Describes the latest refusal because of a node id, by this node or of it, if that was a moment ago. */
  get idConflict(): string | undefined {
    const conflict = this.#idConflict
    return conflict && this.#options.runtime.nowMs() - conflict.atMs < idConflictMs ? oneLine(conflict.text) : undefined
  }

  recordIdConflict(peer: Peer, text: string): void {
    const { runtime, traffic } = this.#options
    // This node's own frames come back if it sends to another name of its address.
    if (peer.address !== traffic.ownAddress) this.#idConflict = { text, atMs: runtime.nowMs() }
  }

  /** Notifies a peer that its frame was refused. */
  send(peer: Peer, reason: number, { session, id }: RequestRef): void {
    const { runtime, traffic } = this.#options
    const nowMs = runtime.nowMs()
    const intervalMs = reason === RefusalReason.noClusterYet ? noClusterYetIntervalMs : refusalIntervalMs
    if (nowMs - peer.lastRefusalMs < intervalMs) return
    peer.lastRefusalMs = nowMs
    const builder = traffic.begin(peer, SystemChannel.refused, 1 + 4 + varintBytes(id))
    if (builder === null) return
    builder.u8(reason)
    builder.u32(session)
    builder.varint(id)
  }

  /** Handles a refusal from a peer: fails the requests that are pending for it. */
  receive(from: Peer, reader: FrameReader): void {
    const { counters, requests, onNoClusterYet } = this.#options
    const reason = reader.u8()
    const session = reader.u32()
    const id = reader.varint()
    counters.refusedByPeer++
    if (reason === RefusalReason.noClusterYet) {
      onNoClusterYet(from)
      return
    }
    const target = requests.targetOf(session, id)
    // This refusal was meant for a process that has a different certificate and claimed this node's address.
    if (target === undefined && reason === RefusalReason.wrongName) return
    const peer = target ?? from
    const error = this.#errorFor(reason, peer.address)
    // This refuses an earlier frame, which still had a cluster id.
    if (peer.strangerRequests > 0 && reason !== RefusalReason.wrongName) return
    if (reason !== RefusalReason.wrongCluster) this.recordIdConflict(peer, error.message)
    requests.peerRefused(peer, error)
    this.report('refused-by-peer', peer, () => error.message)
  }

  #errorFor(reason: number, by: Address): RefusedError {
    const { nodeId } = this.#options
    if (reason === RefusalReason.wrongName)
      return new RefusedError(
        'UNAUTHENTICATED',
        `${by} reports that this node's certificate is not issued to ${nodeId}`,
      )
    if (reason === RefusalReason.wrongNode)
      return new RefusedError('WRONG_NODE', `${by} has the same node id as this node, ${nodeId}`)
    return new RefusedError('WRONG_CLUSTER', `${by} belongs to another cluster`)
  }
}

/**
 * Returns the request that a refusal of this frame should name: the first one, or `noRequest` if there is none. Returns
 * null if the frame contains only refusals.
 */
export function requestToRefuse(reader: FrameReader): RequestRef | null {
  let request: RequestRef | null = null
  try {
    while (reader.next()) {
      if (reader.channel === SystemChannel.refused) continue
      request ??= noRequest
      const isRequest = reader.channel === SystemChannel.request
      // A cancellation names its session too, by which a node recognizes its own frames.
      if (isRequest || reader.channel === SystemChannel.cancel) request = { session: reader.u32(), id: reader.varint() }
      if (isRequest) break
    }
  } catch {
    // A malformed request has no id to name.
  }
  reader.rewind()
  return request
}
