/** Closes the application's HTTP server during a shutdown, without failing a request that has arrived. */
import type { Server, ServerResponse } from 'node:http'
import type { Runtime } from '../base/runtime.js'

/** How long an open connection may still take to begin a request. */
const lastRequestMs = 1000

/** Clients would otherwise keep sending requests over their open connections. */
export function endKeepAlive(server: Server): void {
  server.keepAliveTimeout = lastRequestMs
  server.prependListener('request', (_request, response: ServerResponse) => {
    response.shouldKeepAlive = false
  })
}

/** Stops listening, and returns a function that says whether all requests have their responses. */
export function stopListening(server: Server, runtime: Runtime): () => boolean {
  const untilMs = runtime.nowMs() + lastRequestMs
  let isClosed = false
  server.close(() => {
    isClosed = true
  })
  return () => isClosed || (runtime.nowMs() >= untilMs && !mayHaveRequests(server))
}

/**
 * `close` also waits for WebSockets, and for connections that a browser has opened in advance. Node.js has no public
 * list of requests. If its private one changes, this says true, and `close` decides.
 */
function mayHaveRequests(server: Server): boolean {
  const key = Object.getOwnPropertySymbols(server).find(({ description }) => description === 'http.server.connections')
  const parsers: { incoming?: unknown; socket?: { _httpMessage?: unknown } }[] | undefined =
    key && Reflect.get(server, key)?.all?.()
  return parsers?.some(({ incoming, socket }) => incoming !== null || socket?._httpMessage) ?? true
}
