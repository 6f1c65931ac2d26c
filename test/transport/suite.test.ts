/** Runs the conformance suite for third-party transports against this package's own transports. */
import { once } from 'node:events'
import { expect } from 'chai'
import { startThread } from '../../src/base/threads.js'
import { transportFromModule } from '../../src/index.js'
import { transportSuite } from '../../src/testing/transport-suite.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { type TcpOptions, tcp } from '../../src/transport/tcp.js'
import { controlledModule } from '../node/thread/controlled-transport.js'

const maxQueueBytes = 8 * 1024 * 1024

transportSuite({
  describe,
  it,
  name: 'memory',
  manifest: { dialOnly: false, peerStates: true, lossless: true },
  create: () => {
    const network = new MemoryNetwork({ seed: 1, maxQueueBytes })
    let number = 0
    return { listener: (address) => network.transport(address ?? `end-${number++}`), maxQueueBytes, nowhere: 'nobody' }
  },
})

/** The suite listens again on ports that it has just closed. On 127.0.0.1, a test in another process may take them. */
const host = process.platform === 'linux' ? '127.0.0.77' : '127.0.0.1'
const secured = { secret: 'a secret of at least 32 characters' }

for (const [name, create] of [
  ['tcp', tcp],
  ['tcp with a secret', (options: TcpOptions) => tcp({ ...options, ...secured })],
  ['tcp from a module', (options: TcpOptions) => transportFromModule(controlledModule, options)],
] as const)
  transportSuite({
    describe,
    it,
    name,
    manifest: { dialOnly: true, peerStates: true, lossless: true },
    create: () => ({
      listener: (address) => create({ listen: address ?? `${host}:0`, maxQueueBytes }),
      dialOnly: () => create({ maxQueueBytes }),
      maxQueueBytes,
      nowhere: '127.0.0.1:1',
    }),
  })

it('tcp passes the transport suite in a thread like that of an engine', async () => {
  const workerData = { url: controlledModule.href, listen: `${host}:0`, maxQueueBytes }
  const thread = startThread(new URL('./support/suite-thread.js', import.meta.url), { workerData })
  const [results] = await once(thread, 'message').finally(() => thread.terminate())
  expect(results).to.have.length.above(15)
  expect(results.filter(({ failure }: { failure: unknown }) => failure !== null)).to.deep.equal([])
})
