/** Tests that many concurrent calls can share one signal without a listener leak warning from Node.js. */
import { expect } from 'chai'
import { type Node, openNode } from '../../src/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { withTempDirectory } from '../support/directories.js'

const count = 12

async function warningsOf(run: () => Promise<void>): Promise<string[]> {
  const warnings: string[] = []
  const listen = ({ name, message }: Error) => {
    if (name === 'MaxListenersExceededWarning') warnings.push(message)
  }
  process.on('warning', listen)
  try {
    await run()
    // Warnings are told in a later turn.
    await new Promise((resolve) => setImmediate(resolve))
    return warnings
  } finally {
    process.off('warning', listen)
  }
}

describe('signals with many listeners', () => {
  it('cause no warning with twelve initial members, or twelve calls of each kind on one signal', () =>
    withTempDirectory(async (directory) => {
      const network = new MemoryNetwork()
      const nodes = Array.from({ length: count }, (_, number) => ({ id: `n${number}`, address: `n${number}` }))
      const { signal } = new AbortController()
      const each = (call: (key: string) => Promise<unknown>) => Promise.all(nodes.map(({ id }) => call(`${id}`)))
      const warnings = await warningsOf(async () => {
        const open: Node[] = await Promise.all(
          nodes.map(({ id, address }) =>
            openNode({
              id,
              location: `${directory}/${id}`,
              transport: network.transport(address),
              bootstrap: { nodes, groups: 2 },
            }),
          ),
        )
        const [{ kv, locks }] = open as [Node]
        const options = { signal, timeoutMs: 60_000 }
        await each((key) => kv.put(key, 'value', options))
        await each((key) => kv.get(key, options))
        await each((prefix) => kv.count({ prefix, ...options }))
        await each((prefix) => kv.watch({ prefix, signal }).ready)
        await open[0]!.ready()
        await each(() => open[0]!.clusterStatus(options))
        const held = await Promise.all(nodes.map(({ id }) => locks.acquire(id, options)))
        await Promise.all(held.map((lock) => lock.release()))
        await Promise.all(open.map((node) => node.close()))
      })
      expect(warnings).to.deep.equal([])
    }))
})
