/**
 * A transport over WebSockets, on the `ws` package. The default export creates one, so this file also serves as the
 * module for `transportFromModule`. It neither authenticates nor encrypts: see README.md.
 *
 * 1. An endpoint dials each peer that it sends to, and names its own address in a header. Two endpoints that dial each
 *    other use two connections, so they need no tie-break.
 * 2. An endpoint without `listen` cannot be dialed. It gets its responses over the connections that it opened.
 * 3. At most `maxQueueBytes` wait for one peer. Further frames are dropped, and so are those of a failed connection.
 */
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Address, FrameHandler, PeerStateHandler, Transport } from 'quorate'
import { WebSocket, WebSocketServer } from 'ws'

export interface WebSocketOptions {
  /** The URL to listen on, such as `ws://127.0.0.1:7001`. Peers must be able to reach it. A client needs none. */
  readonly listen?: string
  /** The maximum number of bytes that wait for one peer. Default: 8 MiB. */
  readonly maxQueueBytes?: number
}

/** The way to one peer. It has no socket during the pause before a redial. */
interface Link {
  socket: WebSocket | null
  /** The frames that wait for the connection to open. */
  queue: Uint8Array[]
  queuedBytes: number
  redial?: NodeJS.Timeout
}

const maxFrameBytes = 256 * 1024
const socketOptions = { maxPayload: maxFrameBytes, perMessageDeflate: false }
const addressHeader = 'quorate-address'
const handshakeTimeoutMs = 5000
const redialDelayMs = 50
const pingIntervalMs = 5000

const isDialable = (address: Address) => /^ws:\/\/[^#]+$/.test(address) && URL.canParse(address)

export class WebSocketTransport implements Transport {
  readonly maxFrameBytes = maxFrameBytes
  readonly #listen: string | undefined
  readonly #maxQueueBytes: number
  readonly #links = new Map<Address, Link>()
  /** Every connection, and whether anything has arrived on it since the last ping. */
  readonly #sockets = new Map<WebSocket, boolean>()
  #address: Address = ''
  #server: Server | null = null
  #pings: NodeJS.Timeout | undefined
  #closed: Promise<unknown> | undefined
  /** Null while the transport is not open. */
  #onFrame: FrameHandler | null = null
  #onPeerState: PeerStateHandler = () => {}

  constructor({ listen, maxQueueBytes = 8 * 1024 * 1024 }: WebSocketOptions = {}) {
    if (listen !== undefined && !isDialable(listen))
      throw new TypeError(`Expected listen to be a URL such as ws://127.0.0.1:7001, got "${listen}"`)
    this.#listen = listen
    this.#maxQueueBytes = maxQueueBytes
  }

  get address(): Address {
    return this.#address
  }

  onPeerState(handler: PeerStateHandler): void {
    this.#onPeerState = handler
  }

  async open(onFrame: FrameHandler): Promise<void> {
    this.#address = this.#listen === undefined ? `client-${randomUUID()}` : await this.#serve(new URL(this.#listen))
    this.#onFrame = onFrame
    this.#pings = setInterval(() => this.#ping(), pingIntervalMs)
  }

  send(to: Address, frame: Uint8Array): void {
    if (this.#onFrame === null || frame.length === 0 || frame.length > maxFrameBytes) return
    const link = this.#links.get(to) ?? (isDialable(to) ? this.#dial(to, []) : undefined)
    if (link === undefined) return
    if (link.queuedBytes + (link.socket?.bufferedAmount ?? 0) + frame.length > this.#maxQueueBytes) return
    if (link.socket?.readyState === WebSocket.OPEN) return link.socket.send(frame)
    link.queue.push(frame)
    link.queuedBytes += frame.length
  }

  async close(): Promise<void> {
    this.#onFrame = null
    clearInterval(this.#pings)
    for (const { redial } of this.#links.values()) clearTimeout(redial)
    for (const socket of this.#sockets.keys()) socket.terminate()
    this.#links.clear()
    this.#sockets.clear()
    if (this.#server !== null) {
      this.#closed = once(this.#server.close(), 'close')
      this.#server.closeAllConnections()
      this.#server = null
    }
    await this.#closed
  }

  /** Starts to listen, and returns the address with the port that the system chose if the URL had port 0. */
  async #serve({ hostname, port }: URL): Promise<Address> {
    const upgrades = new WebSocketServer({ ...socketOptions, noServer: true, clientTracking: false })
    const server = createServer((_request, response) => response.writeHead(426).end())
    server.on('upgrade', (request, stream, head) => {
      const from = request.headers[addressHeader]
      if (typeof from !== 'string') stream.destroy()
      else upgrades.handleUpgrade(request, stream, head, (socket) => this.#accept(from, socket))
    })
    server.listen({ host: hostname.replace(/^\[|\]$/g, ''), port: Number(port || 80), exclusive: true })
    await once(server, 'listening')
    // A failed accept costs one connection, which its peer dials again.
    server.on('error', () => {})
    this.#server = server
    return `ws://${hostname}:${(server.address() as AddressInfo).port}`
  }

  #accept(from: Address, socket: WebSocket): void {
    if (!isDialable(from)) this.#links.set(from, { socket, queue: [], queuedBytes: 0 })
    this.#receive(from, socket, () => {
      if (this.#links.get(from)?.socket !== socket) return
      this.#links.delete(from)
      this.#onPeerState(from, 'lost', 'connection closed')
    })
  }

  #dial(to: Address, queue: Uint8Array[], queuedBytes = 0): Link {
    const headers = { [addressHeader]: this.#address }
    const socket = new WebSocket(to, { ...socketOptions, headers, handshakeTimeout: handshakeTimeoutMs })
    const link: Link = { socket, queue, queuedBytes }
    this.#links.set(to, link)
    socket.on('open', () => {
      for (const frame of link.queue.splice(0)) socket.send(frame)
      link.queuedBytes = 0
      this.#onPeerState(to, 'connected')
    })
    this.#receive(to, socket, (reason) => {
      this.#pause(to)
      // Only a refused dial shows that the peer's process is not running.
      this.#onPeerState(to, 'lost', reason, reason === 'ECONNREFUSED')
    })
    return link
  }

  /** Drops a failed link's frames. After a pause, the peer is dialed again if there are new frames for it. */
  #pause(to: Address): void {
    const link: Link = { socket: null, queue: [], queuedBytes: 0 }
    this.#links.set(to, link)
    link.redial = setTimeout(() => {
      if (link.queue.length > 0) this.#dial(to, link.queue, link.queuedBytes)
      else this.#links.delete(to)
    }, redialDelayMs)
  }

  /** Delivers a connection's frames, and calls `onLost` when it ends. Neither happens after `close`. */
  #receive(from: Address, socket: WebSocket, onLost: (reason: string) => void): void {
    let reason = 'connection closed'
    const markAlive = () => this.#sockets.has(socket) && this.#sockets.set(socket, true)
    this.#sockets.set(socket, true)
    socket.on('pong', markAlive)
    socket.on('message', (frame: Buffer) => {
      try {
        if (markAlive()) this.#onFrame?.(from, frame)
      } catch {
        // The frame was corrupt, or was not sent by quorate.
        socket.terminate()
      }
    })
    socket.on('error', (error: NodeJS.ErrnoException) => {
      reason = error.code ?? error.message
    })
    socket.on('close', () => {
      if (this.#sockets.delete(socket)) onLost(reason)
    })
  }

  /** Ends the connections that did not respond to the last ping. A host that loses power closes none of its own. */
  #ping(): void {
    for (const [socket, isAlive] of this.#sockets) {
      if (socket.readyState === WebSocket.CONNECTING) continue
      this.#sockets.set(socket, false)
      if (isAlive) socket.ping()
      else socket.terminate()
    }
  }
}

export default function webSocket(options?: WebSocketOptions): Transport {
  return new WebSocketTransport(options)
}
