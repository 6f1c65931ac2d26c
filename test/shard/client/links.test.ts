/** A client with default options on broken and slow links, with whole nodes in simulated time. */
import { expect } from 'chai'
import type { Node } from '../../../src/index.js'
import { sized } from '../../support/thorough.js'
import { withClient } from './uplink.js'

const leads = (node: Node) => node.status().groups.some(({ group, role }) => group === 1 && role === 'leader')
const patient = { timeoutMs: 600_000 }

describe('a silent leader', () => {
  it('delays a client by 150 ms after the election, and a member of the group by a round trip', () =>
    withClient(async ({ cluster, kv, leader, others, timed }) => {
      const stores = [kv, ...others.map((id) => cluster.node(id).kv)]
      for (const store of stores) await store.put('key', 'before')
      cluster.network.isolate(leader)
      const puts = stores.map((store) => store.put('key', 'during'))
      await cluster.until(() => others.some((id) => leads(cluster.node(id))), 1)
      const [clientMs, ...memberMs] = await Promise.all(puts.map(timed))
      expect(clientMs).to.be.below(150)
      expect(Math.max(...memberMs)).to.be.below(30)
    }))

  it('delays the first call of an idle client by less than 300 ms', () =>
    withClient(async ({ cluster, kv, leader, others, timed }) => {
      cluster.network.isolate(leader)
      await cluster.until(() => others.some((id) => leads(cluster.node(id))))
      expect(await timed(kv.put('key', 'after'))).to.be.below(300)
    }))

  it('gets no further stale reads', () =>
    withClient(async ({ cluster, kv, leader, timed }) => {
      cluster.network.isolate(leader)
      await kv.put('key', 'during')
      for (let read = 0; read < 6; read++) expect(await timed(kv.get('key', { consistency: 'stale' }))).to.be.below(20)
    }))
})

describe('a broken link to the leader', () => {
  for (const lost of ['requests', 'replies'])
    it(`that loses ${lost} is bypassed, applies each write once, and is used again when it works`, () =>
      withClient(async ({ cluster, kv, uplink, leader, timed }) => {
        if (lost === 'requests') cluster.network.cut('client', leader, { oneWay: true })
        else cluster.network.cut(leader, 'client', { oneWay: true })
        expect(await timed(kv.increment('count'))).to.be.below(400)
        expect((await kv.increment('count')).value).to.equal(2n)
        expect(uplink.takeWrites().map(({ isRelayed }) => isRelayed)).to.deep.equal([false, true, true])
        cluster.network.heal()
        await cluster.runtime.sleep(150)
        await kv.increment('count')
        expect(uplink.takeWrites()).to.deep.equal([{ to: leader, isRelayed: false, hasPayload: true }])
      }))

  it('is bypassed by a large write within 1.2 s, with one copy', () =>
    withClient(async ({ cluster, kv, uplink, leader, timed }) => {
      cluster.network.cut('client', leader)
      expect(await timed(kv.put('key', Buffer.alloc(100_000)))).to.be.below(1200)
      expect(uplink.takeWrites().map(({ isRelayed }) => isRelayed)).to.deep.equal([false, true])
    }))

  for (const laterMs of [5, 500, 1100])
    it(`is bypassed by a large write before the small one that was called ${laterMs} ms later`, () =>
      withClient(async ({ cluster, kv, leader }) => {
        cluster.network.cut('client', leader)
        const large = kv.put('ordered', Buffer.alloc(100_000))
        await cluster.runtime.sleep(laterMs)
        const results = await Promise.all([large, kv.put('ordered', 'later')])
        expect(results.map(({ version }) => version)).to.deep.equal([1, 2])
      }))

  it('is bypassed through another member when the relay falls silent', () =>
    withClient(async ({ cluster, kv, uplink, leader, timed }) => {
      cluster.network.cut('client', leader)
      await kv.put('key', 'first relay')
      cluster.network.cut('client', uplink.takeWrites().at(-1)!.to)
      expect(await timed(kv.put('key', 'second relay'))).to.be.below(500)
    }))

  it('is bypassed through the only reachable member of twelve, also after that leader has failed', () =>
    withClient(async ({ cluster, kv, leader, others, timed }) => {
      const hasReplica = (id: string) =>
        cluster
          .node(id)
          .status()
          .groups.some(({ group }) => group === 1)
      const reachable = others.find((id) => !hasReplica(id))!
      for (const id of [leader, ...others]) if (id !== reachable) cluster.network.cut('client', id)
      expect(await timed(kv.put('key', 'relayed'))).to.be.below(1000)
      cluster.network.isolate(leader)
      const put = kv.put('key', 'during')
      await cluster.until(() => others.some((id) => leads(cluster.node(id))))
      expect(await timed(put)).to.be.below(300)
    }, 'abcdefghijkl'))

  it('is bypassed without a backoff after a redirect that needed a relay too', () =>
    withClient(async ({ cluster, kv, leader, others, timed }) => {
      const successor = others.find((id) =>
        cluster
          .node(id)
          .status()
          .groups.some(({ group }) => group === 1),
      )!
      await cluster.node(leader).cluster.transfer(1, successor)
      for (const [id, node] of cluster.nodes)
        if (node.status().groups.some(({ group }) => group === 1)) cluster.network.cut('client', id)
      expect(await timed(kv.put('key', 'relayed'))).to.be.below(800)
    }, 'abcd'))

  for (const outageMs of [600, 4000, 60_000])
    it(`serves a waiting call as soon as it heals after ${outageMs} ms without a relay`, () =>
      withClient(async ({ cluster, kv, timed }) => {
        cluster.network.isolate('client')
        const put = kv.put('key', 'during', patient)
        await cluster.runtime.sleep(outageMs)
        cluster.network.heal()
        expect(await timed(put)).to.be.below(150)
      }))
})

describe('a slow path to the leader', () => {
  it('is not probed while it is fast, or idle', () =>
    withClient(async ({ cluster, kv, uplink }) => {
      for (let put = 0; put < 50; put++) await kv.put('key', 'value')
      await cluster.runtime.sleep(5000)
      expect(uplink.requests).to.have.length(50)
    }))

  it('with a round trip of 200 ms repeats no write, and soon tries no relay', () =>
    withClient(async ({ cluster, kv, uplink, leader }) => {
      cluster.network.setFaults({ minDelayMs: 100, maxDelayMs: 105 })
      await kv.put('key', 'first')
      expect(uplink.takeWrites()).to.have.length(1)
      expect(uplink.relayTargets.delete(leader)).to.equal(true)
      for (let put = 0; put < 20; put++) await kv.put('key', 'value')
      expect(uplink.relayTargets).not.to.include(leader)
      expect(uplink.takeWrites()).to.have.length(20)
    }))

  it('that loses 5 % of its frames repeats little more than what was lost', () =>
    withClient(async ({ cluster, kv, uplink }) => {
      cluster.network.setFaults({ minDelayMs: 100, maxDelayMs: 100, dropProbability: 0.05 })
      for (let put = 0; put < 100; put++) await kv.increment('count', 1, patient)
      expect(uplink.takeWrites().length).to.be.below(140)
      expect((await kv.increment('count')).value).to.equal(101n)
    }))

  it('that needs 8 s for a burst of writes carries each of them once, while the replies keep coming', () =>
    withClient(async ({ kv, uplink }) => {
      uplink.bytesPerMs = 250
      await Promise.all(Array.from({ length: 20 }, (_, at) => kv.put(`{key}${at}`, Buffer.alloc(100_000), patient)))
      expect(uplink.takeWrites().length).to.equal(20)
    }))

  for (const bytesPerMs of [250, 300])
    it(`of ${bytesPerMs} kB/s, on which a burst silences two leaders, carries each large write once`, () =>
      withClient(
        async ({ kv, uplink }) => {
          const keys = Array.from({ length: 6 }, (_, at) => `large/${at}`)
          for (const key of keys) await kv.put(key, 'small')
          uplink.takeWrites()
          uplink.bytesPerMs = bytesPerMs
          await Promise.all(keys.map((key) => kv.put(key, Buffer.alloc(100_000), patient)))
          expect(uplink.takeWrites()).to.have.length(keys.length)
        },
        'abcde',
        2,
      ))

  const value = Buffer.alloc(400_000)
  for (const call of ['put', 'get', 'stale get', 'watch'])
    it(`on which each ${call} takes 4 s, with pauses, carries extra copies only at first`, () =>
      withClient(async ({ cluster, kv, uplink, leader }) => {
        await kv.put('key', value)
        const events = call === 'watch' ? kv.watch({ key: 'key' })[Symbol.asyncIterator]() : undefined
        let next = events?.next()
        await cluster.runtime.sleep(100)
        uplink.bytesPerMs = 100
        uplink.bytes = 0
        const calls = sized(6, 10)
        for (let done = 0; done < calls; done++) {
          if (events !== undefined) {
            await cluster.node(leader).kv.put('key', value)
            await (next ?? events.next())
            next = undefined
          } else if (call === 'put') await kv.put('key', value, patient)
          else await kv.get('key', { ...patient, consistency: call === 'get' ? 'linearizable' : 'stale' })
          await cluster.runtime.sleep(5000)
        }
        await events?.return?.()
        expect(uplink.bytes / value.length).to.be.below(calls + 5)
      }, 'abcdefg'))
})
