/**
 * Tests the Messenger on top of the UDP transport in docs/integrations/custom-transports.md, which really loses frames. The code
 * comes from the page, whose own examples run the conformance suite.
 */
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { Messenger } from '../../src/transport/rpc/messenger.js'
import type { Transport } from '../../src/transport/transport.js'
import { codeBlocksOf } from '../docs/support/code-blocks.js'
import { read } from '../docs/support/pages.js'
import { clusterId, pattern, sameBytes } from './support/simulated-nodes.js'

async function importExample(): Promise<{ UdpTransport: new (listen: string) => Transport }> {
  const example = codeBlocksOf(read('docs/integrations/custom-transports.md')).find(({ file }) => file === 'udp.mjs')
  if (example === undefined) throw new Error('docs/integrations/custom-transports.md has no block named udp.mjs')
  return import(`data:text/javascript,${encodeURIComponent(example.code)}`)
}

describe('the UDP example', () => {
  it('carries messages of any size under a Messenger', async () => {
    const { UdpTransport } = await importExample()
    const nodes = [0, 1].map(
      (number) =>
        new Messenger({
          transport: new UdpTransport('127.0.0.1:0'),
          runtime: systemRuntime,
          clusterId,
          nodeId: `node-${number}`,
        }),
    )
    const [one, other] = nodes as [Messenger, Messenger]
    try {
      for (const node of nodes) await node.open()
      other.handle('echo', (_, payload) => payload)
      for (const size of [0, 100, 30_000, 100_000, 5_000_000]) {
        const payload = pattern(size, size)
        expect(sameBytes(await one.request(other.address, 'echo', payload, { timeoutMs: 50_000 }), payload)).to.equal(
          true,
        )
      }
    } finally {
      await Promise.all(nodes.map((node) => node.close()))
    }
  })
})
