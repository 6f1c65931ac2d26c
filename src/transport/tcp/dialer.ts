/**
 * Dialer owns the outbound connections of a TCP transport. It dials an address when the first frame is sent to it,
 * queues frames until the connection is open, and backs off after a failure.
 *
 * An address locates a peer but does not identify it: several addresses may lead to the same peer (`localhost`, a
 * mapped port). The dialer recognizes a peer by the incarnation id in its hello, so that all addresses of that peer
 * share one connection.
 *
 * Invariants:
 * 1. At most one dialled connection per peer is kept. When it is lost, every address that used it is reported as lost.
 * 2. A failed dial drops the frames that were queued for it. The next dial waits 20 ms, with jitter. That delay doubles
 *    up to 100 ms while the port or the host is reported as unreachable, and otherwise up to 1 s. It counts from the
 *    start of the failed dial, and is skipped once the peer has dialled this endpoint.
 * 3. A connection or a dial that is still silent after a network outage is replaced at once (outage-detector.ts).
 */

import { connect as dialPlain, type OnReadOpts, type Socket } from 'node:net'
import { notify } from '../../base/background.js'
import { copyOf } from '../../base/bytes.js'
import { detached } from '../../base/detached.js'
import { backoff, jitter } from '../../base/retry.js'
import type { Cancel } from '../../base/runtime.js'
import { type Address, borrowingHandlers } from '../transport.js'
import { TcpConnection } from './connection.js'
import type { Target } from './credentials.js'
import type { Endpoint } from './endpoint.js'
import type { Hello } from './hello.js'
import { parseAddress } from './options.js'
import { OutageDetector } from './outage-detector.js'

const firstBackoffMs = 20
const maxRefusedBackoffMs = 100
const maxBackoffMs = 1000
/** A route that has had no connection and no queued frames for this long is removed. */
const idleRouteMs = 60_000

const unknownIncarnation = new Uint8Array(0)

/** The dialling state of one address. */
class Route {
  readonly address: Address
  connection: TcpConnection | null = null
  /** The advertised address and the incarnation id from the last hello that was received on this route. */
  peerAddress: Address = ''
  peerIncarnation: Uint8Array = unknownIncarnation
  queue: Uint8Array[] = []
  queuedBytes = 0
  failures = 0
  dialledMs = 0
  nextDialMs = 0
  cancelDial: Cancel | null = null
  lastUsedMs = 0

  constructor(address: Address) {
    this.address = address
  }
}

export class Dialer {
  readonly #endpoint: Endpoint
  readonly #routes = new Map<Address, Route>()
  readonly #detectors = new Set<OutageDetector>()

  constructor(endpoint: Endpoint) {
    this.#endpoint = endpoint
  }

  get hasRoutes(): boolean {
    return this.#routes.size > 0
  }

  send(to: Address, frame: Uint8Array): void {
    let route = this.#routes.get(to)
    if (route === undefined) {
      route = new Route(to)
      this.#routes.set(to, route)
      this.#endpoint.scheduleSweep()
    }
    if (route.connection?.state === 'open') {
      route.connection.send(frame)
      return
    }
    if (route.queuedBytes + frame.length > this.#endpoint.limits.maxQueueBytes) {
      this.#endpoint.counters.framesDropped++
      return
    }
    route.queue.push(frame)
    route.queuedBytes += frame.length
    if (route.connection === null && route.cancelDial === null) this.#dialAfterBackoff(route)
  }

  #dialAfterBackoff(route: Route): void {
    const { runtime } = this.#endpoint
    const delayMs = route.nextDialMs - runtime.nowMs()
    if (delayMs <= 0) {
      this.#dial(route)
      return
    }
    route.cancelDial = runtime.schedule(delayMs, () => {
      route.cancelDial = null
      if (this.#endpoint.state === 'open') this.#dial(route)
    })
  }

  /** With `tlsProblem`, the reason why TLS has just been refused, it dials without TLS. */
  #dial(route: Route, tlsProblem?: string): void {
    const endpoint = this.#endpoint
    const credentials = tlsProblem === undefined ? endpoint.credentials : null
    route.dialledMs = endpoint.runtime.nowMs()
    let socket: Socket
    let target: Target
    try {
      target = parseAddress(route.address)
      const onread = endpoint.hello.anonymous ? reusingBuffer((chunk) => connection.receive(chunk, true)) : undefined
      socket = detached(() =>
        credentials === null ? dialPlain({ ...target, onread }) : credentials.dial({ ...target, onread }),
      )
      // If the system rejects a keepalive delay that was set earlier, as Wine does, the connection attempt fails.
      socket.setNoDelay(true).once('connect', () => socket.setKeepAlive(true, 10_000))
    } catch {
      this.#dialFailed(route, 'the address is not of the form host:port')
      return
    }
    endpoint.counters.connectionsDialled++
    let opened = false
    let isReplaced = false
    const connection: TcpConnection = new TcpConnection(
      socket,
      true,
      endpoint.hello,
      endpoint.limits,
      endpoint.counters,
      endpoint.runtime.nowMs(),
      {
        checkServer: () => endpoint.checkProof(connection, credentials),
        checkHello: () => null,
        onOpen: (_, hello) => {
          const problem = endpoint.authenticate(connection, credentials, hello)
          if (problem !== null) {
            connection.reason = problem
            return false
          }
          opened = true
          this.#dialSucceeded(route, connection, hello)
          return true
        },
        onFrame: ({ address, identity }, frame, isBorrowed) => {
          const { onFrame } = endpoint
          if (onFrame === null) return
          const borrow = isBorrowed ? borrowingHandlers.get(onFrame) : onFrame
          if (borrow === undefined) onFrame(address, copyOf(frame), identity)
          else borrow(address, frame, identity)
        },
        onClose: () => {
          endpoint.connections.delete(connection)
          this.#detectors.delete(detector)
          detector.reset()
          for (const each of [...this.#routes.values()]) {
            if (each.connection !== connection) continue
            each.connection = null
            const { reason, isRefused } = connection
            const allowsPlain = credentials !== null && endpoint.options.insecureAllowPlain === true
            if (opened) this.#connectionLost(each, reason)
            else if (isReplaced) this.#dial(each, tlsProblem)
            else if (isRefused && allowsPlain && endpoint.state === 'open') this.#dial(each, reason)
            // If the peer refuses plaintext too, the problem with TLS is the one to fix.
            else this.#dialFailed(each, isRefused ? (tlsProblem ?? reason) : reason, isRefused)
          }
        },
        onRefused: (kind, from, detail) => notify(() => endpoint.options.onRefused?.(kind, from.remote, detail)),
      },
    )
    const detector = new OutageDetector(connection, target, () => {
      isReplaced = true
      connection.reason = 'the connection stalled during a network outage'
      connection.close()
      // The peer cannot send to an anonymous endpoint until that has dialled again.
      if (route.connection === null && route.cancelDial === null && endpoint.state === 'open') this.#dial(route)
    })
    this.#detectors.add(detector)
    route.connection = connection
    endpoint.connections.add(connection)
    endpoint.scheduleSweep()
  }

  #dialSucceeded(route: Route, connection: TcpConnection, hello: Hello): void {
    // Frames are attributed to the address that was dialled, even if the peer advertises a different one.
    connection.address = route.address
    route.failures = 0
    route.peerAddress = hello.address
    route.peerIncarnation = hello.incarnation
    this.#shareConnection(connection, hello)
    const frames = route.queue
    route.queue = []
    route.queuedBytes = 0
    this.#endpoint.emitPeerState(route.address, 'connected')
    for (const frame of frames) connection.send(frame)
  }

  /**
   * Moves all routes that lead to the same peer onto its newest connection, because that is the connection on which the
   * peer responds to an anonymous endpoint.
   */
  #shareConnection(connection: TcpConnection, hello: Hello): void {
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
    this.#endpoint.counters.connectionsLost++
    route.nextDialMs = 0
    this.#endpoint.emitPeerState(route.address, 'lost', reason)
    if (route.queue.length > 0 && route.connection === null && route.cancelDial === null) this.#dialAfterBackoff(route)
  }

  #dialFailed(route: Route, reason: string, isRefused = false): void {
    const { counters, runtime } = this.#endpoint
    counters.dialsFailed++
    counters.framesDropped += route.queue.length
    route.queue = []
    route.queuedBytes = 0
    const isDown = reason === 'ECONNREFUSED'
    const ceilingMs = isDown || /^E(HOST|NET)UNREACH$/.test(reason) ? maxRefusedBackoffMs : maxBackoffMs
    const backoffMs = backoff(route.failures++, firstBackoffMs, ceilingMs)
    route.nextDialMs = route.dialledMs + jitter(runtime, backoffMs, 0.5, 1)
    this.#endpoint.emitPeerState(route.address, isRefused ? 'refused' : 'lost', reason, isDown)
  }

  /**
   * Called when a peer has dialled this endpoint, which proves that it is up. Ends the backoff of its routes, and pings
   * their connections to detect those that still lead to an earlier incarnation.
   */
  onPeerUp(address: Address): void {
    for (const route of this.#routes.values()) {
      if (route.address !== address && route.peerAddress !== address) continue
      route.failures = 0
      route.nextDialMs = 0
      if (route.cancelDial !== null) {
        route.cancelDial()
        route.cancelDial = null
        this.#dial(route)
      } else route.connection?.ping(this.#endpoint.runtime.nowMs())
    }
  }

  /** Checks the connections for outages, and removes idle routes. */
  sweep(nowMs: number): void {
    for (const detector of this.#detectors) detector.check(nowMs)
    for (const route of [...this.#routes.values()]) {
      if (route.connection !== null || route.queue.length > 0) route.lastUsedMs = nowMs
      else if (nowMs - Math.max(route.lastUsedMs, route.nextDialMs) > idleRouteMs) this.#routes.delete(route.address)
    }
  }

  /** Cancels scheduled dials and drops queued frames. The transport closes the connections. */
  close(): void {
    for (const route of this.#routes.values()) {
      route.cancelDial?.()
      this.#endpoint.counters.framesDropped += route.queue.length
    }
    this.#routes.clear()
  }
}

/** Node.js reads a socket and calls back in one step, so all sockets of a thread can share this. */
let readBuffer: Buffer | undefined

/**
 * Makes a socket read into one large buffer. Node.js would allocate one for every read, and a client that scans would
 * spend much of its time on collecting those. Other runtimes read asynchronously.
 */
function reusingBuffer(receive: (chunk: Buffer) => void): OnReadOpts | undefined {
  if (process.versions['deno'] ?? process.versions['bun']) return undefined
  readBuffer ??= Buffer.allocUnsafeSlow(2 ** 21)
  const buffer = readBuffer
  const callback = (length: number): boolean => {
    receive(buffer.subarray(0, length))
    return true
  }
  return { buffer, callback }
}
