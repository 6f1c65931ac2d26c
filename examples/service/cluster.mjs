/**
 * Runs the service under `node:cluster`. Three workers share one HTTP port, and each is a quorate node with its own
 * port and data directory. SIGHUP triggers a rolling restart.
 *
 * PORT=8080 node cluster.mjs
 */
import cluster from 'node:cluster'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'

const ids = ['a', 'b', 'c']
const workers = new Map()
let isShuttingDown = false

cluster.setupPrimary({ exec: fileURLToPath(new URL('server.mjs', import.meta.url)) })

/** @param {string} id */
function start(id) {
  // Workers need no drain period: the shared port stays open, and a readiness check on it stands for all workers.
  const worker = cluster.fork({ QUORATE_BOOTSTRAP: ids.join(), QUORATE_ID: id, DRAIN_MS: 0 })
  workers.set(id, worker)
  worker.once('exit', () => isShuttingDown || start(id))
}

for (const id of ids) start(id)

process.on('SIGHUP', async () => {
  for (const id of ids) {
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
