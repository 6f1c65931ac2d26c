/**
 * Endpoint holds the state that the dialer and the acceptor of one TCP transport share: its options, its credentials,
 * its identity and its connections. It also authenticates the other side of each connection.
 */
import type { TLSSocket } from 'node:tls'
import { messageOf } from '../../base/errors.js'
import { type Runtime, systemRuntime } from '../../base/runtime.js'
import type { Address, FrameHandler, Identity, PeerState, PeerStateHandler } from '../transport.js'
import type { ConnectionLimits, TcpConnection, TcpCounters } from './connection.js'
import { type Credentials, credentialsOf, type Target } from './credentials.js'
import { type Hello, helloVersion } from './hello.js'
import { connectionLimits, listenTarget, type TcpOptions } from './options.js'

/** The identity of every peer on a plaintext connection: it may be any node, and it has full permissions. */
const unrestrictedIdentity: Identity = {}

export const revokedCredentials =
  'its secret or certificate is no longer accepted, or must be checked by new authorities'

export class Endpoint {
  readonly runtime: Runtime
  readonly limits: ConnectionLimits
  readonly counters: TcpCounters
  /** The host and port to listen on. Null for an anonymous endpoint, which only dials. */
  readonly listen: Target | null
  /** All dialled and accepted connections that have not closed. */
  readonly connections = new Set<TcpConnection>()
  /** Starts the timer that enforces timeouts, unless it is already running. */
  readonly scheduleSweep: () => void
  options: TcpOptions
  /** Null when connections are plaintext. */
  credentials: Credentials | null
  state: 'opening' | 'open' | 'closed' = 'closed'
  address: Address = ''
  isClient = false
  onFrame: FrameHandler | null = null
  onPeerState: PeerStateHandler | null = null
  #incarnation: Uint8Array = new Uint8Array(0)

  constructor(options: TcpOptions, counters: TcpCounters, scheduleSweep: () => void) {
    this.options = options
    this.counters = counters
    this.scheduleSweep = scheduleSweep
    this.runtime = options.runtime ?? systemRuntime
    this.limits = connectionLimits(options)
    this.listen = listenTarget(options)
    this.credentials = credentialsOf(options)
    this.beginIncarnation()
  }

  /** Generates a new incarnation id and resets the address. An anonymous endpoint gets a new random address. */
  beginIncarnation(): void {
    this.#incarnation = this.runtime.randomBytes(8)
    this.address =
      this.listen === null
        ? `anonymous-${Buffer.from(this.runtime.randomBytes(16)).toString('hex')}`
        : (this.options.advertise ?? this.options.listen ?? '')
  }

  /** The hello that this endpoint sends on a new connection. */
  get hello(): Hello {
    return {
      version: helloVersion,
      anonymous: this.listen === null,
      client: this.isClient,
      incarnation: this.#incarnation,
      address: this.address,
    }
  }

  emitPeerState(peer: Address, state: PeerState, reason?: string, isDown = false): void {
    this.onPeerState?.(peer, state, reason, isDown)
  }

  /** Returns the identity that a proof stands for, or undefined if the current credentials do not accept it. */
  identify(proof: string): Identity | undefined {
    const isPlainAllowed = this.credentials === null || this.options.insecureAllowPlain === true
    return proof === '' ? (isPlainAllowed ? unrestrictedIdentity : undefined) : this.credentials?.identify(proof)
  }

  /** Sets the proof of a connection. Returns null on success, or the reason why the handshake proves nothing. */
  checkProof(connection: TcpConnection, credentials: Credentials | null): string | null {
    try {
      connection.proof = credentials?.proofOf(connection.socket as TLSSocket, connection.dialled) ?? ''
      return null
    } catch (error) {
      return messageOf(error)
    }
  }

  /**
   * Sets the proof and the identity of a connection. Returns null on success, or the reason why the peer is rejected.
   * `credentials` are those of the connection's TLS handshake, or null for a plaintext connection.
   */
  authenticate(connection: TcpConnection, credentials: Credentials | null, hello: Hello): string | null {
    const problem = this.checkProof(connection, credentials)
    if (problem !== null) return problem
    connection.identity = this.identify(connection.proof)
    if (connection.identity === undefined)
      return credentials === null ? 'it has no `secret` or `tls`' : revokedCredentials
    // A client that claims an address could be mistaken for the node at that address.
    if (connection.identity.rights !== undefined && !hello.anonymous)
      return 'a client with restricted permissions must not set `listen`'
    return null
  }
}
