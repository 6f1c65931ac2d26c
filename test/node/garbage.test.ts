/** Tests that a read allocates almost nothing that survives into the old generation, on a client and on a member. */
import { expect } from 'chai'
import type { Node } from '../../src/index.js'
import { TestCluster } from '../support/cluster.js'
import { oldBytes } from '../support/garbage.js'

const callers = 64
const operations = 20_000

describe('garbage collection', () => {
  let cluster: TestCluster
  before(async () => {
    cluster = await TestCluster.open(3)
  })
  after(() => cluster.close())

  /** Bytes that an operation costs the old generation of this process, in which the nodes and the client are. */
  async function costOf(operate: (number: number) => Promise<unknown>): Promise<number> {
    let next = 0
    const call = async (until: number) => {
      while (next < until) await operate(next++)
    }
    const run = (until: number) => Promise.all(Array.from({ length: callers }, () => call(until)))
    // Compiled code is old as well.
    await run(operations)
    const before = oldBytes({ collected: true })
    await run(2 * operations)
    return (oldBytes() - before) / operations
  }

  for (const [place, open] of [
    ['a client', () => cluster.openClient()],
    ['a node', async () => cluster.nodes.get('n1')!],
  ] as const) {
    it(`frees the allocations of a get on ${place} in the next minor collection`, async () => {
      const node: Node = await open()
      const { signal } = new AbortController()
      for (let number = 0; number < 100; number++) await node.kv.put(`key ${number}`, 'x'.repeat(100))
      const cost = await costOf((number) => node.kv.get(`key ${number % 100}`, { signal }))
      // Before it may fail: an open client keeps the process alive.
      if (place === 'a client') await node.close()
      expect(cost).to.be.lessThan(100)
    })
  }
})
