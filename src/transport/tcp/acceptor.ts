/**
 * Acceptor owns the listening socket and the inbound connections of a TCP transport. It takes each connection through
 * the TLS handshake, authentication and admission control.
 *
 * Invariants:
 * 1. The number of accepted connections is limited (admission.ts). Connections that have not sent a hello have a limit
 *    of their own, and the oldest is closed first.
 * 2. Frames are sent over an accepted connection only if the peer is anonymous.
 */

import { createServer, type Server, type Socket } from 'node:net'
import { notify } from '../../base/background.js'
import { UnavailableError } from '../../base/errors.js'
import type { Address } from '../transport.js'
import { Admission } from './admission.js'
import { type Rejection, TcpConnection } from './connection.js'
import type { Credentials, Target } from './credentials.js'
import type { Endpoint } from './endpoint.js'
import { Handshakes } from './handshakes.js'
import type { Hello } from './hello.js'

const defaultMaxHalfOpenConnections = 64

const tooManyConnections: Rejection = { kind: 'over-limit', detail: 'too many connections' }

export class Acceptor {
  readonly #endpoint: Endpoint
  readonly #onPeerUp: (address: Address) => void
  readonly #admission: Admission
  /** The connections of anonymous peers, which cannot be dialled and therefore get their frames over these. */
  readonly #anonymous = new Map<Address, TcpConnection>()
  /** The connections that have not sent a hello yet, oldest first. */
  readonly #halfOpen = new Set<TcpConnection>()
  #handshakes: Handshakes | null
  #server: Server | null = null

  /** `onPeerUp` is called with the advertised address of each peer that connects and is not anonymous. */
  constructor(endpoint: Endpoint, onPeerUp: (address: Address) => void) {
    this.#endpoint = endpoint
    this.#onPeerUp = onPeerUp
    this.#admission = new Admission({
      maxConnections: endpoint.options.maxConnections ?? 1024,
      maxConnectionsPerHost: endpoint.options.maxConnectionsPerHost ?? 512,
    })
    this.#handshakes = this.#newHandshakes()
  }

  /** Drops the TLS handshakes in progress, and uses the endpoint's current credentials from now on. */
  reloadCredentials(): void {
    this.#handshakes?.close()
    this.#handshakes = this.#newHandshakes()
  }

  #newHandshakes(): Handshakes | null {
    const endpoint = this.#endpoint
    if (endpoint.credentials === null) return null
    return new Handshakes({
      credentials: endpoint.credentials,
      maxHandshakes: endpoint.options.maxHalfOpenConnections ?? defaultMaxHalfOpenConnections,
      timeoutMs: endpoint.limits.handshakeTimeoutMs,
      runtime: endpoint.runtime,
      onSecure: (socket) => this.#accept(socket, endpoint.credentials),
      onPlain: (socket) => this.#accept(socket, null),
      onFailed: (kind, remote, detail) => {
        if (kind === 'timeout') endpoint.counters.timeouts++
        else if (kind === 'over-limit') endpoint.counters.connectionsOverLimit++
        else if (kind === 'bad-hello') endpoint.counters.badHello++
        else endpoint.counters.unauthenticated++
        notify(() => endpoint.options.onRefused?.(kind, remote, detail))
      },
    })
  }

  /** Binds the port. Unless `advertise` is set, the bound address becomes the endpoint's address. */
  listen({ host, port }: Target): Promise<void> {
    const endpoint = this.#endpoint
    const server = createServer({ noDelay: true, keepAlive: true, keepAliveInitialDelay: 10_000 }, (socket) =>
      this.#onSocket(socket),
    )
    return new Promise((resolve, reject) => {
      const onError = (cause: Error): void => {
        const message = `Cannot listen on ${endpoint.options.listen}: ${cause.message}`
        reject(new UnavailableError(message, 'UNAVAILABLE', { cause }))
      }
      server.once('error', onError)
      // Without `exclusive`, the workers of a `node:cluster` would share the port and take each other's connections.
      server.listen({ port, host, exclusive: true }, () => {
        server.off('error', onError)
        // Accepting can fail later if the process runs out of file descriptors. The peer will then dial again.
        server.on('error', () => {})
        this.#server = server
        const bound = server.address()
        if (endpoint.options.advertise === undefined && bound !== null && typeof bound === 'object')
          endpoint.address = `${host.includes(':') ? `[${host}]` : host}:${bound.port}`
        resolve()
      })
    })
  }

  /** Sends a frame to an anonymous peer, or drops it if that peer is not connected. */
  send(to: Address, frame: Uint8Array): void {
    const connection = this.#anonymous.get(to)
    if (connection === undefined) this.#endpoint.counters.framesDropped++
    else connection.send(frame)
  }

  #onSocket(socket: Socket): void {
    if (this.#endpoint.state === 'closed' || socket.remoteAddress === undefined) {
      socket.destroy()
      return
    }
    this.#endpoint.counters.connectionsAccepted++
    if (this.#handshakes === null) this.#accept(socket, null)
    else this.#handshakes.begin(socket)
  }

  /** `credentials` are those of the socket's TLS handshake, or null for a plaintext connection. */
  #accept(socket: Socket, credentials: Credentials | null): void {
    const endpoint = this.#endpoint
    const host = socket.remoteAddress
    if (endpoint.state === 'closed' || host === undefined) {
      socket.destroy()
      return
    }
    let releaseSlot: (() => void) | null = null
    const connection: TcpConnection = new TcpConnection(
      socket,
      false,
      endpoint.hello,
      endpoint.limits,
      endpoint.counters,
      endpoint.runtime.nowMs(),
      {
        checkHello: (_, hello) => {
          const detail = endpoint.authenticate(connection, credentials, hello)
          if (detail !== null) return { kind: 'unauthenticated', detail }
          releaseSlot = this.#admission.admit(host, hello.client === true)
          return releaseSlot === null ? tooManyConnections : null
        },
        onOpen: (_, hello) => {
          this.#onOpen(connection, hello)
          return true
        },
        onFrame: (from, frame) => endpoint.onFrame?.(from.address, frame, from.identity),
        onClose: () => {
          releaseSlot?.()
          this.#onClose(connection)
        },
        onRefused: (kind, from, detail) => notify(() => endpoint.options.onRefused?.(kind, from.remote, detail)),
      },
    )
    endpoint.connections.add(connection)
    this.#halfOpen.add(connection)
    endpoint.scheduleSweep()
    if (this.#halfOpen.size > (endpoint.options.maxHalfOpenConnections ?? defaultMaxHalfOpenConnections)) {
      const [oldest] = this.#halfOpen
      endpoint.counters.connectionsOverLimit++
      oldest?.refuse('over-limit', 'too many connections without a hello')
    }
  }

  #onOpen(connection: TcpConnection, hello: Hello): void {
    this.#halfOpen.delete(connection)
    if (!hello.anonymous) {
      this.#onPeerUp(hello.address)
      return
    }
    // An anonymous address cannot be guessed, so an existing entry belongs to the same peer. Either that peer has
    // dialled another of our addresses and will close the earlier connection, or that connection is dead and times out.
    this.#anonymous.set(hello.address, connection)
    this.#endpoint.emitPeerState(hello.address, 'connected')
  }

  #onClose(connection: TcpConnection): void {
    const endpoint = this.#endpoint
    endpoint.connections.delete(connection)
    this.#halfOpen.delete(connection)
    if (this.#anonymous.get(connection.address) !== connection) return
    this.#anonymous.delete(connection.address)
    if (endpoint.state === 'open') endpoint.emitPeerState(connection.address, 'lost', connection.reason)
  }

  /** Stops listening and drops the handshakes in progress. Resolves once all accepted sockets have closed. */
  close(): Promise<void> {
    this.#handshakes?.close()
    const server = this.#server
    this.#server = null
    return server === null ? Promise.resolve() : new Promise<void>((resolve) => server.close(() => resolve()))
  }
}
