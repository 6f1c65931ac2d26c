/**
 * ServerDrain closes the application's HTTP server during a shutdown.
 *
 * Invariants:
 * 1. Until its signal aborts, it cuts no response, and resets no request that has arrived. It therefore avoids the
 *    `close` of an HTTP server, which destroys connections with an unsent response or an unread request.
 * 2. A connection that server-traffic.ts does not know may have a request, and is awaited.
 * 3. Upgraded connections, such as WebSockets, are neither awaited nor closed.
 */
import type { Server as HttpServer, ServerResponse } from 'node:http'
import { Server } from 'node:net'
import { promisify } from 'node:util'
import { keepProcessAlive, type Runtime } from '../base/runtime.js'
import { pause, yieldTick } from '../base/waiting.js'
import { type Connection, type ServerTraffic, trafficOf } from './server-traffic.js'

const pollMs = 10
const shortTickMs = 0.1
/** How long after the last response a client may still send a request over an idle connection. */
const idleMs = 250
/** The same for a connection without a request so far, whose client may be in the middle of a handshake. */
const unusedMs = 1000
/**
 * How long a handler is awaited after losing its client, and a client of HTTP/2 after its last response. This must be
 * finite, because many handlers never end such a response, and a client may have vanished.
 */
const abandonedMs = 10_000

export class ServerDrain {
  readonly #runtime: Runtime
  readonly #traffic: readonly ServerTraffic[]
  /** The connections that have had a request since the drain began, with the response that will close them, if any. */
  readonly #lastResponses = new WeakMap<Connection, ServerResponse | null>()
  /** The responses behind one that closes their connection, and the sessions whose client may lack a response. */
  readonly #lost: object[] = []

  constructor(server: Server, runtime: Runtime) {
    this.#runtime = runtime
    this.#traffic = trafficOf(server)
  }

  /** From now on, responses close their connections, because clients would otherwise keep sending requests. */
  endKeepAlive(): void {
    for (const traffic of this.#traffic) {
      if (traffic.onRequest !== undefined) continue
      traffic.onRequest = (connection, response) => this.#onRequest(connection, response)
      for (const connection of traffic.connections.values())
        for (const response of connection.responses) this.#onRequest(connection, response)
    }
  }

  /** Whether a handler is running, or may be. */
  get hasRequests(): boolean {
    return this.#traffic.some((traffic) => this.#isBusy(traffic))
  }

  #isBusy(traffic: ServerTraffic): boolean {
    return traffic.hasRequests || traffic.abandoned().some(({ atMs }) => this.#runtime.nowMs() - atMs < abandonedMs)
  }

  /**
   * Stops listening, and waits until the requests have finished or the signal has aborted. Resolves to the number of
   * requests whose handler or client was not seen to finish.
   */
  async close(signal: AbortSignal): Promise<number> {
    const cancelKeepAlive = keepProcessAlive()
    const recentMs = this.#runtime.nowMs() - abandonedMs
    try {
      for (const traffic of this.#traffic) {
        await this.#stopListening(traffic, signal)
        // Any earlier, this would make clients reconnect just when the server stops listening.
        this.endKeepAlive()
        await this.#awaitRequests(traffic, signal)
        this.#lost.push(...traffic.deliveringSince(recentMs))
        closeConnections(traffic)
      }
      const abandoned = this.#traffic.flatMap((each) => each.abandoned()).map(({ response }) => response)
      return new Set([...this.#lost, ...abandoned]).size
    } finally {
      cancelKeepAlive()
    }
  }

  /**
   * Node.js drops the responses behind one that closes its connection, although it runs their handlers. A client that
   * pipelines therefore keeps its connection, and the first request waits for a tick, which shows whether others follow.
   */
  #onRequest(connection: Connection, response: ServerResponse): void {
    const last = this.#lastResponses.get(connection)
    if (last?.headersSent) {
      if (last.getHeader('connection') === 'close') this.#lost.push(response)
      return
    }
    last?.removeHeader('connection')
    this.#lastResponses.set(connection, null)
    const makeLast = () => {
      if (connection.isPipelining || response.headersSent || response.hasHeader('connection')) return
      this.#lastResponses.set(connection, response.setHeader('Connection', 'close'))
    }
    if (last === undefined) this.#runtime.defer(makeLast)
    else makeLast()
  }

  /**
   * The operating system resets the connections that wait to be accepted, and Node.js accepts one in each tick. This
   * waits for a tick without one, and prefers a short tick, because another may have come since the tick's poll.
   */
  async #stopListening(traffic: ServerTraffic, signal: AbortSignal): Promise<void> {
    const runtime = this.#runtime
    const startMs = runtime.nowMs()
    await yieldTick(runtime)
    while (!signal.aborted) {
      const [accepted, tickMs] = [traffic.accepted, runtime.nowMs()]
      await yieldTick(runtime)
      const isShort = runtime.nowMs() - tickMs < shortTickMs
      if (traffic.accepted === accepted && (isShort || tickMs - startMs >= idleMs)) break
    }
    const { server, connections } = traffic
    if (Object(server) instanceof Server) return void Server.prototype.close.call(server)
    // Bun's HTTP server is no `net.Server`, so its own `close` must wait for the responses that it would cut.
    const isSending = ({ responses }: Connection) => responses.values().some(({ writableEnded }) => writableEnded)
    while (!signal.aborted && connections.values().some(isSending)) await pause(runtime, pollMs)
    server.close()
  }

  async #awaitRequests(traffic: ServerTraffic, signal: AbortSignal): Promise<void> {
    const runtime = this.#runtime
    const countConnections = promisify(traffic.server.getConnections).bind(traffic.server)
    let [responded, quietSinceMs] = [traffic.responded, runtime.nowMs()]
    while (!signal.aborted) {
      const nowMs = runtime.nowMs()
      // This reads the requests that have arrived until now, even if the process was blocked.
      await yieldTick(runtime)
      // GOAWAY lets the open streams finish. A new session is left for its first request.
      for (const [session, { hasRequested }] of traffic.sessions) if (hasRequested) session.close()
      const hasUnknown = (await countConnections()) > traffic.knownConnections
      const isBusy = hasUnknown || this.#isBusy(traffic) || traffic.deliveringSince(nowMs - abandonedMs).length > 0
      if (!isBusy && traffic.knownConnections === 0) return
      if (isBusy || traffic.responded !== responded) [responded, quietSinceMs] = [traffic.responded, runtime.nowMs()]
      if (nowMs - quietSinceMs >= unusedMs) return
      if (nowMs - quietSinceMs >= idleMs) closeIdleConnections(traffic)
      await pause(runtime, pollMs, signal).catch(() => {})
    }
  }
}

/** A server of HTTP/2 lacks some of these methods. */
const asHttp = (server: Server) => server as Partial<HttpServer>

function closeIdleConnections({ server, sessions }: ServerTraffic): void {
  asHttp(server).closeIdleConnections?.()
  for (const session of sessions.keys()) session.close()
}

function closeConnections(traffic: ServerTraffic): void {
  const { server, connections, sessions } = traffic
  closeIdleConnections(traffic)
  for (const [socket, { responses }] of connections) if (responses.size > 0) socket.destroy()
  for (const [session, { streams }] of sessions) if (streams.size > 0) session.destroy()
  asHttp(server).closeAllConnections?.()
}
