/**
 * Handshakes performs the TLS handshakes of inbound connections.
 *
 * Invariants:
 * 1. Every handshake has a timeout, and their number is limited. At the limit, the oldest one is dropped.
 * 2. A socket is passed to `onSecure` only after its handshake has finished. A socket that does not start a handshake
 *    is passed to `onPlain`, which decides whether plaintext is allowed.
 */
import type { Socket } from 'node:net'
import { createServer, type Server, type TLSSocket } from 'node:tls'
import type { Cancel, Runtime } from '../../base/runtime.js'
import type { Credentials } from './credentials.js'
import { credentialProblem } from './tls-problems.js'

/** Node.js warns about a longer timeout for each connection, and throws if it is infinite. */
const maxSocketTimeoutMs = 2 ** 31 - 1

export interface HandshakesOptions {
  readonly credentials: Credentials
  readonly maxHandshakes: number
  readonly timeoutMs: number
  readonly runtime: Runtime
  readonly onSecure: (socket: TLSSocket) => void
  readonly onPlain: (socket: Socket) => void
  readonly onFailed: (kind: HandshakeFailure, remote: string, detail: string) => void
}

export type HandshakeFailure = 'unauthenticated' | 'bad-hello' | 'timeout' | 'over-limit'

/** The first byte of every TLS connection. No hello starts with it. */
const tlsHandshake = 0x16

export class Handshakes {
  readonly #options: HandshakesOptions
  /** This server never listens. Sockets are passed to it. */
  readonly #server: Server
  /** Keyed by remote address and port, which a raw socket and its TLS socket have in common. */
  readonly #inProgress = new Map<string, { readonly socket: Socket; readonly cancel: Cancel }>()

  constructor(options: HandshakesOptions) {
    this.#options = options
    // Node's handshake timeout restarts with each byte, so `begin` enforces an absolute one.
    const handshakeTimeout = Math.min(2 * options.timeoutMs, maxSocketTimeoutMs)
    this.#server = createServer({ ...options.credentials.serverOptions, handshakeTimeout })
    this.#server.on('secureConnection', (socket) => {
      if (this.#end(remoteOf(socket))) options.onSecure(socket)
      else socket.destroy()
    })
    this.#server.on('tlsClientError', (error: NodeJS.ErrnoException, socket) => {
      const remote = remoteOf(socket)
      if (this.#end(remote)) {
        const problem = credentialProblem(error)
        if (problem !== undefined) options.onFailed('unauthenticated', remote, problem)
        else options.onFailed('bad-hello', remote, `the TLS handshake failed: ${error.code ?? error.message}`)
      }
      socket.destroy()
    })
  }

  begin(socket: Socket): void {
    const { maxHandshakes, timeoutMs, runtime, onPlain } = this.#options
    const remote = remoteOf(socket)
    // Without a listener, an error would crash the process.
    socket.on('error', () => {})
    socket.on('close', () => this.#end(remote))
    const cancel = runtime.schedule(timeoutMs, () =>
      this.#fail(remote, 'timeout', `no TLS handshake within ${timeoutMs} ms`),
    )
    this.#inProgress.set(remote, { socket, cancel })
    if (this.#inProgress.size > maxHandshakes) {
      const [oldest] = this.#inProgress.keys()
      this.#fail(oldest!, 'over-limit', 'too many handshakes')
    }
    socket.once('data', (bytes: Buffer) => {
      socket.pause()
      socket.unshift(bytes)
      if (bytes[0] === tlsHandshake) this.#server.emit('connection', socket)
      else if (this.#end(remote)) {
        onPlain(socket)
        socket.resume()
      }
    })
  }

  #fail(remote: string, kind: HandshakeFailure, detail: string): void {
    const socket = this.#inProgress.get(remote)?.socket
    this.#end(remote)
    this.#options.onFailed(kind, remote, detail)
    socket?.destroy()
  }

  /** Stops tracking a handshake. Returns false if it had already ended. */
  #end(remote: string): boolean {
    this.#inProgress.get(remote)?.cancel()
    return this.#inProgress.delete(remote)
  }

  /** Drops the handshakes in progress. */
  close(): void {
    for (const [remote, { socket }] of [...this.#inProgress]) {
      this.#end(remote)
      socket.destroy()
    }
  }
}

function remoteOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress}:${remotePort}`
}
