/**
 * LinkProxy is a TCP proxy between real nodes that injects network faults per link: delay, throttling, one-way stalls,
 * disconnects in the middle of a frame, and refused connections. A link is a pair of dialler and target.
 *
 * Each node listens on its own port and advertises the proxy's, so all connections go through the proxy, which
 * identifies the dialler from the hello. A node sends frames to another over the connection that it dialled, so a link
 * carries one direction of the traffic.
 *
 * Invariants:
 * 1. As with TCP, the bytes of each direction keep their order and are never altered.
 * 2. Held bytes arrive when the link heals, as if TCP had retransmitted them.
 * 3. Memory is bounded: a source is paused while too many of its bytes are queued.
 */
import { connect, createServer, type Server, type Socket } from 'node:net'
import { performance } from 'node:perf_hooks'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { decodeHello } from '../../../src/transport/tcp/hello.js'
import { ControlWord, lengthBytes } from '../../../src/transport/tcp/stream-parser.js'

export interface LinkConditions {
  readonly delayMs: number
  /** The maximum random delay added to each chunk. */
  readonly jitterMs: number
  readonly bytesPerSecond: number
  /** Holds back the bytes that the dialler sends. `holdBackward` does the same for the opposite direction. */
  readonly holdForward: boolean
  readonly holdBackward: boolean
}

export const healthyLink: LinkConditions = {
  delayMs: 0,
  jitterMs: 0,
  bytesPerSecond: Number.POSITIVE_INFINITY,
  holdForward: false,
  holdBackward: false,
}

/** How to drop a connection. With `midFrame`, it is dropped partway through the next frame. */
export interface Disconnect {
  readonly how: 'fin' | 'rst'
  readonly midFrame: boolean
}

const maxQueuedBytes = 1024 * 1024
const disconnectDelayMs = 5
const maxChunkBytes = 16 * 1024
/** The name of any dialler that is not a member node. */
export const clientEnd = 'client'

/** Tracks the frame boundaries in a stream that consists of a hello and frames. */
class FrameTracker {
  #hello: Buffer | null = Buffer.alloc(0)
  #head = Buffer.alloc(0)
  #bodyLeft = 0

  /** Consumes the next bytes. Returns the range of prefix lengths that end inside a frame, or null if there is none. */
  advance(bytes: Buffer): { readonly min: number; readonly max: number } | null {
    let inside: { min: number; max: number } | null = null
    let at = 0
    if (this.#hello !== null) {
      const all: Buffer = Buffer.concat([this.#hello, bytes])
      const decoded = tryDecode(all)
      if (decoded === null) {
        // A TLS stream has no readable hello, and copying all of it for each chunk would take quadratic time.
        this.#hello = all.subarray(0, maxChunkBytes)
        return null
      }
      at = decoded.end - this.#hello.length
      this.#hello = null
    }
    while (at < bytes.length) {
      if (this.#bodyLeft > 0) {
        const taken = Math.min(this.#bodyLeft, bytes.length - at)
        if (this.#bodyLeft > 1) inside ??= { min: at + 1, max: at + Math.min(taken, this.#bodyLeft - 1) }
        this.#bodyLeft -= taken
        at += taken
        continue
      }
      const missing = lengthBytes - this.#head.length
      this.#head = Buffer.concat([this.#head, bytes.subarray(at, at + missing)])
      at += missing
      if (this.#head.length < lengthBytes) break
      const word = this.#head.readUInt32BE(0)
      this.#head = Buffer.alloc(0)
      if (word !== ControlWord.ping && word !== ControlWord.pong) this.#bodyLeft = word
    }
    return inside
  }
}

function tryDecode(bytes: Buffer): ReturnType<typeof decodeHello> {
  try {
    return decodeHello(bytes)
  } catch {
    // This is not a quorate hello, so there are no frames to interrupt.
    return null
  }
}

type Chunk =
  { readonly bytes: Buffer; readonly dueMs: number } | { readonly end: 'fin' | 'rst'; readonly dueMs: number }

/** One direction of one connection. */
class Flow {
  readonly #source: Socket
  readonly #sink: Socket
  readonly #link: Link
  readonly #isForward: boolean
  readonly #tracker = new FrameTracker()
  #queue: Chunk[] = []
  #queuedBytes = 0
  #lastDueMs = 0
  #freeAtMs = 0
  #timer: NodeJS.Timeout | null = null
  #awaitsDrain = false
  #pendingDisconnect: Disconnect | null = null
  #isStopped = false
  readonly #onDisconnect: (how: Disconnect['how']) => void

  constructor(
    source: Socket,
    sink: Socket,
    link: Link,
    isForward: boolean,
    onDisconnect: (how: Disconnect['how']) => void,
  ) {
    this.#source = source
    this.#sink = sink
    this.#link = link
    this.#isForward = isForward
    this.#onDisconnect = onDisconnect
    source.on('data', (bytes: Buffer) => this.take(bytes))
    source.on('end', () => this.#push({ end: 'fin', dueMs: this.#due(0) }))
    source.on('error', () => {})
    source.on('close', (hadError) => this.#push({ end: hadError ? 'rst' : 'fin', dueMs: this.#due(0) }))
    sink.on('drain', () => {
      this.#awaitsDrain = false
      this.pump()
    })
  }

  #due(bytes: number): number {
    const { conditions, random } = this.#link
    const nowMs = performance.now()
    this.#freeAtMs = Math.max(this.#freeAtMs, nowMs) + (bytes * 1000) / conditions.bytesPerSecond
    this.#lastDueMs = Math.max(
      this.#lastDueMs,
      this.#freeAtMs + conditions.delayMs + random.next() * conditions.jitterMs,
    )
    return this.#lastDueMs
  }

  take(bytes: Buffer): void {
    for (let at = 0; at < bytes.length; at += maxChunkBytes) {
      const chunk = bytes.subarray(at, at + maxChunkBytes)
      this.#queuedBytes += chunk.length
      this.#push({ bytes: chunk, dueMs: this.#due(chunk.length) })
    }
    if (this.#queuedBytes > maxQueuedBytes) this.#source.pause()
  }

  #push(chunk: Chunk): void {
    if (this.#isStopped) return
    this.#queue.push(chunk)
    this.pump()
  }

  /** Drops the connection, either now or in the middle of the next frame. */
  disconnect(disconnect: Disconnect): void {
    if (this.#isStopped) return
    if (disconnect.midFrame) this.#pendingDisconnect = disconnect
    else this.#onDisconnect(disconnect.how)
  }

  /** Forwards the queued chunks that are due. */
  pump(): void {
    if (this.#timer !== null) clearTimeout(this.#timer)
    this.#timer = null
    const { conditions } = this.#link
    if (this.#isForward ? conditions.holdForward : conditions.holdBackward) return
    while (!this.#isStopped && !this.#awaitsDrain) {
      const chunk = this.#queue[0]
      if (chunk === undefined) break
      const waitMs = chunk.dueMs - performance.now()
      if (waitMs > 0) {
        this.#timer = setTimeout(() => this.pump(), waitMs)
        break
      }
      this.#queue.shift()
      if ('end' in chunk) {
        this.#finish(chunk.end)
        return
      }
      this.#queuedBytes -= chunk.bytes.length
      this.#write(chunk.bytes)
    }
    if (this.#queuedBytes <= maxQueuedBytes / 2 && this.#source.isPaused()) this.#source.resume()
  }

  #write(bytes: Buffer): void {
    const inside = this.#tracker.advance(bytes)
    const disconnect = this.#pendingDisconnect
    if (disconnect !== null && inside !== null) {
      this.#isStopped = true
      const half = bytes.subarray(0, this.#link.random.integer(inside.min, inside.max))
      // Give the peer time to read the partial frame, because a reset discards unread data and may be lost with it.
      this.#sink.write(half, () => setTimeout(() => this.#onDisconnect(disconnect.how), disconnectDelayMs))
      return
    }
    if (!this.#sink.write(bytes)) this.#awaitsDrain = true
  }

  #finish(how: 'fin' | 'rst'): void {
    if (how === 'fin') this.#sink.end()
    else this.#onDisconnect('rst')
  }

  stop(): void {
    this.#isStopped = true
    this.#queue = []
    if (this.#timer !== null) clearTimeout(this.#timer)
  }
}

/**
 * Resets a connection, or only closes it if it is about to send its FIN. libuv refuses a reset during a shutdown, but
 * Node.js still marks the handle as closing, and spins forever at exit while it waits for that handle.
 */
function reset(socket: Socket): void {
  if (socket.writableEnded && !socket.writableFinished) socket.destroy()
  else socket.resetAndDestroy()
}

/** Both directions of one connection through the proxy. */
interface Pipe {
  readonly forward: Flow
  readonly backward: Flow
  close(how: Disconnect['how']): void
}

/** All connections from one dialler to one target. */
export class Link {
  readonly random: SeededRandom
  readonly pipes = new Set<Pipe>()
  #conditions: LinkConditions = healthyLink

  constructor(random: SeededRandom) {
    this.random = random
  }

  get conditions(): LinkConditions {
    return this.#conditions
  }

  set(conditions: Partial<LinkConditions>): void {
    this.#conditions = { ...this.#conditions, ...conditions }
    for (const { forward, backward } of [...this.pipes]) {
      forward.pump()
      backward.pump()
    }
  }

  /** Drops the link's current connections. Later connections are not affected. */
  disconnect(disconnect: Disconnect): void {
    for (const { forward } of [...this.pipes]) forward.disconnect(disconnect)
  }
}

/** A node as the proxy knows it. */
export interface ProxiedNode {
  readonly id: string
  /** The address on which the node listens. */
  readonly target: string
  /** The proxy's address for the node, which the others dial. */
  readonly address: string
}

export class LinkProxy {
  #nodes: readonly ProxiedNode[]
  readonly #seed: number
  readonly #links = new Map<string, Link>()
  readonly #servers = new Map<string, Server>()
  readonly #sockets = new Set<Socket>()

  constructor(nodes: readonly ProxiedNode[], seed: number) {
    this.#nodes = nodes
    this.#seed = seed
  }

  async open(): Promise<void> {
    await Promise.all(this.#nodes.map((node) => this.accept(node.id)))
  }

  /** Returns the link from one node to another. `from` is `client` for any dialler that is not a member. */
  link(from: string, to: string): Link {
    const name = `${from}->${to}`
    let link = this.#links.get(name)
    if (link === undefined) {
      link = new Link(new SeededRandom(this.#seed, `link ${name}`))
      this.#links.set(name, link)
    }
    return link
  }

  /** Returns every link between nodes, including unused ones. */
  links(): Link[] {
    return this.#nodes.flatMap(({ id }) => this.linksTo(id))
  }

  /** Returns the links from all other nodes to this one, including nodes that are joining or leaving. */
  linksTo(id: string): Link[] {
    return this.#others(id).map((other) => this.link(other.id, id))
  }

  linksFrom(id: string): Link[] {
    return this.#others(id).map((other) => this.link(id, other.id))
  }

  #others(id: string): ProxiedNode[] {
    return this.#nodes.filter((node) => node.id !== id)
  }

  /** Starts proxying for a node that has joined or moved, and closes its previous proxy port. */
  async addNode(node: ProxiedNode): Promise<void> {
    await this.removeNode(node.id)
    this.#nodes = [...this.#nodes, node]
    await this.accept(node.id)
  }

  /** Stops proxying for a node that has left, and closes its proxy port. */
  async removeNode(id: string): Promise<void> {
    await this.refuse(id)
    this.#nodes = this.#nodes.filter((node) => node.id !== id)
  }

  /** Accepts connections for a node. */
  async accept(id: string): Promise<void> {
    if (this.#servers.has(id)) return
    const node = this.#nodes.find((each) => each.id === id)!
    const server = createServer({ noDelay: true, allowHalfOpen: true }, (socket) => this.#accepted(node, socket))
    this.#servers.set(id, server)
    const { host, port } = split(node.address)
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject)
      server.listen(port, host, resolve)
    })
  }

  /** Closes a node's proxy port, so that new connections are refused. Open connections are unaffected. */
  async refuse(id: string): Promise<void> {
    const server = this.#servers.get(id)
    this.#servers.delete(id)
    // The callback of `close` would wait for open connections, but the port is released immediately.
    server?.close()
  }

  /** Clears the faults of all links and reopens all ports. */
  async heal(): Promise<void> {
    for (const link of this.#links.values()) link.set(healthyLink)
    await this.open()
  }

  #accepted(node: ProxiedNode, dialler: Socket): void {
    this.#track(dialler)
    let head = Buffer.alloc(0)
    const onData = (bytes: Buffer) => {
      head = Buffer.concat([head, bytes])
      let name = clientEnd
      try {
        const decoded = decodeHello(head)
        if (decoded === null) return
        name = this.#nodes.find(({ address }) => address === decoded.hello.address)?.id ?? clientEnd
      } catch {
        // Forward an invalid hello unchanged, and let the node reject it.
      }
      dialler.off('data', onData)
      dialler.pause()
      this.#connect(node, dialler, this.link(name, node.id), head)
    }
    dialler.on('data', onData)
    dialler.on('end', () => {
      if (dialler.listenerCount('data') > 0) dialler.destroySoon()
    })
  }

  #connect(node: ProxiedNode, dialler: Socket, link: Link, head: Buffer): void {
    const target = connect({ ...split(node.target), noDelay: true, allowHalfOpen: true })
    this.#track(target)
    const close = (how: Disconnect['how']) => {
      link.pipes.delete(pipe)
      pipe.forward.stop()
      pipe.backward.stop()
      for (const socket of [dialler, target]) {
        if (how === 'rst') reset(socket)
        else socket.destroySoon()
      }
    }
    const pipe: Pipe = {
      forward: new Flow(dialler, target, link, true, close),
      backward: new Flow(target, dialler, link, false, close),
      close,
    }
    link.pipes.add(pipe)
    let gone = 0
    for (const socket of [dialler, target]) {
      socket.once('close', () => {
        if (++gone === 2) link.pipes.delete(pipe)
      })
    }
    pipe.forward.take(head)
    dialler.resume()
  }

  #track(socket: Socket): void {
    this.#sockets.add(socket)
    socket.on('error', () => {})
    socket.once('close', () => this.#sockets.delete(socket))
  }

  async close(): Promise<void> {
    for (const link of this.#links.values()) {
      for (const pipe of [...link.pipes]) pipe.close('rst')
    }
    for (const socket of this.#sockets) socket.destroy()
    const servers = [...this.#servers.values()]
    this.#servers.clear()
    await Promise.all(servers.map((server) => new Promise((resolve) => server.close(resolve))))
  }
}

function split(address: string): { host: string; port: number } {
  const [host, port] = address.split(':') as [string, string]
  return { host, port: Number(port) }
}
