/** A proxy in front of the test's S3 server, which counts what it serves and can hold or drop a request. */
import { once } from 'node:events'
import { createServer, type IncomingMessage, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { S3Server } from './s3-server.js'

export type S3Proxy = Awaited<ReturnType<typeof startProxy>>

export async function startProxy(s3: S3Server) {
  const state = {
    requests: 0,
    /** The bytes of all responses to requests for a range. */
    rangeBytes: 0,
    /** Awaited before a request is passed on. With `'lose response'`, the server still executes it. */
    before: (_request: IncomingMessage): unknown => undefined,
  }
  const server = createServer(async (incoming, outgoing) => {
    state.requests++
    const verdict = await state.before(incoming)
    const { method, headers, url } = incoming
    const forwarded = request(s3.options.endpoint + url, { method, headers }, (response) => {
      if (headers.range) state.rangeBytes += Number(response.headers['content-length'])
      if (verdict !== 'lose response') return response.pipe(outgoing.writeHead(response.statusCode!, response.headers))
      response.resume()
      return outgoing.destroy()
    })
    incoming.pipe(forwarded.on('error', () => outgoing.destroy()))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const options = { ...s3.options, endpoint: `http://127.0.0.1:${(server.address() as AddressInfo).port}` }
  return Object.assign(state, { options, close: () => server.close().closeAllConnections() })
}
