/** Tests how members report their disk space, when their groups count as full, and where data may move. */
import { expect } from 'chai'
import { toMetrics } from '../../../src/status/metrics.js'
import { failureOf } from '../../support/conditions.js'
import { Free, members, outcomeOf, SpaceCluster } from './support.js'

let keys = 0
const add = ({ kv }: SpaceCluster) => outcomeOf(kv.put(`key ${keys++}`, 'v'))

describe('the disk space of members', () => {
  it('is a warning while it is low, and a problem once writes are refused, but never affects readiness', () =>
    SpaceCluster.run(async (cluster) => {
      const names = ['disk_space_low', 'disk_space_full', 'cluster_full_groups', 'node_ready', 'node_live']
      const observe = async (freeMiB: number, ids = members) => {
        await cluster.setFree(freeMiB, ids)
        const { warnings, problems } = await cluster.client.clusterStatus()
        const text = toMetrics(cluster.nodes.get('a')!.status())
        const metrics = names.map((name) => new RegExp(`^quorate_${name} (\\d+)`, 'm').exec(text)![1]).join('')
        return [warnings!.length, problems.length, metrics, await add(cluster)]
      }
      expect(await observe(Free.plenty)).to.deep.equal([0, 0, '00011', 'ok'])
      expect(await observe(Free.low)).to.deep.equal([3, 0, '10011', 'ok'])
      expect(await observe(Free.full, ['a'])).to.deep.equal([3, 0, '11011', 'ok'])
      expect(await observe(Free.full)).to.deep.equal([3, 3, '11211', 'NO_SPACE'])
      expect(await observe(Free.plenty)).to.deep.equal([0, 0, '00011', 'ok'])
      const codes = cluster.nodes
        .get('a')!
        .status()
        .troubles.map(({ code }) => code)
      expect(codes.filter((code) => code!.startsWith('DISK'))).to.deep.equal(['DISK_SPACE_LOW', 'DISK_SPACE_FULL'])
    }))

  it('refuses writes if any two members are full, but not if any one is', () =>
    SpaceCluster.run(async (cluster) => {
      for (const id of members) {
        const others = members.filter((other) => other !== id)
        await Promise.all([cluster.setFree(Free.full, [id]), cluster.setFree(Free.plenty, others)])
        expect(await add(cluster), id).to.equal('ok')
        await Promise.all([cluster.setFree(Free.plenty, [id]), cluster.setFree(Free.full, others)])
        expect(await add(cluster), id).to.equal('NO_SPACE')
      }
    }))

  it('refuses writes if one member is full and another is down', () =>
    SpaceCluster.run(async (cluster) => {
      await cluster.nodes.get('c')!.close()
      await cluster.setFree(Free.full, ['a'])
      await cluster.until(() => ['a', 'b'].some((id) => cluster.nodes.get(id)!.status().fullGroups!.length === 2))
      expect(await add(cluster)).to.equal('NO_SPACE')
      const message = `${await failureOf(cluster.kv.put('new', 'v'))}`
      expect(message).to.match(/below the reserve on a \(group \d\), and there is no response from c: restore/)
    }))

  it('forgets the report of a member that has returned without a reserve', () =>
    SpaceCluster.run(async (cluster) => {
      await cluster.setFree(Free.full, ['a', 'b'])
      await cluster.nodes.get('b')!.close()
      const node = await cluster.open('b', { diskReserve: false })
      await cluster.runtime.sleep(6000)
      expect(await add(cluster)).to.equal('ok')
      expect(cluster.nodes.get('c')!.status().fullGroups).to.deep.equal([])
      expect(node.status().diskSpace).to.include({ state: 'ok', reserveBytes: 0 })
    }))

  it('knows at once that a member has returned with a larger volume', () =>
    SpaceCluster.run(async (cluster) => {
      await cluster.setFree(Free.full, ['a', 'b'])
      await cluster.nodes.get('b')!.close()
      cluster.free.set('b', Free.plenty)
      await (await cluster.open('b')).ready()
      await cluster.runtime.sleep(200)
      expect(await add(cluster)).to.equal('ok')
    }))

  it('stays full while the free space is just above the reserve, or far above it for a moment', () =>
    SpaceCluster.run(async (cluster) => {
      await cluster.setFree(255)
      await cluster.setFree(310)
      expect(await add(cluster)).to.equal('NO_SPACE')
      for (const freeMiB of [Free.plenty, 255, Free.plenty]) {
        for (const id of members) cluster.free.set(id, freeMiB)
        await cluster.runtime.sleep(700)
        expect(await add(cluster)).to.equal('NO_SPACE')
      }
      await cluster.setFree(330)
      expect(await add(cluster)).to.equal('ok')
    }))

  it('does not prevent administration and checks', () =>
    SpaceCluster.run(async (cluster) => {
      await add(cluster)
      await cluster.setFree(Free.critical)
      const { cluster: administration } = cluster.client
      await administration.check()
      await (await cluster.open('d', { seeds: members })).ready()
      await administration.remove('a')
      await cluster.nodes.get('a')!.close()
    }))

  it('gives a full member no replica until it has space', () =>
    SpaceCluster.run(async (cluster) => {
      cluster.free.set('d', Free.full)
      const node = await cluster.open('d', { seeds: members })
      await cluster.runtime.sleep(30_000)
      expect(node.status().groups).to.deep.equal([])
      await cluster.setFree(Free.plenty, ['d'])
      await cluster.until(() => node.status().groups.length > 0)
    }))

  it('moves no shard to a full member until it has space', () =>
    SpaceCluster.run(
      async (cluster) => {
        const { client } = cluster
        await cluster.setFree(Free.full)
        const removed = client.cluster.removeGroup(2, { timeoutMs: 200_000 })
        await cluster.runtime.sleep(20_000)
        expect((await client.clusterStatus()).groups[2]).to.include({ group: 2, shards: 32 })
        await cluster.setFree(Free.plenty)
        await removed
      },
      { replicas: 1 },
    ))
})
