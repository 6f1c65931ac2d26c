/**
 * The primary of a `node:cluster`. Its workers open a transport at the same address, one after the other, and report
 * their address or their error. The primary sends the list of these results to its parent process.
 */
import cluster, { type Worker } from 'node:cluster'
import { once } from 'node:events'
import { tcp } from '../../../src/transport/tcp.js'

if (cluster.isPrimary) {
  process.on('disconnect', () => process.exit())
  const workers: Worker[] = []
  const outcomes: unknown[] = []
  for (let number = 0; number < 2; number++) {
    const worker = cluster.fork({ LISTEN: process.argv[2] })
    workers.push(worker)
    outcomes.push((await once(worker, 'message'))[0])
  }
  process.send?.(outcomes)
  for (const worker of workers) worker.kill()
} else {
  process.on('disconnect', () => process.exit())
  const transport = tcp({ listen: process.env.LISTEN })
  process.send?.(
    await transport
      .open(() => {})
      .then(
        () => transport.address,
        (error: Error) => error.message,
      ),
  )
}
