/** Tests consumers that skip unreadable values, and consumers that leave while they wait. */
import { once } from 'node:events'
import { Readable } from 'node:stream'
import { expect } from 'chai'
import { Seams } from '../../sim/nodes/seams.js'
import type { FollowEvent } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { WatchHub } from '../../src/shard/client/watch-hub.js'
import { type MemoryStore, openMemory } from '../../src/testing/index.js'
import { failureOf } from '../support/conditions.js'
import { withWarnings } from '../support/warnings.js'

async function take(source: AsyncIterable<FollowEvent<unknown, unknown>>, count: number): Promise<string[]> {
  const events = source[Symbol.asyncIterator]()
  const taken: string[] = []
  while (taken.length < count) {
    const { type, key, isLast } = (await events.next()).value
    taken.push(key === undefined ? type : `${type} ${key}${isLast ? '.' : ''}`)
  }
  return taken
}

describe('onUnreadable of a watch or a follower', () => {
  it('skips bad values in a load, live and on resuming, and still ends each transaction', async () => {
    await using store = await openMemory()
    const view = store.kv.view('{v}')
    const write = (values: object) =>
      store.kv.batch(Object.entries(values).map(([key, value]) => ({ put: `{v}${key}`, value })))
    await write({ a: '{', b: '1' })
    const skipped: string[] = []
    const follower = view.follow({ onUnreadable: (_, { key, value }) => skipped.push(`${key}=${Buffer.from(value)}`) })
    expect(await take(follower, 3)).to.deep.equal(['reset', 'put b', 'loaded'])
    const resumed = { cursor: follower.cursor, onUnreadable() {} }
    for (const values of [{ c: '1', d: '{' }, { e: '{' }, { b: '{' }, { f: '1' }]) await write(values)
    for (const each of [follower, view.follow(resumed)])
      expect(await take(each, 3)).to.deep.equal(['put c.', 'delete b.', 'put f.'])
    expect(await take(view.watch(resumed), 2)).to.deep.equal(['put c.', 'put f.'])
    expect(skipped).to.deep.equal(['a={', 'd={', 'e={', 'b={'])
  })

  it('skips the puts and deletes of a key that does not consist of parts, with a warning', () =>
    withWarnings('QUORATE_UNREADABLE_KEY', async (warnings) => {
      await using store = await openMemory()
      const view = store.kv.view('v/').withKeyParts()
      const options = { onUnreadable: () => expect.fail('It has no key to pass') }
      await store.kv.put('v/early', '1')
      const follower = view.follow(options)
      expect(await take(follower, 2)).to.deep.equal(['reset', 'loaded'])
      await Promise.all([store.kv.delete('v/early'), store.kv.put('v/late', '1')])
      await view.put(['good'], 1)
      expect(await take(follower, 1)).to.deep.equal(['put good.'])
      expect([...(await view.mirror(options))]).to.deep.equal([[['good'], 1]])
      expect(warnings).to.have.length(2)
    }))

  it('ends the watch before the value if the function rejects', async () => {
    await using store = await openMemory()
    const watch = store.kv.view('v/').watch({ onUnreadable: () => Promise.reject('refused') })
    await watch.ready
    const { cursor } = watch
    await store.kv.put('v/a', '{')
    expect([await failureOf(take(watch, 1)), watch.cursor]).to.deep.equal(['refused', cursor])
  })
})

describe('an iterator whose consumer leaves while it waits', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())
  const endless: Record<string, (store: MemoryStore) => AsyncIterable<unknown>> = {
    'kv.watch': ({ kv }) => kv.watch(),
    'view.watch': ({ kv }) => kv.view('v/').watch(),
    'view.follow': ({ kv }) => kv.view('v/').follow(),
    'locks.watch': ({ locks }) => locks.watch('name'),
    'election.observe': ({ locks }) => locks.election('name').observe(),
  }
  const finite: typeof endless = {
    'kv.scan': ({ kv }) => kv.scan(),
    'view.values': ({ kv }) => kv.view('v/').values(),
    'queue.list': ({ kv }) => new Queue(kv, 'name').list(),
  }

  it('still delivers an event that the cursor has passed', async () => {
    await using store = await openMemory()
    for (let microtasks = 0; microtasks < 8; microtasks++) {
      const watch = store.kv.view('').watch()
      await watch.ready
      const { cursor } = watch
      await store.kv.put('key', '1')
      await store.advance(0)
      const events = watch[Symbol.asyncIterator]()
      const next = events.next()
      for (let left = microtasks; left > 0; left--) await null
      await events.return!()
      expect((await next).done, `after ${microtasks}`).to.equal(watch.cursor === cursor)
    }
  })

  for (const [name, start] of Object.entries(endless))
    it(`closes the watch of ${name} when its stream is destroyed`, async () => {
      let open = 0
      seams.replace(WatchHub, 'open', (register) => {
        return function (...parameters) {
          const unregister = register.apply(this, parameters)
          open++
          return () => void [open--, unregister()]
        }
      })
      await using store = await openMemory()
      const iterator = start(store)[Symbol.asyncIterator]()
      // A stream cannot carry the null of an election without a leader.
      if (name === 'election.observe') await iterator.next()
      const stream = Readable.from({ [Symbol.asyncIterator]: () => iterator }).resume()
      await store.advance(1000)
      expect(open).to.equal(1)
      await once(stream.destroy(new Error('gone')), 'error')
      expect([stream.closed, open]).to.deep.equal([true, 0])
    })

  for (const [name, start] of Object.entries({ ...endless, ...finite }))
    it(`ends the pending calls of ${name} during an outage`, async () => {
      await using store = await openMemory()
      store.disconnect()
      const iterator = start(store)[Symbol.asyncIterator]()
      const next = iterator.next()
      await store.advance(100)
      expect(await iterator.return!()).to.include({ done: true })
      expect(await next).to.include({ done: true })
    })
})
