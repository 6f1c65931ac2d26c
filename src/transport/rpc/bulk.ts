/**
 * The bulk lane sends large messages in chunks, with a window, acknowledgements and retransmission, over a transport
 * that may lose, duplicate and reorder frames.
 *
 *     chunk:     session u32 | stream varint | index varint | count varint | sent varint | channel u8 | data
 *     chunk ack: session u32 | stream varint | state u8 | contiguous varint | received varint | sent varint
 *
 * `sent` is the time at which the chunk was sent, by the sender's clock. The acknowledgement echoes it, as in RFC 7323.
 * From it the sender learns the round-trip time, including queueing, and whether an acknowledgement is for the original
 * chunk or for a retransmission. On a slow link, chunks that are merely late are therefore not sent again.
 *
 * Invariants:
 * 1. All chunks of a message except the last have the same size.
 * 2. At most a `BulkWindow`, of at most `activeStreams` messages, are in flight to a peer without acknowledgement.
 * 3. The receiver never allocates according to a length that the peer claims. It keeps the chunks that have arrived,
 *    and concatenates them once.
 * 4. The receiver's state for one peer is limited in bytes, streams and time.
 * 5. A message is delivered at most once, as long as the receiver remembers its stream.
 * 6. Stream ids are unique across all peers, because an acknowledgement may arrive from an address other than the one
 *    to which the chunks were sent.
 */
import { ownBytes } from '../../base/bytes.js'
import { CorruptionError } from '../../base/errors.js'
import { backoff } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import { varintBytes } from '../../base/varint.js'
import { BulkWindow } from './bulk-window.js'
import { Deadline, type Deadlines } from './deadlines.js'
import { type FrameBuilder, type FrameReader, SystemChannel } from './frame.js'
import type { MessengerCounters } from './messenger-counters.js'
import type { TransferObserver } from './messenger-types.js'

/** The maximum size of the data in one chunk. */
const chunkBytes = 64 * 1024
const activeStreams = 4
export const maxStreamId = 0x1fffff
const maxIncomingStreams = 64
const rememberedStreams = 64
const firstResendMs = 250
const maxResendMs = 2000
/** A message is abandoned after this many retransmissions without progress. */
const maxResends = 10
/** The memory overhead that is charged for each buffered chunk, in addition to its data. */
const chunkCostBytes = 64

const AckState = { progress: 0, complete: 1, refused: 2 } as const

export interface BulkOptions {
  readonly session: number
  readonly runtime: Runtime
  readonly counters: MessengerCounters
  readonly deadlines: Deadlines
  /** The owner of each outgoing stream, by stream id. */
  readonly senders: Map<number, OutgoingStreams>
  readonly newId: () => number
  readonly maxMessageBytes: number
  readonly maxQueueBytes: number
  readonly maxReassemblyBytes: number
  /** The reassembly budget that all peers share. */
  readonly reassembly: { bytes: number; readonly maxBytes: number }
  readonly reassemblyTimeoutMs: number
}

/** The path to one peer, through which the bulk lane sends chunks and acknowledgements. */
export interface BulkLink {
  /** The size of the largest section body that fits in a frame. */
  readonly maxBodyBytes: number
  /** Begins a section in the peer's frame. Returns null after the messenger has closed. */
  readonly begin: (channel: number, bodyBytes: number) => FrameBuilder | null
  /** Schedules a call of `pump` for this peer. */
  readonly wake: () => void
}

/** The layer to which incoming messages go. */
export interface BulkReceiver {
  readonly deliver: (channel: number, body: Uint8Array) => void
  /** Called with the first chunk whenever an incomplete message grows. Returns whether the rest is still wanted. */
  readonly onPartial: (channel: number, start: Uint8Array) => boolean
}

class OutgoingStream extends Deadline {
  readonly id: number
  readonly channel: number
  readonly bytes: Uint8Array
  readonly count: number
  observer: TransferObserver | undefined
  /** The number of this stream's latest chunk among all that were sent to the peer. */
  lastWrite = 0
  next = 0
  /** All chunks before this index have been acknowledged. */
  contiguous = 0
  /** The index of the missing chunk that was last resent by fast retransmit, or -1. */
  fastResentIndex = -1
  resends = 0
  /** When the retransmission timer last fired, and how many chunks had been sent by then. */
  timedOutAtMs = 0
  sentBeforeTimeout = 0
  readonly #onTimeout: (stream: OutgoingStream) => void

  constructor(
    id: number,
    channel: number,
    bytes: Uint8Array,
    count: number,
    onTimeout: (stream: OutgoingStream) => void,
  ) {
    super()
    this.id = id
    this.channel = channel
    this.bytes = bytes
    this.count = count
    this.#onTimeout = onTimeout
  }

  expire(): void {
    this.#onTimeout(this)
  }
}

/** The messages that are being sent to one peer. */
export class OutgoingStreams {
  readonly #link: BulkLink
  readonly #options: BulkOptions
  readonly #chunkBytes: number
  /** The streams in the order in which they were queued. The first `activeStreams` of them are sent round-robin. */
  readonly #streams = new Map<number, OutgoingStream>()
  readonly #window = new BulkWindow()
  #queuedBytes = 0
  #writes = 0
  #heardAtMs = 0
  /** The estimated time from sending a chunk to its acknowledgement. It rises immediately and decays slowly. */
  #roundTripMs = 0

  constructor(link: BulkLink, options: BulkOptions) {
    this.#link = link
    this.#options = options
    this.#chunkBytes = Math.min(chunkBytes, link.maxBodyBytes - 32)
  }

  get idle(): boolean {
    return this.#streams.size === 0
  }

  get queuedBytes(): number {
    return this.#queuedBytes
  }

  /** Queues a message. Returns its stream id, or null if the queue is full. */
  enqueue(channel: number, bytes: Uint8Array, observer?: TransferObserver): number | null {
    if (bytes.length > this.#options.maxMessageBytes || this.#queuedBytes + bytes.length > this.#options.maxQueueBytes)
      return null
    const id = this.#options.newId()
    this.#options.senders.set(id, this)
    const count = Math.max(1, Math.ceil(bytes.length / this.#chunkBytes))
    const stream = new OutgoingStream(id, channel, bytes, count, (expired) => this.#onTimeout(expired))
    stream.observer = observer
    observer?.onStart?.()
    this.#streams.set(id, stream)
    this.#queuedBytes += bytes.length
    this.#link.wake()
    return id
  }

  /** Stops sending a message. */
  cancel(id: number): void {
    const stream = this.#streams.get(id)
    if (stream !== undefined) this.#drop(stream)
  }

  /** Resends the overdue chunks without waiting for their backoff, because the peer has a new connection. */
  resume(): void {
    for (const stream of this.#streams.values()) {
      if (stream.resends === 0) continue
      stream.next = stream.contiguous
      this.#link.wake()
    }
  }

  /** Records a frame from the peer. After a silence, it shows that the link works again. */
  recordContact(): void {
    if (this.idle) return
    const nowMs = this.#options.runtime.nowMs()
    if (nowMs - this.#heardAtMs > 2 * Math.max(firstResendMs, this.#roundTripMs)) this.resume()
    this.#heardAtMs = nowMs
  }

  #drop(stream: OutgoingStream, isDelivered = false): void {
    this.#options.deadlines.remove(stream)
    this.#streams.delete(stream.id)
    this.#options.senders.delete(stream.id)
    this.#queuedBytes -= stream.bytes.length
    if (this.#streams.size > 0) this.#link.wake()
    stream.observer?.onEnd?.(isDelivered)
  }

  /** Writes chunks of the active streams round-robin, up to the budget. Returns true if only the budget stopped it. */
  pump(budgetBytes: number): boolean {
    let remainingBytes = budgetBytes
    const active: OutgoingStream[] = []
    let inFlight = 0
    for (const stream of this.#streams.values()) {
      if (active.length === activeStreams) break
      active.push(stream)
      inFlight += Math.min(stream.bytes.length, (stream.next - stream.contiguous) * this.#chunkBytes)
    }
    const sentMs = Math.floor(this.#options.runtime.nowMs())
    // A small window admits fewer chunks than there are streams, and each must show progress.
    active.sort((one, other) => one.lastWrite - other.lastWrite)
    const windowBytes = this.#window.bytesAt(sentMs)
    for (let wrote = true; wrote;) {
      wrote = false
      for (const stream of active) {
        if (stream.next >= stream.count) continue
        // The chunks may only be late, so resend one after the first timeout, and twice as many after each further one.
        if (stream.resends > 0 && stream.next - stream.contiguous >= 2 ** (stream.resends - 1)) continue
        const bytes = Math.min(stream.bytes.length, this.#chunkBytes)
        if (inFlight + bytes > windowBytes) return false
        if (remainingBytes <= 0) return true
        remainingBytes -= this.#write(stream, stream.next++, sentMs)
        stream.lastWrite = ++this.#writes
        inFlight += bytes
        wrote = true
      }
    }
    return false
  }

  #write(stream: OutgoingStream, index: number, sentMs: number): number {
    const options = this.#options
    const from = index * this.#chunkBytes
    const data = stream.bytes.subarray(from, Math.min(stream.bytes.length, from + this.#chunkBytes))
    const headerBytes =
      4 + varintBytes(stream.id) + varintBytes(index) + varintBytes(stream.count) + varintBytes(sentMs) + 1
    const builder = this.#link.begin(SystemChannel.chunk, headerBytes + data.length)
    if (builder !== null) {
      builder.u32(options.session)
      builder.varint(stream.id)
      builder.varint(index)
      builder.varint(stream.count)
      builder.varint(sentMs)
      builder.u8(stream.channel)
      builder.raw(data)
    }
    if (stream.list === null) this.#startTimer(stream)
    return data.length + headerBytes
  }

  #startTimer(stream: OutgoingStream): void {
    const expectedMs = 2 * this.#roundTripMs
    this.#options.deadlines.add(
      stream,
      backoff(stream.resends, Math.max(firstResendMs, expectedMs), Math.max(maxResendMs, expectedMs)),
    )
  }

  #onTimeout(stream: OutgoingStream): void {
    if (++stream.resends > maxResends) {
      this.#options.counters.bulkAbandoned++
      this.#drop(stream)
      return
    }
    this.#options.counters.chunksResent++
    stream.timedOutAtMs = this.#options.runtime.nowMs()
    stream.sentBeforeTimeout = Math.max(stream.next, stream.sentBeforeTimeout)
    stream.next = stream.contiguous
    stream.fastResentIndex = -1
    this.#startTimer(stream)
    this.#link.wake()
  }

  onAck(id: number, { state, contiguous, received, sentMs }: Omit<Ack, 'session' | 'id'>): void {
    const stream = this.#streams.get(id)
    if (stream === undefined) return
    const elapsedMs = this.#options.runtime.nowMs() - sentMs
    if (elapsedMs >= 0)
      this.#roundTripMs =
        elapsedMs > this.#roundTripMs ? elapsedMs : this.#roundTripMs + (elapsedMs - this.#roundTripMs) / 8
    if (contiguous > stream.contiguous && elapsedMs >= 0 && state !== AckState.refused) {
      const bytes = Math.min(stream.bytes.length, (contiguous - stream.contiguous) * this.#chunkBytes)
      this.#window.acknowledged(bytes, elapsedMs, sentMs + elapsedMs)
      stream.observer?.onProgress()
    }
    if (state !== AckState.progress) {
      if (state === AckState.refused) this.#options.counters.bulkAbandoned++
      this.#drop(stream, state === AckState.complete)
      return
    }
    if (contiguous > stream.count || received > stream.count)
      throw new CorruptionError(
        `Acknowledgement covers more than the ${stream.count} chunks of its message`,
        'MALFORMED',
      )
    if (contiguous < stream.contiguous) {
      // This is usually a stale acknowledgement. After a timeout, it more likely means that the receiver has restarted
      // or dropped the message, and needs the chunks again.
      if (stream.resends > 0) {
        stream.contiguous = contiguous
        stream.next = contiguous
        this.#link.wake()
      }
      return
    }
    if (contiguous > stream.contiguous) {
      stream.contiguous = contiguous
      // If the acknowledged chunk was sent before the timeout, the chunks that were sent with it are late, not lost.
      const isLate = stream.resends > 0 && sentMs < Math.floor(stream.timedOutAtMs)
      stream.next = Math.max(isLate ? stream.sentBeforeTimeout : stream.next, contiguous)
      stream.resends = 0
      this.#options.deadlines.remove(stream)
      if (stream.next > contiguous) this.#startTimer(stream)
      this.#link.wake()
    } else if (received >= contiguous + 3 && stream.fastResentIndex !== contiguous && stream.next > contiguous) {
      // Three later chunks have arrived, so this one is lost rather than late (RFC 5681, fast retransmit).
      stream.fastResentIndex = contiguous
      this.#options.counters.chunksResent++
      this.#write(stream, contiguous, Math.floor(this.#options.runtime.nowMs()))
    }
  }
}

class IncomingStream extends Deadline {
  readonly key: number
  readonly session: number
  readonly id: number
  readonly count: number
  readonly channel: number
  readonly chunks = new Map<number, Uint8Array>()
  contiguous = 0
  bytes = 0
  readonly #onExpired: (stream: IncomingStream) => void

  constructor(
    key: number,
    session: number,
    id: number,
    count: number,
    channel: number,
    onExpired: (stream: IncomingStream) => void,
  ) {
    super()
    this.key = key
    this.session = session
    this.id = id
    this.count = count
    this.channel = channel
    this.#onExpired = onExpired
  }

  expire(): void {
    this.#onExpired(this)
  }
}

export interface Ack {
  readonly session: number
  readonly id: number
  readonly state: number
  readonly contiguous: number
  readonly received: number
  /** The timestamp of the chunk that is acknowledged. */
  readonly sentMs: number
}

/** Reads an acknowledgement and passes it to the owner of its stream. */
export function receiveAck(reader: FrameReader, { session, senders }: BulkOptions): void {
  const ackSession = reader.u32()
  const id = reader.varint()
  const ack = { state: reader.u8(), contiguous: reader.varint(), received: reader.varint(), sentMs: reader.varint() }
  reader.end()
  if (ackSession === session) senders.get(id)?.onAck(id, ack)
}

/** The messages that are being received from one peer. */
export class IncomingStreams {
  readonly #link: BulkLink
  readonly #options: BulkOptions
  readonly #streams = new Map<number, IncomingStream>()
  /** The final `AckState` of recently finished streams, which is repeated if another of their chunks arrives. */
  readonly #finished = new Map<number, number>()
  /** The pending acknowledgement of each stream. They are sent after the whole frame has been processed. */
  readonly #acks = new Map<number, Ack>()
  #bufferedBytes = 0
  /** The timestamp of the chunk that is being processed. */
  #sentMs = 0

  constructor(link: BulkLink, options: BulkOptions) {
    this.#link = link
    this.#options = options
  }

  get idle(): boolean {
    return this.#streams.size === 0
  }

  /** Buffers a chunk, and delivers the message if it is now complete. */
  receiveChunk(reader: FrameReader, { deliver, onPartial }: BulkReceiver): void {
    const session = reader.u32()
    const id = reader.varint()
    const index = reader.varint()
    const count = reader.varint()
    this.#sentMs = reader.varint()
    const channel = reader.u8()
    const data = reader.rest()
    if (
      id > maxStreamId ||
      count === 0 ||
      index >= count ||
      channel === SystemChannel.chunk ||
      channel === SystemChannel.chunkAck
    )
      throw new CorruptionError(
        `Invalid chunk header: stream ${id}, index ${index} of ${count}, channel ${channel}`,
        'MALFORMED',
      )
    if (index < count - 1 && data.length === 0)
      throw new CorruptionError(`Chunk ${index} of ${count} is empty`, 'MALFORMED')
    const key = session * 0x200000 + id
    const finalState = this.#finished.get(key)
    if (finalState !== undefined) {
      this.#ack(key, session, id, finalState, count, count)
      return
    }
    if (count === 1) {
      this.#finish(key, session, id, AckState.complete, count)
      deliver(channel, data)
      return
    }
    const stream = this.#streams.get(key) ?? this.#begin(key, session, id, count, channel)
    if (stream === null) return
    if (stream.count !== count || stream.channel !== channel)
      throw new CorruptionError(
        `Chunk ${index} disagrees with an earlier one about the chunk count or the channel`,
        'MALFORMED',
      )
    const deadlines = this.#options.deadlines
    deadlines.remove(stream)
    deadlines.add(stream, this.#options.reassemblyTimeoutMs)
    if (!stream.chunks.has(index)) {
      const cost = data.length + chunkCostBytes
      const { maxMessageBytes, maxReassemblyBytes, reassembly } = this.#options
      if (
        stream.bytes + data.length > maxMessageBytes ||
        this.#bufferedBytes + cost > maxReassemblyBytes ||
        reassembly.bytes + cost > reassembly.maxBytes
      ) {
        this.#refuse(stream)
        return
      }
      stream.chunks.set(index, ownBytes(data))
      stream.bytes += data.length
      this.#bufferedBytes += cost
      reassembly.bytes += cost
      while (stream.chunks.has(stream.contiguous)) stream.contiguous++
    }
    if (stream.chunks.size < count) {
      const start = stream.chunks.get(0)
      if (start === undefined || onPartial(channel, start))
        this.#ack(key, session, id, AckState.progress, stream.contiguous, stream.chunks.size)
      else this.#refuse(stream)
      return
    }
    const body = this.#concatenate(stream)
    this.#drop(stream)
    this.#finish(key, session, id, AckState.complete, count)
    deliver(channel, body)
  }

  #begin(key: number, session: number, id: number, count: number, channel: number): IncomingStream | null {
    // Every chunk except the last has at least one byte, so a larger count can be refused before buffering anything.
    if (count > this.#options.maxMessageBytes || this.#streams.size >= maxIncomingStreams) {
      this.#options.counters.bulkDropped++
      this.#finish(key, session, id, AckState.refused, count)
      return null
    }
    const stream = new IncomingStream(key, session, id, count, channel, (expired) => {
      this.#options.counters.bulkDropped++
      this.#drop(expired)
    })
    this.#streams.set(key, stream)
    return stream
  }

  #concatenate(stream: IncomingStream): Uint8Array {
    const body = Buffer.allocUnsafeSlow(stream.bytes)
    let offset = 0
    for (let index = 0; index < stream.count; index++) {
      const data = stream.chunks.get(index) as Uint8Array
      body.set(data, offset)
      offset += data.length
    }
    return body
  }

  #refuse(stream: IncomingStream): void {
    this.#options.counters.bulkDropped++
    this.#drop(stream)
    this.#finish(stream.key, stream.session, stream.id, AckState.refused, stream.count)
  }

  #drop(stream: IncomingStream): void {
    this.#options.deadlines.remove(stream)
    this.#streams.delete(stream.key)
    const cost = stream.bytes + stream.chunks.size * chunkCostBytes
    this.#bufferedBytes -= cost
    this.#options.reassembly.bytes -= cost
  }

  #finish(key: number, session: number, id: number, state: number, count: number): void {
    if (this.#finished.size >= rememberedStreams) {
      const oldest = this.#finished.keys().next()
      if (!oldest.done) this.#finished.delete(oldest.value)
    }
    this.#finished.set(key, state)
    this.#ack(key, session, id, state, count, count)
  }

  #ack(key: number, session: number, id: number, state: number, contiguous: number, received: number): void {
    this.#acks.set(key, { session, id, state, contiguous, received, sentMs: this.#sentMs })
  }

  /** Sends the pending acknowledgements. */
  sendAcks(): void {
    if (this.#acks.size === 0) return
    for (const ack of this.#acks.values()) {
      const bytes =
        4 + varintBytes(ack.id) + 1 + varintBytes(ack.contiguous) + varintBytes(ack.received) + varintBytes(ack.sentMs)
      const builder = this.#link.begin(SystemChannel.chunkAck, bytes)
      if (builder === null) break
      builder.u32(ack.session)
      builder.varint(ack.id)
      builder.u8(ack.state)
      builder.varint(ack.contiguous)
      builder.varint(ack.received)
      builder.varint(ack.sentMs)
    }
    this.#acks.clear()
  }
}
