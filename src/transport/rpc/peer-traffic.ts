/**
 * What goes to each peer and what comes from it in parts: messages that wait for the turn that sends them, and chunks.
 *
 * Invariants:
 * 1. A message is written into its peer's frame at once, so nothing of the caller's is kept.
 * 2. All that a turn queues for a peer leaves in one frame, or in as few as its size allows.
 * 3. The bulk lane adds at most `bulkBytesPerTurn` to a turn, after all control messages.
 * 4. What is for this node itself is delivered in a later turn, through the same path but without the transport.
 */
import { queueMicrotask, type Runtime } from '../../base/runtime.js'
import type { Address, Transport } from '../transport.js'
import { type BulkLink, type BulkOptions, IncomingStreams, maxStreamId, OutgoingStreams, takeAck } from './bulk.js'
import { Deadlines } from './deadlines.js'
import { FrameBuilder, type FrameReader } from './frame.js'
import type { MessengerCounters } from './messenger-counters.js'
import { Peer } from './peer.js'

/** What the bulk lane may add to one turn, per peer. */
const bulkBytesPerTurn = 256 * 1024
/** Peers kept before idle ones are forgotten. */
const manyPeers = 1024
/** Bytes for this node itself that one turn may queue. */
const maxSelfBytes = 64 * 1024 * 1024

export interface PeerTrafficOptions {
  readonly transport: Transport
  readonly runtime: Runtime
  readonly counters: MessengerCounters
  readonly header: Buffer
  /** Tells this life of the node from its earlier ones. */
  readonly session: number
  readonly maxMessageBytes: number
  readonly maxBulkQueueBytes: number
  readonly maxReassemblyBytes: number
  readonly reassemblyTimeoutMs: number
  /** Takes frames for this node itself. */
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
  readonly #endTurn: () => void
  #header: Buffer
  #self: Peer | null = null
  #selfFrames: Buffer[] = []
  #selfBytes = 0
  #dirty: Peer[] = []
  #turnScheduled = false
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
    let lastStream = 0
    this.#bulkOptions = {
      session: options.session,
      runtime: options.runtime,
      senders: new Map(),
      newId: () => {
        do lastStream = lastStream === maxStreamId ? 1 : lastStream + 1
        while (this.#bulkOptions.senders.has(lastStream))
        return lastStream
      },
      counters: options.counters,
      deadlines: this.deadlines,
      maxMessageBytes: options.maxMessageBytes,
      maxQueueBytes: options.maxBulkQueueBytes,
      maxReassemblyBytes: options.maxReassemblyBytes,
      reassembly: { bytes: 0, maxBytes: 2 * options.maxReassemblyBytes },
      reassemblyTimeoutMs: options.reassemblyTimeoutMs,
    }
    this.#endTurn = () => this.#turn()
  }

  /** The transport's address is known now. */
  open(): void {
    this.#self = this.peer(this.#transport.address)
  }

  get ownAddress(): Address {
    return this.#transport.address
  }

  setHeader(header: Buffer): void {
    this.#header = header
    for (const peer of this.#peers.values()) {
      peer.builder.header = header
      peer.lastHeader = null
    }
  }

  peer(address: Address): Peer {
    const known = this.#peers.get(address)
    if (known !== undefined) return known
    if (this.#peers.size >= manyPeers && this.#peers.size % 64 === 0) this.#forgetIdle()
    const peer = new Peer(address, new FrameBuilder(this.#header, this.#transport.maxFrameBytes))
    this.#peers.set(address, peer)
    return peer
  }

  peers(): IterableIterator<Peer> {
    return this.#peers.values()
  }

  known(address: Address): Peer | undefined {
    return this.#peers.get(address)
  }

  status(): { peers: number; bulkBytes: number; reassemblyBytes: number } {
    let bulkBytes = 0
    for (const peer of this.#peers.values()) bulkBytes += peer.outgoing?.queuedBytes ?? 0
    return { peers: this.#peers.size, bulkBytes, reassemblyBytes: this.#bulkOptions.reassembly.bytes }
  }

  #forgetIdle(): void {
    for (const peer of this.#peers.values()) if (peer !== this.#self && peer.idle) this.#peers.delete(peer.address)
  }

  /**
   * Queues a message that is already encoded; in chunks when it is larger than a frame. False when it is over a bound.
   */
  send(peer: Peer, channel: number, body: Uint8Array): boolean {
    if (body.length > peer.builder.maxBodyBytes) return this.sendBulk(peer, channel, new Uint8Array(body)) !== null
    const builder = this.begin(peer, channel, body.length)
    if (builder === null) return false
    builder.raw(body)
    return true
  }

  /** Begins a section whose body the caller writes at once. Null when closed. The body must fit in a frame. */
  begin(peer: Peer, channel: number, bodyBytes: number): FrameBuilder | null {
    if (this.#closed) return null
    const builder = peer.builder
    if (!builder.begin(channel, bodyBytes)) {
      this.#seal(peer)
      if (!builder.begin(channel, bodyBytes)) return null
    }
    this.#counters.messagesSent++
    if (!peer.dirty) this.#mark(peer)
    return builder
  }

  /** Queues a message, whose bytes are this one's from now on, in the bulk lane. Null when the lane is full. */
  sendBulk(peer: Peer, channel: number, body: Uint8Array): number | null {
    if (this.#closed) return null
    peer.outgoing ??= new OutgoingStreams(this.#bulkLink(peer), this.#bulkOptions)
    const stream = peer.outgoing.offer(channel, body)
    if (stream === null) this.#counters.messagesDropped++
    return stream
  }

  #bulkLink(peer: Peer): BulkLink {
    return {
      maxBodyBytes: peer.builder.maxBodyBytes,
      begin: (channel, bodyBytes) => this.begin(peer, channel, bodyBytes),
      wake: () => this.#mark(peer),
    }
  }

  chunk(peer: Peer, reader: FrameReader, deliver: (channel: number, body: Uint8Array) => void): void {
    peer.incoming ??= new IncomingStreams(this.#bulkLink(peer), this.#bulkOptions)
    peer.incoming.chunk(reader, deliver)
  }

  chunkAck(reader: FrameReader): void {
    takeAck(reader, this.#bulkOptions)
  }

  /** A frame of this peer has been dealt with. */
  frameDone(peer: Peer): void {
    if (peer.incoming !== null) peer.incoming.acknowledge()
  }

  #mark(peer: Peer): void {
    if (!peer.dirty) {
      peer.dirty = true
      this.#dirty.push(peer)
    }
    if (!this.#turnScheduled) {
      this.#turnScheduled = true
      queueMicrotask(this.#scheduleTurn)
    }
  }

  /**
   * Whoever sends much flushes, and leaves nothing to do for the end of the turn: that spares the event loop a round.
   */
  readonly #scheduleTurn = (): void => {
    if (this.#dirty.length > 0 || this.#selfFrames.length > 0) this.#runtime.defer(this.#endTurn)
    else this.#turnScheduled = false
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

  /** Sends the control messages queued so far. */
  flush(): void {
    const dirty = this.#dirty
    this.#dirty = []
    for (const peer of dirty) {
      peer.dirty = peer.outgoing !== null && !peer.outgoing.idle
      if (peer.dirty) this.#dirty.push(peer)
      if (peer.builder.begun) this.#seal(peer)
    }
  }

  #turn(): void {
    this.#turnScheduled = false
    if (this.#closed) return
    const dirty = this.#dirty
    this.#dirty = []
    for (const peer of dirty) {
      // Control messages get a frame of their own: they need not wait until the bulk behind them has arrived.
      if (peer.builder.begun) this.#seal(peer)
      const more = peer.outgoing?.pump(bulkBytesPerTurn) ?? false
      if (peer.builder.begun) this.#seal(peer)
      peer.dirty = false
      if (more) this.#mark(peer)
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
    // Incomplete messages are kept until their time is over: the peer may be back in a moment and go on with them.
    if (peer.idle) this.#peers.delete(address)
    // Another node may be there next.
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
