/** Tests what the engine reports to an application that has hung until the queue between the threads was full. */
import { MessageChannel } from 'node:worker_threads'
import { expect } from 'chai'
import { pooledCalls } from '../../../src/engine/storage/log/file-calls.js'
import { openNode } from '../../../src/index.js'
import { EngineService } from '../../../src/node/thread/engine-service.js'
import { type Batch, Link, linkMemoryBytes } from '../../../src/node/thread/link.js'
import type { ApplicationLink, EngineLink } from '../../../src/node/thread/messages.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'

describe('an engine whose application does not read its messages', () => {
  it('keeps serving, and later sends the newest map and the number of dropped events', () =>
    withTempDirectory(async (location) => {
      const memory = new SharedArrayBuffer(linkMemoryBytes)
      const { port1, port2 } = new MessageChannel()
      const unread: Batch[] = []
      let isHung = true
      const inEngine: ApplicationLink = new Link({
        side: 'engine',
        answers: port1,
        memory,
        maxQueuedBytes: 4096,
        port: { postMessage: (batch) => (isHung ? unread.push(batch) : inApplication.receive(batch)) },
      })
      const port = { postMessage: (batch: Batch) => inEngine.receive(batch) }
      const inApplication: EngineLink = new Link({ side: 'application', port, answers: port2, memory })
      const texts: string[] = []
      let groups: number[] = []
      let isClosed = false
      inApplication.serve({
        notice: ({ text }) => texts.push(text),
        routes: ({ map }) => (groups = map?.groups.map(({ id }) => id) ?? groups),
        closed: () => (isClosed = true),
      })
      const network = new MemoryNetwork()
      await new EngineService(inEngine).open(
        { location, bootstrap: true, transport: network.transport('a') },
        pooledCalls,
      )
      inApplication.notify('startServing')
      const client = await openNode({ role: 'client', transport: network.transport('client'), seeds: ['a'] })
      try {
        await client.kv.put('key', 'value')
        const group = await client.cluster.addGroup()
        await until(async () => (await client.clusterStatus()).groups.at(-1)?.leader != null, 'the group has a leader')
        expect(unread.reduce((sum, [, , , cost]) => sum + cost, 0)).to.be.within(4096, 8192)
        isHung = false
        for (const batch of unread) inApplication.receive(batch)
        await until(() => groups.includes(group), 'the map has arrived')
        await client.cluster.addGroup()
        await until(() => texts.some((text) => /^[1-9]\d* events and log lines were dropped/.test(text)), 'the warning')
      } finally {
        isHung = false
        await client.close()
        inApplication.notify('close')
        await until(() => isClosed, 'the engine has closed')
        inApplication.close(null)
      }
    }))
})
