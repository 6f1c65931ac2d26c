/**
 * PeerTraffic owns the table of peers. It batches outgoing messages into frames, and passes chunks to and from the bulk
 * lane.
 *
 * Invariants:
 * 1. A message is copied into its peer's frame immediately, so the caller's buffer is not retained.
 * 2. The small messages that one event loop tick queues for a peer are sent in one frame, or in as few as fit them.
 * 3. The bulk lane adds at most `bulkBytesPerTick` to a tick, after all control messages.
 * 4. Messages to this node itself are delivered in a later tick, by the same path but without the transport.
 */
import { queueMicrotask, type Runtime } from '../../base/runtime.js'
import type { Address, Transport } from '../transport.js'
import {
  type BulkLink,
  type BulkOptions,
  type BulkReceiver,
  IncomingStreams,
  maxStreamId,
  OutgoingStreams,
  receiveAck,
} from './bulk.js'
import { Deadlines } from './deadlines.js'
import { FrameBuilder, type FrameReader } from './frame.js'
import type { MessengerCounters } from './messenger-counters.js'
import type { TransferObserver } from './messenger-types.js'
import { Peer } from './peer.js'

/** The most bytes that the bulk lane sends to one peer in one event loop tick. */
const bulkBytesPerTick = 256 * 1024
/** Idle peers are evicted once there are this many peers. */
const peerEvictionThreshold = 1024
/** The most bytes that one tick may queue for this node itself. */
const maxSelfBytes = 64 * 1024 * 1024

export interface PeerTrafficOptions {
  readonly transport: Transport
  readonly runtime: Runtime
  readonly counters: MessengerCounters
  readonly header: Buffer
  /** A random number that distinguishes this run of the node from earlier ones. */
  readonly session: number
  readonly maxMessageBytes: number
  readonly maxBulkQueueBytes: number
  readonly maxReassemblyBytes: number
  readonly reassemblyTimeoutMs: number
  /** Receives the frames that this node sends to itself. */
  readonly deliver: (frame: Buffer) => void
}

export class PeerTraffic {
  readonly session: number
  readonly deadlines: Deadlines
  readonly maxMessageBytes: number
  readonly #transport: Transport
  readonly #runtime: Runtime
  readonly #counters: MessengerCounters
  readonly #bulkOptions: BulkOptions
  readonly #deliver: (frame: Buffer) => void
  readonly #peers = new Map<Address, Peer>()
  readonly #onTickEnd: () => void
  #header: Buffer
  #self: Peer | null = null
  #selfFrames: Buffer[] = []
  #selfBytes = 0
  #dirty: Peer[] = []
  #tickScheduled = false
  #closed = false

  constructor(options: PeerTrafficOptions) {
    this.session = options.session
    this.maxMessageBytes = options.maxMessageBytes
    this.deadlines = new Deadlines(options.runtime)
    this.#transport = options.transport
    this.#runtime = options.runtime
    this.#counters = options.counters
    this.#header = options.header
    this.#deliver = options.deliver
    let lastStreamId = 0
    this.#bulkOptions = {
      session: options.session,
      runtime: options.runtime,
      senders: new Map(),
      newId: () => {
        do lastStreamId = lastStreamId === maxStreamId ? 1 : lastStreamId + 1
        while (this.#bulkOptions.senders.has(lastStreamId))
        return lastStreamId
      },
      counters: options.counters,
      deadlines: this.deadlines,
      maxMessageBytes: options.maxMessageBytes,
      maxQueueBytes: options.maxBulkQueueBytes,
      maxReassemblyBytes: options.maxReassemblyBytes,
      reassembly: { bytes: 0, maxBytes: 2 * options.maxReassemblyBytes },
      reassemblyTimeoutMs: options.reassemblyTimeoutMs,
    }
    this.#onTickEnd = () => this.#runTick()
  }

  /** Call this once the transport is open and its address is known. */
  open(): void {
    this.#self = this.peer(this.#transport.address)
  }

  get ownAddress(): Address {
    return this.#transport.address
  }

  setHeader(header: Buffer): void {
    // Otherwise later messages could join an open frame, which has the old header.
    this.flush()
    this.#header = header
    for (const peer of this.#peers.values()) {
      peer.builder.header = header
      peer.lastHeader = null
    }
  }

  /** Gives the frames for one peer another header, or the usual one again. */
  setPeerHeader(peer: Peer, header = this.#header): void {
    this.flush()
    peer.builder.header = header
  }

  peer(address: Address): Peer {
    const existing = this.#peers.get(address)
    if (existing !== undefined) return existing
    if (this.#peers.size >= peerEvictionThreshold && this.#peers.size % 64 === 0) this.#evictIdlePeers()
    const peer = new Peer(address, new FrameBuilder(this.#header, this.#transport.maxFrameBytes))
    this.#peers.set(address, peer)
    return peer
  }

  peers(): IterableIterator<Peer> {
    return this.#peers.values()
  }

  findPeer(address: Address): Peer | undefined {
    return this.#peers.get(address)
  }

  status(): { peers: number; bulkBytes: number; reassemblyBytes: number } {
    let bulkBytes = 0
    for (const peer of this.#peers.values()) bulkBytes += peer.outgoing?.queuedBytes ?? 0
    return { peers: this.#peers.size, bulkBytes, reassemblyBytes: this.#bulkOptions.reassembly.bytes }
  }

  #evictIdlePeers(): void {
    for (const peer of this.#peers.values()) if (peer !== this.#self && peer.idle) this.#peers.delete(peer.address)
  }

  /** Queues an encoded message, in chunks if it is larger than a frame. Returns false if a limit is exceeded. */
  send(peer: Peer, channel: number, body: Uint8Array, observer?: TransferObserver): boolean {
    if (body.length > peer.builder.maxBodyBytes)
      return this.sendBulk(peer, channel, new Uint8Array(body), observer) !== null
    const builder = this.begin(peer, channel, body.length)
    if (builder === null) return false
    builder.raw(body)
    return true
  }

  /**
   * Begins a section, whose body the caller must write immediately. The body must fit in a frame. Returns null after
   * `close`.
   */
  begin(peer: Peer, channel: number, bodyBytes: number): FrameBuilder | null {
    if (this.#closed) return null
    const builder = peer.builder
    if (!builder.begin(channel, bodyBytes)) {
      this.#seal(peer)
      if (!builder.begin(channel, bodyBytes)) return null
    }
    this.#counters.messagesSent++
    if (!peer.dirty) this.#markDirty(peer)
    return builder
  }

  /**
   * Queues a message in the bulk lane and takes ownership of its bytes. Returns its stream id, or null if the lane is
   * full.
   */
  sendBulk(peer: Peer, channel: number, body: Uint8Array, observer?: TransferObserver): number | null {
    if (this.#closed) return null
    peer.outgoing ??= new OutgoingStreams(this.#bulkLink(peer), this.#bulkOptions)
    const stream = peer.outgoing.enqueue(channel, body, observer)
    if (stream === null) this.#counters.messagesDropped++
    return stream
  }

  #bulkLink(peer: Peer): BulkLink {
    return {
      maxBodyBytes: peer.builder.maxBodyBytes,
      begin: (channel, bodyBytes) => this.begin(peer, channel, bodyBytes),
      wake: () => this.#markDirty(peer),
    }
  }

  receiveChunk(peer: Peer, reader: FrameReader, receiver: BulkReceiver): void {
    peer.incoming ??= new IncomingStreams(this.#bulkLink(peer), this.#bulkOptions)
    peer.incoming.receiveChunk(reader, receiver)
  }

  receiveChunkAck(reader: FrameReader): void {
    receiveAck(reader, this.#bulkOptions)
  }

  /** Sends the acknowledgements for the chunks of the frame that was just processed. */
  onFrameProcessed(peer: Peer): void {
    if (peer.incoming !== null) peer.incoming.sendAcks()
    peer.outgoing?.recordContact()
  }

  #markDirty(peer: Peer): void {
    if (!peer.dirty) {
      peer.dirty = true
      this.#dirty.push(peer)
    }
    if (!this.#tickScheduled) {
      this.#tickScheduled = true
      queueMicrotask(this.#scheduleTick)
    }
  }

  /**
   * Defers the end-of-tick work only if some is left. Busy callers flush explicitly, which saves an event loop
   * iteration.
   */
  readonly #scheduleTick = (): void => {
    if (this.#dirty.length > 0 || this.#selfFrames.length > 0) this.#runtime.defer(this.#onTickEnd)
    else this.#tickScheduled = false
  }

  #seal(peer: Peer): void {
    const frame = peer.builder.seal()
    this.#counters.framesSent++
    this.#counters.bytesSent += frame.length
    if (peer !== this.#self) this.#transport.send(peer.address, frame)
    else if (this.#selfBytes + frame.length <= maxSelfBytes) {
      this.#selfBytes += frame.length
      this.#selfFrames.push(frame)
    } else this.#counters.messagesDropped++
  }

  /** Sends the control messages that have been queued so far. */
  flush(): void {
    const dirty = this.#dirty
    this.#dirty = []
    for (const peer of dirty) {
      peer.dirty = peer.outgoing !== null && !peer.outgoing.idle
      if (peer.dirty) this.#dirty.push(peer)
      if (peer.builder.hasOpenFrame) this.#seal(peer)
    }
  }

  #runTick(): void {
    this.#tickScheduled = false
    if (this.#closed) return
    const dirty = this.#dirty
    this.#dirty = []
    for (const peer of dirty) {
      // Control messages get their own frame, so that they are not delayed until the chunks behind them have arrived.
      if (peer.builder.hasOpenFrame) this.#seal(peer)
      const more = peer.outgoing?.pump(bulkBytesPerTick) ?? false
      if (peer.builder.hasOpenFrame) this.#seal(peer)
      peer.dirty = false
      if (more) this.#markDirty(peer)
    }
    if (this.#selfFrames.length > 0) {
      const frames = this.#selfFrames
      this.#selfFrames = []
      this.#selfBytes = 0
      for (const frame of frames) this.#deliver(frame)
    }
  }

  peerLost(address: Address): void {
    const peer = this.#peers.get(address)
    if (peer === undefined || peer === this.#self) return
    // Incomplete messages are kept until they time out, because the peer may reconnect and resume them.
    if (peer.idle) this.#peers.delete(address)
    // A different node may use this address next.
    peer.sender = { nodeId: '', address }
    peer.lastHeader = null
  }

  close(): void {
    this.#closed = true
    this.deadlines.clear()
    this.#peers.clear()
    this.#dirty = []
    this.#selfFrames = []
  }
}
