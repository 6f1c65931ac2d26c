/**
 * The types of the Messenger: the interface that higher layers use (MessengerFace), its options, and what it reports.
 * The only runtime values here are the channel numbers.
 */
import type { Runtime } from '../../base/runtime.js'
import type { Address, Identity, PeerState, Transport } from '../transport.js'

/** The kinds of one-way messages that higher layers send. The values are part of the wire format. */
export const Channel = {
  /** A message between the replicas of a Raft group. */
  raft: 16,
  /** A client's request to a group. */
  kvRequest: 17,
  /** A group's reply to a client. */
  kvReply: 18,
  /** A client's request that the receiver forwards to another node. */
  kvRelay: 19,
} as const
/** The kind of a one-way message. */
export type Channel = (typeof Channel)[keyof typeof Channel]

/** The sender of a message or request. */
export interface Sender {
  /** Empty for a client with restricted permissions, so that its messages are never attributed to a node. */
  readonly nodeId: string
  /** The address to which a reply can be sent. */
  readonly address: Address
  /** The identity that the transport has authenticated, if any. */
  readonly identity?: Identity | undefined
}

/**
 * Handles a one-way message. The body is a view of the received frame, and stays valid as long as it is referenced. If
 * the handler throws CorruptionError, the message is counted as malformed and the error goes no further.
 */
export type MessageHandler = (from: Sender, body: Uint8Array) => void
/**
 * Handles a request and returns its reply. Handlers must be idempotent, because the network may duplicate a request and
 * the caller may retry it. The signal aborts when the requester cancels or its connection is lost. To save an
 * allocation, a handler that declares fewer than three parameters gets a signal that never aborts.
 */
export type RequestHandler = (
  from: Sender,
  payload: Uint8Array,
  signal: AbortSignal,
) => Promise<Uint8Array> | Uint8Array

/**
 * Called when the transport reports a change in a peer's state. `nodeId` is the last node that was heard from at that
 * address, or empty if unknown. `reason` briefly says why the peer was lost.
 */
export type PeerListener = (peer: Address, state: PeerState, nodeId: string, reason?: string, isDown?: boolean) => void

/** The options of a request to another node. */
export interface RequestOptions {
  /**
   * The timeout in milliseconds, accurate to within 1/16. With Infinity only the signal ends the wait. Default: the
   * messenger's `requestTimeoutMs`.
   */
  readonly timeoutMs?: number | undefined
  /** Cancels the request, which rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined
  /**
   * `bulk` messages are sent in chunks, after the queued `control` messages, so they never block those. Default:
   * `control`.
   */
  readonly lane?: 'control' | 'bulk' | undefined
  /**
   * Called when a chunk of the request or of its reply has arrived. With it, the timeout restarts at each chunk.
   * @internal
   */
  readonly onProgress?: (() => void) | undefined
}

/** Follows a message through the bulk lane. Nothing is called for a message that fits in a frame, or is dropped. */
export interface TransferObserver {
  readonly onStart?: () => void
  /** The peer has acknowledged more of the message. */
  readonly onProgress: () => void
  /** The message has been delivered or abandoned. */
  readonly onEnd?: (isDelivered: boolean) => void
}

/** A messenger that reports on the one-way messages that it sends in chunks. */
export interface ObservedMessenger extends MessengerFace {
  send(to: Address, channel: Channel, body: Uint8Array, observer?: TransferObserver): void
}

/** Describes input that this node rejected or, with kind `refused-by-peer`, a peer's rejection of this node. */
export interface Refusal {
  /** Why the input was rejected. */
  readonly kind:
    | 'wrong-cluster'
    | 'wrong-node'
    | 'wrong-protocol'
    | 'bad-checksum'
    | 'malformed'
    | 'unknown-channel'
    | 'not-open'
    | 'not-allowed'
    | 'refused-by-peer'
  /** The address of the peer. */
  readonly from: Address
  /** A readable description of the refusal. */
  readonly detail: string
}

export interface MessengerOptions {
  readonly transport: Transport
  readonly runtime: Runtime
  /**
   * Eight bytes. Frames from another cluster are refused, and their sender is notified. All zeros means that the
   * cluster is not known yet: this node can then call only the open methods of other nodes.
   */
  readonly clusterId: Uint8Array
  readonly nodeId: string
  /** Passed to the transport, which gives members priority over clients. Default: `member`. */
  readonly role?: 'member' | 'client' | undefined
  /**
   * If true, the node is still starting when the messenger opens, and requests are answered with UnavailableError until
   * `startServing` is called. Open methods that have a handler are served. Default: false.
   */
  readonly isStarting?: boolean | undefined
  /** The methods that a node may call without knowing the cluster id. Default: none. */
  readonly openMethods?: readonly string[] | undefined
  /** The methods that a client with restricted permissions may call. Default: none. */
  readonly clientMethods?: readonly string[] | undefined
  /** Called for each refusal, up to 100 times per second and peer. The counters include all refusals. */
  readonly onRefused?: ((refusal: Refusal) => void) | undefined
  /** Called when a handler throws something other than a QuorateError, which is a bug. Default: a process warning. */
  readonly onHandlerError?: ((error: unknown, context: string) => void) | undefined
  /** The default timeout of a request. Default: 10,000. */
  readonly requestTimeoutMs?: number | undefined
  /** The most outgoing requests that may wait for a reply. More are rejected with OverloadedError. Default: 65,536. */
  readonly maxPendingRequests?: number | undefined
  /** The most incoming requests that are handled at once. More get an `OVERLOADED` reply. Default: 4096. */
  readonly maxConcurrentRequests?: number | undefined
  /** The same limit for one peer. Default: a quarter of `maxConcurrentRequests`, and at least 1. */
  readonly maxConcurrentRequestsPerPeer?: number | undefined
  /** The size of the largest message. Default: 64 MiB. */
  readonly maxMessageBytes?: number | undefined
  /** The most bytes that may be queued in the bulk lane for one peer. Default: twice `maxMessageBytes`. */
  readonly maxBulkQueueBytes?: number | undefined
  /**
   * The most bytes of incomplete messages that are buffered for one peer. The limit for all peers together is twice as
   * much. Default: twice `maxMessageBytes`.
   */
  readonly maxReassemblyBytes?: number | undefined
  /** An incomplete message is dropped when no chunk of it has arrived for this long. Default: 15,000. */
  readonly reassemblyTimeoutMs?: number | undefined
}

/** The interface of the Messenger that higher layers depend on. */
export interface MessengerFace {
  /** The address at which peers reach this node. */
  readonly address: Address
  /**
   * Queues a one-way message. It is sent together with the other messages for that peer, on `flush` or at the end of
   * the event loop tick. The body is copied, so the caller may reuse it.
   */
  send(to: Address, channel: Channel, body: Uint8Array): void
  /** Registers the handler for the one-way messages of a channel. */
  onMessage(channel: Channel, handler: MessageHandler): void
  /**
   * Sends a request and resolves to its reply. Rejects with UnavailableError (`TIMEOUT` or `UNAVAILABLE`), with the
   * signal's reason, or with the handler's error, whose code, message and `retryable` flag are preserved.
   */
  request(to: Address, method: string, payload: Uint8Array, options?: RequestOptions): Promise<Uint8Array>
  /** Registers the handler for the requests with a method name. */
  handle(method: string, handler: RequestHandler): void
  /** Sends the queued messages now, instead of at the end of the event loop tick. */
  flush(): void
  /** Opens the transport and starts receiving. */
  open(): Promise<void>
  /** Closes the transport, and rejects the pending requests. */
  close(): Promise<void>
  /** Adds a listener for peer states. They are only hints, and connectionless transports report none. */
  onPeerState?(listener: PeerListener): void
}

/** The part of the Messenger that also works from the application's thread, when the engine has a thread of its own. */
export type RequestMessenger = Pick<MessengerFace, 'address' | 'request' | 'handle' | 'onPeerState'>

/** A Messenger's current resource usage. When nothing is in flight, every field except `peers` is 0. */
export interface MessengerStatus {
  readonly peers: number
  /** Outgoing requests that are waiting for a reply. */
  readonly pendingRequests: number
  /** Incoming requests that are being handled. */
  readonly runningRequests: number
  /** Bytes of messages in the bulk lane that have not been fully acknowledged. */
  readonly bulkBytes: number
  /** Bytes of partly received messages. */
  readonly reassemblyBytes: number
}
