/**
 * A small web service that counts page visits in quorate. All processes are identical, and any of them can serve a
 * request. A rolling restart loses no visits; docs/deployment.md shows how to do one on several platforms.
 *
 * NODES=a=127.0.0.1:7001,b=127.0.0.1:7002,c=127.0.0.1:7003 NODE_ID=a ADDRESS=127.0.0.1:7001 DATA=./data/a PORT=8001 \
 *   node server.mjs
 */
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { openNode } from 'quorate'
import { statusHandler } from 'quorate/status'
import { tcp } from 'quorate/transport/tcp'

// NODES:    the initial members of the cluster, identical on every node.
// ADDRESS:  the address at which other nodes reach this one.
// LISTEN:   the address to bind, if it differs from ADDRESS.
// DRAIN_MS: how long to keep serving after SIGTERM or SIGINT, so that load balancers notice the shutdown.
const { NODES, NODE_ID, ADDRESS, LISTEN = ADDRESS, DATA, PORT, QUORATE_SECRET, DRAIN_MS = '5000' } = process.env
if (!NODES || !DATA) throw new Error('Set the environment variables NODES and DATA')
const nodes = NODES.split(',').map((entry) => {
  const [id = '', address = ''] = entry.split('=')
  return { id, address }
})
const isInitialMember = nodes.some(({ id }) => id === NODE_ID)
const node = await openNode({
  id: NODE_ID,
  location: DATA,
  // The availability zone. Kubernetes passes an empty string if the host has none.
  zone: process.env['QUORATE_ZONE'] || undefined,
  // Set this after the first start. Nodes whose volumes are missing then never create a new, empty cluster.
  clusterId: process.env['QUORATE_CLUSTER_ID'] || undefined,
  // Without a secret, the transport can listen only on loopback.
  transport: tcp({ listen: LISTEN, advertise: ADDRESS, ...(QUORATE_SECRET && { secret: QUORATE_SECRET }) }),
  ...(isInitialMember ? { bootstrap: { nodes } } : { seeds: nodes.map(({ address }) => address) }),
  // The cluster replies to a joining node at its host name, for which DNS may still cache a stale or negative result.
  openTimeoutMs: 120_000,
  // A MapReduce task is then stopped at about 1 GiB, before a container of 2 GiB would be killed with its node.
  workers: 1,
  taskHeapBytes: 256 * 2 ** 20,
  logger: console,
})
const status = statusHandler(node, { path: '/quorate' })

let isShuttingDown = false
const server = createServer((request, response) => {
  if (isShuttingDown) {
    // Without this header, clients would keep sending requests over their open connections.
    response.setHeader('connection', 'close')
    if (request.url === '/quorate/ready') return response.writeHead(503).end('shutting down\n')
  }
  return status(request, response, async () => {
    try {
      const { value } = await node.kv.increment(`visits${request.url}`, 1, { timeoutMs: 30_000 })
      response.end(`${value}\n`)
    } catch (error) {
      response.writeHead(503).end(`${error instanceof Error ? error.message : error}\n`)
    }
  })
})

// Exceed the load balancer's idle timeout, or this server could close a connection that the balancer is about to use.
server.keepAliveTimeout = 65_000

// Graceful shutdown. Closing the port immediately would drop clients that are just connecting, so the server drains
// first and finishes the requests in flight. The node then transfers leadership of its groups.
for (const signal of ['SIGTERM', 'SIGINT'])
  process.once(signal, async () => {
    isShuttingDown = true
    server.keepAliveTimeout = 1000
    await sleep(Number(DRAIN_MS))
    server.close(async () => {
      await node.close().catch((error) => {
        if (error.code !== 'DISK_STALLED') throw error
        // An ordinary exit would wait for the hung disk.
        console.error(error.message)
        process.kill(process.pid, 'SIGKILL')
      })
      // Under PM2 and node:cluster, the IPC channel to the parent would keep the process alive.
      process.exit()
    })
  })

// Listen right away so that liveness probes succeed. Load balancers send traffic only once /quorate/ready succeeds.
server.listen(PORT)
await node.ready()
console.log(`node ${NODE_ID} serves on port ${PORT}`)
process.send?.('ready')
