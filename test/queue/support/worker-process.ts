/** A worker process that claims a job, sends its id to the parent, and never finishes it. */
import { openNode } from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'
import { tcp } from '../../../src/transport/tcp.js'

const [seed, leaseMs] = process.argv.slice(2) as [string, string]
const node = await openNode({ role: 'client', transport: tcp(), seeds: [seed] })
new Queue(node.kv, 'work', { leaseMs: Number(leaseMs) }).work(({ id }) => {
  process.send!(id)
  return new Promise(() => {})
})
