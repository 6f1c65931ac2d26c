/**
 * Tests nodes that are removed and closed the way scripts do it, and what happens to a removed node's data directory.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { expect } from 'chai'
import { type Node, RefusedError } from '../../../src/index.js'
import { failureOf, until } from '../../support/conditions.js'
import { type Site, withSite } from '../../support/site.js'

/** What a handler of SIGTERM does. */
async function leave(site: Site, id: string): Promise<void> {
  const node = site.nodes.get(id)!
  await node.cluster.remove(id)
  await site.close(id)
}

const leads = (node: Node) => node.status().groups.some(({ role }) => role === 'leader')

describe('leaving a cluster', () => {
  it('shrinks three nodes to one sequentially, starting with the leader', () =>
    withSite(async (site) => {
      await site.bootstrap('a', 'b', 'c')
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      const first = [...site.nodes.values()].find(leads)!.id
      await leave(site, first)
      const [second, last] = [...site.nodes.keys()] as [string, string]
      await leave(site, second)
      expect((await site.nodes.get(last)!.kv.put('key', '1')).version).to.equal(1)
      await until(() => site.isReplicatedOn(last))
      expect(site.failures).to.deep.equal([])
    }))

  it('shrinks three nodes to one when two leave concurrently', () =>
    withSite(async (site) => {
      await site.bootstrap('a', 'b', 'c')
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      const staying = [...site.nodes.values()].find((node) => !leads(node))?.id ?? 'a'
      const leaving = ['a', 'b', 'c'].filter((id) => id !== staying)
      await Promise.all(leaving.map((id) => leave(site, id)))
      expect((await site.nodes.get(staying)!.kv.put('key', '1')).version).to.equal(1)
    }))

  it('shrinks five nodes to three when two leave concurrently, and replaces their replicas', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap('a', 'b', 'c', 'd', 'e')
      await Promise.all(Array.from({ length: 50 }, (_, at) => a!.kv.put(`key-${at}`, 'v')))
      await Promise.all(['a', 'b'].map((id) => leave(site, id)))
      const e = site.nodes.get('e')!
      await Promise.all(
        Array.from({ length: 50 }, async (_, at) => expect((await e.kv.put(`key-${at}`, 'w')).version).to.equal(2)),
      )
      await until(() => site.isReplicatedOn('c', 'd', 'e'))
    }))

  it('makes close wait for a removal that another node has just requested, and not otherwise', () =>
    withSite(async (site) => {
      const [a, b] = await site.bootstrap('a', 'b')
      await until(() => site.isReplicatedOn('a', 'b'))
      await a!.cluster.remove('b')
      await site.close('b')
      expect(b!.status().state).to.equal('removed')
      expect((await a!.kv.put('key', '1')).version).to.equal(1)
      const startMs = performance.now()
      await site.close('a')
      // One that believes to be needed waits for thirty seconds.
      expect(performance.now() - startMs).to.be.below(20_000)
    }))
})

describe('a drained node', () => {
  it('holds no data and serves as a client until it is undrained, and both calls are idempotent', () =>
    withSite(async (site) => {
      const [a, b] = await site.bootstrap('a', 'b', 'c')
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      await a!.kv.put('key', '1')
      for (const node of [a!, b!]) await node.cluster.drain('a')
      await until(() => site.isReplicatedOn('b', 'c') && a!.status().groups.length === 0)
      expect((await a!.kv.put('key', '2')).version).to.equal(2)
      for (const node of [a!, b!]) await node.cluster.undrain('a')
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      await site.close('b')
      expect((await a!.kv.put('key', '3')).version).to.equal(3)
      expect(site.failures).to.deep.equal([])
    }))

  it('counts as a replica after undrain only once its groups can survive the loss of another node', () =>
    withSite(async (site) => {
      const [a, , c] = await site.bootstrap('a', 'b', 'c')
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      await a!.cluster.drain('a')
      await until(() => site.isReplicatedOn('b', 'c') && a!.status().groups.length === 0)
      // With nothing to hand over, b is gone at once.
      for (const group of [0, 1, 2]) await c!.cluster.transfer(group, 'c')
      await a!.cluster.undrain('a')
      // In each turn: a change of voters takes a few milliseconds.
      const limit = { signal: AbortSignal.timeout(120_000) }
      while (!site.isReplicatedOn('a', 'b', 'c')) await nextTurn(undefined, limit)
      await site.close('b')
      for (const key of 'klmnop') expect((await a!.kv.put(key, '1')).version).to.equal(1)
    }))
})

describe('the data directory of a removed node', () => {
  it('is refused with advice if it has recorded the removal, while an empty directory can join', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap('a', 'b', 'c')
      const bootstrap = { nodes: site.list('a', 'b', 'c') }
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      await leave(site, 'c')
      for (const options of [{}, { bootstrap }, { seeds: [site.address('a')] }]) {
        const error = (await failureOf(site.open('c', options))) as Error
        expect(error).to.be.instanceOf(RefusedError).and.include({ code: 'REMOVED', retryable: false })
        expect(error.message).to.include('empty directory').and.to.include('seeds')
      }
      await site.wipe('c')
      await site.open('c', { seeds: [site.address('a')] })
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      expect(a!.status().failure).to.equal(null)
    }))

  it('is reported once the node learns that it was removed or replaced while it was down', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap('a', 'b', 'c')
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      await site.close('c')
      await a!.cluster.remove('c')
      await until(() => site.isReplicatedOn('a', 'b'))
      const c = await site.open('c')
      await until(() => c.status().failure !== null)
      expect(c.status().failure).to.be.instanceOf(RefusedError).and.include({ code: 'REMOVED' })
      expect(c.status().state).to.equal('removed')
      expect(site.failures).to.deep.equal([c.status().failure])
      await until(() => c.status().groups.length === 0)
      await site.close('c')
      expect(await failureOf(site.open('c'))).to.include({ code: 'REMOVED' })
    }))

  it('causes no failure if the node is removed while it runs', () =>
    withSite(async (site) => {
      const [a, , c] = await site.bootstrap('a', 'b', 'c')
      await until(() => site.isReplicatedOn('a', 'b', 'c'))
      await a!.cluster.remove('c')
      await until(() => c!.status().state === 'removed' && c!.status().groups.length === 0)
      expect(c!.status().failure).to.equal(null)
      expect(site.failures).to.deep.equal([])
    }))
})
