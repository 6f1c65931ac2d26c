/**
 * The TLS handshakes of those who have dialled us.
 *
 * Invariants:
 * 1. Their number is bounded, the newest come first, and none takes longer than its time.
 * 2. What is handed on as secure has finished its handshake. Who does not begin one is handed on as plain, to be told
 *    whether that is allowed.
 */
import type { Socket } from 'node:net'
import { createServer, type Server, type TLSSocket } from 'node:tls'
import type { Cancel, Runtime } from '../../base/runtime.js'
import { type Credentials, credentialProblem } from './credentials.js'

export interface HandshakesOptions {
  readonly credentials: Credentials
  readonly maxHandshakes: number
  readonly timeoutMs: number
  readonly runtime: Runtime
  readonly onSecure: (socket: TLSSocket) => void
  readonly onPlain: (socket: Socket) => void
  readonly onFailed: (kind: HandshakeFailure, remote: string, detail: string) => void
}

export type HandshakeFailure = 'unauthenticated' | 'timeout' | 'over-limit'

/** The first byte of every TLS connection; no hello begins so. */
const tlsHandshake = 0x16

export class Handshakes {
  readonly #options: HandshakesOptions
  /** It never listens: it is given connections. */
  readonly #server: Server
  /** By the address at the other end, which the socket before TLS and the one after it have in common. */
  readonly #underWay = new Map<string, { readonly socket: Socket; readonly cancel: Cancel }>()

  constructor(options: HandshakesOptions) {
    this.#options = options
    // Its own time limit begins anew with each byte; ours does not.
    this.#server = createServer({ ...options.credentials.serverOptions, handshakeTimeout: 2 * options.timeoutMs })
    this.#server.on('secureConnection', (socket) => {
      if (this.#end(remoteOf(socket))) options.onSecure(socket)
      else socket.destroy()
    })
    this.#server.on('tlsClientError', (error: NodeJS.ErrnoException, socket) => {
      const remote = remoteOf(socket)
      if (this.#end(remote)) {
        const detail = credentialProblem(error) ?? 'it ended the handshake'
        options.onFailed('unauthenticated', remote, detail)
      }
      socket.destroy()
    })
  }

  begin(socket: Socket): void {
    const { maxHandshakes, timeoutMs, runtime, onPlain } = this.#options
    const remote = remoteOf(socket)
    // Without a listener an error would end the process.
    socket.on('error', () => {})
    socket.on('close', () => this.#end(remote))
    const cancel = runtime.schedule(timeoutMs, () => this.#fail(remote, 'timeout', `no handshake in ${timeoutMs} ms`))
    this.#underWay.set(remote, { socket, cancel })
    if (this.#underWay.size > maxHandshakes) {
      const [oldest] = this.#underWay.keys()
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
    const socket = this.#underWay.get(remote)?.socket
    this.#end(remote)
    this.#options.onFailed(kind, remote, detail)
    socket?.destroy()
  }

  /** False when it had ended before. */
  #end(remote: string): boolean {
    this.#underWay.get(remote)?.cancel()
    return this.#underWay.delete(remote)
  }

  /** Drops those that are under way. */
  close(): void {
    for (const [remote, { socket }] of [...this.#underWay]) {
      this.#end(remote)
      socket.destroy()
    }
  }
}

function remoteOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress}:${remotePort}`
}
