/**
 * Requests implements request and reply on top of frame sections.
 *
 *     request:     session u32 | id varint | method length, method | payload
 *     reply:       session u32 | id varint | payload
 *     error reply: session u32 | id varint | kind u8 | retryable u8 | code length, code | message length, message
 *     cancel:      session u32 | id varint
 *
 * Invariants:
 * 1. A request settles once, and leaves no state behind.
 * 2. A reply is accepted only if it carries this node's current session and, where the target's node id is known, comes
 *    from that node. Its address does not matter. Replies to an earlier run of this node are ignored.
 * 3. Delivery is at least once. A duplicate request is ignored while its handler runs, but runs again if it arrives
 *    later.
 * 4. The numbers of pending and of running requests are limited.
 * 5. No stack trace leaves the node.
 * 6. A node that is starting or closing responds with UnavailableError, which callers retry.
 */

import { isBytes } from '../../base/bytes.js'
import { Reader } from '../../base/codec.js'
import {
  ClosedError,
  CorruptionError,
  InvalidArgumentError,
  messageOf,
  OverloadedError,
  QuorateError,
  RefusedError,
  UnavailableError,
} from '../../base/errors.js'
import { IdMap } from '../../base/id-map.js'
import { whenAborted } from '../../base/signals.js'
import { varintBytes, writeVarint } from '../../base/varint.js'
import type { Address } from '../transport.js'
import { Deadline } from './deadlines.js'
import { type FrameReader, SystemChannel } from './frame.js'
import type { MessengerCounters } from './messenger-counters.js'
import type { RequestHandler, RequestOptions } from './messenger-types.js'
import type { Peer, RunningRequest } from './peer.js'
import type { PeerTraffic } from './peer-traffic.js'
import { describeError, maxCodeBytes, maxErrorTextBytes, printable, readError } from './remote-errors.js'

const maxMethodBytes = 64
/** Replies that are larger than this are sent in the bulk lane. */
const largeReplyBytes = 64 * 1024
const maxId = 0x3fffffff

/** Passed to handlers that declare no signal parameter. Creating a signal costs more than the rest of a request. */
const neverAborted = new AbortController().signal

/** A request arrived at the node that sent it, so the target address is one of this node's own. */
export class OwnAddressError extends UnavailableError {}

class PendingRequest extends Deadline {
  readonly requests: Requests
  readonly peer: Peer
  readonly id: number
  readonly method: string
  readonly timeoutMs: number
  readonly resolve: (reply: Uint8Array) => void
  readonly reject: (error: unknown) => void
  stopListening: (() => void) | null = null
  stream: number | null = null
  onProgress: (() => void) | undefined

  constructor(
    requests: Requests,
    peer: Peer,
    id: number,
    method: string,
    timeoutMs: number,
    resolve: (reply: Uint8Array) => void,
    reject: (error: unknown) => void,
  ) {
    super()
    this.requests = requests
    this.peer = peer
    this.id = id
    this.method = method
    this.timeoutMs = timeoutMs
    this.resolve = resolve
    this.reject = reject
  }

  expire(): void {
    this.requests.timedOut(this)
  }
}

export interface RequestsOptions {
  readonly traffic: PeerTraffic
  readonly counters: MessengerCounters
  readonly isStarting: boolean
  readonly openMethods: ReadonlySet<string>
  /** The methods that clients with restricted permissions may call. */
  readonly clientMethods: ReadonlySet<string>
  readonly requestTimeoutMs: number
  readonly maxPendingRequests: number
  readonly maxConcurrentRequests: number
  readonly maxConcurrentRequestsPerPeer: number
  readonly onHandlerError: (error: unknown, context: string) => void
}

export class Requests {
  /** The stage of the node's life. Its handlers can be relied on only while it is `serving`. */
  phase: 'starting' | 'serving' | 'closing'
  readonly #options: RequestsOptions
  readonly #traffic: PeerTraffic
  readonly #counters: MessengerCounters
  readonly #handlers = new Map<string, RequestHandler>()
  readonly #methods = new Map<string, Buffer>()
  readonly #pending = new IdMap<PendingRequest>()
  #running = 0
  #nextId = 1
  #state: 'new' | 'open' | 'closed' = 'new'

  constructor(options: RequestsOptions) {
    this.phase = options.isStarting ? 'starting' : 'serving'
    this.#options = options
    this.#traffic = options.traffic
    this.#counters = options.counters
  }

  open(): void {
    this.#state = 'open'
  }

  status(): { pendingRequests: number; runningRequests: number } {
    return { pendingRequests: this.#pending.size, runningRequests: this.#running }
  }

  handle(method: string, handler: RequestHandler): void {
    this.#encodeMethod(method)
    this.#handlers.set(method, handler)
  }

  #encodeMethod(method: string): Buffer {
    const cached = this.#methods.get(method)
    if (cached !== undefined) return cached
    if (!/^[!-~]{1,64}$/.test(method))
      throw new InvalidArgumentError(
        `A method name must have 1 to ${maxMethodBytes} printable ASCII characters, got "${method}"`,
      )
    const bytes = Buffer.from(method, 'latin1')
    if (this.#methods.size < 4096) this.#methods.set(method, bytes)
    return bytes
  }

  // Outgoing requests.

  request(to: Address, method: string, payload: Uint8Array, options?: RequestOptions): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      if (this.#state !== 'open') {
        reject(
          this.#state === 'closed'
            ? new ClosedError('The messenger is closed')
            : new UnavailableError('The messenger is not open yet'),
        )
        return
      }
      const signal = options?.signal
      if (signal?.aborted) {
        reject(signal.reason)
        return
      }
      const timeoutMs = options?.timeoutMs ?? this.#options.requestTimeoutMs
      if (!(timeoutMs >= 0)) {
        reject(new InvalidArgumentError(`Expected \`timeoutMs\` to be a number of at least 0, got ${timeoutMs}`))
        return
      }
      if (payload.length + 128 > this.#traffic.maxMessageBytes) {
        reject(
          new InvalidArgumentError(
            `A payload of ${payload.length} bytes exceeds the limit of ${this.#traffic.maxMessageBytes - 128} bytes`,
            'MESSAGE_TOO_LARGE',
          ),
        )
        return
      }
      if (this.#pending.size >= this.#options.maxPendingRequests) {
        this.#counters.requestsOverloaded++
        reject(new OverloadedError(`Too many pending requests (${this.#pending.size}): retry later`))
        return
      }
      const methodBytes = this.#encodeMethod(method)
      const peer = this.#traffic.peer(to)
      const id = this.#newId()
      const pending = new PendingRequest(this, peer, id, method, timeoutMs, resolve, reject)
      pending.onProgress = options?.onProgress
      if (!this.#send(pending, methodBytes, payload, options?.lane === 'bulk')) {
        reject(new OverloadedError(`The bulk lane to ${to} is full: retry later`))
        return
      }
      this.#counters.requestsSent++
      this.#pending.set(id, pending)
      peer.pendingRequests++
      this.#traffic.deadlines.add(pending, timeoutMs)
      if (signal != null) pending.stopListening = whenAborted(signal, () => this.#cancel(pending, signal.reason))
    })
  }

  #newId(): number {
    let id = this.#nextId
    while (this.#pending.has(id)) id = id === maxId ? 1 : id + 1
    this.#nextId = id === maxId ? 1 : id + 1
    return id
  }

  #send(pending: PendingRequest, method: Buffer, payload: Uint8Array, bulk: boolean): boolean {
    const bytes = 4 + varintBytes(pending.id) + 1 + method.length + payload.length
    const peer = pending.peer
    if (!bulk && bytes <= peer.builder.maxBodyBytes) {
      const builder = this.#traffic.begin(peer, SystemChannel.request, bytes)
      if (builder === null) return false
      builder.u32(this.#traffic.session)
      builder.varint(pending.id)
      builder.u8(method.length)
      builder.raw(method)
      builder.raw(payload)
      return true
    }
    const body = Buffer.allocUnsafeSlow(bytes)
    let offset = body.writeUInt32BE(this.#traffic.session, 0)
    offset = writeVarint(body, offset, pending.id)
    body[offset++] = method.length
    body.set(method, offset)
    body.set(payload, offset + method.length)
    pending.stream = this.#traffic.sendBulk(peer, SystemChannel.request, body, {
      onProgress: () => this.#recordProgress(pending),
    })
    return pending.stream !== null
  }

  #recordProgress(pending: PendingRequest): void {
    if (pending.onProgress === undefined) return
    this.#traffic.deadlines.remove(pending)
    this.#traffic.deadlines.add(pending, pending.timeoutMs)
    pending.onProgress()
  }

  /** Removes all state of a request. The caller then resolves or rejects it. */
  #settle(pending: PendingRequest): void {
    this.#pending.take(pending.id)
    pending.peer.pendingRequests--
    this.#traffic.deadlines.remove(pending)
    pending.stopListening?.()
    if (pending.stream !== null) pending.peer.outgoing?.cancel(pending.stream)
  }

  #cancel(pending: PendingRequest, error: unknown): void {
    this.#settle(pending)
    const builder = this.#traffic.begin(pending.peer, SystemChannel.cancel, 4 + varintBytes(pending.id))
    if (builder !== null) {
      builder.u32(this.#traffic.session)
      builder.varint(pending.id)
    }
    pending.reject(error)
  }

  /** @internal */
  timedOut(pending: PendingRequest): void {
    this.#counters.requestsTimedOut++
    this.#cancel(
      pending,
      new UnavailableError(
        `Request "${pending.method}" got no reply from ${pending.peer.address} within ${pending.timeoutMs} ms`,
        'TIMEOUT',
      ),
    )
  }

  /**
   * Called when the transport has lost a peer. Fails the requests to that peer, whose replies may be lost, and aborts
   * the handlers of its requests, whose replies could not be delivered.
   */
  peerLost(address: Address, detail?: string): void {
    const peer = this.#traffic.findPeer(address)
    if (peer === undefined || address === this.#traffic.ownAddress) return
    const suffix = detail === undefined ? '' : `: ${detail}`
    this.#failPending(
      peer,
      (pending) =>
        new UnavailableError(`The connection to ${address} was lost before the reply to "${pending.method}"${suffix}`),
    )
    const reason = new UnavailableError(`The connection to ${address} was lost`)
    for (const running of peer.running.values()) running.controller?.abort(reason)
  }

  /** Returns the peer to which a request was sent, or undefined if it is not a pending request of this session. */
  targetOf(session: number, id: number): Peer | undefined {
    return session === this.#traffic.session ? this.#pending.get(id)?.peer : undefined
  }

  /**
   * Checks whether a request that arrived was sent by this node. If so, its target address leads back to this node: all
   * requests to that address are failed, and the result is true.
   */
  failIfOwnRequest(session: number, id: number): boolean {
    const peer = this.targetOf(session, id)
    if (peer !== undefined)
      this.#failPending(peer, () => new OwnAddressError(`${peer.address} leads back to this node`))
    // An earlier request to that address may have failed this one already.
    return session === this.#traffic.session
  }

  peerRefused(peer: Peer, error: RefusedError): void {
    this.#failPending(peer, () => error)
  }

  #failPending(peer: Peer, error: (pending: PendingRequest) => QuorateError): void {
    if (peer.pendingRequests === 0) return
    for (const pending of this.#pending.values()) {
      if (pending.peer !== peer) continue
      this.#settle(pending)
      pending.reject(error(pending))
    }
  }

  // Incoming requests and replies.

  /** Handles a request, reply or cancel section. Returns false for any other channel. */
  handleSection(peer: Peer, reader: FrameReader, channel: number, openOnly: boolean): boolean {
    switch (channel) {
      case SystemChannel.request:
        this.#onRequest(peer, reader, openOnly)
        return true
      case SystemChannel.reply:
      case SystemChannel.errorReply:
        this.#onReply(peer, reader, channel)
        return true
      case SystemChannel.cancel: {
        const session = reader.u32()
        const running = peer.running.get(reader.varint())
        if (running?.session === session)
          running.controller?.abort(new UnavailableError('The requester cancelled the request'))
        return true
      }
      default:
        return false
    }
  }

  /**
   * Records that more of a reply has arrived, and returns whether its request still waits. The rest of an unwanted
   * reply would take the link from the request that has replaced it.
   */
  onPartialReply(peer: Peer, start: Uint8Array): boolean {
    const reader = new Reader(start)
    const session = reader.u32()
    const pending = this.#pending.get(reader.varint())
    if (!this.#isAwaited(pending, session, peer)) return false
    this.#recordProgress(pending)
    return true
  }

  #isAwaited(pending: PendingRequest | undefined, session: number, from: Peer): pending is PendingRequest {
    return pending !== undefined && session === this.#traffic.session && isSameNode(pending.peer, from)
  }

  #onReply(peer: Peer, reader: FrameReader, channel: number): void {
    const session = reader.u32()
    const pending = this.#pending.get(reader.varint())
    if (!this.#isAwaited(pending, session, peer)) {
      this.#counters.repliesIgnored++
      return
    }
    if (channel === SystemChannel.reply) {
      this.#settle(pending)
      pending.resolve(reader.rest())
      return
    }
    const error = readError(reader, peer.address)
    this.#settle(pending)
    pending.reject(error)
  }

  #onRequest(peer: Peer, reader: FrameReader, openOnly: boolean): void {
    const session = reader.u32()
    const id = reader.varint()
    if (id > maxId) throw new CorruptionError(`Request id ${id} is out of range`, 'MALFORMED')
    const method = reader.latin1(maxMethodBytes)
    const payload = reader.rest()
    if (openOnly && !this.#options.openMethods.has(method)) {
      this.#counters.notOpen++
      // Either the requester or this node has not learned its cluster id yet.
      const error = new UnavailableError(
        `Method "${printable(method)}" is available only after both nodes have joined the cluster`,
      )
      this.#replyError(peer, session, id, error)
      return
    }
    if (peer.sender.identity?.rights !== undefined && !this.#options.clientMethods.has(method)) {
      this.#counters.notAllowed++
      const error = new RefusedError('NOT_ALLOWED', `A client is not allowed to call "${printable(method)}"`)
      this.#replyError(peer, session, id, error)
      return
    }
    const handler = this.#handlers.get(method)
    // Open methods are served early, because the start may depend on a peer that is waiting for them.
    if (
      this.phase === 'closing' ||
      (this.phase === 'starting' && !(handler && this.#options.openMethods.has(method)))
    ) {
      this.#replyError(peer, session, id, this.#notServing())
      return
    }
    if (handler === undefined) {
      this.#counters.unknownMethod++
      this.#replyError(
        peer,
        session,
        id,
        new QuorateError('UNKNOWN_METHOD', `This node has no method "${printable(method)}"`, false),
      )
      return
    }
    if (peer.running.get(id)?.session === session) {
      this.#counters.requestsRepeated++
      return
    }
    const { maxConcurrentRequests, maxConcurrentRequestsPerPeer } = this.#options
    if (this.#running >= maxConcurrentRequests || peer.running.size >= maxConcurrentRequestsPerPeer) {
      this.#counters.requestsOverloaded++
      const message = `Too many concurrent requests (${this.#running}, of which ${peer.running.size} are from this peer): retry later`
      this.#replyError(peer, session, id, new OverloadedError(message))
      return
    }
    this.#counters.requestsHandled++
    this.#runHandler(peer, session, id, method, handler, payload)
  }

  #notServing(): UnavailableError {
    return new UnavailableError(`The node is ${this.phase === 'starting' ? 'still starting' : 'closing'}`)
  }

  #runHandler(
    peer: Peer,
    session: number,
    id: number,
    method: string,
    handler: RequestHandler,
    payload: Uint8Array,
  ): void {
    const controller = handler.length < 3 ? null : new AbortController()
    let result: Promise<Uint8Array> | Uint8Array
    try {
      result = handler(peer.sender, payload, controller === null ? neverAborted : controller.signal)
    } catch (error) {
      this.#onHandlerFailed(peer, session, id, method, error)
      return
    }
    if (isBytes(result)) {
      this.#reply(peer, session, id, result)
      return
    }
    const running: RunningRequest = { session, controller }
    peer.running.set(id, running)
    this.#running++
    const finish = (): boolean => {
      this.#running--
      if (peer.running.get(id) === running) peer.running.take(id)
      // No reply is sent after the messenger has closed or the request has been aborted.
      return this.#state === 'open' && controller?.signal.aborted !== true
    }
    Promise.resolve(result).then(
      (reply) => {
        if (!finish()) return
        if (isBytes(reply)) this.#reply(peer, session, id, reply)
        else
          this.#onHandlerFailed(
            peer,
            session,
            id,
            method,
            new TypeError(`The handler of "${method}" must resolve to bytes, got ${typeof reply}`),
          )
      },
      (error: unknown) => {
        if (finish()) this.#onHandlerFailed(peer, session, id, method, error)
      },
    )
  }

  #reply(peer: Peer, session: number, id: number, payload: Uint8Array): void {
    const bytes = 4 + varintBytes(id) + payload.length
    if (payload.length <= largeReplyBytes && bytes <= peer.builder.maxBodyBytes) {
      const builder = this.#traffic.begin(peer, SystemChannel.reply, bytes)
      if (builder === null) return
      builder.u32(session)
      builder.varint(id)
      builder.raw(payload)
      return
    }
    const body = Buffer.allocUnsafeSlow(bytes)
    const offset = writeVarint(body, body.writeUInt32BE(session, 0), id)
    body.set(payload, offset)
    if (this.#traffic.sendBulk(peer, SystemChannel.reply, body) === null)
      this.#replyError(
        peer,
        session,
        id,
        new OverloadedError(`A reply of ${payload.length} bytes does not fit in the bulk lane`),
      )
  }

  #onHandlerFailed(peer: Peer, session: number, id: number, method: string, error: unknown): void {
    if (!(error instanceof QuorateError)) {
      // The database or another resource was closed under a running handler.
      if (this.phase === 'closing') return this.#replyError(peer, session, id, this.#notServing())
      this.#counters.handlerErrors++
      this.#options.onHandlerError(error, `method ${method}`)
    }
    this.#replyError(peer, session, id, error)
  }

  #replyError(peer: Peer, session: number, id: number, error: unknown): void {
    const [kind, code, retryable] = describeError(error)
    const codeBytes = Buffer.from(code.slice(0, maxCodeBytes), 'latin1')
    const message = Buffer.from(messageOf(error).slice(0, maxErrorTextBytes / 4))
    const bytes =
      4 +
      varintBytes(id) +
      2 +
      varintBytes(codeBytes.length) +
      codeBytes.length +
      varintBytes(message.length) +
      message.length
    const builder = this.#traffic.begin(peer, SystemChannel.errorReply, bytes)
    if (builder === null) return
    builder.u32(session)
    builder.varint(id)
    builder.u8(kind)
    builder.u8(retryable ? 1 : 0)
    builder.varint(codeBytes.length)
    builder.raw(codeBytes)
    builder.varint(message.length)
    builder.raw(message)
  }

  close(): void {
    this.#state = 'closed'
    const error = new ClosedError('The messenger was closed')
    for (const peer of this.#traffic.peers())
      for (const running of peer.running.values()) running.controller?.abort(error)
    for (const pending of this.#pending.values()) {
      this.#settle(pending)
      pending.reject(error)
    }
  }
}

function isSameNode(target: Peer, responder: Peer): boolean {
  return target === responder || target.sender.nodeId === '' || target.sender.nodeId === responder.sender.nodeId
}
