/** Tests where a cluster without `bootstrap.groups` keeps its shards, with real nodes. */
import { expect } from 'chai'
import type { Node } from '../../../src/index.js'
import { until } from '../../support/conditions.js'
import { type Site, withSite } from '../../support/site.js'

const ids = ['a', 'b', 'c']
const keys = Array.from({ length: 40 }, (_, at) => `key/${10 + at}`)

const shardCounts = (node: Node) => node.cluster.groups().map(({ shards }) => shards)
const writeKeys = ({ kv }: Node) => Promise.all(keys.map((key) => kv.put(key, key)))

async function expectKeys({ kv }: Node): Promise<void> {
  const values = []
  for await (const { value } of kv.scan({ prefix: 'key/' })) values.push(Buffer.from(value).toString())
  expect(values).to.deep.equal(keys)
}

function untilShardCounts(node: Node, counts: number[]): Promise<void> {
  return until(
    () => shardCounts(node).join() === counts.join(),
    () => node.cluster.groups(),
  )
}

/** Bootstraps a, b and c, writes the keys, and resolves to a. */
async function start(site: Site, shards?: number): Promise<Node> {
  await site.assignAddresses(...ids, 'd')
  const bootstrap = { nodes: site.list(...ids), shards }
  const nodes = await Promise.all(ids.map((id) => site.open(id, { bootstrap })))
  await Promise.all(nodes.map(writeKeys))
  return nodes[0]!
}

describe('a cluster with the default groups', () => {
  it('keeps all shards in one group, and commits a transaction over any two keys in one log entry', () =>
    withSite(async (site) => {
      await site.assignAddresses('a')
      const node = await site.open('a', { bootstrap: true, thread: false })
      await writeKeys(node)
      expect(shardCounts(node)).to.deep.equal([64, 0])
      const countEntries = () =>
        node.status().groups.reduce((sum, { group, commitIndex }) => sum + (group === 0 ? 0 : commitIndex), 0)
      await node.ready()
      const before = countEntries()
      for (const key of keys)
        await node.kv.transaction(async (tx) => {
          await Promise.all([tx.get('from'), tx.get(key)])
          tx.put('from', 'less')
          tx.put(key, 'more')
        })
      expect(countEntries() - before).to.equal(keys.length)
    }))

  it('spreads its shards when a fourth node joins, and gathers them when a node leaves', () =>
    withSite(async (site) => {
      const a = await start(site, 8)
      expect(shardCounts(a)).to.deep.equal([8, 0])
      await using watch = a.kv.watch({ prefix: 'key/' })
      await watch.ready
      const d = await site.open('d', { seeds: [site.address('a')] })
      await untilShardCounts(a, [4, 4])
      await expectKeys(d)
      await writeKeys(d)
      await a.cluster.remove('c')
      await untilShardCounts(a, [8, 0])
      await expectKeys(d)
      await writeKeys(d)
      const seen: string[] = []
      for await (const event of watch)
        if (event.type === 'put' && seen.push(Buffer.from(event.key).toString()) === 2 * keys.length) break
      expect(seen).to.have.members([...keys, ...keys])
    }))

  it('lets a program name group 2', () =>
    withSite(async (site) => {
      const a = await start(site, 8)
      await a.cluster.transfer(2, 'b')
      await a.cluster.moveShard(0, 2)
      await untilShardCounts(a, [7, 1])
      await a.cluster.removeGroup(1)
      await untilShardCounts(a, [8])
      await expectKeys(a)
    }))

  it('keeps an earlier placement without its option, and readmits a wiped member', () =>
    withSite(async (site) => {
      await site.assignAddresses(...ids)
      const bootstrap = { nodes: site.list(...ids) }
      const [first] = await Promise.all(ids.map((id) => site.open(id, { bootstrap: { ...bootstrap, groups: 2 } })))
      await writeKeys(first!)
      await site.close(...ids)
      await site.wipe('c')
      const [a] = await Promise.all(ids.map((id) => site.open(id, { bootstrap })))
      await until(() => site.isReplicatedOn(...ids))
      await expectKeys(a!)
      for (const node of site.nodes.values()) expect(shardCounts(node)).to.deep.equal([32, 32])
    }))
})
