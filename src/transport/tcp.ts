/**
 * The TCP transport, which connects processes. This file owns its lifecycle and its timer; tcp/dialer.ts owns outbound
 * connections and tcp/acceptor.ts inbound ones.
 *
 * An endpoint dials every peer that it sends to, and does not send frames over connections that it accepted. Two
 * endpoints that dial each other therefore need no tie-break, and an endpoint cannot receive another's frames by
 * claiming its address. The exception is an anonymous endpoint, one without a listener: it receives frames over the
 * connection that it dialled.
 *
 * Invariants:
 * 1. At most one dialled connection per peer is kept, and its loss is reported (tcp/dialer.ts).
 * 2. A failed dial drops its queued frames, and the next dial backs off (tcp/dialer.ts).
 * 3. The number of accepted connections is limited (tcp/admission.ts).
 * 4. Without TLS the transport listens only on loopback, unless an `insecure…` option allows more. With TLS it accepts
 *    no frame before the peer is authenticated (tcp/credentials.ts, tcp/handshakes.ts).
 * 5. A closed transport can be opened again as a new incarnation. No frame of an earlier one is sent or delivered.
 * 6. While a copy of the transport runs in another thread (portable.ts), this object has no sockets, and delegates.
 */

import type { Socket } from 'node:net'
import { detached } from '../base/detached.js'
import { InvalidArgumentError } from '../base/errors.js'
import { checkSurplus, noOptions, takeOptions } from '../base/options/options.js'
import { checkedMethods } from '../base/public-calls.js'
import { type Cancel, systemRuntime } from '../base/runtime.js'
import { transportShapes } from './option-shapes.js'
import { markPortable, type TransportCopy, type TransportHandle } from './portable.js'
import { Acceptor } from './tcp/acceptor.js'
import { TcpCounters } from './tcp/connection.js'
import { credentialsOf, type TcpSecurity } from './tcp/credentials.js'
import { Dialer } from './tcp/dialer.js'
import { Endpoint, revokedCredentials } from './tcp/endpoint.js'
import { listenTarget, type TcpOptions } from './tcp/options.js'
import { counterMemory, plainOptions, plainSecurity, shareCounters } from './tcp/shared-state.js'
import type {
  Address,
  FrameHandler,
  PeerStateHandler,
  Transport,
  TransportCertificate,
  TransportUse,
} from './transport.js'

export type { TcpCertificates } from './tcp/certificate-set.js'
export type { TcpCounters, TcpRefusal } from './tcp/connection.js'
export type { TcpClient, TcpSecurity } from './tcp/credentials.js'
export type { TcpOptions } from './tcp/options.js'
export type { TcpTransport }

/** Timeouts are checked at this interval, or four times per shortest timeout if that is more often. */
const maxSweepIntervalMs = 250
/** How long `close` waits for written bytes to be flushed. */
const closeGraceMs = 200

/** A `Transport` over TCP, with optional TLS. Create one with {@link tcp}. */
class TcpTransport implements Transport {
  /** Counts of frames, connections and failures, for monitoring. */
  readonly counters = new TcpCounters()
  /** The size of the largest frame that is sent or accepted, in bytes. */
  readonly maxFrameBytes: number
  readonly #endpoint: Endpoint
  readonly #dialer: Dialer
  readonly #acceptor: Acceptor
  readonly #sweepIntervalMs: number
  /** Incremented by each `open` and `close`, so that an `open` in progress can detect that it was superseded. */
  #generation = 0
  #opening: Promise<void> = detached(() => Promise.resolve())
  #closing = this.#opening
  #cancelSweep: Cancel | null = null
  #sweepScheduledAtMs = 0
  #plainOptions: TcpOptions
  #copy: TransportCopy | null = null

  /** @internal */
  constructor(options: TcpOptions) {
    const checked = takeOptions(transportShapes.tcp, options)
    this.#endpoint = new Endpoint(checked, this.counters, () => this.#scheduleSweep())
    this.#dialer = new Dialer(this.#endpoint)
    this.#acceptor = new Acceptor(this.#endpoint, (address) => this.#dialer.onPeerUp(address))
    const { maxFrameBytes, handshakeTimeoutMs, frameTimeoutMs, silenceTimeoutMs, pingIntervalMs } =
      this.#endpoint.limits
    this.maxFrameBytes = maxFrameBytes
    this.#sweepIntervalMs = Math.max(
      10,
      Math.min(maxSweepIntervalMs, Math.min(handshakeTimeoutMs, frameTimeoutMs, silenceTimeoutMs, pingIntervalMs) / 4),
    )
    this.#plainOptions = plainOptions(checked)
    const { counters } = this
    markPortable(this, {
      prototype: TcpTransport.prototype,
      members,
      canCopy: () =>
        checked.runtime === undefined &&
        this.#endpoint.state === 'closed' &&
        this.maxFrameBytes === maxFrameBytes &&
        this.counters === counters,
      attach: (copy) => this.#attach(copy),
    })
  }

  #attach(copy: TransportCopy): TransportHandle {
    const counters = counterMemory(this.counters)
    const unshare = shareCounters(this.counters, counters)
    this.#copy = copy
    return {
      recipe: { kind: 'tcp', options: this.#plainOptions, counters },
      onRefused: (...args) => this.#endpoint.options.onRefused?.(...args),
      setAddress: (address) => {
        this.#endpoint.address = address
      },
      detach: () => {
        this.#copy = null
        unshare()
      },
    }
  }

  /** The address at which peers reach this transport. With port 0, the actual port is known once `open` resolves. */
  get address(): Address {
    return this.#endpoint.address
  }

  /**
   * Rotates secrets, certificates or client permissions without a restart. The new settings replace all earlier ones.
   * Connections whose credentials are no longer accepted are closed, and are established again with accepted ones.
   * Other connections stay open, unless `tls.ca` has changed.
   *
   * @throws InvalidArgumentError if the settings are invalid. The earlier settings then stay in effect.
   * @example
   * const [oldSecret, newSecret] = [crypto.randomUUID(), crypto.randomUUID()]
   * const transport = tcp({ listen: '127.0.0.1:7001', secret: oldSecret })
   * transport.secure({ secret: [newSecret, oldSecret] })
   */
  secure(security: TcpSecurity): void {
    const checked = takeOptions(transportShapes.tcpSecurity, security)
    const endpoint = this.#endpoint
    const { secret: _secret, tls: _tls, clients: _clients, insecureAllowPlain: _plain, ...others } = endpoint.options
    const options = { ...others, ...checked }
    listenTarget(options)
    endpoint.credentials = credentialsOf(options, endpoint.credentials)
    endpoint.options = options
    this.#plainOptions = plainOptions(options)
    this.#copy?.secure(plainSecurity(checked))
    this.#acceptor.reloadCredentials()
    for (const connection of [...endpoint.connections]) {
      const identity = endpoint.identify(connection.proof)
      if (identity === undefined) connection.refuse('unauthenticated', revokedCredentials)
      else connection.identity = identity
    }
  }

  /** Returns the certificates of `tls`, as last set by the options or by `secure`. The list is empty without `tls`. */
  certificates(): readonly TransportCertificate[] {
    return this.#endpoint.credentials?.certificates ?? []
  }

  /** Registers the handler for changes of a peer's state. The node calls this method. */
  onPeerState(handler: PeerStateHandler): void {
    this.#endpoint.onPeerState = handler
  }

  /** Starts listening, if `listen` is set, and delivers incoming frames to `onFrame`. The node calls this method. */
  open(onFrame: FrameHandler, use?: TransportUse): Promise<void> {
    if (this.#endpoint.state !== 'closed' || this.#copy !== null)
      return Promise.reject(new InvalidArgumentError('The transport is already open: create one for each node'))
    this.#endpoint.state = 'opening'
    this.#opening = detached(() => this.#open(++this.#generation, onFrame, use, this.#closing))
    return this.#opening
  }

  async #open(
    generation: number,
    onFrame: FrameHandler,
    use: TransportUse | undefined,
    previousClose: Promise<void>,
  ): Promise<void> {
    await previousClose
    const endpoint = this.#endpoint
    endpoint.beginIncarnation()
    endpoint.isClient = endpoint.listen === null || use?.role === 'client'
    endpoint.onFrame = onFrame
    try {
      if (endpoint.listen !== null) await this.#acceptor.listen(endpoint.listen)
      // If the generation has changed, close() was called meanwhile. It waits for this call and then cleans up.
      if (this.#generation === generation) endpoint.state = 'open'
    } catch (error) {
      if (this.#generation === generation) endpoint.state = 'closed'
      throw error
    }
  }

  /** Queues a frame for a peer, and dials the peer if there is no connection. The frame may be lost. */
  send(to: Address, frame: Uint8Array): void {
    if (this.#copy !== null) this.#copy.send(to, frame)
    else if (this.#endpoint.state !== 'open' || frame.length > this.maxFrameBytes || frame.length === 0)
      this.counters.framesDropped++
    else if (to.startsWith('anonymous-')) this.#acceptor.send(to, frame)
    else this.#dialer.send(to, frame)
  }

  /** One timer serves all connections and routes, and runs only while there are any. */
  #scheduleSweep(): void {
    const { state, runtime } = this.#endpoint
    if (this.#cancelSweep !== null || state === 'closed') return
    this.#sweepScheduledAtMs = runtime.nowMs()
    this.#cancelSweep = runtime.schedule(this.#sweepIntervalMs, () => this.#sweep())
  }

  #sweep(): void {
    const { runtime, connections } = this.#endpoint
    this.#cancelSweep = null
    const nowMs = runtime.nowMs()
    const stalledMs = Math.max(0, nowMs - this.#sweepScheduledAtMs - this.#sweepIntervalMs)
    for (const connection of [...connections]) connection.sweep(nowMs, stalledMs)
    this.#dialer.sweep(nowMs)
    if (connections.size > 0 || this.#dialer.hasRoutes) this.#scheduleSweep()
  }

  /** Stops listening and closes all connections. The call is idempotent. */
  close(): Promise<void> {
    const endpoint = this.#endpoint
    if (endpoint.state === 'closed') return this.#copy?.close() ?? this.#closing
    const opening = endpoint.state === 'opening' ? this.#opening : null
    endpoint.state = 'closed'
    this.#generation++
    this.#closing = this.#close(opening)
    return this.#closing
  }

  async #close(opening: Promise<void> | null): Promise<void> {
    // A failure to open is reported to the caller of open().
    if (opening !== null) await opening.catch(() => {})
    this.#endpoint.onFrame = null
    this.#cancelSweep?.()
    this.#cancelSweep = null
    const serverClosed = this.#acceptor.close()
    this.#dialer.close()
    const draining: Socket[] = []
    for (const connection of [...this.#endpoint.connections]) {
      const { socket } = connection
      if (connection.state === 'open') {
        connection.retire()
        socket.destroySoon()
        draining.push(socket)
      }
      connection.close()
    }
    const socketsClosed = draining.map((socket) =>
      socket.destroyed ? Promise.resolve() : new Promise<void>((resolve) => socket.once('close', () => resolve())),
    )
    // This timer uses the real clock, because a simulated one may have stopped by now.
    const cancel = systemRuntime.schedule(closeGraceMs, () => {
      for (const socket of draining) socket.destroy()
    })
    await Promise.all([serverClosed, ...socketsClosed])
    cancel()
  }

  /** Calls `close`, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

checkedMethods(TcpTransport.prototype, ['send'])

const members = Object.getOwnPropertyDescriptors(TcpTransport.prototype)

/**
 * Creates a TCP transport. Each node needs its own. Without `listen` the transport only dials, which suits a client.
 *
 * @throws InvalidArgumentError if an option is invalid. The code is `INSECURE_LISTEN` if `listen` is not a loopback
 * address and unauthenticated peers could connect.
 * @example
 * const nodeTransport = tcp({ listen: '127.0.0.1:7001' })
 * const clientTransport = tcp()
 */
export function tcp(options: TcpOptions = noOptions): TcpTransport {
  checkSurplus('tcp', 1, arguments)
  return new TcpTransport(options)
}
