/**
 * The HTTP server of `--http` and `QUORATE_HTTP`, with the status page, the metrics and the probes.
 *
 * Invariants:
 * 1. Its port is bound first, so that a port in use is reported before a cluster is bootstrapped or joined.
 * 2. Only this machine gets the page and its JSON, even if the server listens beyond loopback.
 */
import { once } from 'node:events'
import { createServer, type IncomingMessage, type RequestListener, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { messageOf, QuorateError } from '../../base/errors.js'
import { statusHandler } from '../../status/handler.js'
import { isLoopback } from '../../transport/tcp/options.js'
import type { LocalStore } from '../local.js'
import type { Node } from '../node.js'
import type { MemberOptions } from '../options.js'
import { whenFree } from '../when-free.js'
import type { ServeSettings } from './settings.js'

/**
 * Opens a store, and serves its status until it closes. Without an address, it only opens the store. `label` is the
 * flag or variable that has given the address.
 */
export async function withStatusServer<Store extends Node | LocalStore>(
  address: ServeSettings['http'],
  label: string,
  options: Pick<MemberOptions, 'directoryTimeoutMs' | 'logger'>,
  open: () => Promise<Store>,
): Promise<{ readonly store: Store; readonly url?: string | undefined }> {
  if (address === undefined) return { store: await open() }
  let respond = respondWhileOpening
  const server = createServer((request, response) => respond(request, response))
  server.maxConnections = 1024
  await whenFree(options, () => once(server.listen(address), 'listening')).catch((cause: unknown) => {
    const message = `The status page cannot listen on the address in ${label}: ${messageOf(cause)}`
    throw new QuorateError('OPEN_FAILED', message, false, { cause })
  })
  server.on('error', (error) => options.logger?.warn(`the status page has lost a connection: ${messageOf(error)}`))
  const close = () => server.close().closeAllConnections()
  try {
    const store = await open()
    store.addCloser(close)
    respond = statusHandler(store, { authorize: isLocalRequest })
    return { store, url: urlOf(server) }
  } catch (error) {
    close()
    throw error
  }
}

/**
 * Whether a request was made on loopback and for loopback. A foreign site can point its own name at 127.0.0.1 (DNS
 * rebinding), and a local proxy can pass on a remote request, but the `Host` header then has another name.
 */
export function isLocalRequest({ socket, headers }: IncomingMessage): boolean {
  const host = URL.parse(`http://${headers.host ?? ''}`)?.hostname.replace(/^\[|\]$/g, '')
  return [socket.remoteAddress, socket.localAddress, host].every((each = '') =>
    isLoopback(each.replace(/^::ffff:/, '')),
  )
}

/** Opening can take minutes, to verify a backup for example, and the process must not be restarted for that. */
const respondWhileOpening: RequestListener = ({ url }, response) => {
  response.writeHead(url === '/live' ? 200 : 503, { 'content-type': 'text/plain' }).end('the node is starting\n')
}

/** A server that does not listen on loopback has no page. */
function urlOf(server: Server): string | undefined {
  const { address, port } = server.address() as AddressInfo
  const host = address === '0.0.0.0' || address === '::' ? '127.0.0.1' : address
  return isLoopback(host) ? `http://${host === '::1' ? '[::1]' : host}:${port}/` : undefined
}
