/** Tests the requests of uncontended locks on real stores, and the lengths of queues that save them their read. */
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import type { KV } from '../../src/kv/kv.js'
import { createLocks, type Locks } from '../../src/lock/index.js'
import { queueLengthOf } from '../../src/protocol/keys/lock-entries.js'
import { openMemory } from '../../src/testing/index.js'
import { withCluster } from '../support/cluster.js'
import { withTempDirectory } from '../support/directories.js'
import { burst } from '../support/store-operations.js'

/** Runs `work`, and returns how often it has called each method of the store. */
async function callsOf(kv: KV, work: (locks: Locks) => Promise<unknown>): Promise<Record<string, number>> {
  const calls: Record<string, number> = {}
  const counted = new Proxy(kv, {
    get(target, name) {
      const member = Reflect.get(target, name)
      if (typeof member !== 'function' || typeof name !== 'string') return member
      return (...args: unknown[]) => {
        if (name !== 'lease') calls[name] = (calls[name] ?? 0) + 1
        return member.apply(target, args)
      }
    },
  })
  await using locks = createLocks(counted, { session: { ttlMs: 600_000 } })
  await work(locks)
  return calls
}

const stores: Record<string, (test: (kv: KV) => Promise<void>) => Promise<unknown>> = {
  'a cluster': (test) =>
    withCluster(3, async (cluster) => {
      await using client = await cluster.openClient()
      await test(client.kv)
    }),
  'a local store': (test) =>
    withTempDirectory(async (location) => {
      await using store = await openLocal({ location })
      await test(store.kv)
    }),
  'a store in memory': async (test) => {
    await using store = await openMemory()
    await test(store.kv)
  },
}

for (const [kind, withStore] of Object.entries(stores))
  describe(`the locks of ${kind}`, () => {
    const nothing = () => {}

    it('grants a free lock or permit to `tryAcquire` right after waits that were aborted', () =>
      withStore(async (kv) => {
        await using locks = createLocks(kv)
        for (const lock of [locks.lock('one'), locks.semaphore('some', 2)])
          for (let round = 0; round < 10; round++) {
            const controller = new AbortController()
            const waits = [1, 2, 3].map(() => lock.acquire({ signal: controller.signal }))
            controller.abort(new Error('Given up'))
            expect((await Promise.allSettled(waits)).filter(({ status }) => status === 'fulfilled')).to.deep.equal([])
            await using held = await lock.tryAcquire()
            expect(held?.held, `${lock.name}, round ${round}`).to.equal(true)
          }
      }))

    it('need no read without contention', () =>
      withStore(async (kv) => {
        const lockEach = async (locks: Locks) => {
          for (const name of ['a', 'a', '{a}', '{a}#1', 'ü']) await locks.lock(name).run(nothing)
          await burst(45, (index) => locks.lock(`lock ${index}`).run(nothing))
        }
        expect(await callsOf(kv, lockEach)).to.deep.equal({ put: 50, delete: 50 })
        const takePermits = (locks: Locks) => burst(50, () => locks.semaphore('a', 50).run(nothing))
        expect(await callsOf(kv, takePermits)).to.deep.equal({ put: 50, txn: 50, delete: 50 })
      }))

    it('learn the length of their queue from the put that joins it', () =>
      withStore(async (kv) => {
        await using lease = kv.lease({ ttlMs: 600_000 })
        let id = 0
        const join = async (queue: string) =>
          queueLengthOf(await kv.put(`{q}#${queue}/${`${id++}`.padStart(32, '0')}x`, '', { lease, ifVersion: 0 }))
        expect([await join('lock'), await join('lock')]).to.deep.equal([1, 2])
        await kv.delete(`{q}#lock/${'0'.repeat(32)}x`)
        await kv.delete(`{q}#lock/${'1'.padStart(32, '0')}x`)
        expect([await join('permit'), await join('door'), await join('lock')]).to.deep.equal([Infinity, 2, 1])
        // Neither a long queue nor a part of one may pass for a short one.
        await burst(300, () => join('permit'))
        expect(await join('door')).to.be.above(300)
        await burst(254, () => join('lock'))
        expect(await join('lock')).to.be.at.least(256)
        expect(await kv.put('other', '', { lease, ifVersion: 0 })).to.have.all.keys('version', 'revision')
      }))
  })

describe('the put that joins a queue', () => {
  it('reports no length if its entry is gone when the store replies', () =>
    stores['a local store']!(async (kv) => {
      await using lease = kv.lease({ ttlMs: 600_000 })
      const [holder, waiter] = ['0', '1'].map((digit) => `{q}#lock/${digit.repeat(32)}x`)
      await kv.put(holder!, '', { lease, ifVersion: 0 })
      const [written, { deleted }] = await Promise.all([
        kv.put(waiter!, '', { lease, ifVersion: 0 }),
        kv.delete(waiter!),
      ])
      expect([deleted, queueLengthOf(written)]).to.deep.equal([true, Infinity])
    }))
})
