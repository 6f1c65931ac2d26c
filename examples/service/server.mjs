/**
 * A small web service that counts page visits. Started alone, it uses a local store. With the variables of a cluster, all
 * processes share their counts, and a rolling restart loses none: see docs/operations/deployment.md.
 *
 * QUORATE_BOOTSTRAP=a,b,c QUORATE_ID=a PORT=8081 node server.mjs
 */
import { createServer } from 'node:http'
import { open } from 'quorate'
import { statusHandler } from 'quorate/status'

const { PORT = '8080', DRAIN_MS = '5000' } = process.env
const store = await open({ logger: console })
// Without `authorize`, this public port has only the probes and the metrics. QUORATE_HTTP serves the page on loopback.
const status = statusHandler(store, { path: '/quorate' })

/** @type {import('node:http').RequestListener} */
async function countVisit(request, response) {
  try {
    const { value } = await store.kv.increment(`visits${request.url}`, 1, { timeoutMs: 30_000 })
    response.end(`${value}\n`)
  } catch (error) {
    response.writeHead(503).end(`${error instanceof Error ? error.message : error}\n`)
  }
}

const server = createServer((request, response) => status(request, response, () => countVisit(request, response)))
// Exceed the load balancer's idle timeout, or this server could close a connection that the balancer is about to use.
server.keepAliveTimeout = 65_000
// Listen right away so that liveness probes succeed. Load balancers send traffic only once /quorate/ready succeeds.
server.listen(PORT, () => console.log(`serving on port ${PORT}`))

// Under PM2 and node:cluster, the channel to the parent would keep the process alive.
const stop = () => store.shutdown({ server, drainMs: Number(DRAIN_MS) }).then(() => process.exit())
process.on('SIGTERM', stop).on('SIGINT', stop)
store.ready().then(() => process.send?.('ready'), console.error)
