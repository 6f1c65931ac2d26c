/** Tests what the waiters of one process share: the cost of a hand-over, and the races between a scan and a watch. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { expect } from 'chai'
import { openLocal } from '../../src/index.js'
import type { Watch } from '../../src/kv/kv.js'
import type { RunScope } from '../../src/lock/index.js'
import { KnownQueue } from '../../src/lock/known-queue.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { burst, countOperations } from '../support/store-operations.js'
import { sized } from '../support/thorough.js'
import { World, type WorldClient } from './support/world.js'

/** Returns the open watches of a client. */
function trackWatches({ kv }: WorldClient): Set<Watch> {
  const open = new Set<Watch>()
  const start = kv.watch.bind(kv)
  kv.watch = (options) => {
    const watch = start(options)
    const close = watch.close.bind(watch)
    watch.close = () => {
      open.delete(watch)
      return close()
    }
    open.add(watch)
    return watch
  }
  return open
}

describe('the waiters of one process', () => {
  for (const processes of [1, 3])
    it(`share one watch, and pass the lock on without a read, in ${processes} processes`, async () => {
      const world = new World(1)
      const clients = Array.from({ length: processes }, () => world.client('client', { ttlMs: 600_000 }))
      const watches = clients.map(trackWatches)
      const operations = countOperations(...clients.map(({ kv }) => kv))
      const counts: number[] = []
      const hold = () => {
        if (counts.push(operations()) === 100) for (const open of watches) expect(open.size).to.equal(1)
      }
      await world.runtime.settle(
        burst(18, async (index) => {
          while (counts.length <= 150) await clients[index % processes]!.locks.lock('l').run(hold)
        }),
      )
      expect(counts[150]! - counts[50]!).to.be.closeTo(200, 2)
      await world.runtime.advance(100)
      for (const open of watches) expect(open.size).to.equal(0)
    })

  for (const [share, others] of [
    ['large', 0],
    ['small', 150],
  ] as const)
    it(`get the lock in order while their watches break and others give up, with a ${share} share`, async () => {
      for (let seed = 1; seed <= sized(3, 8); seed++) {
        const world = new World(seed)
        const { runtime } = world
        const clients = [3, 10, 40].map((maximumDelayMs) => world.client('client', { faults: { maximumDelayMs } }))
        const watches = clients.map(trackWatches)
        const hold = async ({ token }: RunScope) => {
          expect(world.record().holder?.token).to.equal(Number(token))
          if (runtime.random() < 0.3) for (const watch of watches[Number(token) % 3]!) await watch.close()
          await runtime.sleep(30 * runtime.random())
        }
        const crowd = world.client('crowd').locks
        const giveUp = () =>
          crowd
            .lock('l')
            .run(hold, { timeoutMs: 1 + 1000 * runtime.random() })
            .catch((error) => expect(error.name).to.equal('LockTimeoutError'))
        const callOften = async (index: number) => {
          for (let call = 0; call < 4; call++) {
            await runtime.sleep(200 * runtime.random())
            await clients[index % 3]!.locks.lock('l').run(hold, { timeoutMs: 60_000 })
          }
        }
        await runtime.settle(Promise.all([burst(others, giveUp), burst(9, callOften)]))
      }
    })

  it('each report their wait in the async context of their caller', async () => {
    const world = new World(1)
    const { locks } = world.client('client')
    const [context, seen] = [new AsyncLocalStorage(), [] as unknown[]]
    locks.on('waiting', () => seen.push(context.getStore()))
    for (let caller = 0; caller <= 5; caller++) {
      void context.run(caller, () => locks.acquire('l'))
      await world.runtime.advance(50)
    }
    context.disable()
    expect(seen).to.deep.equal([1, 2, 3, 4, 5])
  })

  it('get a free lock without waiting for the next poll, if the store has no watches', async () => {
    const world = new World(1)
    const { runtime } = world
    const { kv, locks } = world.client('client')
    Object.assign(kv, { watch: undefined })
    const writer = await runtime.settle(locks.acquire('l'))
    const readers = burst(2, () => locks.acquire('l', { mode: 'shared' }))
    await runtime.advance(50)
    await runtime.settle(writer.release())
    expect(await runtime.settle(locks.acquire('l', { mode: 'shared', timeoutMs: 50 }))).to.include({ held: true })
    await runtime.settle(readers)
  })

  it('do not join other readers with an entry that was deleted', async () => {
    const world = new World(1)
    const { runtime } = world
    const { kv, locks } = world.client('writer')
    const writer = await runtime.settle(locks.acquire('l'))
    const readers = burst(2, () => world.client('reader').locks.acquire('l', { mode: 'shared' }))
    await runtime.advance(100)
    const { id, token } = world.record().waiters[1]!
    await runtime.settle(kv.delete(`quorate/lock/{quorate/lock/l}##lock/${id}s`).then(() => writer.release()))
    expect((await runtime.settle(readers)).map((held) => Number(held.token))).not.to.include(token)
  })

  it('queue again after a `clear`, instead of each succeeding the one whose entry was deleted before', () =>
    withTempDirectory(async (location) => {
      const store = await openLocal({ location })
      try {
        const { kv, locks } = store
        await locks.acquire('l')
        let waiting = 0
        locks.on('waiting', () => waiting++)
        // A call rejects if its entry is gone at the release.
        const calls: Promise<void>[] = []
        while (calls.length < 20) {
          calls.push(locks.lock('l').run(() => {}))
          await until(() => waiting === calls.length)
        }
        await kv.clear({ prefix: 'quorate/lock/' })
        expect((await Promise.allSettled(calls)).filter(({ status }) => status === 'rejected')).to.have.length(0)
      } finally {
        await store.close()
      }
    }))

  it('do not take a lock with an entry that was deleted together with that of the holder', async () => {
    const world = new World(1)
    const { runtime } = world
    const { kv, locks } = world.client('client')
    await runtime.settle(locks.acquire('l'))
    const check = ({ token }: RunScope) => expect(world.record().holder?.token).to.equal(Number(token))
    const all = burst(3, () => locks.lock('l').run(check))
    await runtime.advance(100)
    const { holder, waiters } = world.record()
    const then = [holder!, waiters[0]!].map(({ id }) => ({ delete: `quorate/lock/{quorate/lock/l}##lock/${id}x` }))
    await runtime.settle(Promise.all([kv.txn({ then }), all]))
  })
})

describe('a known queue', () => {
  const entry = (revision: number) =>
    ({ key: `${revision}`, id: '', revision, mode: 'exclusive', isPermit: false, value: new Uint8Array(0) }) as const

  it('does not trust a scan for the entries that were written during it, whose predecessors it may have passed', async () => {
    const known = new KnownQueue()
    known.onWritten(entry(1))
    await known.learnFrom(async () => {
      for (const revision of [3, 4]) known.onWritten(entry(revision))
      return [entry(1), entry(3)]
    })
    expect([1, 3].map((revision) => known.isCompleteFor(entry(revision)))).to.deep.equal([true, false])
    expect(known.has(entry(4))).to.equal(true)
  })

  it('does not bring back a deleted entry for a late scan or a late confirmation', async () => {
    const known = new KnownQueue()
    await known.learnFrom(async () => {
      known.onEvent('delete', { ...entry(1), revision: 3 })
      return [entry(1), entry(2)]
    })
    known.onWritten(entry(1))
    expect(known.isBlocked(entry(2))).to.equal(false)
  })
})
