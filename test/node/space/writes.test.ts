/** Tests which calls a full cluster refuses, which go on, and that a refusal never has an effect. */
import { expect } from 'chai'
import { NoSpaceError } from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'
import { failureOf } from '../../support/conditions.js'
import { sized } from '../../support/thorough.js'
import { Free, mebibyte, members, outcomeOf, SpaceCluster } from './support.js'

const times = <Result>(count: number, call: (at: number) => Promise<Result>) =>
  Promise.all(Array.from({ length: count }, (_, at) => call(at)))
const large = 'x'.repeat(50_000)

describe('a cluster whose disks are full', () => {
  it('refuses each kind of write that adds data, and accepts it when there is space again', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv, runtime } = cluster
      await kv.put('{a}old', 'small')
      await cluster.setFree(Free.full)
      const lease = kv.lease({ ttlMs: 60_000 })
      const calls = [
        () => kv.put('new', ''),
        () => kv.put('cached', 'v', { ttlMs: 60_000 }),
        () => kv.put('leased', large, { lease }),
        () => kv.increment('counter'),
        () =>
          kv.batch([
            { put: '{a}old', value: 'other' },
            { put: '{a}new', value: 'v' },
          ]),
        () => kv.put('{a}old', large),
        () => kv.update('updated', () => 'v'),
        () => kv.transaction((tx) => tx.put('single', 'v')),
        () => kv.transaction((tx) => tx.sum('summed', 1)),
        () => new Queue(kv, 'jobs', { runtime }).add(1),
      ]
      for (const call of calls) expect(await failureOf(call()), `${call}`).to.be.instanceOf(NoSpaceError)
      expect(`${await failureOf(calls[0]!())}`).to.match(/below the reserve on a, b, c .* delete data/)
      expect([await kv.count({ prefix: '' }), (await kv.get('{a}old'))!.version]).to.deep.equal([1, 1])
      await cluster.setFree(Free.plenty)
      for (const call of calls) await call()
    }))

  it('gives each write of a mixed batch its own result', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv, runtime } = cluster
      await times(3, (at) => kv.put(`{a}${at}`, '9'))
      await cluster.setFree(Free.full)
      const calls = [
        kv.put('{a}new', 'v'),
        kv.delete('{a}0'),
        kv.increment('{a}1'),
        kv.put('{a}2', large, { ifVersion: 0 }),
        kv.put('{a}fenced', 'v', { fence: { key: '{a}2', revision: 99 } }),
      ].map(outcomeOf)
      const endsMs = await Promise.all(calls.map((call) => call.then(() => runtime.nowMs())))
      expect(await Promise.all(calls)).to.deep.equal(['NO_SPACE', 'ok', 'ok', 'CONDITION_FAILED', 'FENCED'])
      expect(new Set(endsMs).size).to.equal(1)
    }))

  it('still adds to a counter that exists', () =>
    SpaceCluster.run(async (cluster) => {
      await cluster.kv.put('counter', '99')
      await cluster.setFree(Free.full)
      await cluster.kv.transaction((tx) => tx.sum('counter', 1))
      expect(String((await cluster.kv.get('counter'))!.value)).to.equal('100')
    }))

  it('refuses overwrites once half of the reserve is used up', () =>
    SpaceCluster.run(async (cluster) => {
      await cluster.kv.put('key', large)
      await cluster.setFree(Free.full)
      await cluster.kv.put('key', large)
      await cluster.setFree(Free.critical)
      expect(await outcomeOf(cluster.kv.put('key', large))).to.equal('NO_SPACE')
    }))

  it('deletes in transactions, in indexed views, by range and by expiry', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv } = cluster
      const users = kv.view<{ city: string }>('users/').withIndex('city', ({ city }) => city)
      await times(20, (at) => users.put(`${at}`, { city: 'Oslo' }))
      await users.put('expiring', { city: 'Rome' }, { ttlMs: 10_000 })
      await times(20, (at) => kv.put(`plain/${at}`, 'v'))
      await cluster.setFree(Free.critical)
      await users.delete('0')
      await kv.transaction((tx) => times(10, async (at) => tx.delete(`plain/${at}`)))
      await cluster.until(async () => (await users.get('expiring')) === undefined)
      expect(await users.clear({ prefix: '1' })).to.equal(11)
      expect(await kv.clear({ prefix: 'plain/' })).to.equal(10)
      await kv.view('users/').dropIndex('city')
      expect(await kv.clear({ prefix: 'users/' })).to.equal(8)
    }))

  it('unlocks the keys of a refused transaction over several groups at once', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv, runtime } = cluster
      await times(10, (at) => kv.put(`old/${at}`, 'v'))
      await cluster.setFree(Free.full)
      const refused = kv.transaction(async (tx) => {
        await times(10, (at) => tx.get(`old/${at}`))
        tx.put('new', 'v')
      })
      expect(await outcomeOf(refused)).to.equal('NO_SPACE')
      const startMs = runtime.nowMs()
      await times(10, (at) => kv.delete(`old/${at}`))
      expect(runtime.nowMs() - startMs).to.be.below(100)
    }))

  it('ends an index build with the error, and finishes it later', () =>
    SpaceCluster.run(async (cluster) => {
      const plain = cluster.kv.view<number>('numbers/')
      await times(50, (at) => plain.put(`${at}`, at))
      await cluster.setFree(Free.full)
      const indexed = plain.withIndex('value', (value) => value)
      expect(await outcomeOf(indexed.buildIndexes())).to.equal('NO_SPACE')
      await indexed.delete('0')
      await cluster.setFree(Free.plenty)
      await indexed.buildIndexes()
    }))

  it('takes, renews and releases locks, permits and leaderships', () =>
    SpaceCluster.run(async (cluster) => {
      const { locks } = cluster.client
      await cluster.setFree(Free.critical)
      const handles = [
        await locks.acquire('lock'),
        await locks.semaphore('permits', 2).acquire(),
        await locks.election('leader').campaign(),
      ]
      await cluster.runtime.sleep(60_000)
      expect(handles.map(({ signal }) => signal.aborted)).to.deep.equal([false, false, false])
      for (const handle of handles) await handle.release()
    }))

  it('works off a queue: claims, renews, fails, retries and completes its jobs', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv, runtime } = cluster
      // A claim contains the name of its worker, whose host name may be long.
      kv.context.work.processName = 'host.'.repeat(50)
      const queue = new Queue<string>(kv, 'jobs', { runtime, maxAttempts: 2, leaseMs: 3000 })
      await times(20, (at) =>
        queue.add(at < 5 ? large : 'small', at % 2 ? { priority: 1, delayMs: 5000, keepResultMs: 600_000 } : {}),
      )
      await cluster.setFree(Free.critical)
      const errors = new Set<string>()
      let isFixed = false
      let completed = 0
      const handler = async () => {
        await runtime.sleep(4000)
        if (!isFixed) throw new Error('broken')
        return ++completed
      }
      const worker = queue.work(handler, { concurrency: 20, onError: (error) => errors.add(`${error}`) })
      await cluster.until(async () => (await queue.counts()).failed === 20)
      isFixed = true
      for await (const { id } of queue.failed()) await queue.retry(id)
      await cluster.until(() => completed === 20)
      await worker.close()
      expect([...errors].filter((text) => !text.includes('broken'))).to.deep.equal([])
      expect(await queue.counts()).to.include({ waiting: 0, failed: 0 })
    }))

  it('works off the backlog of a job group', () =>
    SpaceCluster.run(async (cluster) => {
      const queue = new Queue<number>(cluster.kv, 'jobs', { runtime: cluster.runtime })
      await times(20, (at) => queue.add(at, { group: 'acme' }))
      await cluster.setFree(Free.critical)
      const runs: number[] = []
      const worker = queue.work(({ data }) => void runs.push(data))
      await cluster.until(async () => (await queue.count()) === 0)
      await worker.close()
      expect(runs).to.deep.equal(Array.from({ length: 20 }, (_, at) => at))
    }))

  it('starts no more jobs once their rewrites have taken their share of the space, until it returns', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv, runtime, free } = cluster
      const queue = new Queue<string>(kv, 'jobs', { runtime, maxAttempts: 1 })
      await times(100, () => queue.add(large))
      await cluster.setFree(8)
      let refusals = 0
      let runs = 0
      const handler = async () => {
        runs++
        for (const id of members) free.set(id, Math.max(0, Math.round(10 * free.get(id)! - 2) / 10))
        await runtime.sleep(200)
        throw new Error('broken')
      }
      const worker = queue.work(handler, { onError: (error) => (refusals += Number(error instanceof NoSpaceError)) })
      await runtime.sleep(20_000)
      expect(free.get('a')).to.be.within(4, 6.5)
      expect(refusals).to.be.within(1, 80)
      expect(await queue.counts()).to.include({ failed: runs, waiting: 100 - runs })
      await (await cluster.client.locks.acquire('{a}lock')).release()
      const before = runs
      await cluster.setFree(8)
      await cluster.until(() => runs > before + 5)
      await worker.close()
    }))

  it('refuses locks and moved values before they take the last bytes, and still deletes', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv } = cluster
      const value = 'x'.repeat(10_000)
      await kv.put('{a}0', value)
      await cluster.setFree(8)
      const lease = kv.lease({ ttlMs: 60_000 })
      const hold = () => kv.put('{a}held', value, { lease }).then(() => kv.delete('{a}held'))
      const move = (at: number) => kv.batch([{ delete: `{a}${at}` }, { put: `{a}${at + 1}`, value }])
      for (let at = 0; at < 150; at++) await Promise.all([hold(), move(at)])
      await cluster.setFree(3)
      expect([await outcomeOf(move(150)), await outcomeOf(hold())]).to.deep.equal(['NO_SPACE', 'ok'])
      await cluster.setFree(2)
      expect([await outcomeOf(hold()), await outcomeOf(kv.delete('{a}150'))]).to.deep.equal(['NO_SPACE', 'ok'])
    }))

  it('names the disk as the reason why a job has no result', () =>
    SpaceCluster.run(async (cluster) => {
      const queue = new Queue<number>(cluster.kv, 'jobs', { runtime: cluster.runtime })
      const id = await queue.add(1, { keepResultMs: 600_000 })
      await cluster.setFree(Free.full)
      const worker = queue.work(() => large.repeat(12), { onError: () => {} })
      expect(`${await failureOf(queue.result(id))}`).to.include('out of disk space')
      await worker.close()
    }))

  it('limits what the accepted writes add, and keeps a part of that for locks', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv } = cluster
      const value = 'x'.repeat(10_000)
      // The calls start in different ticks, so that many batches are in flight.
      const acceptedBytes = async (call: (at: number) => Promise<unknown>) =>
        (await times(200, (at) => outcomeOf(cluster.runtime.sleep(at / 10).then(() => call(at))))).filter(
          (outcome) => outcome === 'ok',
        ).length * value.length
      await times(200, (at) => kv.put(`{a}old/${at}`, ''))
      await cluster.setFree(Free.full)
      const swap = (at: number) => kv.batch([{ delete: `{a}old/${at}` }, { put: `{a}new/${at}`, value }])
      expect(await acceptedBytes(swap)).to.be.closeTo(mebibyte / 2, 20_000)
      for (let round = 0; round < 3; round++) {
        const lease = kv.lease({ ttlMs: 60_000 })
        expect(await acceptedBytes((at) => kv.put(`{a}held/${at}`, value, { lease }))).to.be.closeTo(
          mebibyte / 2,
          20_000,
        )
        await lease.revoke()
      }
    }))

  it('reports the result of an applied write whose retry finds the disks full', () =>
    SpaceCluster.run(async (cluster) => {
      const { kv, network } = cluster
      await kv.put('{a}first', 'v')
      for (const id of members) network.cut(id, 'client', { oneWay: true })
      const put = kv.put('{a}key', 'v', { timeoutMs: 60_000 })
      await cluster.until(async () => (await cluster.nodes.get('a')!.kv.delete('{a}key')).deleted)
      await cluster.setFree(Free.full)
      network.heal()
      expect((await put).version).to.equal(1)
    }))

  for (const seed of sized([1], [1, 2, 3]))
    it(`never applies a refused write, although requests are lost, repeated and delayed (seed ${seed})`, () =>
      SpaceCluster.run(
        async (cluster) => {
          const { kv, network, runtime } = cluster
          const faults = { dropProbability: 0.05, repeatProbability: 0.5, reorderProbability: 0.3, reorderMaxMs: 4000 }
          for (const id of members) network.setLink('client', id, faults)
          const calls: Promise<string>[] = []
          for (let at = 0; at < 400; at++) {
            if (at % 50 === 0) for (const id of members) cluster.free.set(id, at % 100 ? Free.plenty : Free.full)
            calls.push(outcomeOf(kv.put(`${at}`, 'v', { timeoutMs: 100_000 })))
            await runtime.sleep(50)
          }
          const outcomes = await Promise.all(calls)
          await runtime.sleep(5000)
          const stored = await times(400, (at) => cluster.nodes.get('a')!.kv.get(`${at}`))
          expect(outcomes).to.include.members(['ok', 'NO_SPACE'])
          expect(outcomes).to.deep.equal(stored.map((entry) => (entry ? 'ok' : 'NO_SPACE')))
        },
        { seed },
      ))
})
