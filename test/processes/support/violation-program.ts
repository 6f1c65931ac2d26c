/**
 * An application whose member has the bug of revision-bug.ts. It triggers the bug, goes on using the store, and prints
 * what it has observed. It handles neither uncaught exceptions nor unhandled rejections.
 */
import './revision-bug.js'
import { once } from 'node:events'
import { syncBuiltinESMExports } from 'node:module'
import threads from 'node:worker_threads'
import { openNode, QuorateError } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'

// The engine's thread skips preloaded modules, so the bug is put in front of its program.
threads.Worker = class extends threads.Worker {
  constructor(program: string | URL, options?: threads.WorkerOptions) {
    const bug = JSON.stringify(new URL('./revision-bug.js', import.meta.url))
    super(`import(${bug}).then(() => ${program})`, options)
  }
}
syncBuiltinESMExports()

const { listen, ...options } = JSON.parse(process.argv[2]!) as { listen: string; location: string; thread: boolean }
const node = await openNode({ ...options, transport: tcp({ listen }), tuning: { flushAfterMs: 50 } })
await node.ready()
const [[error]] = await Promise.all([once(node, 'failure'), node.kv.put('{tag}trigger', 'value')])
await node.kv.put('{tag}later', 'value')
const { failure, thread } = node.status()
await node.close()
const code = error instanceof QuorateError && error.code
process.stdout.write(JSON.stringify({ code, message: error.message, isInStatus: failure === error, thread }))
