/** Tests lock guards: the store rejects the writes of a former holder, however late they arrive. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../src/base/errors.js'
import { createFence } from '../../src/lock/index.js'
import { unreliableFaults } from '../../src/testing/model-kv.js'
import { newSeed } from '../support/seed.js'
import { rejection, World } from './support/world.js'

const name = '{order 7}'

describe('the guard of a lock', () => {
  it("accepts the holder's writes across renewals and while others wait, and refuses former holders", async () => {
    const world = new World(1)
    const [a, b] = [world.client('a'), world.client('b')]
    const first = await world.runtime.settle(a.locks.acquire(name))
    await world.runtime.settle(a.kv.put('{order 7}/state', 'a', { fence: first.guard() }))
    const waiting = b.locks.acquire(name)
    await world.runtime.advance(20_000)
    expect(world.record(name).waiters).to.have.length(1)
    await world.runtime.settle(
      a.kv.txn({ then: [{ put: '{order 7}/state', value: 'a again' }] }, { fence: first.guard() }),
    )
    expect(first.guard().revision).to.equal(Number(first.token))
    await world.runtime.settle(first.release())
    const stale = () => world.runtime.settle(rejection(a.kv.put('{order 7}/state', 'stale', { fence: first.guard() })))
    expect(await stale()).to.include({ code: 'FENCED' })
    const second = await world.runtime.settle(waiting)
    expect(await stale()).to.include({ code: 'FENCED', actualRevision: 0 })
    await world.runtime.settle(b.kv.put('{order 7}/state', 'b', { fence: second.guard() }))
    await world.runtime.settle(second.release())
    expect(await stale()).to.include({ code: 'FENCED', actualRevision: 0 })
    expect(world.keys, 'the state alone is left').to.equal(1)
  })

  it('refuses a paused holder that resumes after another process has acquired the lock', async () => {
    const world = new World(2)
    const [a, b] = [world.client('a'), world.client('b')]
    const first = await world.runtime.settle(a.locks.acquire(name))
    const { fence } = { fence: first.guard() }
    a.process.pause()
    const second = await world.runtime.settle(b.locks.acquire(name))
    await world.runtime.settle(b.kv.put('{order 7}/state', 'b', { fence: second.guard() }))
    a.process.resume()
    expect(await world.runtime.settle(rejection(a.kv.put('{order 7}/state', 'a', { fence })))).to.include({
      code: 'FENCED',
    })
    expect(first.held).to.equal(false)
    expect(second.held).to.equal(true)
  })

  it('keeps the writes of successive holders apart, in token order, on a lossy network', async () => {
    const seed = newSeed()
    const world = new World(seed)
    const clients = ['a', 'b', 'c'].map((each) => world.client(each, { faults: unreliableFaults }))
    const reigns: bigint[] = []
    const work = async ({ locks, kv }: (typeof clients)[number]) => {
      for (let round = 0; round < 5; round++) {
        await locks.lock(name).run(async ({ handle }) => {
          reigns.push(handle.token)
          const fence = handle.guard()
          await kv.put('{order 7}/reign', `${handle.token}`, { fence })
          await kv.increment('{order 7}/writes', 1, { fence })
          const entry = await kv.get('{order 7}/reign')
          expect(Buffer.from(entry!.value).toString(), `seed ${seed}`).to.equal(`${handle.token}`)
          await kv.increment('{order 7}/writes', 1, { fence })
        })
      }
    }
    await world.runtime.settle(Promise.all(clients.map(work)))
    expect(reigns).to.have.length(15)
    expect(reigns).to.deep.equal([...reigns].sort((one, other) => Number(one - other)))
    const writes = await world.runtime.settle(clients[0]!.kv.get('{order 7}/writes'))
    expect(Buffer.from(writes!.value).toString()).to.equal('30')
  })

  it('can be passed to a write by the callback, while a bare token is refused with advice', async () => {
    const world = new World(4)
    const { locks, kv } = world.client('a')
    const refused = await world.runtime.settle(
      locks.lock(name).run(async (scope) => {
        await kv.put('{order 7}/state', 'paid', { fence: scope.guard })
        expect((await kv.get('{order 7}/state', { signal: scope.signal }))?.version).to.equal(1)
        return rejection(kv.put('{order 7}/state', 'wrong', { fence: scope.token } as object))
      }),
    )
    expect(refused).to.be.instanceOf(InvalidArgumentError)
    expect(refused.message).to.include('`guard`')
  })

  it('cannot be replaced by `scope.fence` or by the whole scope, which would leave the write unfenced', async () => {
    const world = new World(5)
    const { locks, kv } = world.client('a')
    const key = '{order 7}/state'
    for (const lock of [name, 'untagged'])
      await world.runtime.settle(
        locks.lock(lock).run(async (scope) => {
          const fence = Reflect.get(scope, 'fence')
          expect((await rejection(kv.put(key, '', { fence }))).message).to.match(/`fence` is undefined.*`guard`/)
          expect((await rejection(createFence(kv, 'file').check(fence))).message).to.include('`token`')
          const { handle: _handle, ...rest } = scope
          for (const options of [scope, { ...scope }, rest])
            for (const write of [() => kv.put(key, '', options), () => kv.batch([{ put: key, value: '' }], options)])
              expect((await rejection(write())).message).to.include('Unknown option `token`')
        }),
      )
    expect(await world.runtime.settle(kv.get(key))).to.equal(undefined)
  })

  it('exists for every name', async () => {
    const world = new World(3)
    const { locks } = world.client('a')
    for (const each of ['l', 'a{b', 'a}b', '{}', 'a{}b', '{a}', 'x{a}y', '{a}{', '{{a}']) {
      const handle = await world.runtime.settle(locks.acquire(each))
      expect(handle.guard().revision).to.equal(Number(handle.token))
      await world.runtime.settle(handle.release())
    }
    expect(world.keys).to.equal(0)
  })
})
