/** One process of the webhook service: a store, an HTTP server on loopback, and the workers. See README.md. */
import { createServer, type IncomingMessage } from 'node:http'
import { json } from 'node:stream/consumers'
import { InvalidArgumentError, open } from 'quorate'
import { startDeliveries } from './deliveries.js'
import { isName, parseEndpoints } from './endpoints.js'
import { ConflictError, viewsOf } from './records.js'

const maxBodyBytes = 100_000

const { PORT = '8001', ENDPOINTS = '' } = process.env
const endpoints = parseEndpoints(ENDPOINTS)
const store = await open()
await store.ready()
const accept = await startDeliveries(store.kv, endpoints)

type Answer = readonly [status: number, body: unknown]

async function handle(request: IncomingMessage): Promise<Answer> {
  const { pathname, searchParams: query } = new URL(request.url!, 'http://localhost')
  const [, tenant = '', kind] = /^\/tenants\/([^/]+)\/(\w+)$/.exec(pathname) ?? []
  if (!endpoints.has(tenant)) return [404, { error: 'Unknown tenant' }]
  if (request.method === 'POST' && kind === 'events') return postEvent(tenant, request)
  if (request.method !== 'GET' || (kind !== 'deliveries' && kind !== 'reports'))
    return [404, { error: 'Unknown request' }]
  const { entries, next } = await viewsOf(store.kv, tenant)[kind].page({ limit: 100, cursor: query.get('cursor') })
  return [200, { [kind]: entries.map(({ value }) => value), next }]
}

async function postEvent(tenant: string, request: IncomingMessage): Promise<Answer> {
  if (!(Number(request.headers['content-length']) <= maxBodyBytes))
    return [413, { error: `Expected a Content-Length of at most ${maxBodyBytes}` }]
  const { id, payload, ...rest } = Object(await json(request))
  if (!isName(id) || payload === undefined || Object.keys(rest).length > 0)
    return [400, { error: 'Expected only a payload, and an id of 1 to 100 letters, digits, ".", "_" or "-"' }]
  await accept({ tenant, id, payload })
  return [202, { id }]
}

function answerFor(error: Error): Answer {
  const isInvalid = error instanceof InvalidArgumentError || error instanceof SyntaxError
  return [error instanceof ConflictError ? 409 : isInvalid ? 400 : 503, { error: error.message }]
}

const server = createServer(async (request, response) => {
  const [status, body] = await handle(request).catch(answerFor)
  response.writeHead(status, { 'content-type': 'application/json' }).end(`${JSON.stringify(body)}\n`)
})
server.listen(Number(PORT), '127.0.0.1', () => console.log(`The webhook service serves on port ${PORT}`))

for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => store.shutdown({ server }))
