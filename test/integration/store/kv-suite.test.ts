/**
 * Runs the shared key-value test suite against a real cluster of three nodes over TCP, whose engines have threads of
 * their own, and against one over a network in memory, whose engines run in the calling thread.
 */

import type { Node } from '../../../src/index.js'
import { maxResultBytes } from '../../../src/protocol/entries/transaction.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { TestCluster } from '../../support/cluster.js'
import { kvSuite } from '../../support/kv-suite/kv-suite.js'
import { thorough } from '../../support/thorough.js'

const titlesOverTcp = new Set<string>()

describe('three nodes over TCP', () => {
  let cluster: TestCluster
  let client: Node
  before(async () => {
    cluster = await TestCluster.open(3, {
      node: { thread: true, tuning: { historyBytes: 400_000, flushAfterMs: 100 } },
    })
    client = await cluster.openClient()
  })
  after(async () => {
    await client?.close()
    await cluster?.close()
  })

  kvSuite({
    describe,
    it: (title, test) => {
      titlesOverTcp.add(title)
      it(title, test)
    },
    name: 'a member on a thread of its own, and a client, over TCP',
    manifest: { manyClients: true, cut: false, boundedHistory: true, store: true },
    create: () => ({
      kv: cluster.nodes.get('n1')!.kv,
      another: async () => client.kv,
      ...defaultLimits,
      maxResultBytes,
    }),
  })
})

describe('three nodes over an in-memory network', () => {
  const network = new MemoryNetwork({ seed: 1 })
  let cluster: TestCluster
  let client: Node
  before(async () => {
    cluster = await TestCluster.open(3, { network })
    client = await cluster.openClient()
  })
  after(async () => {
    network.heal()
    await client?.close()
    await cluster?.close()
  })

  kvSuite({
    describe,
    // CI runs only the tests that need a cut, because the others have run over TCP.
    it: (title, test) => it(thorough(title, titlesOverTcp.has(title)), test),
    name: 'a client that can be cut off',
    manifest: { manyClients: true, cut: true, store: true },
    create: () => ({
      kv: client.kv,
      another: async () => cluster.nodes.get('n2')!.kv,
      cutOff: () => network.isolate('client-1'),
      reconnect: () => network.heal(),
      ...defaultLimits,
      maxResultBytes,
    }),
  })
})
