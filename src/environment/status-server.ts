/**
 * The HTTP server of `--http` and `QUORATE_HTTP`, with the status page, the metrics and the probes.
 *
 * Invariant: its port is bound first, so that a port in use is reported before a cluster is bootstrapped or joined.
 */
import { once } from 'node:events'
import { createServer, type RequestListener, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { messageOf, QuorateError } from '../base/errors.js'
import type { LocalStore } from '../node/local.js'
import type { Node } from '../node/node.js'
import type { MemberOptions } from '../node/options.js'
import { whenFree } from '../node/when-free.js'
import { statusHandler } from '../status/handler.js'
import type { ServeSettings } from './settings.js'

/** Opens a store, and serves its status until it closes. Without an address, it only opens the store. */
export async function withStatusServer<Store extends Node | LocalStore>(
  address: ServeSettings['http'],
  options: Pick<MemberOptions, 'directoryTimeoutMs' | 'logger'>,
  open: () => Promise<Store>,
): Promise<{ readonly store: Store; readonly url?: string }> {
  if (address === undefined) return { store: await open() }
  let respond = respondWhileOpening
  const server = createServer((request, response) => respond(request, response))
  server.maxConnections = 1024
  await whenFree(options, () => once(server.listen(address), 'listening')).catch((cause: unknown) => {
    const message = `The status page cannot listen on the address in --http: ${messageOf(cause)}`
    throw new QuorateError('OPEN_FAILED', message, false, { cause })
  })
  server.on('error', (error) => options.logger?.warn(`the status page has lost a connection: ${messageOf(error)}`))
  const close = () => server.close().closeAllConnections()
  try {
    const store = await open()
    store.addCloser(close)
    respond = statusHandler(store)
    return { store, url: urlOf(server) }
  } catch (error) {
    close()
    throw error
  }
}

/** Opening can take minutes, to verify a backup for example, and the process must not be restarted for that. */
const respondWhileOpening: RequestListener = ({ url }, response) => {
  response.writeHead(url === '/live' ? 200 : 503, { 'content-type': 'text/plain' }).end('the node is starting\n')
}

function urlOf(server: Server): string {
  const { address, family, port } = server.address() as AddressInfo
  return `http://${family === 'IPv6' ? `[${address}]` : address}:${port}/`
}
