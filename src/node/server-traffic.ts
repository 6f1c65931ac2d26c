/**
 * Records the connections and running requests of the process's HTTP servers, for close-server.ts.
 *
 * Node.js has no public list of either, and `shutdown` gets its server only when requests are already running. A server
 * may also listen before a store has opened. Recording therefore starts when the package is imported.
 *
 * Invariants:
 * 1. It uses only the events of servers and `diagnostics_channel`, and changes nothing about a server.
 * 2. It keeps no server alive, and no request whose connection has closed.
 * 3. A connection that was open before the recording began is not counted until it carries a request.
 */
import { channel } from 'node:diagnostics_channel'
import type { ServerResponse } from 'node:http'
import type { ServerHttp2Session, ServerHttp2Stream } from 'node:http2'
import type { Server, Socket } from 'node:net'
import { installationName, sharedAcrossReloads } from '../base/package-files.js'
import { systemRuntime } from '../base/runtime.js'

/** A connection of HTTP/1 that has carried a request. */
export interface Connection {
  /** The responses that have not been handed to the operating system completely. */
  readonly responses: Set<ServerResponse>
  /** Whether the client has ever sent a request before it had the previous response. */
  isPipelining: boolean
}

interface Session {
  readonly streams: Set<ServerHttp2Stream>
  hasRequested: boolean
  /** Whether it has carried a tunnel, such as a WebSocket, which may keep it open for ever. */
  hasTunnel: boolean
  respondedAtMs: number
}

/** A list that does not keep its items alive. */
class WeakList<Item extends object> {
  #references: WeakRef<Item>[] = []
  #pruneAt = 64

  add(item: Item): void {
    if (this.#references.push(new WeakRef(item)) < this.#pruneAt) return
    this.#references = this.#references.filter((reference) => reference.deref() !== undefined)
    this.#pruneAt = 2 * this.#references.length + 64
  }

  toArray(): Item[] {
    return this.#references.flatMap((reference) => reference.deref() ?? [])
  }
}

export class ServerTraffic {
  readonly server: Server
  readonly connections = new Map<Socket, Connection>()
  readonly sessions = new Map<ServerHttp2Session, Session>()
  /** The number of open connections that are known, including those without a request. */
  knownConnections = 0
  /** The number of connections that have been accepted so far. */
  accepted = 0
  /** The number of responses that have ended so far. */
  responded = 0
  /** Called for each request of HTTP/1, before its handler. */
  onRequest: ((connection: Connection, response: ServerResponse) => void) | undefined
  readonly #counted = new WeakSet<Socket>()
  /** Once the garbage collector has taken one of these, no handler can be about to end it. */
  readonly #abandoned = new WeakList<ServerResponse | ServerHttp2Stream>()
  readonly #abandonedAtMs = new WeakMap<object, number>()

  constructor(server: Server) {
    this.server = server
    server.on('connection', (socket: Socket) => {
      this.accepted++
      this.#count(socket)
    })
    // The requests of TLS name this socket, which wraps one that has been counted.
    server.prependListener('secureConnection', (socket: Socket) => this.#counted.add(socket))
    server.prependListener('session', (session: ServerHttp2Session) => this.#addSession(session))
  }

  get hasRequests(): boolean {
    return (
      this.connections.values().some(({ responses }) => responses.size > 0) ||
      this.sessions.values().some(({ streams }) => streams.size > 0)
    )
  }

  /**
   * Returns the responses that lost their client while the handler may still be running. The only sign of its end is
   * its call of `response.end`, which HTTP/2 no longer records once the stream has closed.
   */
  abandoned(): { readonly response: object; readonly atMs: number }[] {
    return this.#abandoned
      .toArray()
      .filter((response) => 'pushStream' in response || !response.writableEnded)
      .map((response) => ({ response, atMs: this.#abandonedAtMs.get(response)! }))
  }

  /**
   * Returns the open sessions of HTTP/2 that have ended a response since `sinceMs`. Its last part may still be in the
   * operating system, which discards it if the process has ended when the client sends its next frame.
   */
  deliveringSince(sinceMs: number): ServerHttp2Session[] {
    const open = [...this.sessions].filter(([, { hasTunnel, respondedAtMs }]) => !hasTunnel && respondedAtMs > sinceMs)
    return open.map(([session]) => session)
  }

  addRequest(socket: Socket, response: ServerResponse): void {
    const connection = this.connections.get(socket) ?? this.#addConnection(socket)
    connection.isPipelining ||= connection.responses.size > 0
    connection.responses.add(response)
    this.onRequest?.(connection, response)
  }

  removeRequest(socket: Socket, response: ServerResponse): void {
    this.connections.get(socket)?.responses.delete(response)
    this.responded++
  }

  #count(socket: Socket): void {
    if (this.#counted.has(socket) || socket.destroyed) return
    this.#counted.add(socket)
    this.knownConnections++
    socket.once('close', () => this.knownConnections--)
  }

  #addConnection(socket: Socket): Connection {
    const connection: Connection = { responses: new Set(), isPipelining: false }
    this.#count(socket)
    this.connections.set(socket, connection)
    socket.once('close', () => {
      this.connections.delete(socket)
      for (const response of connection.responses) if (!response.writableEnded) this.#abandon(response)
    })
    return connection
  }

  #addSession(session: ServerHttp2Session): void {
    const streams = new Set<ServerHttp2Stream>()
    const state = { streams, hasRequested: false, hasTunnel: false, respondedAtMs: -Infinity }
    this.sessions.set(session, state)
    session.once('close', () => this.sessions.delete(session))
    session.prependListener('stream', (stream, headers) => {
      // A tunnel is no request, as in HTTP/1.
      if (headers[':method'] === 'CONNECT') {
        state.hasTunnel = true
        return
      }
      streams.add(stream)
      state.hasRequested = true
      stream.once('close', () => {
        streams.delete(stream)
        state.respondedAtMs = systemRuntime.nowMs()
        this.responded++
        if (stream.aborted || !stream.headersSent) this.#abandon(stream)
      })
    })
  }

  #abandon(response: ServerResponse | ServerHttp2Stream): void {
    this.#abandoned.add(response)
    this.#abandonedAtMs.set(response, systemRuntime.nowMs())
  }
}

interface Exchange {
  readonly server: Server
  readonly socket: Socket
  readonly response: ServerResponse
}

class Recorder {
  readonly all = new WeakList<ServerTraffic>()
  readonly #byServer = new WeakMap<Server, ServerTraffic>()
  readonly #subscriptions = Object.entries({
    'tracing:net.server.listen:asyncStart': ({ server }: Exchange) => 'setTimeout' in server && this.trafficOf(server),
    'http.server.request.start': ({ server, socket, response }: Exchange) =>
      this.trafficOf(server).addRequest(socket, response),
    'http.server.response.finish': ({ server, socket, response }: Exchange) =>
      this.trafficOf(server).removeRequest(socket, response),
    // Jest imports the package again for each test file, and a subscription would keep each file's memory.
    [replaced]: () => this.#stop(),
  }) as [string, (message: unknown) => void][]

  constructor() {
    channel(replaced).publish(undefined)
    for (const [name, listener] of this.#subscriptions) channel(name).subscribe(listener)
  }

  trafficOf(server: Server): ServerTraffic {
    return this.#byServer.getOrInsertComputed(server, () => {
      const traffic = new ServerTraffic(server)
      this.all.add(traffic)
      return traffic
    })
  }

  #stop(): void {
    for (const [name, listener] of this.#subscriptions) channel(name).unsubscribe(listener)
    current.recorder = undefined
  }
}

const replaced = installationName('recorder')
const current = sharedAcrossReloads<{ recorder?: Recorder | undefined }>('servers', {})

/** Starts to record, unless that has happened. */
export function recordServers(): Recorder {
  current.recorder ??= new Recorder()
  return current.recorder
}

/**
 * Returns the traffic of a server, and of those that serve the same port with the same handler at other addresses.
 * Fastify creates one for each further address of `localhost`, and gives the application only the first. That one comes
 * last here, because Fastify closes the others abruptly when it has closed.
 */
export function trafficOf(server: Server): ServerTraffic[] {
  const recorder = recordServers()
  const port = portOf(server)
  const handlers = server.listeners('request')
  const isTwin = ({ server: other }: ServerTraffic) =>
    other !== server && portOf(other) === port && other.listeners('request').some((each) => handlers.includes(each))
  return [...(port === undefined ? [] : recorder.all.toArray().filter(isTwin)), recorder.trafficOf(server)]
}

const portOf = (server: Server): number | undefined => Object(server.address()).port
