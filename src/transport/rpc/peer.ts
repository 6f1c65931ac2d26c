/**
 * Peer holds the Messenger's state for one address. The other files of this directory each maintain their own fields.
 */
import { IdMap } from '../../base/id-map.js'
import type { Address } from '../transport.js'
import type { IncomingStreams, OutgoingStreams } from './bulk.js'
import type { FrameBuilder } from './frame.js'
import type { Sender } from './messenger-types.js'

/** A request from a peer whose handler is still running. */
export interface RunningRequest {
  readonly session: number
  readonly controller: AbortController | null
}

export class Peer {
  readonly address: Address
  readonly builder: FrameBuilder
  /** Whether the peer is in the list of peers that have something to send. */
  dirty = false
  /** The sender of the most recent frame from this address. */
  sender: Sender
  /** The header of the last fully trusted frame. A frame that starts with the same header skips the trust check. */
  lastHeader: Uint8Array | null = null
  /** The protocol version in that header. */
  protocolVersion = Number.POSITIVE_INFINITY
  /** Whether the peer was reported as lost because it had no cluster. Its connection stays open meanwhile. */
  isUnjoined = false
  /** The number of pending requests of `Messenger.requestAsStranger` to this peer. */
  strangerRequests = 0
  /** When a refusal was last sent to this peer. */
  lastRefusalMs = Number.NEGATIVE_INFINITY
  /** The number of refusals of this peer in the current one-second window, and the start of that window. */
  reports = 0
  reportsSinceMs = Number.NEGATIVE_INFINITY
  outgoing: OutgoingStreams | null = null
  incoming: IncomingStreams | null = null
  /** The requests from this peer whose handlers are running, by request id. */
  readonly running = new IdMap<RunningRequest>()
  /** The number of requests to this peer that have no reply yet. */
  pendingRequests = 0

  constructor(address: Address, builder: FrameBuilder) {
    this.address = address
    this.builder = builder
    this.sender = { nodeId: '', address }
  }

  /** Whether the peer has no work in progress, so that it can be evicted without losing anything. */
  get idle(): boolean {
    return (
      !this.dirty &&
      this.pendingRequests === 0 &&
      this.running.size === 0 &&
      (this.outgoing === null || this.outgoing.idle) &&
      (this.incoming === null || this.incoming.idle)
    )
  }
}
