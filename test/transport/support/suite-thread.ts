/** Runs the transport suite in a worker thread, on the module in `workerData`, and posts the result of each test. */
import { parentPort, workerData } from 'node:worker_threads'
import { messageOf } from '../../../src/base/errors.js'
import { transportSuite } from '../../../src/testing/transport-suite.js'
import { transportFromModule } from '../../../src/transport/module.js'

const { url, listen, maxQueueBytes } = workerData
const tests: [title: string, run: () => Promise<void>][] = []
transportSuite({
  describe: (_title, register) => register(),
  it: (title, run) => tests.push([title, run]),
  name: 'in a thread',
  manifest: { dialOnly: true, peerStates: true, lossless: true },
  create: () => ({
    listener: (address) => transportFromModule(url, { listen: address ?? listen, maxQueueBytes }),
    dialOnly: () => transportFromModule(url, { maxQueueBytes }),
    maxQueueBytes,
    nowhere: '127.0.0.1:1',
  }),
})
const results: { title: string; failure: string | null }[] = []
for (const [title, run] of tests) results.push({ title, failure: await run().then(() => null, messageOf) })
parentPort!.postMessage(results)
