/** The round trips of indexed calls, and the expiry of index entries, with whole nodes in simulated time. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import type { Store } from '../../../src/index.js'
import { RequestKind } from '../../../src/protocol/messages/kv-protocol.js'
import { DirectChannel } from '../../../src/shard/client/request-channel.js'
import { withSimulatedCluster } from '../../cluster/check/support.js'
import { collect, outcomeOf, storedEntries } from './support.js'

const usersOf = (kv: Store) => kv.view<string>('users/').withUniqueIndex('email', (email) => email)

describe('an indexed view in a cluster', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())

  /** Returns a function that resolves to the kinds of the requests that clients have sent during a call. */
  function countRequests() {
    const kinds: number[] = []
    seams.replace(
      DirectChannel,
      'send',
      (send) =>
        function (this: DirectChannel, target, head, payload) {
          if (head.group === 1 && this.localNode === undefined) kinds.push(head.kind)
          send.call(this, target, head, payload)
        },
    )
    return (call: Promise<unknown>) => call.then(() => kinds.splice(0))
  }

  it('looks up with two reads, and puts with one read and one write, also through a new object', () =>
    withSimulatedCluster('abc', async (cluster) => {
      const { kv } = await cluster.openClient()
      const users = () => usersOf(kv).withIndex('length', (email) => email.length)
      await users().put('ada', 'a')
      await users().indexes.email.get('absent')
      const requestsOf = countRequests()
      const { read, write, scan, validate } = RequestKind
      const { email, length } = users().indexes
      expect(await requestsOf(email.get('a'))).to.deep.equal([read, read])
      expect(await requestsOf(email.get('absent'))).to.deep.equal([read])
      for (const call of [() => collect(length.scan()), () => length.count(), () => length.page()])
        expect(await requestsOf(call())).to.deep.equal([scan, read])
      const within = users().transaction((view) => view.indexes.email.get('a'))
      expect(await requestsOf(within)).to.deep.equal([read, read, validate])
      expect(await requestsOf(users().put('ada', 'a'))).to.deep.equal([read, write])
      expect(await requestsOf(users().put('bob', 'b'))).to.deep.equal([read, write])
      expect(await requestsOf(users().put('bob', 'c'))).to.deep.equal([read, read, write])
    }))

  it('is built by thirty processes at once in about the time that one needs, also over slow links', () =>
    withSimulatedCluster(
      'abc',
      async (cluster) => {
        const clients = [await cluster.openClient()]
        while (clients.length < 30) clients.push(await cluster.openClient())
        cluster.network.setFaults({ minDelayMs: 20, maxDelayMs: 25 })
        const timeOf = async (prefix: string, builders: typeof clients) => {
          const startMs = cluster.runtime.nowMs()
          await Promise.all(builders.map(({ kv }) => kv.view(prefix).withIndex('text', String).buildIndexes()))
          return cluster.runtime.nowMs() - startMs
        }
        const aloneMs = await timeOf('one/', clients.slice(0, 1))
        expect(await timeOf('all/', clients)).to.be.below(3 * aloneMs)
        expect(await storedEntries(cluster.node('a').kv, 'all/'), 'progress keys').to.deep.equal([])
      },
      { groups: 4 },
    ))

  it('rewrites a unique entry only if its expiry changes', () =>
    withSimulatedCluster('a', async (cluster) => {
      const { kv } = cluster.node('a')
      const entryAfter = async (options = {}) => {
        await usersOf(kv).put('ada', 'a', options)
        const [key] = await storedEntries(kv, 'users/')
        return [(await kv.get(key!))!.version, Number.isFinite(await kv.ttlMs(key!))]
      }
      expect([await entryAfter(), await entryAfter()]).to.deep.equal([
        [1, false],
        [1, false],
      ])
      expect([await entryAfter({ ttlMs: 9000 }), await entryAfter()]).to.deep.equal([
        [2, true],
        [3, false],
      ])
    }))

  it('counts a large index with few requests', () =>
    withSimulatedCluster('a', async (cluster) => {
      const users = usersOf((await cluster.openClient()).kv)
      await users.transaction((view) => {
        for (let at = 0; at < 1000; at++) view.put(`${at}`, `${at}`)
      })
      const requestsOf = countRequests()
      const { read, scan } = RequestKind
      const count = users.indexes.email.count()
      expect(await requestsOf(count)).to.deep.equal([scan, read, scan, read, read, read])
      expect(await count).to.equal(1000)
    }))

  it('always finds a unique key that moves between two values', () =>
    withSimulatedCluster('abc', async (cluster) => {
      const [reader, writer] = [usersOf((await cluster.openClient()).kv), usersOf(cluster.node('a').kv)]
      let moves = 0
      const move = () => writer.transaction((view) => [0, 1].map((key) => view.put(`${key}`, `${(key + moves) % 2}`)))
      await move()
      const read = async () => {
        while (moves < 20) expect(await reader.indexes.email.get('0')).to.include({ value: '0' })
      }
      const write = async () => {
        while (++moves < 20) await move()
      }
      await Promise.all([read(), write()])
    }))

  for (const expiry of ['TTL', 'lease'])
    it(`keeps the entry of a value whose ${expiry} has paused in an outage of its group`, () =>
      withSimulatedCluster(
        'abc',
        async (cluster) => {
          const { kv, cluster: administration } = cluster.node('a')
          const users = usersOf(kv)
          const holder = await cluster.openClient()
          const lifetime = expiry === 'TTL' ? { ttlMs: 20_000 } : { lease: holder.kv.lease({ ttlMs: 20_000 }) }
          const keys = [...'abcdefghijkl']
          await Promise.all(keys.map((key) => usersOf(holder.kv).put(key, `${key}@`, lifetime)))
          await holder.close()
          const group = [1, 2, 3].find((each) => ![cluster.leaderOf(0), 'a'].includes(cluster.leaderOf(each)))!
          const groupOf = async (key: string | Uint8Array) => (await administration.explain(key)).group
          const entries = await storedEntries(kv, 'users/')
          const exposed: string[] = []
          for (const [at, key] of keys.entries())
            if ((await groupOf(`users/${key}`)) === group && (await groupOf(entries[at]!)) !== group) exposed.push(key)
          expect(exposed).to.not.be.empty
          const down = cluster.leaderOf(group)!
          await cluster.stop(down)
          await cluster.runtime.sleep(100_000)
          // The outage would otherwise count as downtime, and expire the values.
          cluster.clockOffsetMs = -100_000
          await cluster.start(down)
          for (const key of exposed) {
            expect(await users.indexes.email.get(`${key}@`)).to.include({ key })
            expect(await outcomeOf(users.put('other', `${key}@`))).to.equal('NOT_UNIQUE')
          }
          await cluster.runtime.sleep(90_000)
          expect(await users.count()).to.equal(0)
          const left = await Promise.all((await storedEntries(kv, 'users/')).map((key) => kv.ttlMs(key)))
          expect(left.filter(Number.isFinite)).to.have.length(exposed.length).and.deep.equal(left)
        },
        { groups: 3, replicas: 1 },
      ))

  it('lets the entry of an expired value expire, although its key has come back', () =>
    withSimulatedCluster('a', async (cluster) => {
      const { kv } = cluster.node('a')
      const users = usersOf(kv)
      for (const key of 'ab') await users.put(key, `gone ${key}`, { ttlMs: 1000 })
      await cluster.runtime.sleep(2000)
      await users.put('a', 'permanent')
      for (let round = 0; round < 30; round++) {
        await users.put('b', 'renewed', { ttlMs: 10_000 })
        await cluster.runtime.sleep(5000)
      }
      expect(Buffer.concat(await collect(kv.keys())).toString())
        .to.include('renewed')
        .and.not.include('gone')
    }))
})
