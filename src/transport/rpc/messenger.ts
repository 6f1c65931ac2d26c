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
import { isClientId } from '../../base/node-id.js'
import { firstLevel, protocol } from '../../base/protocol.js'
import type { Runtime } from '../../base/runtime.js'
import { varintBytes } from '../../base/varint.js'
import type { Address, Identity, PeerState, Transport } from '../transport.js'
import { clusterIdBytes, encodeHeader, FrameReader, maxNodeIdBytes, minFrameBytes, SystemChannel } from './frame.js'
import { MessengerCounters } from './messenger-counters.js'
import {
  Channel,
  type MessageHandler,
  type MessengerFace,
  type MessengerOptions,
  type MessengerStatus,
  type PeerListener,
  type Refusal,
  type RequestHandler,
  type RequestOptions,
} from './messenger-types.js'
import type { Peer } from './peer.js'
import { PeerTraffic } from './peer-traffic.js'
import { Requests } from './requests.js'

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

/** How far a frame's sender is trusted. */
const Trust = { full: 0, stranger: 1, none: 2, ahead: 3, client: 4 } as const
type Trust = (typeof Trust)[keyof typeof Trust]

const bit = (channel: number): number => 1 << channel
/** What a node that knows no cluster yet may send us. */
const fromStranger = bit(SystemChannel.request) | bit(SystemChannel.cancel) | bit(SystemChannel.chunkAck)
/** What anyone may send us while we know no cluster yet, or while our release is too old for our cluster. */
const toStranger =
  bit(SystemChannel.reply) | bit(SystemChannel.errorReply) | bit(SystemChannel.chunk) | bit(SystemChannel.chunkAck)
const always = bit(SystemChannel.refused)
/** What a client with rights of its own may send. */
const fromClient = always | fromStranger | bit(SystemChannel.chunk) | bit(Channel.kvRequest)

/** How often one peer is told that it is refused. */
const refusalIntervalMs = 100
/** … and that this node has no cluster yet: who asks waits for nothing else, and tries again in a moment. */
const notYetIntervalMs = 2

/** Refusals of one peer that `onRefused` is told of. */
const maxReportsPerSecond = 100

/** Transports that a Messenger has open. */
const inUse = new WeakSet<Transport>()

/** A request, as whatever answers it names it. */
interface Asked {
  readonly session: number
  readonly id: number
}
const nothingAsked: Asked = { session: 0, id: 0 }

const RefusalReason = { wrongCluster: 1, wrongNode: 2, noClusterYet: 3, wrongName: 4 } as const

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
  readonly #runtime: Runtime
  readonly #nodeId: string
  readonly #traffic: PeerTraffic
  readonly #requests: Requests
  readonly #handlers: (MessageHandler | undefined)[] = []
  readonly #onRefused: ((refusal: Refusal) => void) | undefined
  readonly #onHandlerError: (error: unknown, where: string) => void
  readonly #peerListeners: PeerListener[] = []
  readonly #role: 'member' | 'client'
  #clusterId: Uint8Array
  #clusterKnown: boolean
  #level = firstLevel
  #state: 'new' | 'open' | 'closed' = 'new'
  #hasTransport = false

  constructor(options: MessengerOptions) {
    checkNodeId(options.nodeId)
    if (options.transport.maxFrameBytes < minFrameBytes)
      throw new InvalidArgumentError(`the transport's maxFrameBytes is below ${minFrameBytes}`)
    this.#transport = options.transport
    this.#runtime = options.runtime
    this.#nodeId = options.nodeId
    this.#clusterId = checkClusterId(options.clusterId)
    this.#clusterKnown = isKnown(this.#clusterId)
    this.#onRefused = options.onRefused
    this.#role = options.role ?? 'member'
    const { onHandlerError } = options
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
      header: encodeHeader(this.#clusterId, this.#nodeId),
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
  }

  get address(): Address {
    return this.#transport.address
  }

  get nodeId(): string {
    return this.#nodeId
  }

  get clusterId(): Uint8Array {
    return this.#clusterId
  }

  status(): MessengerStatus {
    return { ...this.#traffic.status(), ...this.#requests.status() }
  }

  /** Once a node without a cluster has learned of it: from now on it is a full peer. */
  setClusterId(clusterId: Uint8Array): void {
    this.#clusterId = checkClusterId(clusterId)
    this.#clusterKnown = isKnown(clusterId)
    this.#traffic.setHeader(encodeHeader(clusterId, this.#nodeId, this.#level))
  }

  /** The protocol level of this node's cluster. */
  setLevel(level: number): void {
    if (level === this.#level) return
    this.#level = level
    this.#traffic.setHeader(encodeHeader(this.#clusterId, this.#nodeId, level))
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

  /** Reports a refusal, but not without end: under attack the report must not cost more than the frame. */
  #refuse(kind: Refusal['kind'], peer: Peer, detail: () => string): void {
    if (this.#onRefused === undefined) return
    const nowMs = this.#runtime.nowMs()
    if (nowMs - peer.reportsSinceMs >= 1000) {
      peer.reportsSinceMs = nowMs
      peer.reports = 0
    }
    if (peer.reports++ >= maxReportsPerSecond) return
    const refusal = { kind, from: peer.address, detail: detail() }
    this.#guard(() => this.#onRefused?.(refusal), 'onRefused')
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
      this.#refuse(problem, peer, () =>
        problem === 'wrong-protocol' ? reader.whyWrongProtocol : `frame of ${frame.length} bytes`,
      )
      throw new CorruptionError(`frame from ${from} is ${problem}`, 'MALFORMED')
    }
    let trust: Trust = Trust.full
    let allowed = -1
    if (peer.lastHeader === null || peer.sender.identity !== identity || !reader.startsWith(peer.lastHeader)) {
      trust = this.#identify(peer, reader, own, identity)
      // Only of full peers is the header remembered, so that the next frame skips all this.
      if (trust === Trust.stranger) {
        const theirsKnown = isKnown(reader.clusterId)
        allowed = always | (theirsKnown ? 0 : fromStranger) | (this.#clusterKnown ? 0 : toStranger)
      } else if (trust === Trust.none) allowed = always
      else if (trust === Trust.ahead) allowed = always | toStranger
      if (identity?.rights !== undefined) allowed &= fromClient
    }
    this.#dispatch(peer, reader, trust, allowed)
    this.#traffic.frameDone(peer)
  }

  /** Who sent this, and how far is it trusted? */
  #identify(peer: Peer, reader: FrameReader, own: boolean, identity: Identity | undefined): Trust {
    const nodeId = Buffer.from(reader.nodeIdBytes).toString('utf8')
    const isClient = identity?.rights !== undefined
    if (peer.sender.nodeId !== nodeId || peer.sender.identity !== identity) {
      peer.sender = { nodeId: isClient ? '' : nodeId, address: peer.address, identity }
      peer.lastHeader = null
    }
    const theirs = reader.clusterId
    if (own) return Trust.full
    const certified = identity?.nodeId
    if (certified !== undefined && certified !== nodeId && !isClientId(nodeId)) {
      const content = contentOf(reader)
      if (content === null) return Trust.none
      this.counters.wrongNode++
      this.#answerRefusal(peer, RefusalReason.wrongName, content)
      const detail = `the certificate is node ${certified}'s, and it says that it is ${nodeId}`
      this.#refuse('wrong-node', peer, () => detail)
      // Who looks for a cluster would hear nothing but silence.
      if (!this.#clusterKnown)
        this.#requests.peerRefused(
          peer,
          new RefusedError('UNAUTHENTICATED', `${peer.address} is not let in: ${detail}`),
        )
      return Trust.none
    }
    if (!this.#clusterKnown || !isKnown(theirs)) return Trust.stranger
    const wrongCluster = !sameBytes(theirs, this.#clusterId)
    if (wrongCluster || nodeId === this.#nodeId) {
      const content = contentOf(reader)
      // A frame with nothing but a refusal is not refused in turn: that would never end.
      if (content === null) return Trust.none
      if (wrongCluster) {
        this.counters.wrongCluster++
        this.#answerRefusal(peer, RefusalReason.wrongCluster, content)
        this.#refuse('wrong-cluster', peer, () => `node ${nodeId} is of cluster ${hex(theirs)}`)
      } else if (!this.#requests.cameBack(content.session, content.id)) {
        this.counters.wrongNode++
        this.#answerRefusal(peer, RefusalReason.wrongNode, content)
        this.#refuse('wrong-node', peer, () => `another node says that it is ${nodeId}, as this one is`)
      }
      return Trust.none
    }
    // A client is answered as it asks.
    if (reader.level > protocol.latest && this.#role === 'member') {
      this.counters.wrongProtocol++
      this.#refuse(
        'wrong-protocol',
        peer,
        () => `node ${nodeId} is at protocol level ${reader.level}, and this release speaks at most ${protocol.latest}`,
      )
      return Trust.ahead
    }
    if (isClient) return Trust.client
    peer.lastHeader = encodeHeader(theirs, nodeId, reader.level)
    return Trust.full
  }

  #answerRefusal(peer: Peer, reason: number, { session, id }: Asked): void {
    const nowMs = this.#runtime.nowMs()
    if (nowMs - peer.lastRefusalMs < (reason === RefusalReason.noClusterYet ? notYetIntervalMs : refusalIntervalMs))
      return
    peer.lastRefusalMs = nowMs
    const builder = this.#traffic.begin(peer, SystemChannel.refused, 1 + 4 + varintBytes(id))
    if (builder === null) return
    builder.u8(reason)
    builder.u32(session)
    builder.varint(id)
  }

  #dispatch(peer: Peer, reader: FrameReader, trust: Trust, allowed: number): void {
    const counters = this.counters
    while (reader.next()) {
      const channel = reader.channel
      if (trust !== Trust.full && (channel > 31 || (allowed & bit(channel)) === 0)) {
        if (trust === Trust.client) this.#notAllowed(peer, channel)
        else if (trust === Trust.stranger) {
          counters.notOpen++
          this.#refuse('not-open', peer, () => `channel ${channel} needs the cluster id`)
          if (!this.#clusterKnown && channel >= 16) this.#answerRefusal(peer, RefusalReason.noClusterYet, nothingAsked)
        }
        continue
      }
      counters.messagesReceived++
      try {
        this.#section(peer, reader, channel, trust)
      } catch (error) {
        if (error instanceof CorruptionError) {
          counters.malformed++
          this.#refuse('malformed', peer, () => `channel ${channel}: ${error.message}`)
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
        this.#refusedByPeer(peer, reader.u8(), reader.u32(), reader.varint())
        return
      default:
        if (!this.#requests.section(peer, reader, channel, !isOfCluster(trust))) this.#unknownChannel(peer, channel)
    }
  }

  #notAllowed(peer: Peer, channel: number): void {
    this.counters.notAllowed++
    this.#refuse('not-allowed', peer, () => `channel ${channel} is not for clients`)
  }

  /** A message that came in chunks is complete. */
  #assembled(peer: Peer, channel: number, body: Uint8Array, trust: Trust): void {
    if (trust === Trust.client && (channel > 31 || (fromClient & bit(channel)) === 0)) {
      this.#notAllowed(peer, channel)
      return
    }
    if (channel >= 16) {
      const handler = isOfCluster(trust) ? this.#handlers[channel] : undefined
      if (handler === undefined) this.#unknownChannel(peer, channel)
      else handler(peer.sender, body)
      return
    }
    if (!this.#requests.section(peer, FrameReader.ofBody(body), channel, !isOfCluster(trust)))
      this.#unknownChannel(peer, channel)
  }

  #unknownChannel(peer: Peer, channel: number): void {
    this.counters.unknownChannel++
    this.#refuse('unknown-channel', peer, () => `channel ${channel}`)
  }

  #whyRefused(reason: number, by: Address): RefusedError {
    if (reason === RefusalReason.wrongName)
      return new RefusedError(
        'UNAUTHENTICATED',
        `${by} says that this node's certificate is not that of ${this.#nodeId}`,
      )
    if (reason === RefusalReason.wrongNode)
      return new RefusedError('WRONG_NODE', `${by} has the same node id as this node, ${this.#nodeId}`)
    return new RefusedError('WRONG_CLUSTER', `${by} belongs to another cluster`)
  }

  #refusedByPeer(from: Peer, reason: number, session: number, id: number): void {
    this.counters.refusedByPeer++
    if (reason === RefusalReason.noClusterYet) {
      // What was sent there is lost; it may be asked for elsewhere at once.
      this.#tellOfPeer(from.address, 'lost', from.sender.nodeId, 'it is in no cluster yet')
      return
    }
    const asked = this.#requests.askedPeer(session, id)
    // Somebody with another certificate has claimed our address: the answer to that is not for us.
    if (asked === undefined && reason === RefusalReason.wrongName) return
    const peer = asked ?? from
    const error = this.#whyRefused(reason, peer.address)
    this.#requests.peerRefused(peer, error)
    this.#refuse('refused-by-peer', peer, () => error.message)
  }
}

function isOfCluster(trust: Trust): boolean {
  return trust === Trust.full || trust === Trust.client
}

/** The first request of a frame, or nothing in particular; null for a frame with nothing but a refusal. */
function contentOf(reader: FrameReader): Asked | null {
  let content: Asked | null = null
  try {
    while (reader.next()) {
      if (reader.channel === SystemChannel.refused) continue
      content = nothingAsked
      if (reader.channel !== SystemChannel.request) continue
      content = { session: reader.u32(), id: reader.varint() }
      break
    }
  } catch {
    // A malformed request names nothing.
  }
  reader.rewind()
  return content
}

function warn(error: unknown): void {
  process.emitWarning(isError(error) ? error : new Error(String(error)))
}

function checkNodeId(nodeId: string): void {
  const bytes = Buffer.byteLength(nodeId)
  if (bytes === 0 || bytes > maxNodeIdBytes)
    throw new InvalidArgumentError(`a node id has 1 to ${maxNodeIdBytes} bytes, got ${bytes}`)
}

function checkClusterId(clusterId: Uint8Array): Uint8Array {
  if (clusterId.length !== clusterIdBytes)
    throw new InvalidArgumentError(`a cluster id has ${clusterIdBytes} bytes, got ${clusterId.length}`)
  return Uint8Array.from(clusterId)
}

function isKnown(clusterId: Uint8Array): boolean {
  for (const byte of clusterId) if (byte !== 0) return true
  return false
}

function sameBytes(one: Uint8Array, other: Uint8Array): boolean {
  for (let at = 0; at < clusterIdBytes; at++) if (one[at] !== other[at]) return false
  return true
}

function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('hex')
}
