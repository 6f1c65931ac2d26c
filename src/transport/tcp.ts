/**
 * TCP: the transport between processes.
 *
 * Every end dials the peers that it sends to and never answers over a connection that it accepted, so that two ends
 * that dial each other need no tie-break and an end cannot draw another's frames to itself by claiming its address. The
 * exception is an end without a listener (anonymous): it is answered over its own connection.
 *
 * An address says where a peer is, not who it is: several may lead to one (`localhost`, a mapped port). Who has
 * answered is known by what it drew at its start, so that all addresses of a peer share one connection.
 *
 * Invariants:
 * 1. One dialled connection per peer stays at most, and whoever sent to an address is told when that is lost.
 * 2. A failed dial drops what waited for it; the next waits 20 ms, doubling up to 100 ms while the port refuses and to
 *    1 s while the host is silent, with jitter, and not at all once the peer itself has dialled us.
 * 3. Connections accepted are bounded (admission.ts).
 * 4. Without TLS nothing but loopback is listened on, unless an option named insecure says so. With it, no frame is
 *    taken of a connection before it is known who is at the other end (credentials.ts, handshakes.ts).
 * 5. An end that was closed can be opened again, and begins anew: nothing of its earlier life is sent or delivered.
 */
import { createServer, connect as dialPlainly, type Server, type Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { InvalidArgumentError, messageOf, UnavailableError } from '../base/errors.js'
import { noOptions, optionTable, takeOptions } from '../base/options/options.js'
import { type Cancel, type Runtime, systemRuntime } from '../base/runtime.js'
import { Admission } from './tcp/admission.js'
import { type ConnectionLimits, type Rejection, TcpConnection, TcpCounters } from './tcp/connection.js'
import { type Credentials, checkGiven, credentialsOf, type TcpSecurity } from './tcp/credentials.js'
import { Handshakes } from './tcp/handshakes.js'
import { type Hello, helloVersion } from './tcp/hello.js'
import { connectionLimits, listenTarget, parseAddress, type TcpOptions } from './tcp/options.js'
import type {
  Address,
  FrameHandler,
  Identity,
  PeerState,
  PeerStateHandler,
  Transport,
  TransportUse,
} from './transport.js'

export { TcpCounters, type TcpRefusal } from './tcp/connection.js'
export type { TcpCertificates, TcpClient, TcpSecurity } from './tcp/credentials.js'
export type { TcpOptions } from './tcp/options.js'

const firstBackoffMs = 20
const maxRefusedBackoffMs = 100
const maxBackoffMs = 1000
/** Time limits are looked at so often, or four times in the shortest of them. */
const maxSweepIntervalMs = 250
/** How long `close` waits for what is written to leave. */
const closeGraceMs = 200
const idleRouteMs = 60_000

const nobody = new Uint8Array(0)
/** On a plain connection nobody shows who he is. */
const anybody: Identity = {}

const tooMany: Rejection = { kind: 'over-limit', detail: 'too many connections' }

/** What is known of an address that is dialled. */
class Route {
  readonly address: Address
  connection: TcpConnection | null = null
  /** What the one who answered here calls itself, and what it drew at its start. */
  peerAddress: Address = ''
  peerIncarnation: Uint8Array = nobody
  waiting: Uint8Array[] = []
  waitingBytes = 0
  failures = 0
  nextDialMs = 0
  cancelDial: Cancel | null = null
  usedMs = 0

  constructor(address: Address) {
    this.address = address
  }
}

export class TcpTransport implements Transport {
  readonly counters = new TcpCounters()
  readonly maxFrameBytes: number
  #options: TcpOptions
  /** Null: connections are plain. */
  #credentials: Credentials | null
  #handshakes: Handshakes | null
  readonly #runtime: Runtime
  readonly #limits: ConnectionLimits
  readonly #sweepIntervalMs: number
  readonly #listen: { host: string; port: number } | null
  readonly #routes = new Map<Address, Route>()
  /** Accepted connections of anonymous ends, which are answered over them. */
  readonly #anonymous = new Map<Address, TcpConnection>()
  readonly #connections = new Set<TcpConnection>()
  readonly #halfOpen = new Set<TcpConnection>()
  readonly #admission: Admission
  #address: Address
  #incarnation: Uint8Array
  #isClient = false
  #server: Server | null = null
  #onFrame: FrameHandler | null = null
  #onPeerState: PeerStateHandler | null = null
  #state: 'opening' | 'open' | 'closed' = 'closed'
  /** Rises with each `open` and `close`. */
  #life = 0
  #opening: Promise<void> = Promise.resolve()
  #closing: Promise<void> = Promise.resolve()
  #cancelSweep: Cancel | null = null
  #sweptMs = 0

  constructor(given: TcpOptions = noOptions) {
    const options = takeOptions(optionTable.tcp, given)
    checkGiven(given)
    this.#options = options
    this.#runtime = options.runtime ?? systemRuntime
    this.#limits = connectionLimits(options)
    this.maxFrameBytes = this.#limits.maxFrameBytes
    const { handshakeTimeoutMs, frameTimeoutMs, silenceTimeoutMs, pingIntervalMs } = this.#limits
    this.#sweepIntervalMs = Math.max(
      10,
      Math.min(maxSweepIntervalMs, Math.min(handshakeTimeoutMs, frameTimeoutMs, silenceTimeoutMs, pingIntervalMs) / 4),
    )
    this.#admission = new Admission({
      maxConnections: options.maxConnections ?? 1024,
      maxConnectionsPerHost: options.maxConnectionsPerHost ?? 512,
    })
    this.#listen = listenTarget(options)
    this.#credentials = credentialsOf(options)
    this.#handshakes = this.#newHandshakes()
    this.#incarnation = this.#runtime.randomBytes(8)
    this.#address = this.#newAddress()
  }

  #newAddress(): Address {
    if (this.#listen === null) return `anonymous-${Buffer.from(this.#runtime.randomBytes(16)).toString('hex')}`
    return this.#options.advertise ?? this.#options.listen ?? ''
  }

  get address(): Address {
    return this.#address
  }

  /**
   * Takes other secrets, certificates or rights in place of all that were given before, without a restart. Connections
   * by what is accepted no more are closed, and come again by what is; the others stay.
   *
   * @throws InvalidArgumentError when something is wrong with them; those of before stay in force then.
   * @example
   * transport.secure({ tls: { key: await readFile('node.key'), cert: await readFile('node.crt'), ca } })
   */
  secure(given: TcpSecurity): void {
    const security = takeOptions(optionTable.tcpSecurity, given)
    checkGiven(given)
    const { secret: _secret, tls: _tls, clients: _clients, insecureAllowPlain: _plain, ...others } = this.#options
    const options = { ...others, ...security }
    listenTarget(options)
    this.#credentials = credentialsOf(options, this.#credentials)
    this.#options = options
    this.#handshakes?.close()
    this.#handshakes = this.#newHandshakes()
    for (const connection of [...this.#connections]) {
      const identity = this.#identify(connection.proof)
      if (identity === undefined) connection.refuse('unauthenticated', 'its secret or certificate is accepted no more')
      else connection.identity = identity
    }
  }

  /** Who has shown this; undefined: nobody who is let in. */
  #identify(proof: string): Identity | undefined {
    const isPlainAllowed = this.#credentials === null || this.#options.insecureAllowPlain === true
    return proof === '' ? (isPlainAllowed ? anybody : undefined) : this.#credentials?.identify(proof)
  }

  #newHandshakes(): Handshakes | null {
    if (this.#credentials === null) return null
    return new Handshakes({
      credentials: this.#credentials,
      maxHandshakes: this.#options.maxHalfOpenConnections ?? 64,
      timeoutMs: this.#limits.handshakeTimeoutMs,
      runtime: this.#runtime,
      onSecure: (socket) => this.#accept(socket, this.#credentials),
      onPlain: (socket) => this.#accept(socket, null),
      onFailed: (kind, remote, detail) => {
        if (kind === 'timeout') this.counters.timeouts++
        else if (kind === 'over-limit') this.counters.connectionsOverLimit++
        else this.counters.unauthenticated++
        this.#options.onRefused?.(kind, remote, detail)
      },
    })
  }

  onPeerState(handler: PeerStateHandler): void {
    this.#onPeerState = handler
  }

  open(onFrame: FrameHandler, use?: TransportUse): Promise<void> {
    if (this.#state !== 'closed')
      return Promise.reject(new InvalidArgumentError('the transport is open already: each node needs one of its own'))
    this.#state = 'opening'
    this.#opening = this.#open(++this.#life, onFrame, use, this.#closing)
    return this.#opening
  }

  async #open(
    life: number,
    onFrame: FrameHandler,
    use: TransportUse | undefined,
    earlierLife: Promise<void>,
  ): Promise<void> {
    await earlierLife
    this.#incarnation = this.#runtime.randomBytes(8)
    this.#address = this.#newAddress()
    this.#isClient = this.#listen === null || use?.role === 'client'
    this.#onFrame = onFrame
    try {
      if (this.#listen !== null) await this.#startListening(this.#listen)
      // Else close() was called meanwhile: it waits for this, and goes on from here.
      if (this.#life === life) this.#state = 'open'
    } catch (error) {
      if (this.#life === life) this.#state = 'closed'
      throw error
    }
  }

  #startListening(listen: { host: string; port: number }): Promise<void> {
    const server = createServer({ noDelay: true, keepAlive: true, keepAliveInitialDelay: 10_000 }, (socket) =>
      this.#knocked(socket),
    )
    return new Promise((resolve, reject) => {
      const failed = (cause: Error): void => {
        reject(
          new UnavailableError(`cannot listen on ${this.#options.listen}: ${cause.message}`, 'UNAVAILABLE', { cause }),
        )
      }
      server.once('error', failed)
      // Exclusive: the workers of a `node:cluster` would share the port else, and take each other's connections.
      server.listen({ port: listen.port, host: listen.host, exclusive: true }, () => {
        server.off('error', failed)
        // Accepting may fail later, for want of file descriptors: those who dial will try again.
        server.on('error', () => {})
        this.#server = server
        const bound = server.address()
        if (this.#options.advertise === undefined && bound !== null && typeof bound === 'object')
          this.#address = `${listen.host.includes(':') ? `[${listen.host}]` : listen.host}:${bound.port}`
        resolve()
      })
    })
  }

  get #hello(): Hello {
    return {
      version: helloVersion,
      anonymous: this.#listen === null,
      client: this.#isClient,
      incarnation: this.#incarnation,
      address: this.#address,
    }
  }

  send(to: Address, frame: Uint8Array): void {
    if (this.#state !== 'open' || frame.length > this.maxFrameBytes || frame.length === 0) {
      this.counters.framesDropped++
      return
    }
    if (to.startsWith('anonymous-')) {
      const connection = this.#anonymous.get(to)
      if (connection === undefined) this.counters.framesDropped++
      else connection.send(frame)
      return
    }
    let route = this.#routes.get(to)
    if (route === undefined) {
      route = new Route(to)
      this.#routes.set(to, route)
      this.#watch()
    }
    if (route.connection?.state === 'open') {
      route.connection.send(frame)
      return
    }
    if (route.waitingBytes + frame.length > this.#limits.maxQueueBytes) {
      this.counters.framesDropped++
      return
    }
    route.waiting.push(frame)
    route.waitingBytes += frame.length
    if (route.connection === null && route.cancelDial === null) this.#dialSoon(route)
  }

  #dialSoon(route: Route): void {
    const delayMs = route.nextDialMs - this.#runtime.nowMs()
    if (delayMs <= 0) {
      this.#dial(route)
      return
    }
    route.cancelDial = this.#runtime.schedule(delayMs, () => {
      route.cancelDial = null
      if (this.#state === 'open') this.#dial(route)
    })
  }

  #dial(route: Route, isPlain = this.#credentials === null): void {
    const credentials = isPlain ? null : this.#credentials
    let socket: Socket
    try {
      const target = parseAddress(route.address)
      socket = credentials === null ? dialPlainly(target) : credentials.dial(target)
      socket.setNoDelay(true).setKeepAlive(true, 10_000)
    } catch {
      this.#dialFailed(route, 'no address of the form host:port')
      return
    }
    this.counters.connectionsDialled++
    let opened = false
    const connection: TcpConnection = new TcpConnection(
      socket,
      true,
      this.#hello,
      this.#limits,
      this.counters,
      this.#runtime.nowMs(),
      {
        whyNot: () => null,
        onOpen: (_, hello) => {
          const problem = this.#whyUnknown(connection, credentials, hello)
          if (problem !== null) {
            connection.reason = problem
            return false
          }
          opened = true
          this.#dialSucceeded(route, connection, hello)
          return true
        },
        onFrame: (from, frame) => this.#onFrame?.(from.address, frame, from.identity),
        onClose: () => {
          this.#connections.delete(connection)
          for (const each of [...this.#routes.values()]) {
            if (each.connection !== connection) continue
            each.connection = null
            if (opened) this.#connectionLost(each, connection.reason)
            else if (credentials !== null && this.#options.insecureAllowPlain === true && this.#state === 'open')
              this.#dial(each, true)
            else this.#dialFailed(each, connection.reason, connection.isRefused)
          }
        },
        onRefused: (kind, from, detail) => this.#options.onRefused?.(kind, from.remote, detail),
      },
    )
    route.connection = connection
    this.#connections.add(connection)
    this.#watch()
  }

  #dialSucceeded(route: Route, connection: TcpConnection, hello: Hello): void {
    // Whoever answers at this address is the peer, whatever it calls itself (it may advertise another name); frames are
    // attributed to what we dialled.
    connection.address = route.address
    route.failures = 0
    route.peerAddress = hello.address
    route.peerIncarnation = hello.incarnation
    this.#share(connection, hello)
    const waiting = route.waiting
    route.waiting = []
    route.waitingBytes = 0
    this.#tell(route.address, 'connected')
    for (const frame of waiting) connection.send(frame)
  }

  /**
   * Lets all addresses that lead to a peer go over its newest connection: that is the one over which an anonymous end
   * is answered.
   */
  #share(connection: TcpConnection, hello: Hello): void {
    for (const route of this.#routes.values()) {
      const earlier = route.connection
      if (
        earlier === null ||
        earlier === connection ||
        earlier.state !== 'open' ||
        Buffer.compare(route.peerIncarnation, hello.incarnation) !== 0
      )
        continue
      route.connection = connection
      earlier.retire()
    }
  }

  #connectionLost(route: Route, reason: string): void {
    this.counters.connectionsLost++
    route.nextDialMs = 0
    this.#tell(route.address, 'lost', reason)
    if (route.waiting.length > 0 && route.connection === null && route.cancelDial === null) this.#dialSoon(route)
  }

  #dialFailed(route: Route, reason: string, isRefused = false): void {
    this.counters.dialsFailed++
    this.counters.framesDropped += route.waiting.length
    route.waiting = []
    route.waitingBytes = 0
    const ceilingMs = reason === 'ECONNREFUSED' ? maxRefusedBackoffMs : maxBackoffMs
    const backoffMs = Math.min(ceilingMs, firstBackoffMs * 2 ** Math.min(route.failures++, 10))
    route.nextDialMs = this.#runtime.nowMs() + backoffMs * (0.5 + this.#runtime.random() / 2)
    this.#tell(route.address, isRefused ? 'refused' : 'lost', reason)
  }

  #tell(peer: Address, state: PeerState, reason?: string): void {
    this.#onPeerState?.(peer, state, reason)
  }

  /** Somebody has dialled us. */
  #knocked(socket: Socket): void {
    if (this.#state === 'closed' || socket.remoteAddress === undefined) {
      socket.destroy()
      return
    }
    this.counters.connectionsAccepted++
    if (this.#handshakes === null) this.#accept(socket, null)
    else this.#handshakes.begin(socket)
  }

  /** `credentials`: those of its handshake; null for a plain connection. */
  #accept(socket: Socket, credentials: Credentials | null): void {
    const host = socket.remoteAddress
    if (this.#state === 'closed' || host === undefined) {
      socket.destroy()
      return
    }
    let leave: (() => void) | null = null
    const connection: TcpConnection = new TcpConnection(
      socket,
      false,
      this.#hello,
      this.#limits,
      this.counters,
      this.#runtime.nowMs(),
      {
        whyNot: (_, hello) => {
          const detail = this.#whyUnknown(connection, credentials, hello)
          if (detail !== null) return { kind: 'unauthenticated', detail }
          leave = this.#admission.enter(host, hello.client === true)
          return leave === null ? tooMany : null
        },
        onOpen: (_, hello) => this.#greeted(connection, hello),
        onFrame: (from, frame) => this.#onFrame?.(from.address, frame, from.identity),
        onClose: () => {
          leave?.()
          this.#acceptedClosed(connection)
        },
        onRefused: (kind, from, detail) => this.#options.onRefused?.(kind, from.remote, detail),
      },
    )
    this.#connections.add(connection)
    this.#halfOpen.add(connection)
    this.#watch()
    if (this.#halfOpen.size > (this.#options.maxHalfOpenConnections ?? 64)) {
      const [oldest] = this.#halfOpen
      this.counters.connectionsOverLimit++
      oldest?.refuse('over-limit', 'too many connections without a hello')
    }
  }

  /** Finds out who is at the other end. Says what is wrong when that is nobody who is let in. */
  #whyUnknown(connection: TcpConnection, credentials: Credentials | null, hello: Hello): string | null {
    try {
      connection.proof = credentials?.proofOf(connection.socket as TLSSocket) ?? ''
    } catch (error) {
      return messageOf(error)
    }
    connection.identity = this.#identify(connection.proof)
    if (connection.identity === undefined)
      return credentials === null ? 'it has no `secret` or `tls`' : 'its secret or certificate is accepted no more'
    // Under an address it would be taken for the node that has it.
    if (connection.identity.rights !== undefined && !hello.anonymous) return 'a client with rights of its own listens'
    return null
  }

  #greeted(connection: TcpConnection, hello: Hello): boolean {
    this.#halfOpen.delete(connection)
    if (hello.anonymous) {
      // Its name is its secret: the same end came again. Either it has reached us by another address, and ends the
      // earlier connection itself, or that one is dead, and its silence will end it.
      this.#anonymous.set(hello.address, connection)
      this.#tell(hello.address, 'connected')
      return true
    }
    for (const route of this.#routes.values())
      if (route.address === hello.address || route.peerAddress === hello.address) this.#isUp(route)
    return true
  }

  /** The peer has dialled us: no need to wait, and a connection of ours to an earlier life of it will show by this. */
  #isUp(route: Route): void {
    route.failures = 0
    route.nextDialMs = 0
    if (route.cancelDial !== null) {
      route.cancelDial()
      route.cancelDial = null
      this.#dial(route)
    } else route.connection?.ping(this.#runtime.nowMs())
  }

  #acceptedClosed(connection: TcpConnection): void {
    this.#connections.delete(connection)
    this.#halfOpen.delete(connection)
    if (this.#anonymous.get(connection.address) !== connection) return
    this.#anonymous.delete(connection.address)
    if (this.#state === 'open') this.#tell(connection.address, 'lost', connection.reason)
  }

  /** One timer for all connections, as long as there are any. */
  #watch(): void {
    if (this.#cancelSweep !== null || this.#state === 'closed') return
    this.#sweptMs = this.#runtime.nowMs()
    this.#cancelSweep = this.#runtime.schedule(this.#sweepIntervalMs, () => this.#sweep())
  }

  #sweep(): void {
    this.#cancelSweep = null
    const nowMs = this.#runtime.nowMs()
    const heldUpMs = Math.max(0, nowMs - this.#sweptMs - this.#sweepIntervalMs)
    for (const connection of [...this.#connections]) connection.sweep(nowMs, heldUpMs)
    for (const route of [...this.#routes.values()]) {
      if (route.connection !== null || route.waiting.length > 0) route.usedMs = nowMs
      else if (nowMs - Math.max(route.usedMs, route.nextDialMs) > idleRouteMs) this.#routes.delete(route.address)
    }
    if (this.#connections.size > 0 || this.#routes.size > 0) this.#watch()
  }

  close(): Promise<void> {
    if (this.#state === 'closed') return this.#closing
    const opening = this.#state === 'opening' ? this.#opening : null
    this.#state = 'closed'
    this.#life++
    this.#closing = this.#close(opening)
    return this.#closing
  }

  async #close(opening: Promise<void> | null): Promise<void> {
    // Whoever opens it is told how that went.
    if (opening !== null) await opening.catch(() => {})
    this.#onFrame = null
    this.#cancelSweep?.()
    this.#cancelSweep = null
    this.#handshakes?.close()
    const server = this.#server
    this.#server = null
    const stopped = server === null ? Promise.resolve() : new Promise<void>((resolve) => server.close(() => resolve()))
    for (const route of this.#routes.values()) {
      route.cancelDial?.()
      this.counters.framesDropped += route.waiting.length
    }
    this.#routes.clear()
    const leaving: Socket[] = []
    for (const connection of [...this.#connections]) {
      const { socket } = connection
      if (connection.state === 'open') {
        connection.retire()
        socket.destroySoon()
        leaving.push(socket)
      }
      connection.close()
    }
    const gone = leaving.map((socket) =>
      socket.destroyed ? Promise.resolve() : new Promise<void>((resolve) => socket.once('close', () => resolve())),
    )
    // Of the real clock: a simulated one may stand still by now.
    const cancel = systemRuntime.schedule(closeGraceMs, () => {
      for (const socket of leaving) socket.destroy()
    })
    await Promise.all([stopped, ...gone])
    cancel()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }
}

/**
 * A transport over TCP.
 *
 * ```ts
 * const node = tcp({ listen: '127.0.0.1:7001' })
 * const client = tcp()
 * ```
 */
export function tcp(options: TcpOptions = noOptions): TcpTransport {
  return new TcpTransport(options)
}
