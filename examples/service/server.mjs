/**
 * A small web service on quorate: it counts the visits of each page. All processes are the same, and any of them
 * answers. Stop and start one after the other, and no visit is lost: docs/deployment.md says how, on several platforms.
 *
 * NODES=a=127.0.0.1:7001,b=127.0.0.1:7002,c=127.0.0.1:7003 NODE_ID=a ADDRESS=127.0.0.1:7001 DATA=./data/a PORT=8001 \
 *   node server.mjs
 */
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { openNode } from 'quorate'
import { statusHandler } from 'quorate/status'
import { tcp } from 'quorate/transport/tcp'

// NODES: who founds the cluster, the same for all. ADDRESS: where the others find this one. LISTEN: when that differs.
// DRAIN_MS: for how long it still serves when it is to end, until balancers have noticed.
const { NODES, NODE_ID, ADDRESS, LISTEN = ADDRESS, DATA, PORT, QUORATE_SECRET, DRAIN_MS = '5000' } = process.env
const nodes = NODES.split(',').map((entry) => {
  const [id, address] = entry.split('=')
  return { id, address }
})
const isFounder = nodes.some(({ id }) => id === NODE_ID)
const node = await openNode({
  id: NODE_ID,
  location: DATA,
  // Without a secret it listens on loopback only.
  transport: tcp({ listen: LISTEN, advertise: ADDRESS, ...(QUORATE_SECRET && { secret: QUORATE_SECRET }) }),
  ...(isFounder ? { bootstrap: { nodes } } : { seeds: nodes.map(({ address }) => address) }),
  // Who joins is answered at its own name, which DNS may still remember as unknown, or as somewhere else.
  openTimeoutMs: 120_000,
  logger: console,
})
const status = statusHandler(node, { path: '/quorate' })

let isEnding = false
const server = createServer((request, response) => {
  if (isEnding) {
    // Otherwise visitors keep coming over the connections that they have.
    response.setHeader('connection', 'close')
    if (request.url === '/quorate/ready') return response.writeHead(503).end('it ends\n')
  }
  return status(request, response, async () => {
    try {
      const { value } = await node.kv.increment(`visits${request.url}`, 1, { timeoutMs: 30_000 })
      response.end(`${value}\n`)
    } catch (error) {
      response.writeHead(503).end(`${error.message}\n`)
    }
  })
})

// Longer than balancers keep idle connections: closed first here, one may just be taking a request.
server.keepAliveTimeout = 65_000

// A port that closes at once cuts off who is just connecting. What is under way is answered; then the node hands over
// what it leads.
for (const signal of ['SIGTERM', 'SIGINT'])
  process.once(signal, async () => {
    isEnding = true
    server.keepAliveTimeout = 1000
    await sleep(Number(DRAIN_MS))
    server.close(async () => {
      await node.close()
      // Under PM2 and node:cluster the channel to the parent would keep it.
      process.exit()
    })
  })

// At once, for whoever asks whether it is alive. Balancers send visitors when /quorate/ready says so.
server.listen(PORT)
await node.ready()
console.log(`node ${NODE_ID} serves on port ${PORT}`)
process.send?.('ready')
