/** Tests shared locks, semaphores, elections, `acquireAll`, and the calls for operators. */
import { expect } from 'chai'
import { ConditionFailedError, InvalidArgumentError } from '../../src/base/errors.js'
import type { Fence } from '../../src/kv/kv.js'
import {
  createFence,
  createLocks,
  type Leader,
  type LockHandle,
  type LockInspection,
  LockLostError,
  type Locks,
} from '../../src/lock/index.js'
import { rejection, World } from './support/world.js'

const ttlMs = 3000

describe('a read-write lock', () => {
  it('admits readers together and writers alone, in arrival order', async () => {
    const world = new World(1)
    const inside = new Set<string>()
    const order: string[] = []
    const work = async (name: string, mode: 'shared' | 'exclusive') => {
      await world
        .client(name, { ttlMs })
        .locks.lock('l')
        .run(
          async () => {
            inside.add(name)
            order.push(name)
            if (mode === 'exclusive') expect([...inside]).to.deep.equal([name])
            await world.runtime.sleep(100)
            inside.delete(name)
          },
          { mode },
        )
    }
    await world.runtime.settle(async () => {
      const all: Promise<void>[] = []
      for (const [at, mode] of (
        ['shared', 'shared', 'exclusive', 'shared', 'shared', 'exclusive'] as const
      ).entries()) {
        all.push(work(`${at}`, mode))
        await world.runtime.sleep(20)
      }
      expect([...inside], 'two readers; the writer waits, and so does who came after it').to.deep.equal(['1'])
      await Promise.all(all)
    })
    expect(order).to.deep.equal(['0', '1', '2', '3', '4', '5'])
    expect(world.keys).to.equal(0)
  })

  it('lets tryAcquire join readers, but not overtake a waiting writer', async () => {
    const world = new World(2)
    const [a, b, c] = ['a', 'b', 'c'].map((name) => world.client(name, { ttlMs }).locks)
    await world.runtime.settle(async () => {
      await a!.acquire('l', { mode: 'shared' })
      expect(await b!.tryAcquire('l', { mode: 'shared' })).not.to.equal(null)
      expect(await b!.tryAcquire('l')).to.equal(null)
      void c!.acquire('l').catch(() => {})
      await world.runtime.sleep(50)
      expect(await b!.tryAcquire('l', { mode: 'shared' })).to.equal(null)
      const { holder, holders, waiters } = await b!.inspect('l')
      expect(holders!.map(({ label }) => label)).to.deep.equal(['a', 'b'])
      expect(holder).to.equal(holders![0])
      expect(waiters.map(({ label, mode }) => `${label} ${mode}`)).to.deep.equal(['c exclusive'])
    })
  })
})

describe('a semaphore', () => {
  it('has as many holders as it has permits, never more, and serves all in order', async () => {
    const world = new World(3)
    let inside = 0
    let most = 0
    const order: number[] = []
    await world.runtime.settle(async () => {
      const all: Promise<void>[] = []
      for (let number = 0; number < 20; number++) {
        const semaphore = world.client(`${number}`, { ttlMs }).locks.semaphore('s', 3)
        const work = async ({ guard }: { guard?: unknown } = {}) => {
          expect(guard).to.equal(undefined)
          order.push(number)
          // Permits that are free together are taken together, but each earlier caller has one set aside.
          const overtaken = number - order.filter((earlier) => earlier < number).length
          expect(inside + overtaken).to.be.below(3)
          most = Math.max(most, ++inside)
          await world.runtime.sleep(50 + world.runtime.random() * 100)
          inside--
        }
        all.push(semaphore.run(() => work()))
        await world.runtime.sleep(10)
      }
      await Promise.all(all)
    })
    expect(most).to.equal(3)
    expect(order).to.have.length(20)
    expect(world.keys).to.equal(0)
  })

  it('frees the permit of a dead holder, and of an acquisition that times out', async () => {
    const world = new World(4)
    const [a, b, c] = ['a', 'b', 'c'].map((name) => world.client(name, { ttlMs }))
    const take = (client: typeof a) => client!.locks.semaphore('s', 1).acquire()
    await world.runtime.settle(take(a))
    a!.process.pause()
    const startMs = world.runtime.nowMs()
    const second = await world.runtime.settle(take(b))
    expect(world.runtime.nowMs() - startMs).to.be.lessThan(ttlMs + 1000)
    expect(await world.runtime.settle(c!.locks.semaphore('s', 1).tryAcquire())).to.equal(null)
    expect((await world.runtime.settle(c!.locks.semaphore('s', 1).inspect())).holder?.label).to.equal('b')
    await world.runtime.settle(second.release())
    // Time out at each step of the acquisition. Nothing may be left behind.
    for (let timeoutMs = 1; timeoutMs < 30; timeoutMs++) {
      const handle = await world.runtime.settle(
        c!.locks
          .semaphore('s', 1)
          .acquire({ timeoutMs })
          .catch(() => null),
      )
      await world.runtime.settle(async () => handle?.release())
      await world.runtime.advance(100)
      expect(world.keys, `after ${timeoutMs} ms`).to.equal(0)
    }
  })
})

describe('an election', () => {
  it('has one leader at a time, and notifies observers of each leader and each vacancy', async () => {
    const world = new World(5)
    const [a, b, watcher] = ['a', 'b', 'watcher'].map((name) => world.client(name, { ttlMs }))
    const seen: (string | null)[] = []
    const stop = new AbortController()
    const observe = async () => {
      for await (const leader of watcher!.locks.election('e').observe({ signal: stop.signal }))
        seen.push((leader as Leader | null)?.leader ?? null)
    }
    const observing = rejection(observe())
    await world.runtime.advance(100)
    const election = a!.locks.election('e')
    const first = await world.runtime.settle(election.campaign({ label: 'first' }))
    const winning = b!.locks.election('e').campaign({ label: 'second' })
    await world.runtime.advance(500)
    await world.runtime.settle(election.resign())
    expect(first.held).to.equal(false)
    const second = await world.runtime.settle(winning)
    const again = rejection(election.campaign())
    await world.runtime.advance(500)
    await world.runtime.settle(election.resign())
    expect(await again).to.include({ code: 'CLOSED' })
    await world.runtime.settle(second.release())
    await world.runtime.advance(500)
    stop.abort(new Error('enough'))
    expect(await world.runtime.settle(observing)).to.have.property('message', 'enough')
    expect(seen.filter((leader, at) => leader !== null || at === 0 || at === seen.length - 1)).to.deep.equal([
      null,
      'first',
      'second',
      null,
    ])
  })
})

describe('several locks at once', () => {
  it('never deadlock, in whatever order they are named', async () => {
    const world = new World(6)
    const names = ['a', 'b', 'c']
    let inside = 0
    await world.runtime.settle(
      Promise.all(
        Array.from({ length: 12 }, async (_, number) => {
          const { locks } = world.client(`${number}`, { ttlMs })
          const wanted = number % 2 === 0 ? names : [...names].reverse()
          for (let round = 0; round < 5; round++) {
            const group = await locks.acquireAll([...wanted, 'b'])
            expect(++inside).to.equal(1)
            await world.runtime.sleep(5)
            expect(group.held).to.equal(true)
            inside--
            expect(await group.release()).to.deep.equal({ released: true })
          }
        }),
      ),
    )
    expect(world.keys).to.equal(0)
  })

  it('are acquired again if the first is lost while waiting for the second', async () => {
    const world = new World(7)
    const [a, b] = ['a', 'b'].map((name) => world.client(name, { ttlMs }).locks)
    await world.runtime.settle(async () => {
      const second = await b!.acquire('y')
      const wanted = a!.acquireAll(['x', 'y'])
      await world.runtime.sleep(100)
      await b!.forceRelease('x', BigInt(world.record('x').holder!.token))
      await world.runtime.sleep(ttlMs)
      await second.release()
      expect((await wanted).held).to.equal(true)
      expect(['x', 'y'].map((name) => world.record(name).holder?.label)).to.deep.equal(['a', 'a'])
    })
  })

  it('are acquired all or none, and count as lost if any one is lost', async () => {
    const world = new World(7)
    const [a, b] = ['a', 'b'].map((name) => world.client(name, { ttlMs }))
    const taken = await world.runtime.settle(b!.locks.acquire('b'))
    expect(await world.runtime.settle(rejection(a!.locks.acquireAll(['b', 'a'], { timeoutMs: 500 })))).to.include({
      code: 'LOCK_TIMEOUT',
    })
    await world.runtime.advance(50)
    expect(await world.runtime.settle(b!.locks.tryAcquire('a'))).not.to.equal(null)
    await world.runtime.settle(taken.release())
    const group = await world.runtime.settle(a!.locks.acquireAll(['b', 'c']))
    await world.runtime.settle(b!.locks.forceRelease('c', group.handles[1]!.token))
    await world.runtime.advance(ttlMs)
    expect(group.held).to.equal(false)
    expect(group.signal.reason).to.be.instanceOf(LockLostError)
    expect((await world.runtime.settle(group.release())).lost).to.include({ lockName: 'c', why: 'revoked' })
  })
})

describe('lock administration', () => {
  it('lists and watches holders and waiters, and identifies a dead holder by its lease', async () => {
    const world = new World(8)
    const [a, b, c] = ['a', 'b', 'c'].map((name) => world.client(name, { ttlMs }))
    const told: LockInspection[] = []
    const watch = async () => {
      for await (const seen of c!.locks.watch('job/1')) told.push(seen)
    }
    const watching = rejection(watch())
    await world.runtime.advance(20)
    const handle = await world.runtime.settle(a!.locks.acquire('job/1', { label: 'nightly', ttlMs: 10_000 }))
    void b!.locks.acquire('job/1').catch(() => {})
    const other = await world.runtime.settle(a!.locks.acquire('other'))
    await world.runtime.advance(200)
    const [seen, ...more] = await world.runtime.settle(c!.locks.list({ prefix: 'job/' }))
    expect(more).to.deep.equal([])
    expect(seen!.holder).to.include({ label: 'nightly', token: handle.token, process: process.pid, ttlMs: 10_000 })
    expect(seen!.holder!.sinceMs).to.be.within(world.runtime.wallClockMs() - 400, world.runtime.wallClockMs())
    expect(seen!.waiters.map(({ label }) => label)).to.deep.equal(['b'])
    expect(told.at(-1)).to.deep.equal({ ...seen, holder: told.at(-1)!.holder, holders: told.at(-1)!.holders })
    expect((await world.runtime.settle(c!.locks.list())).map(({ name }) => name)).to.have.members(['job/1', 'other'])
    a!.process.pause()
    await world.runtime.advance(5000)
    const { leaseLeftMs } = (await world.runtime.settle(c!.locks.inspect('job/1'))).holder!
    expect(leaseLeftMs).to.be.within(3000, 7000)
    expect(other.name).to.equal('other')
    await world.runtime.settle(c!.locks.close())
    expect(await world.runtime.settle(watching)).to.include({ code: 'CLOSED' })
  })

  it('reports when a caller joined the queue, even after it acquires, for each kind of lock', async () => {
    const world = new World(13)
    const [a, b] = ['a', 'b'].map((name) => world.client(name, { ttlMs }).locks)
    // Start both sessions before the rest of the test.
    for (const locks of [a, b]) await world.runtime.settle(locks!.acquire('old', { mode: 'shared' }))
    await world.runtime.advance(5000)
    const kinds = [
      { of: (locks: Locks) => locks.lock('l'), mode: 'exclusive' },
      { of: (locks: Locks) => locks.lock('r'), mode: 'shared' },
      { of: (locks: Locks) => locks.semaphore('s', 1), mode: 'exclusive' },
    ] as const
    for (const { of, mode } of kinds) {
      const first = await world.runtime.settle(of(a!).acquire())
      const beganMs = world.runtime.wallClockMs()
      const waiting = of(b!).acquire({ mode })
      await world.runtime.advance(2000)
      const seen = await world.runtime.settle(of(a!).inspect())
      expect(seen.waiters.map(({ sinceMs }) => sinceMs)).to.deep.equal([beganMs])
      await world.runtime.settle(first.release())
      const second = await world.runtime.settle(waiting)
      const { name, holder } = await world.runtime.settle(of(a!).inspect())
      expect(holder).to.include({ label: 'b', sinceMs: beganMs })
      const listed = (await world.runtime.settle(a!.list({ prefix: name }))).find((lock) => lock.name === name)
      expect(listed?.holder?.sinceMs).to.equal(name === 's' ? undefined : beganMs)
      await world.runtime.settle(second.release())
    }
  })

  it('forceRelease takes a lock from the holder with that token, and from no other', async () => {
    const world = new World(9)
    const [a, b, c] = ['a', 'b', 'c'].map((name) => world.client(name, { ttlMs }))
    const lost: LockLostError[] = []
    a!.locks.on('lost', (error) => lost.push(error))
    const handle = await world.runtime.settle(a!.locks.acquire('l'))
    const next = b!.locks.acquire('l')
    await world.runtime.advance(100)
    const force = (token: bigint) => world.runtime.settle(c!.locks.forceRelease('l', token))
    expect(await force(handle.token + 1n)).to.equal(false)
    expect(await force(BigInt(world.record().waiters[0]!.token)), 'of a waiter').to.equal(false)
    expect(await force(handle.token)).to.equal(true)
    expect((await world.runtime.settle(next)).held).to.equal(true)
    await world.runtime.advance(ttlMs / 2)
    expect(lost).to.have.length(1)
    expect(handle.signal.reason).to.equal(lost[0])
    expect(lost[0]).to.include({ why: 'revoked', token: handle.token })
  })

  it('forceRelease frees one permit of a semaphore, and leaves the lock of the same name', async () => {
    const world = new World(14)
    const [a, b, c] = ['a', 'b', 'c'].map((name) => world.client(name, { ttlMs }).locks)
    const lock = await world.runtime.settle(a!.acquire('s'))
    const kept = await world.runtime.settle(a!.semaphore('s', 2).acquire())
    const stuck = await world.runtime.settle(a!.semaphore('s', 2).acquire())
    const next = b!.semaphore('s', 2).acquire()
    await world.runtime.advance(100)
    const { holders } = await world.runtime.settle(c!.semaphore('s', 2).inspect())
    const force = (token: bigint) => world.runtime.settle(c!.forceRelease('s', token))
    expect(await force(stuck.token + 1n), 'of the waiter').to.equal(false)
    expect([await force(holders![1]!.token), await force(stuck.token)]).to.deep.equal([true, false])
    const granted = await world.runtime.settle(next)
    await world.runtime.advance(ttlMs / 2)
    expect([lock, kept, granted].map(({ held }) => held)).to.deep.equal([true, true, true])
    expect(stuck.signal.reason).to.include({ why: 'revoked', token: stuck.token })
    expect(await world.runtime.settle(stuck.release())).to.include({ released: false })
    expect(await world.runtime.settle(c!.semaphore('s', 2).tryAcquire())).to.equal(null)
  })

  it('forceRelease removes the holders of a read-write lock one at a time', async () => {
    const world = new World(15)
    const [a, b, c] = ['a', 'b', 'c'].map((name) => world.client(name, { ttlMs }).locks)
    const read = () => a!.acquire('l', { mode: 'shared' })
    const readers = [await world.runtime.settle(read()), await world.runtime.settle(read())]
    const writer = b!.acquire('l')
    await world.runtime.advance(100)
    const lateReaders = Promise.all([read(), read()])
    await world.runtime.advance(100)
    const force = (token: bigint) => world.runtime.settle(c!.forceRelease('l', token))
    expect(await force(BigInt(world.record().waiters[1]!.token)), 'of a waiting reader').to.equal(false)
    expect(await force(readers[1]!.token)).to.equal(true)
    await world.runtime.advance(ttlMs / 2)
    expect(readers.map(({ held }) => held)).to.deep.equal([true, false])
    expect((await world.runtime.settle(c!.inspect('l'))).waiters).to.have.length(3)
    expect(await force(readers[0]!.token)).to.equal(true)
    expect(await force((await world.runtime.settle(writer)).token)).to.equal(true)
    expect((await world.runtime.settle(lateReaders)).map(({ held }) => held)).to.deep.equal([true, true])
  })

  it('refuses invalid arguments before it acquires, writes or closes anything', async () => {
    const world = new World(17)
    const { kv } = world.client('a', { ttlMs })
    const shared = { prefix: 'mine/', session: { ttlMs } }
    const locks = createLocks(kv, { ...shared, runtime: world.runtime })
    const handle = await world.runtime.settle(locks.acquire('{a}'))
    const calls: (() => Promise<unknown>)[] = [
      () => locks.acquire('b', shared as never),
      () => locks.acquireAll(['b'], { timeoutMs: -1 }),
      () => locks.acquireAll(['b'], { timeoutMs: Number.NaN }),
      () => locks.close({ timeoutMs: Number.NaN }),
      () => handle.put('{a}/key', '', { fence: handle.guard() } as never),
      () => handle.delete('{a}/key', { fence: handle.guard() } as never),
      async () => createFence({} as never, 'resource'),
    ]
    for (const call of calls)
      expect(await world.runtime.settle(rejection(call()))).to.be.instanceOf(InvalidArgumentError)
    expect(handle.held).to.equal(true)
  })

  it('forceRelease deposes the leader of an election', async () => {
    const world = new World(16)
    const [a, b] = ['a', 'b'].map((name) => world.client(name, { ttlMs }).locks)
    const leader = await world.runtime.settle(a!.election('e').campaign())
    const next = b!.election('e').campaign()
    expect(await world.runtime.settle(b!.forceRelease('e', leader.token))).to.equal(true)
    expect((await world.runtime.settle(next)).held).to.equal(true)
    await world.runtime.advance(ttlMs / 2)
    expect(leader.signal.reason).to.include({ why: 'revoked' })
  })

  it('a session that cannot reach the store is suspended before it is lost', async () => {
    const world = new World(10)
    const { locks, kv } = world.client('a', { ttlMs })
    const events: string[] = []
    locks.on('suspended', () => events.push('suspended'))
    locks.on('resumed', () => events.push('resumed'))
    locks.on('lost', ({ why }) => events.push(why))
    const handle = await world.runtime.settle(locks.acquire('l'))
    const outage = async (forMs: number) => {
      kv.cut = 'both'
      await world.runtime.advance(forMs)
      const { held, suspended } = handle
      kv.cut = 'none'
      await world.runtime.advance(500)
      return { held, suspended }
    }
    expect(await outage(0.55 * ttlMs)).to.deep.equal({ held: true, suspended: true })
    expect(events).to.deep.equal(['suspended', 'resumed'])
    expect(handle.suspended).to.equal(false)
    await outage(ttlMs)
    expect(events).to.deep.equal(['suspended', 'resumed', 'suspended', 'unreachable'])
  })
})

describe('the session of a process', () => {
  it('is shared by all locks with the same lease, which are lost together but released individually', async () => {
    const world = new World(14)
    const { locks, process, kv } = world.client('a', { ttlMs })
    const take = async () => [
      await locks.acquire('l'),
      await locks.acquire('r', { mode: 'shared' }),
      await locks.semaphore('s', 2).acquire(),
      await locks.election('e').campaign(),
    ]
    const first = await world.runtime.settle(take())
    expect(world.store.leases.size).to.equal(1)
    const { requestsSent } = kv
    await world.runtime.settle(locks.acquire('another').then((handle) => handle.release()))
    expect(kv.requestsSent - requestsSent, 'a put and a delete').to.equal(2)
    await world.runtime.advance(3 * ttlMs)
    expect(first.map(({ held }) => held)).to.deep.equal([true, true, true, true])
    process.pause()
    await world.runtime.advance(ttlMs + 1000)
    process.resume()
    await world.runtime.advance(10)
    expect(first.map(({ signal }) => signal.reason?.why)).to.deep.equal(Array(4).fill('expired'))
    expect(world.keys).to.equal(0)
    const second = await world.runtime.settle(take())
    expect(world.store.leases.size).to.equal(1)
    await world.runtime.settle(locks.close())
    expect(second.map(({ signal }) => signal.reason?.why)).to.deep.equal(Array(4).fill('session-closed'))
    expect([world.keys, world.store.leases.size]).to.deep.equal([0, 0])
  })
})

describe('lock cleanup', () => {
  it('a thousand locks whose processes die in various ways leave no keys after their leases expire', async () => {
    const world = new World(11)
    for (let number = 0; number < 100; number++) {
      const { locks, process, kv } = world.client(`${number}`, { ttlMs })
      for (let of = 0; of < 10; of++) {
        const name = `${number}/${of}`
        void locks.acquire(name).catch(() => {})
        void locks.acquire(name, { timeoutMs: 5 * of }).catch(() => {})
        void locks
          .semaphore(name, 1)
          .acquire()
          .catch(() => {})
      }
      await world.runtime.advance(world.runtime.random() * 20)
      if (number % 3 === 0) kv.cut = 'both'
      process.pause()
    }
    expect(world.keys).to.be.greaterThan(500)
    await world.runtime.advance(ttlMs + 1000)
    expect(world.keys).to.equal(0)
    expect(world.store.leases.size).to.equal(0)
  })

  it('an idle session ends automatically, and the next lock starts a new one', async () => {
    const world = new World(12)
    const { locks, kv } = world.client('a', { ttlMs })
    await world.runtime.settle(locks.lock('l').run(() => {}))
    expect(world.store.leases.size).to.equal(1)
    await world.runtime.advance(2 * ttlMs)
    expect(world.store.leases.size).to.equal(0)
    const { requestsSent } = kv
    await world.runtime.advance(10 * ttlMs)
    expect(kv.requestsSent, 'nothing is renewed').to.equal(requestsSent)
    expect((await world.runtime.settle(locks.acquire('l'))).held).to.equal(true)
  })
})

describe('createFence', () => {
  it('refuses a token below the greatest that it has seen, even in another process', async () => {
    const world = new World(13)
    const [a, b] = ['a', 'b'].map((name) => world.client(name, { ttlMs }))
    const handles: LockHandle[] = []
    for (const client of [a!, b!]) {
      const handle = await world.runtime.settle(client.locks.acquire('l'))
      handles.push(handle)
      await world.runtime.settle(handle.release())
    }
    const [old, fresh] = handles.map(({ token }) => token) as [bigint, bigint]
    const check = (client: typeof a, token: bigint) =>
      world.runtime.settle(createFence(client!.kv, 'disk').check(token))
    await check(a, old)
    await check(a, old)
    await check(b, fresh)
    const refused = await rejection(check(a, old))
    expect(refused)
      .to.be.instanceOf(ConditionFailedError)
      .that.includes({ code: 'FENCED', actualRevision: Number(fresh) })
    await check(b, fresh)
    expect(await rejection(check(b, 7 as unknown as bigint))).to.be.instanceOf(InvalidArgumentError)
  })
})

describe('a lock holder', () => {
  it('gets a scope that can be spread and keeps its signal and its guard', async () => {
    const world = new World(20)
    const spread = await world.runtime.settle(
      world
        .client('a')
        .locks.lock('l')
        .run((scope) => ({ ...scope })),
    )
    expect(Object.keys(spread)).to.have.members(['token', 'guard', 'signal', 'handle'])
    expect(spread.signal).to.equal(spread.handle.signal)
  })

  it('can fence a transaction with a lock that has no tag, but no plain write in another shard', async () => {
    const world = new World(20)
    const { locks, kv } = world.client('a')
    await world.runtime.settle(async () => {
      const write = (fence: Fence) => kv.transaction((tx) => tx.put('total', '1'), { fence })
      const fence = await locks.lock('invoices').run(async ({ guard }) => {
        await write(guard)
        expect(await rejection(kv.put('total', '2', { fence: guard }))).to.include({ code: 'CROSS_SHARD' })
        return guard
      })
      expect(await rejection(write(fence))).to.include({ code: 'FENCED' })
      expect(await kv.get('total')).to.include({ version: 1 })
    })
  })

  it('cannot be a generator or return one, whose body would run after the release', async () => {
    const world = new World(20)
    const { locks } = world.client('a')
    async function* rows() {
      yield 1
    }
    await world.runtime.settle(async () => {
      for (const run of [rows, () => rows(), rows.bind(null)])
        for (const call of [() => locks.lock('l').run(run), () => locks.semaphore('l', 2).run(run)])
          expect(String(await rejection(call()))).to.include('generator')
      expect((await locks.inspect('l')).holder).to.equal(null)
    })
  })

  it('can fence its writes with a copy of its scope', async () => {
    const world = new World(20)
    const { locks, kv } = world.client('a')
    await world.runtime.settle(async () => {
      const copy = await locks.lock('{l}').run((scope) => ({ ...scope }))
      expect(copy.token).to.equal(copy.handle.token)
      expect(await kv.put('{l}/late', '', { fence: copy.guard }).catch(({ code }) => code)).to.equal('FENCED')
    })
  })

  it('has fenced writes, which are refused after the release', async () => {
    const world = new World(21)
    const { locks, kv } = world.client('a')
    await world.runtime.settle(async () => {
      const handle = await locks.acquire('{l}')
      await handle.put('{l}/kept', 'x', { ifVersion: 0 })
      await handle.put('{l}/gone', 'x')
      expect(await handle.delete('{l}/gone')).to.include({ deleted: true })
      await handle.release()
      expect(await rejection(handle.put('{l}/kept', 'late'))).to.include({ code: 'FENCED' })
      expect(await rejection(handle.delete('{l}/kept'))).to.include({ code: 'FENCED' })
      expect(await kv.get('{l}/kept')).to.include({ version: 1 })
    })
  })

  it('gets events for its wait, its grant and its release', async () => {
    const world = new World(22)
    const [a, b] = ['a', 'b'].map((name) => world.client(name).locks)
    const told: string[] = []
    b!.on('waiting', ({ name, position }) => told.push(`${name} behind ${position}`))
    for (const event of ['acquired', 'released'] as const) b!.once(event, ({ name }) => told.push(`${event} ${name}`))
    await world.runtime.settle(async () => {
      const first = await a!.acquire('l')
      const second = b!.lock('l').run(() => {})
      await world.runtime.sleep(100)
      await first.release()
      await second
    })
    expect(told).to.deep.equal(['l behind 1', 'acquired l', 'released l'])
  })

  it('has lockDelayMs to stop between a loss and the next grant, while a release has no delay', async () => {
    const world = new World(23)
    const { runtime } = world
    const lockDelayMs = 20_000
    const [a, b] = ['a', 'b'].map((name) => world.client(name, { ttlMs, lockDelayMs }))
    await runtime.settle(async () => {
      await b!.locks.lock('l').run(() => runtime.sleep(3 * ttlMs))
      const handle = await a!.locks.acquire('l', { timeoutMs: 0 })
      a!.kv.faults = { ...a!.kv.faults, requestLost: 1 }
      await runtime.sleep(ttlMs)
      expect(handle.held).to.equal(false)
      const lostMs = runtime.nowMs()
      await b!.locks.acquire('l')
      expect(runtime.nowMs() - lostMs).to.be.within(lockDelayMs - 100, lockDelayMs + 1000)
    })
    expect(() => world.client('c', { lockDelayMs: -1 })).to.throw(InvalidArgumentError, 'lockDelayMs')
    expect(() => a!.kv.lease({ ttlMs: 1000, marginMs: 950 })).to.throw(InvalidArgumentError, 'marginMs')
  })
})
