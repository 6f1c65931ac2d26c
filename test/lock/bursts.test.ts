/** Tests long queues of one lock: their cost in store operations, their order, and their deadlines. */
import { expect } from 'chai'
import { createFence, type Locks, type RunScope } from '../../src/lock/index.js'
import { burst, countOperations } from '../support/store-operations.js'
import { sized } from '../support/thorough.js'
import { rejection, World } from './support/world.js'

const calls = 200
const nothing = () => {}

describe('a burst on one lock', () => {
  const kinds: Record<string, (locks: Locks, index: number) => Promise<unknown>> = {
    'exclusive calls': (locks) => locks.lock('a').run(nothing),
    'readers and writers': (locks, index) => locks.lock('a').run(nothing, { mode: index % 5 ? 'shared' : 'exclusive' }),
    'a semaphore': (locks) => locks.semaphore('a', 3).run(nothing),
    tryAcquire: (locks) => locks.tryAcquire('a'),
  }
  for (const [kind, call] of Object.entries(kinds))
    for (const processes of [1, 3])
      it(`takes few operations per call for ${kind} in ${processes} processes, also when each caller returns`, async () => {
        const world = new World(1)
        const clients = Array.from({ length: processes }, () => world.client('client'))
        const operations = countOperations(...clients.map(({ kv }) => kv))
        const callTwice = async (index: number) => {
          for (const _ of [1, 2]) await call(clients[index % processes]!.locks, index)
        }
        await world.runtime.settle(burst(calls, callTwice))
        expect(operations() / (2 * calls)).to.be.below(25)
      })

  it('takes few operations per check of a fence', async () => {
    const world = new World(1)
    const { kv } = world.client('client')
    const operations = countOperations(kv)
    await world.runtime.settle(burst(calls, (index) => createFence(kv, 'a').check(BigInt(index)).catch(nothing)))
    expect(operations() / calls).to.be.below(6)
  })

  it('ends each call by its deadline, cheaply, and leaves no entry', async () => {
    const world = new World(1)
    const { runtime } = world
    await runtime.settle(world.client('holder').locks.acquire('a'))
    const { kv, locks } = world.client('client')
    const [operations, startMs] = [countOperations(kv), runtime.nowMs()]
    const wait = async (index: number) => {
      const timeoutMs = 1000 + 20 * index
      expect((await rejection(locks.acquire('a', { timeoutMs }))).name).to.equal('LockTimeoutError')
      expect(runtime.nowMs() - startMs).to.be.closeTo(timeoutMs, 1)
    }
    await runtime.settle(burst(calls, wait))
    await runtime.advance(100)
    expect(world.record('a').waiters).to.deep.equal([])
    expect(operations() / calls).to.be.below(25)
  })

  it('reports positions that include the waiters of other processes', async () => {
    const world = new World(1)
    const clients = [world.client('a'), world.client('b')]
    const positions: number[] = []
    for (const { locks } of clients) locks.on('waiting', ({ position }) => positions.push(position))
    for (let index = 0; index <= 40; index++) {
      void clients[index % 2]!.locks.acquire('a')
      await world.runtime.advance(50)
    }
    expect(positions).to.deep.equal(Array.from({ length: 40 }, (_, index) => index + 1))
  })

  it('queues a waiter again whose entry was deleted', async () => {
    const world = new World(1)
    const { runtime } = world
    const { kv, locks } = world.client('client')
    const holder = await runtime.settle(locks.acquire('a'))
    const check = ({ token }: RunScope) => expect(world.record('a').holder?.token).to.equal(Number(token))
    // The next waiter is in another process, so this one does not learn of the deletion through a watch.
    const clients = [locks, world.client('other').locks]
    // With a listener, each waiter scans the queue on arrival, and never again.
    locks.on('waiting', nothing)
    const all = burst(40, async (index) => {
      await runtime.sleep(20 * index)
      await clients[index % 2]!.lock('a').run(check)
    })
    await runtime.advance(1000)
    await runtime.settle(kv.delete(`quorate/lock/{quorate/lock/a}##lock/${world.record('a').waiters[20]!.id}x`))
    await runtime.settle(Promise.all([all, holder.release()]))
  })

  for (let seed = 1; seed <= sized(2, 5); seed++)
    it(`excludes writers and keeps their order while waiters arrive and give up (seed ${seed})`, async () => {
      const world = new World(seed)
      const { runtime } = world
      const clients = [3, 10, 30].map((maximumDelayMs) => world.client('client', { faults: { maximumDelayMs } }))
      const holders = new Map<bigint, string>()
      let lastWriter = 0n
      const call = async (index: number) => {
        await runtime.sleep(runtime.random() * 2000)
        const mode = runtime.random() < 0.4 ? 'shared' : 'exclusive'
        const timeoutMs = runtime.random() < 0.5 ? 1 + runtime.random() * 1000 : undefined
        const hold = async ({ token }: RunScope) => {
          holders.set(token, mode)
          if (holders.size > 1) expect([...holders.values()]).not.to.include('exclusive')
          expect(token > lastWriter).to.equal(true)
          if (mode === 'exclusive') lastWriter = token
          await runtime.sleep(runtime.random() * 60)
          holders.delete(token)
        }
        await clients[index % 3]!.locks.lock('a')
          .run(hold, { mode, timeoutMs })
          .catch((error) => {
            if (error.name !== 'LockTimeoutError') throw error
          })
      }
      await runtime.settle(burst(200, call))
    })
})
