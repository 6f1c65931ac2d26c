/** Tests nodes that restart at each other's addresses, as they do when a scheduler hands out addresses again. */
import { expect } from 'chai'
import { type Node, openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { until } from '../../support/conditions.js'
import { type Site, withSite } from '../../support/site.js'

const ids = ['a', 'b', 'c']

async function bootstrapped(site: Site): Promise<Node> {
  const [node] = await site.bootstrap(...ids)
  await node!.kv.put('key', 'value')
  await until(() => site.isReplicatedOn(...ids))
  return node!
}

/** Gives each node the address that another one has now: `{ a: 'b' }` moves a to the address of b. */
function move(site: Site, moves: Readonly<Record<string, string>>): void {
  const before = new Map(site.addresses)
  for (const [id, other] of Object.entries(moves)) site.addresses.set(id, before.get(other)!)
}

describe('nodes that restart at each other’s addresses', () => {
  const cases: [name: string, moves: Record<string, string>, hasList?: boolean][] = [
    ['two swap, and the third is down', { a: 'b', b: 'a' }],
    ['two swap and keep their outdated bootstrap list, and the third is down', { a: 'b', b: 'a' }, true],
    ['two rotate, and the third is down', { a: 'b', b: 'c' }],
    ['one takes the address of the node that is down', { b: 'a', c: 'c' }],
    ['all three rotate', { a: 'b', b: 'c', c: 'a' }],
  ]
  for (const [name, moves, hasList] of cases)
    it(`find each other, and are found by a client: ${name}`, () =>
      withSite(async (site) => {
        await bootstrapped(site)
        const options = hasList ? { bootstrap: { nodes: site.list(...ids) } } : {}
        await using client = await openNode({ role: 'client', transport: tcp(), seeds: [site.address('a')] })
        await site.close(...ids)
        move(site, moves)
        const running = Object.keys(moves)
        const nodes = await Promise.all(running.map((id) => site.open(id, options)))
        for (const node of [...nodes, client]) {
          expect(String((await node.kv.get('key'))?.value)).to.equal('value')
          await node.kv.put(node.id, 'value')
        }
        // The node that was down comes back at the address that is left over.
        const down = ids.find((id) => !running.includes(id))
        if (down !== undefined) {
          const taken = running.map((id) => site.address(id))
          if (taken.includes(site.address(down))) await site.assignAddresses(down)
          await site.open(down)
        }
        await until(() => site.isReplicatedOn(...ids))
        expect(site.failures).to.deep.equal([])
        expect(site.refusals.filter(({ kind }) => kind === 'wrong-node')).to.deep.equal([])
      }))
})
