/**
 * The Messenger connects a Transport's frames to the higher layers. It validates incoming frames and dispatches their
 * sections, and it delegates batching (peer-traffic.ts), chunking (bulk.ts), request and reply (requests.ts), the
 * checks of senders (trust.ts) and refusals (refusals.ts).
 *
 * Invariants:
 * 1. Incoming data never causes an exception, except the one that notifies the transport of an invalid frame.
 * 2. From another cluster only refusals and the responses to `requestAsStranger` are delivered. A refusal is never
 *    refused in return.
 * 3. Frames without a cluster id (from a node that has not joined yet) reach only the open methods. Such a node sends
 *    no one-way messages, which its peers would report as refused.
 * 4. Every queue has a limit, and whatever exceeds it is counted.
 * 5. An address locates a node but does not identify it. Every response (a reply, an acknowledgement, a refusal) names
 *    what it responds to, because it may arrive from an address other than the one that was sent to.
 * 6. Only the Messenger that opened a transport closes it.
 * 7. A member accepts only responses from a cluster whose protocol version is newer than this release supports,
 *    and no Raft message from one that is older. Older members ignore its frames in turn, by the first rule.
 * 8. An authenticated node cannot pose as another node. A client with restricted permissions may send only requests to
 *    the store, which enforces those permissions, and call the client methods.
 * 9. A request that reaches a node while it starts or closes fails with a transient error, so its caller retries it.
 * 10. The handler of KV replies gets a third argument, which says whether the body is overwritten after the call. All
 *     other messages stay valid.
 */

import { CorruptionError, InvalidArgumentError, messageOf, RefusedError } from '../../base/errors.js'
import { oneLine } from '../../base/printable.js'
import { describeOlderPeer, protocol } from '../../base/protocol.js'
import { transportsInUse } from '../portable.js'
import type { Address, FrameHandler, Identity, PeerState, Transport } from '../transport.js'
import { borrowingHandlers, minFrameBytes } from '../transport.js'
import { clusterIdBytes, encodeHeader, FrameReader, maxNodeIdBytes, SystemChannel } from './frame.js'
import { MessengerCounters } from './messenger-counters.js'
import {
  Channel,
  type MessageHandler,
  type MessengerFace,
  type MessengerOptions,
  type MessengerStatus,
  type PeerListener,
  type RequestHandler,
  type RequestOptions,
  type TransferObserver,
} from './messenger-types.js'
import type { Peer } from './peer.js'
import { PeerTraffic } from './peer-traffic.js'
import { noRequest, RefusalReason, Refusals } from './refusals.js'
import { Requests } from './requests.js'
import { allChannels, checkClusterId, clientChannels, hasChannel, isSameCluster, Trust, TrustPolicy } from './trust.js'

export { MessengerCounters } from './messenger-counters.js'
export {
  Channel,
  type MessageHandler,
  type MessengerFace,
  type MessengerOptions,
  type MessengerStatus,
  type PeerListener,
  type Refusal,
  type RequestHandler,
  type RequestMessenger,
  type RequestOptions,
  type Sender,
} from './messenger-types.js'

const maxHeldMessages = 32

type BorrowingHandler = (...args: [...Parameters<MessageHandler>, isBorrowed: boolean]) => void

/**
 * Exchanges messages and requests with other nodes over any Transport.
 */
export class Messenger implements MessengerFace {
  /** Counts of traffic and failures, for metrics and tests. */
  readonly counters = new MessengerCounters()
  readonly #transport: Transport
  readonly #nodeId: string
  readonly #traffic: PeerTraffic
  readonly #requests: Requests
  readonly #refusals: Refusals
  readonly #policy: TrustPolicy
  readonly #handlers: (BorrowingHandler | undefined)[] = []
  readonly #onHandlerError: (error: unknown, context: string) => void
  readonly #peerListeners: PeerListener[] = []
  readonly #role: 'member' | 'client'
  #protocolVersion = protocol.oldest
  #state: 'new' | 'open' | 'closed' = 'new'
  #ownsTransport = false
  /** The latest Raft messages that wait for `release`; null unless the node is held. */
  #held: { readonly to: Address; readonly body: Uint8Array }[] | null = null
  #lastStranger: Address | undefined
  #onStranger = (address: Address): void => {
    this.#lastStranger = address
  }

  constructor(options: MessengerOptions) {
    checkNodeId(options.nodeId)
    if (options.transport.maxFrameBytes < minFrameBytes)
      throw new InvalidArgumentError(
        `The transport's \`maxFrameBytes\` must be at least ${minFrameBytes}, got ${options.transport.maxFrameBytes}`,
      )
    this.#transport = options.transport
    this.#nodeId = options.nodeId
    const clusterId = checkClusterId(options.clusterId)
    this.#role = options.role ?? 'member'
    const { onHandlerError, onRefused } = options
    this.#onHandlerError = (error, context) => {
      try {
        if (onHandlerError === undefined) warn(error)
        else onHandlerError(error, context)
      } catch (hookError) {
        warn(hookError)
      }
    }
    const maxConcurrentRequests = options.maxConcurrentRequests ?? 4096
    const maxMessageBytes = options.maxMessageBytes ?? 64 * 1024 * 1024
    this.#traffic = new PeerTraffic({
      transport: options.transport,
      runtime: options.runtime,
      counters: this.counters,
      header: encodeHeader(clusterId, this.#nodeId),
      session: new DataView(options.runtime.randomBytes(4).slice().buffer).getUint32(0),
      maxMessageBytes,
      maxBulkQueueBytes: options.maxBulkQueueBytes ?? 2 * maxMessageBytes,
      maxReassemblyBytes: options.maxReassemblyBytes ?? 2 * maxMessageBytes,
      reassemblyTimeoutMs: options.reassemblyTimeoutMs ?? 15_000,
      deliver: (frame) => this.#receive(this.address, frame, true),
    })
    this.#requests = new Requests({
      traffic: this.#traffic,
      counters: this.counters,
      isStarting: options.isStarting ?? false,
      openMethods: new Set(options.openMethods ?? []),
      clientMethods: new Set(options.clientMethods ?? []),
      requestTimeoutMs: options.requestTimeoutMs ?? 10_000,
      maxPendingRequests: options.maxPendingRequests ?? 65_536,
      maxConcurrentRequests,
      maxConcurrentRequestsPerPeer:
        options.maxConcurrentRequestsPerPeer ?? Math.max(1, Math.floor(maxConcurrentRequests / 4)),
      onHandlerError: this.#onHandlerError,
    })
    this.#refusals = new Refusals({
      runtime: options.runtime,
      nodeId: this.#nodeId,
      counters: this.counters,
      traffic: this.#traffic,
      requests: this.#requests,
      onRefused: onRefused === undefined ? undefined : (refusal) => this.#guard(() => onRefused(refusal), 'onRefused'),
      // The messages that were sent to that peer are lost, so listeners may retry elsewhere immediately.
      onNoClusterYet: (peer) => {
        peer.isUnjoined = true
        this.#emitPeerState(peer.address, 'lost', peer.sender.nodeId, 'it has not joined a cluster yet')
      },
    })
    this.#policy = new TrustPolicy({
      nodeId: this.#nodeId,
      role: this.#role,
      clusterId,
      counters: this.counters,
      requests: this.#requests,
      refusals: this.#refusals,
      onStranger: ({ address }) => this.#guard(() => this.#onStranger(address), 'onStranger'),
    })
  }

  get address(): Address {
    return this.#transport.address
  }

  get nodeId(): string {
    return this.#nodeId
  }

  get clusterId(): Uint8Array {
    return this.#policy.clusterId
  }

  /** Whether this node knows its cluster id. */
  get hasJoined(): boolean {
    return this.#policy.hasJoined
  }

  /** A random number that distinguishes this process from others with the same node id. */
  get session(): number {
    return this.#traffic.session
  }

  /** Describes a recent refusal because of a node id. */
  get idConflict(): string | undefined {
    return this.#refusals.idConflict
  }

  get isHeld(): boolean {
    return this.#held !== null
  }

  /** Keeps back all outgoing Raft messages, because this node may be a clone. */
  hold(): void {
    this.#held ??= []
  }

  /** Ends the hold. The latest messages are still sent, so that a short hold costs no election timeout. */
  release(): void {
    const held = this.#held ?? []
    this.#held = null
    for (const { to, body } of held) this.#traffic.send(this.#traffic.peer(to), Channel.raft, body)
  }

  /** Sets the listener for frames from members of other clusters. It is also told of the last one so far. */
  onStranger(listener: (address: Address) => void): void {
    this.#onStranger = listener
    if (this.#lastStranger !== undefined) listener(this.#lastStranger)
  }

  status(): MessengerStatus {
    return { ...this.#traffic.status(), ...this.#requests.status() }
  }

  /** Sets the cluster id once a joining node has learned it. From then on, other nodes trust it fully. */
  setClusterId(clusterId: Uint8Array): void {
    this.#policy.clusterId = checkClusterId(clusterId)
    this.#traffic.setHeader(encodeHeader(clusterId, this.#nodeId, this.#protocolVersion))
  }

  /** Sets the protocol version of this node's cluster, which every frame carries. */
  setProtocolVersion(version: number): void {
    if (version === this.#protocolVersion) return
    this.#protocolVersion = version
    this.#traffic.setHeader(encodeHeader(this.#policy.clusterId, this.#nodeId, version))
  }

  onMessage(channel: Channel, handler: MessageHandler): void {
    this.#handlers[channel] = handler
  }

  handle(method: string, handler: RequestHandler): void {
    this.#requests.handle(method, handler)
  }

  /** Ends the start of a messenger that was created with `isStarting`. Call it when all handlers are registered. */
  startServing(): void {
    this.#requests.phase = 'serving'
  }

  /**
   * Answers all further requests with UnavailableError. Call it before closing the components that the handlers use.
   * Messages, and this node's own requests, still work.
   */
  stopServing(): void {
    this.#requests.phase = 'closing'
  }

  onPeerState(listener: PeerListener): void {
    this.#peerListeners.push(listener)
  }

  send(to: Address, channel: Channel, body: Uint8Array, observer?: TransferObserver): void {
    if (this.#state !== 'open' || !this.#policy.hasJoined) {
      this.counters.messagesDropped++
      return
    }
    if (this.#held === null || channel !== Channel.raft)
      this.#traffic.send(this.#traffic.peer(to), channel, body, observer)
    else if (this.#held.push({ to, body: new Uint8Array(body) }) > maxHeldMessages) {
      this.#held.shift()
      this.counters.messagesDropped++
    }
  }

  request(to: Address, method: string, payload: Uint8Array, options?: RequestOptions): Promise<Uint8Array> {
    return this.#requests.request(to, method, payload, options)
  }

  /**
   * Calls an open method of a peer that refuses this node, because it has another cluster or the same node id. Until
   * the request has ended, the frames to that peer have no cluster id.
   */
  async requestAsStranger(to: Address, method: string, payload: Uint8Array, options: RequestOptions) {
    const peer = this.#traffic.peer(to)
    peer.strangerRequests++
    this.#traffic.setPeerHeader(peer, encodeHeader(new Uint8Array(clusterIdBytes), this.#nodeId))
    try {
      return await this.request(to, method, payload, options)
    } finally {
      if (--peer.strangerRequests === 0) this.#traffic.setPeerHeader(peer)
    }
  }

  flush(): void {
    this.#traffic.flush()
  }

  /** Opens the transport. Rejects if its address cannot be used. */
  async open(): Promise<void> {
    if (this.#state !== 'new') throw new InvalidArgumentError(`Cannot open the messenger: it is already ${this.#state}`)
    const transport = this.#transport
    if (transportsInUse.has(transport))
      throw new InvalidArgumentError('The transport is already in use by another open node: create one for each node')
    transportsInUse.add(transport)
    this.#ownsTransport = true
    transport.onPeerState?.((peer, state, reason, isDown) => this.#peerStateChanged(peer, state, reason, isDown))
    const onFrame: FrameHandler = (from, frame, identity) => this.#receive(from, frame, false, identity)
    borrowingHandlers.set(onFrame, (from, frame, identity) => this.#receive(from, frame, false, identity, true))
    try {
      await transport.open(onFrame, { role: this.#role })
    } catch (error) {
      // The error from opening is more useful than any error from cleaning up.
      await this.#releaseTransport().catch(() => {})
      throw error
    }
    // close() may have been called meanwhile.
    if ((this.#state as string) === 'closed') return
    this.#state = 'open'
    this.#traffic.open()
    this.#requests.open()
  }

  /** Sends the queued messages, rejects pending requests with ClosedError, and closes the transport. Idempotent. */
  async close(): Promise<void> {
    if (this.#state === 'open') this.#traffic.flush()
    this.#state = 'closed'
    this.#requests.close()
    this.#traffic.close()
    await this.#releaseTransport()
  }

  async #releaseTransport(): Promise<void> {
    if (!this.#ownsTransport) return
    await this.#transport.close()
    // A concurrent close() may have finished first, and another Messenger may own the transport by now.
    if (this.#ownsTransport) transportsInUse.delete(this.#transport)
    this.#ownsTransport = false
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  #peerStateChanged(address: Address, state: PeerState, reason?: string, isDown?: boolean): void {
    if (this.#state === 'closed') return
    const nodeId = this.#traffic.findPeer(address)?.sender.nodeId ?? ''
    if (state === 'refused') {
      const peer = this.#traffic.findPeer(address)
      const error = new RefusedError(
        'UNAUTHENTICATED',
        `Authentication between this node and ${address} failed: ${reason}`,
      )
      if (peer !== undefined) this.#requests.peerRefused(peer, error)
      this.#peerStateChanged(address, 'lost', reason)
      return
    }
    if (state === 'lost') {
      this.#requests.peerLost(address, reason)
      this.#traffic.peerLost(address)
    } else this.#traffic.findPeer(address)?.outgoing?.resume()
    this.#emitPeerState(address, state, nodeId, reason, isDown)
  }

  #emitPeerState(address: Address, state: PeerState, nodeId: string, reason?: string, isDown?: boolean): void {
    for (const listener of this.#peerListeners)
      this.#guard(() => listener(address, state, nodeId, reason, isDown), 'onPeerState')
  }

  #guard(task: () => void, context: string): void {
    try {
      task()
    } catch (error) {
      this.counters.handlerErrors++
      this.#onHandlerError(error, context)
    }
  }

  #receive(from: Address, frame: Uint8Array, isFromSelf: boolean, identity?: Identity, isBorrowed = false): void {
    if (this.#state !== 'open') return
    const counters = this.counters
    counters.framesReceived++
    counters.bytesReceived += frame.length
    const reader = new FrameReader(frame, isBorrowed)
    const problem = reader.check()
    const peer = this.#traffic.peer(from)
    if (problem !== null) {
      if (problem === 'bad-checksum') counters.badChecksum++
      else if (problem === 'wrong-protocol') counters.wrongProtocol++
      else counters.malformed++
      this.#refusals.report(problem, peer, () =>
        problem === 'wrong-protocol' ? reader.versionMismatchDetail : `frame of ${frame.length} bytes`,
      )
      throw new CorruptionError(`Rejected a frame from ${from}: ${problem}`, 'MALFORMED')
    }
    reader.copyUnlessOnly(Channel.kvReply)
    let trust: Trust = Trust.full
    let allowed = allChannels
    if (peer.lastHeader === null || peer.sender.identity !== identity || !reader.startsWith(peer.lastHeader)) {
      trust = this.#policy.assess(peer, reader, isFromSelf, identity)
      allowed = this.#policy.allowedChannels(trust, reader, identity)
    }
    if (peer.isUnjoined && trust === Trust.full) {
      peer.isUnjoined = false
      this.#emitPeerState(from, 'connected', peer.sender.nodeId)
    }
    this.#dispatch(peer, reader, trust, allowed)
    this.#traffic.onFrameProcessed(peer)
  }

  #dispatch(peer: Peer, reader: FrameReader, trust: Trust, allowed: number): void {
    const counters = this.counters
    while (reader.next()) {
      const channel = reader.channel
      if (trust !== Trust.full && !hasChannel(allowed, channel)) {
        if (trust === Trust.client) this.#notAllowed(peer, channel)
        else if (trust === Trust.unjoined) {
          counters.notOpen++
          // A node may join while its bootstrap request to a slower member is in flight. The late reply is no problem.
          if (channel === SystemChannel.reply || channel === SystemChannel.errorReply) continue
          this.#refusals.report('not-open', peer, () => `channel ${channel} requires the cluster id`)
          if (!this.#policy.hasJoined && channel >= 16) this.#refusals.send(peer, RefusalReason.noClusterYet, noRequest)
        }
        continue
      }
      counters.messagesReceived++
      try {
        this.#handleSection(peer, reader, channel, trust)
      } catch (error) {
        if (error instanceof CorruptionError) {
          counters.malformed++
          this.#refusals.report('malformed', peer, () => `channel ${channel}: ${error.message}`)
        } else {
          counters.handlerErrors++
          this.#onHandlerError(error, `channel ${channel}`)
        }
      }
    }
  }

  #handleSection(peer: Peer, reader: FrameReader, channel: number, trust: Trust): void {
    if (channel >= 16) return this.#deliver(peer, channel, reader.rest(), reader.isBorrowed)
    switch (channel) {
      case SystemChannel.chunk:
        this.#traffic.receiveChunk(peer, reader, {
          deliver: (inner, body) => this.#handleReassembled(peer, inner, body, trust),
          onPartial: (inner, start) => inner !== SystemChannel.reply || this.#requests.onPartialReply(peer, start),
        })
        return
      case SystemChannel.chunkAck:
        this.#traffic.receiveChunkAck(reader)
        return
      case SystemChannel.refused:
        this.#refusals.receive(peer, reader)
        return
      default:
        if (!this.#requests.handleSection(peer, reader, channel, !isSameCluster(trust)))
          this.#unknownChannel(peer, channel)
    }
  }

  #deliver(peer: Peer, channel: number, body: Uint8Array, isBorrowed = false): void {
    const handler = this.#handlers[channel]
    if (handler === undefined) return this.#unknownChannel(peer, channel)
    // Only Raft messages show an older member: clients and joining nodes send the oldest version of their own release.
    if (channel !== Channel.raft || peer.protocolVersion >= protocol.oldest)
      return handler(peer.sender, body, isBorrowed)
    this.counters.wrongProtocol++
    this.#refusals.report('wrong-protocol', peer, () => describeOlderPeer(`node ${peer.sender.nodeId}`))
  }

  #notAllowed(peer: Peer, channel: number): void {
    this.counters.notAllowed++
    this.#refusals.report('not-allowed', peer, () => `channel ${channel} is not allowed for clients`)
  }

  /** Dispatches a message that has been reassembled from chunks. */
  #handleReassembled(peer: Peer, channel: number, body: Uint8Array, trust: Trust): void {
    if (trust === Trust.client && !hasChannel(clientChannels, channel)) {
      this.#notAllowed(peer, channel)
      return
    }
    if (channel >= 16) {
      if (isSameCluster(trust)) this.#deliver(peer, channel, body)
      else this.#unknownChannel(peer, channel)
      return
    }
    if (!this.#requests.handleSection(peer, FrameReader.fromBody(body), channel, !isSameCluster(trust)))
      this.#unknownChannel(peer, channel)
  }

  #unknownChannel(peer: Peer, channel: number): void {
    // The handler is not registered yet. The sender repeats the message, as it does after any loss.
    if (this.#requests.phase === 'starting') {
      this.counters.messagesDropped++
      return
    }
    this.counters.unknownChannel++
    this.#refusals.report('unknown-channel', peer, () => `channel ${channel}`)
  }
}

function warn(error: unknown): void {
  process.emitWarning(oneLine(messageOf(error)))
}

function checkNodeId(nodeId: string): void {
  const bytes = Buffer.byteLength(nodeId)
  if (bytes === 0 || bytes > maxNodeIdBytes)
    throw new InvalidArgumentError(`A node id must have 1 to ${maxNodeIdBytes} bytes, got ${bytes}`)
}
