/**
 * Runs the service under `node:cluster`. Three workers share one HTTP port, and each is a quorate node with its own
 * port and data directory. SIGHUP triggers a rolling restart.
 *
 * DATA=./data PORT=8080 node cluster.mjs
 */
import cluster from 'node:cluster'
import { once } from 'node:events'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const { DATA = './data', PORT = '8080' } = process.env
const members = ['a', 'b', 'c'].map((id, index) => ({ id, address: `127.0.0.1:${7001 + index}` }))
const NODES = members.map(({ id, address }) => `${id}=${address}`).join()
const workers = new Map()
let isShuttingDown = false

cluster.setupPrimary({ exec: fileURLToPath(new URL('server.mjs', import.meta.url)) })

/** @param {{ id: string, address: string }} member */
function start({ id, address }) {
  // Workers need no drain period: the shared port stays open, and a readiness check on it stands for all workers.
  const worker = cluster.fork({ NODES, NODE_ID: id, ADDRESS: address, DATA: join(DATA, id), PORT, DRAIN_MS: 0 })
  workers.set(id, worker)
  worker.once('exit', () => isShuttingDown || start({ id, address }))
}

for (const member of members) start(member)

process.on('SIGHUP', async () => {
  for (const { id } of members) {
    const old = workers.get(id)
    old.process.kill('SIGTERM')
    await once(old, 'exit')
    // The replacement sends a message when its node is ready.
    await once(workers.get(id), 'message')
  }
  console.log('all workers restarted')
})

for (const signal of ['SIGTERM', 'SIGINT'])
  process.once(signal, () => {
    isShuttingDown = true
    for (const worker of workers.values()) worker.process.kill('SIGTERM')
  })
