/**
 * The Messenger: everything between a Transport's frames and the layers above: identity, checksums, one frame per peer
 * per turn (peer-traffic.ts), chunking of what is larger than a frame and the bulk lane (bulk.ts), request and reply
 * (requests.ts).
 *
 * Invariants:
 * 1. Nothing that arrives throws out of here, except to tell the adapter that a frame was no good.
 * 2. Of another cluster nothing is delivered but a refusal, and a refusal is never answered.
 * 3. Frames without a cluster id (a node that knows none yet) reach open methods only.
 * 4. Every queue is bounded, and what is over is counted.
 * 5. An address says where a node is, not who it is: what answers something (a reply, an acknowledgement, a refusal)
 *    names what it answers, since it may come from another address than that was sent to.
 * 6. A transport is let go of only by the one who opened it.
 * 7. A node takes nothing but answers from a cluster that has reached a protocol level which it does not speak.
 * 8. Who the transport has made sure of is taken for no other node; and of a client with rights of its own nothing is
 *    delivered but requests to the store, which have to look at these rights, and a few methods.
 */
import { CorruptionError, InvalidArgumentError, isError, RefusedError } from '../../base/errors.js'
import { firstLevel } from '../../base/protocol.js'
import type { Address, Identity, PeerState, Transport } from '../transport.js'
import { encodeHeader, FrameReader, maxNodeIdBytes, minFrameBytes, SystemChannel } from './frame.js'
import { MessengerCounters } from './messenger-counters.js'
import type {
  Channel,
  MessageHandler,
  MessengerFace,
  MessengerOptions,
  MessengerStatus,
  PeerListener,
  RequestHandler,
  RequestOptions,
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
  type RequestOptions,
  type Sender,
} from './messenger-types.js'

/** Transports that a Messenger has open. */
const inUse = new WeakSet<Transport>()

/**
 * Talks to other nodes over any Transport.
 *
 * ```ts
 * const transport = tcp({ listen: '127.0.0.1:0' })
 * const messenger = new Messenger({ transport, runtime: systemRuntime, clusterId, nodeId })
 * messenger.handle('echo', (from, payload) => payload)
 * await messenger.open()
 * const reply = await messenger.request(peer, 'echo', Buffer.from('hello'), { timeoutMs: 1000 })
 * ```
 */
export class Messenger implements MessengerFace {
  /** Counts by kind, for metrics and tests. */
  readonly counters = new MessengerCounters()
  readonly #transport: Transport
  readonly #nodeId: string
  readonly #traffic: PeerTraffic
  readonly #requests: Requests
  readonly #refusals: Refusals
  readonly #policy: TrustPolicy
  readonly #handlers: (MessageHandler | undefined)[] = []
  readonly #onHandlerError: (error: unknown, where: string) => void
  readonly #peerListeners: PeerListener[] = []
  readonly #role: 'member' | 'client'
  #level = firstLevel
  #state: 'new' | 'open' | 'closed' = 'new'
  #hasTransport = false

  constructor(options: MessengerOptions) {
    checkNodeId(options.nodeId)
    if (options.transport.maxFrameBytes < minFrameBytes)
      throw new InvalidArgumentError(`the transport's maxFrameBytes is below ${minFrameBytes}`)
    this.#transport = options.transport
    this.#nodeId = options.nodeId
    const clusterId = checkClusterId(options.clusterId)
    this.#role = options.role ?? 'member'
    const { onHandlerError, onRefused } = options
    this.#onHandlerError = (error, where) => {
      try {
        if (onHandlerError === undefined) warn(error)
        else onHandlerError(error, where)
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
      onNoClusterYet: ({ address, sender }) =>
        this.#tellOfPeer(address, 'lost', sender.nodeId, 'it has not joined a cluster yet'),
    })
    this.#policy = new TrustPolicy({
      nodeId: this.#nodeId,
      role: this.#role,
      clusterId,
      counters: this.counters,
      requests: this.#requests,
      refusals: this.#refusals,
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

  status(): MessengerStatus {
    return { ...this.#traffic.status(), ...this.#requests.status() }
  }

  /** Once a node without a cluster has learned of it: from now on it is a full peer. */
  setClusterId(clusterId: Uint8Array): void {
    this.#policy.clusterId = checkClusterId(clusterId)
    this.#traffic.setHeader(encodeHeader(clusterId, this.#nodeId, this.#level))
  }

  /** The protocol level of this node's cluster. */
  setLevel(level: number): void {
    if (level === this.#level) return
    this.#level = level
    this.#traffic.setHeader(encodeHeader(this.#policy.clusterId, this.#nodeId, level))
  }

  onMessage(channel: Channel, handler: MessageHandler): void {
    this.#handlers[channel] = handler
  }

  handle(method: string, handler: RequestHandler): void {
    this.#requests.handle(method, handler)
  }

  onPeerState(listener: PeerListener): void {
    this.#peerListeners.push(listener)
  }

  send(to: Address, channel: Channel, body: Uint8Array): void {
    if (this.#state !== 'open') {
      this.counters.messagesDropped++
      return
    }
    this.#traffic.send(this.#traffic.peer(to), channel, body)
  }

  request(to: Address, method: string, payload: Uint8Array, options?: RequestOptions): Promise<Uint8Array> {
    return this.#requests.request(to, method, payload, options)
  }

  flush(): void {
    this.#traffic.flush()
  }

  /** Opens the transport. Rejects when the address cannot be used. */
  async open(): Promise<void> {
    if (this.#state !== 'new') throw new InvalidArgumentError(`messenger is ${this.#state}`)
    const transport = this.#transport
    if (inUse.has(transport))
      throw new InvalidArgumentError("the transport is another open node's: each needs one of its own")
    inUse.add(transport)
    this.#hasTransport = true
    transport.onPeerState?.((peer, state, reason) => this.#peerStateChanged(peer, state, reason))
    try {
      await transport.open((from, frame, identity) => this.#receive(from, frame, false, identity), { role: this.#role })
    } catch (error) {
      // What an adapter may have left open says less than why it could not be opened.
      await this.#letGo().catch(() => {})
      throw error
    }
    // close() may have been called meanwhile.
    if ((this.#state as string) === 'closed') return
    this.#state = 'open'
    this.#traffic.open()
    this.#requests.open()
  }

  /** Sends what is queued, rejects what waits with ClosedError, and closes the transport. Idempotent. */
  async close(): Promise<void> {
    if (this.#state === 'open') this.#traffic.flush()
    this.#state = 'closed'
    this.#requests.close()
    this.#traffic.close()
    await this.#letGo()
  }

  async #letGo(): Promise<void> {
    if (!this.#hasTransport) return
    await this.#transport.close()
    // Another close() may have been faster, and the transport be in other hands by now.
    if (this.#hasTransport) inUse.delete(this.#transport)
    this.#hasTransport = false
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  #peerStateChanged(address: Address, state: PeerState, reason?: string): void {
    if (this.#state === 'closed') return
    const nodeId = this.#traffic.known(address)?.sender.nodeId ?? ''
    if (state === 'refused') {
      const peer = this.#traffic.known(address)
      const error = new RefusedError('UNAUTHENTICATED', `${address} and this node do not let each other in: ${reason}`)
      if (peer !== undefined) this.#requests.peerRefused(peer, error)
      this.#peerStateChanged(address, 'lost', reason)
      return
    }
    if (state === 'lost') {
      this.#requests.peerLost(address, reason)
      this.#traffic.peerLost(address)
    }
    this.#tellOfPeer(address, state, nodeId, reason)
  }

  #tellOfPeer(address: Address, state: PeerState, nodeId: string, reason?: string): void {
    for (const listener of this.#peerListeners)
      this.#guard(() => listener(address, state, nodeId, reason), 'onPeerState')
  }

  #guard(task: () => void, where: string): void {
    try {
      task()
    } catch (error) {
      this.counters.handlerErrors++
      this.#onHandlerError(error, where)
    }
  }

  #receive(from: Address, frame: Uint8Array, own: boolean, identity?: Identity): void {
    if (this.#state !== 'open') return
    const counters = this.counters
    counters.framesReceived++
    counters.bytesReceived += frame.length
    const reader = new FrameReader(frame)
    const problem = reader.check()
    const peer = this.#traffic.peer(from)
    if (problem !== null) {
      if (problem === 'bad-checksum') counters.badChecksum++
      else if (problem === 'wrong-protocol') counters.wrongProtocol++
      else counters.malformed++
      this.#refusals.report(problem, peer, () =>
        problem === 'wrong-protocol' ? reader.whyWrongProtocol : `frame of ${frame.length} bytes`,
      )
      throw new CorruptionError(`frame from ${from} is ${problem}`, 'MALFORMED')
    }
    let trust: Trust = Trust.full
    let allowed = allChannels
    if (peer.lastHeader === null || peer.sender.identity !== identity || !reader.startsWith(peer.lastHeader)) {
      trust = this.#policy.assess(peer, reader, own, identity)
      allowed = this.#policy.allowedChannels(trust, reader, identity)
    }
    this.#dispatch(peer, reader, trust, allowed)
    this.#traffic.frameDone(peer)
  }

  #dispatch(peer: Peer, reader: FrameReader, trust: Trust, allowed: number): void {
    const counters = this.counters
    while (reader.next()) {
      const channel = reader.channel
      if (trust !== Trust.full && !hasChannel(allowed, channel)) {
        if (trust === Trust.client) this.#notAllowed(peer, channel)
        else if (trust === Trust.unjoined) {
          counters.notOpen++
          this.#refusals.report('not-open', peer, () => `channel ${channel} needs the cluster id`)
          if (!this.#policy.hasJoined && channel >= 16) this.#refusals.send(peer, RefusalReason.noClusterYet, noRequest)
        }
        continue
      }
      counters.messagesReceived++
      try {
        this.#section(peer, reader, channel, trust)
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

  #section(peer: Peer, reader: FrameReader, channel: number, trust: Trust): void {
    if (channel >= 16) {
      const handler = this.#handlers[channel]
      if (handler === undefined) this.#unknownChannel(peer, channel)
      else handler(peer.sender, reader.rest())
      return
    }
    switch (channel) {
      case SystemChannel.chunk:
        this.#traffic.chunk(peer, reader, (inner, body) => this.#assembled(peer, inner, body, trust))
        return
      case SystemChannel.chunkAck:
        this.#traffic.chunkAck(reader)
        return
      case SystemChannel.refused:
        this.#refusals.receive(peer, reader)
        return
      default:
        if (!this.#requests.section(peer, reader, channel, !isSameCluster(trust))) this.#unknownChannel(peer, channel)
    }
  }

  #notAllowed(peer: Peer, channel: number): void {
    this.counters.notAllowed++
    this.#refusals.report('not-allowed', peer, () => `channel ${channel} is not for clients`)
  }

  /** A message that came in chunks is complete. */
  #assembled(peer: Peer, channel: number, body: Uint8Array, trust: Trust): void {
    if (trust === Trust.client && !hasChannel(clientChannels, channel)) {
      this.#notAllowed(peer, channel)
      return
    }
    if (channel >= 16) {
      const handler = isSameCluster(trust) ? this.#handlers[channel] : undefined
      if (handler === undefined) this.#unknownChannel(peer, channel)
      else handler(peer.sender, body)
      return
    }
    if (!this.#requests.section(peer, FrameReader.ofBody(body), channel, !isSameCluster(trust)))
      this.#unknownChannel(peer, channel)
  }

  #unknownChannel(peer: Peer, channel: number): void {
    this.counters.unknownChannel++
    this.#refusals.report('unknown-channel', peer, () => `channel ${channel}`)
  }
}

function warn(error: unknown): void {
  process.emitWarning(isError(error) ? error : new Error(String(error)))
}

function checkNodeId(nodeId: string): void {
  const bytes = Buffer.byteLength(nodeId)
  if (bytes === 0 || bytes > maxNodeIdBytes)
    throw new InvalidArgumentError(`a node id has 1 to ${maxNodeIdBytes} bytes, got ${bytes}`)
}
