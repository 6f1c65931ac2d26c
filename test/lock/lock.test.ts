/**
 * Tests exclusive locks, mostly in simulated time: acquiring, leases, releasing, waiters, `run`, `close` and errors.
 */
import { expect } from 'chai'
import { ClosedError, InvalidArgumentError, OutcomeUnknownError, UnavailableError } from '../../src/base/errors.js'
import { systemRuntime } from '../../src/base/runtime.js'
import {
  createLocks,
  type LockHandle,
  LockLostError,
  LockNotHeldError,
  LockTimeoutError,
  type RunScope,
} from '../../src/lock/index.js'
import { queuePrefix } from '../../src/lock/queue-entries.js'
import { ModelKV } from '../../src/testing/model-kv.js'
import { rejection, World } from './support/world.js'

const ttlMs = 3000

describe('lock', () => {
  describe('acquire and release', () => {
    it('grants a free lock, and leaves nothing in the store after the release', async () => {
      const world = new World(1)
      const { locks } = world.client('a')
      const handle = await world.runtime.settle(locks.acquire('l'))
      expect(handle.name).to.equal('l')
      expect(handle.held).to.equal(true)
      expect(handle.token).to.equal(BigInt(world.changes[0]!.revision))
      handle.assertHeld()
      expect(await world.runtime.settle(handle.release())).to.deep.equal({ released: true })
      expect(handle.held).to.equal(false)
      expect(() => handle.assertHeld()).to.throw(LockNotHeldError)
      expect(handle.signal.aborted).to.equal(false)
      expect(world.keys).to.equal(0)
      // A second release succeeds and changes nothing.
      expect(await world.runtime.settle(handle.release())).to.deep.equal({ released: true })
    })

    it('holds a lock exclusively far beyond its TTL by renewing it', async () => {
      const world = new World(2)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      const timeout = await world.runtime.settle(rejection(b.locks.acquire('l', { timeoutMs: 20 * ttlMs })))
      expect(timeout).to.be.instanceOf(LockTimeoutError).that.includes({ code: 'LOCK_TIMEOUT', retryable: true })
      expect(handle.held).to.equal(true)
      expect(handle.signal.aborted).to.equal(false)
    })

    it('hands over to the waiter, with a greater token, though the record was deleted in between', async () => {
      const world = new World(3)
      const a = world.client('a')
      const b = world.client('b')
      const tokens: bigint[] = []
      for (let round = 0; round < 5; round++) {
        for (const { locks } of [a, b]) {
          const handle = await world.runtime.settle(locks.acquire('l'))
          tokens.push(handle.token)
          await world.runtime.settle(handle.release())
          expect(world.keys).to.equal(0)
        }
      }
      expect(tokens).to.deep.equal([...tokens].sort((left, right) => Number(left - right)))
      expect(new Set(tokens).size).to.equal(10)
    })

    it('different names are different locks, held at the same time in either order', async () => {
      const world = new World(4)
      const { locks } = world.client('a')
      const other = world.client('b').locks
      await world.runtime.settle(async () => {
        const one = await locks.acquire('one')
        const two = await locks.acquire('two')
        expect(await other.tryAcquire('one')).to.equal(null)
        expect(await other.tryAcquire('two')).to.equal(null)
        await one.release()
        const again = await other.tryAcquire('one')
        expect(again).not.to.equal(null)
        expect(two.held).to.equal(true)
      })
    })

    it('tryAcquire does not overtake waiters', async () => {
      const world = new World(5)
      const a = world.client('a')
      const b = world.client('b')
      const c = world.client('c')
      await world.runtime.settle(async () => {
        const first = await a.locks.acquire('l')
        const waiting = b.locks.acquire('l')
        await world.runtime.sleep(200)
        await first.release()
        expect(await c.locks.tryAcquire('l')).to.equal(null)
        const second = await waiting
        expect(second.held).to.equal(true)
      })
    })

    it("a new process acquires a dead holder's lock on its first attempt once the lease has expired", async () => {
      const world = new World(6)
      const a = world.client('a', { ttlMs })
      await world.runtime.settle(a.locks.acquire('l'))
      a.process.pause()
      await world.runtime.advance(ttlMs / 2)
      expect(await world.runtime.settle(world.client('b').locks.tryAcquire('l'))).to.equal(null)
      await world.runtime.advance(ttlMs)
      expect((await world.runtime.settle(world.client('c').locks.tryAcquire('l')))?.held).to.equal(true)
    })

    it('is not reentrant: a second acquire by the same holder waits', async () => {
      const world = new World(7)
      const { locks } = world.client('a')
      await world.runtime.settle(locks.acquire('l'))
      expect(await world.runtime.settle(rejection(locks.acquire('l', { timeoutMs: 1000 })))).to.be.instanceOf(
        LockTimeoutError,
      )
      expect(await world.runtime.settle(locks.tryAcquire('l'))).to.equal(null)
    })

    it('releases the lock on disposal', async () => {
      const world = new World(8)
      const { locks } = world.client('a')
      const handle = await world.runtime.settle(locks.acquire('l'))
      await world.runtime.settle(async () => handle[Symbol.asyncDispose]())
      expect(handle.held).to.equal(false)
      expect(world.keys).to.equal(0)
    })

    it('inspect shows the holder, its token and the queue, and changes nothing', async () => {
      const world = new World(9)
      const a = world.client('a')
      const b = world.client('b')
      const c = world.client('c')
      await world.runtime.settle(async () => {
        expect(await c.locks.inspect('l')).to.deep.equal({ name: 'l', holder: null, waiters: [] })
        const handle = await a.locks.acquire('l', { label: 'nightly report' })
        expect((await c.locks.inspect('l')).holder).to.include({
          label: 'nightly report',
          token: handle.token,
          ttlMs,
        })
        const waiting = b.locks.acquire('l')
        await world.runtime.sleep(2 * ttlMs + 200)
        const writes = world.changes.length
        const seen = await c.locks.inspect('l')
        expect(world.changes.length).to.equal(writes)
        expect(seen.holder?.token).to.equal(handle.token)
        expect(seen.holder?.leaseLeftMs).to.be.above(ttlMs / 2)
        expect(seen.waiters.map(({ label }) => label)).to.deep.equal(['b'])
        await handle.release()
        await waiting
      })
    })
  })

  describe('the lease', () => {
    it('hazard p10: is lost while the holder is paused, and the signal aborts when it resumes', async () => {
      const world = new World(10)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      a.process.pause()
      const next = await world.runtime.settle(b.locks.acquire('l'))
      expect(next.token > handle.token).to.equal(true)
      a.process.resume()
      await world.runtime.advance(1)
      expect(handle.held).to.equal(false)
      expect(handle.signal.aborted).to.equal(true)
      expect(handle.signal.reason)
        .to.be.instanceOf(LockLostError)
        .that.includes({ why: 'expired', code: 'LOCK_LOST', retryable: false })
      expect(() => handle.assertHeld()).to.throw(LockLostError)
      expect(next.held).to.equal(true)
    })

    it('is seen as lost right after the event loop was blocked, before any timer runs', async () => {
      const kv = new ModelKV({ runtime: systemRuntime })
      const locks = createLocks(kv, { session: { ttlMs: 100 } })
      const handle = await locks.acquire('l')
      const startMs = systemRuntime.nowMs()
      while (systemRuntime.nowMs() - startMs < 150);
      expect(handle.held).to.equal(false)
      expect(() => handle.assertHeld()).to.throw(LockLostError)
      const { released, lost } = await handle.release()
      expect(released).to.equal(false)
      expect(lost?.why).to.equal('expired')
      await locks.close()
    })

    it('hazard l2: is lost when the store is unreachable, before another process can acquire the lock', async () => {
      const world = new World(11)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      let lostAtMs = 0
      handle.signal.addEventListener('abort', () => {
        lostAtMs = world.runtime.nowMs()
      })
      a.kv.cut = 'both'
      const next = await world.runtime.settle(b.locks.acquire('l'))
      expect(lostAtMs).to.be.greaterThan(0)
      expect(lostAtMs).to.be.lessThan(world.changes.at(-1)!.atMs)
      expect(handle.signal.reason).to.include({ why: 'unreachable' })
      expect(next.held).to.equal(true)
    })

    it('survives an outage that is shorter than the lease', async () => {
      const world = new World(12)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      await world.runtime.settle(async () => {
        for (let round = 0; round < 10; round++) {
          a.kv.cut = 'both'
          b.kv.cut = 'both'
          await world.runtime.sleep(ttlMs / 2)
          a.kv.cut = 'none'
          b.kv.cut = 'none'
          await world.runtime.sleep(ttlMs / 2)
          expect(handle.held, `round ${round}`).to.equal(true)
          expect(await b.locks.tryAcquire('l')).to.equal(null)
        }
      })
    })

    it('is measured from the request that granted or renewed it, not from the response', async () => {
      const world = new World(13)
      const faults = { minimumDelayMs: 150, maximumDelayMs: 150 }
      const lostAtMs = async (name: string, cutAtMs: number) => {
        const startMs = world.runtime.nowMs()
        const a = world.client(name, { ttlMs, faults })
        const handle = await world.runtime.settle(a.locks.acquire(name))
        await world.runtime.advance(startMs + cutAtMs - world.runtime.nowMs())
        a.kv.cut = 'both'
        while (handle.held) await world.runtime.advance(1)
        return world.runtime.nowMs() - startMs
      }
      // The lease is requested first. Its renewal is sent after 1000 ms, and is answered after 1300 ms.
      expect(await lostAtMs('before the renewal is answered', 1200)).to.be.within(ttlMs * 0.9, ttlMs * 0.9 + 2)
      expect(await lostAtMs('after that', 1400)).to.be.within(1000 + ttlMs * 0.9, 1000 + ttlMs * 0.9 + 2)
    })

    it('is not revived by a response that arrives after the loss', async () => {
      const world = new World(17)
      const a = world.client('a', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      a.kv.faults = { ...a.kv.faults, minimumDelayMs: 1800, maximumDelayMs: 1800 }
      await world.runtime.advance(0.95 * ttlMs)
      expect(handle.signal.aborted).to.equal(true)
      await world.runtime.advance(0.8 * ttlMs)
      expect(world.record().holder?.label, 'the renewal was executed').to.equal('a')
      expect(handle.held).to.equal(false)
    })

    it('hazard D9.64: is not granted if it expired before the response arrived', async () => {
      const world = new World(14)
      const a = world.client('a', { ttlMs: 300, faults: { minimumDelayMs: 1, maximumDelayMs: 1 } })
      // The response to the acquiring write waits in a paused process for longer than the lease.
      world.onChange = () => {
        world.onChange = () => {}
        a.process.pause()
        world.runtime.schedule(1000, () => a.process.resume())
      }
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      expect(handle.held).to.equal(true)
      expect(world.runtime.nowMs()).to.be.greaterThan(1000)
      expect(handle.token).to.equal(BigInt(world.record().holder!.token))
    })

    it('is lost when its record is deleted', async () => {
      const world = new World(15)
      const a = world.client('a', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      const [place] = world.store.page({ prefix: 'quorate/lock/', reverse: false }, 1)
      world.store.remove(place!.key)
      await world.runtime.advance(ttlMs)
      expect(handle.signal.reason).to.include({ why: 'revoked' })
    })
  })

  describe('release', () => {
    it('hazard l4: reports an earlier loss, and does not affect the next holder', async () => {
      const world = new World(20)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      a.process.pause()
      const next = await world.runtime.settle(b.locks.acquire('l'))
      a.process.resume()
      const { released, lost } = await world.runtime.settle(handle.release())
      expect(released).to.equal(false)
      expect(lost).to.be.instanceOf(LockLostError).that.includes({ lockName: 'l', token: handle.token })
      await world.runtime.advance(3 * ttlMs)
      expect(next.held).to.equal(true)
      expect(BigInt(world.record().holder!.token)).to.equal(next.token)
    })

    it('hazard l3: determines its outcome by a read if its response is lost', async () => {
      const world = new World(21)
      const a = world.client('a', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      a.kv.faults = { ...a.kv.faults, replyLost: 1 }
      world.onChange = () => {
        // The write was applied. Responses arrive again from now on, except for this write and its retries, until its
        // deadline.
        world.onChange = () => {}
        world.runtime.schedule(ttlMs / 3, () => {
          a.kv.faults = { ...a.kv.faults, replyLost: 0 }
        })
      }
      expect(await world.runtime.settle(handle.release())).to.deep.equal({ released: true })
      expect(world.keys).to.equal(0)
    })

    it('reports a loss at the end of the lease if the store is unreachable, and cleans up later', async () => {
      const world = new World(22)
      const a = world.client('a', { ttlMs })
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      a.kv.cut = 'both'
      const { released, lost } = await world.runtime.settle(handle.release())
      expect(released).to.equal(false)
      expect(lost?.why).to.equal('unreachable')
      expect(world.runtime.nowMs()).to.be.within(ttlMs * 0.9, ttlMs * 1.1)
      a.kv.cut = 'none'
      await world.runtime.advance(ttlMs)
      expect(world.keys).to.equal(0)
    })
  })

  describe('waiters', () => {
    it('hazard l3: an acquire whose response was lost finds its entry by nonce, and takes the lock once', async () => {
      const world = new World(30)
      const a = world.client('a', { ttlMs })
      world.onChange = () => {
        world.onChange = () => {}
        a.kv.cut = 'replies'
        world.runtime.schedule(ttlMs / 2, () => {
          a.kv.cut = 'none'
        })
      }
      const handle = await world.runtime.settle(a.locks.acquire('l'))
      expect(handle.token).to.equal(BigInt(world.changes[0]!.revision))
      expect(world.changes).to.have.length(1)
      expect(await world.runtime.settle(handle.release())).to.deep.equal({ released: true })
    })

    it("a paused waiter does not mistake a holder's new grant for its earlier, expired one", async () => {
      const world = new World(41)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      const c = world.client('c', { ttlMs })
      world.onChange = () => {
        world.onChange = () => {}
        a.kv.cut = 'both'
      }
      const acquiring = a.locks.acquire('l')
      await world.runtime.advance(50)
      expect(world.record().holder?.label).to.equal('a')
      // b sees the first holder, and is then paused.
      const watching = b.locks.acquire('l')
      await world.runtime.advance(200)
      b.process.pause()
      const between = await world.runtime.settle(c.locks.acquire('l'))
      await world.runtime.settle(between.release())
      a.kv.cut = 'none'
      const handle = await world.runtime.settle(acquiring)
      expect(handle.token > between.token).to.equal(true)
      b.process.resume()
      await world.runtime.advance(ttlMs)
      expect(handle.held).to.equal(true)
      expect(world.record().holder?.label).to.equal('a')
      await world.runtime.settle(handle.release())
      expect((await world.runtime.settle(watching)).held).to.equal(true)
    })

    it('an aborted acquire whose response was lost leaves neither holder nor waiter', async () => {
      for (const taken of [false, true]) {
        const world = new World(31)
        const a = world.client('a', { ttlMs })
        const b = world.client('b', { ttlMs })
        const first = taken ? await world.runtime.settle(b.locks.acquire('l')) : null
        const controller = new AbortController()
        const acquiring = rejection(a.locks.acquire('l', { signal: controller.signal }))
        world.onChange = ({ record }) => {
          const label = record.holder?.label === 'a' || record.waiters.some((waiter) => waiter.label === 'a')
          if (!label) return
          world.onChange = () => {}
          controller.abort(new Error('changed my mind'))
        }
        expect(await world.runtime.settle(acquiring)).to.have.property('message', 'changed my mind')
        await world.runtime.settle(a.locks.close())
        expect(world.record().waiters).to.deep.equal([])
        expect(world.record().holder?.label).to.equal(taken ? 'b' : undefined)
        expect(first?.held).to.equal(taken ? true : undefined)
      }
    })

    it('an acquiring write that arrives after its caller gave up is undone', async () => {
      const world = new World(32)
      const a = world.client('a', { ttlMs, faults: { minimumDelayMs: 1, maximumDelayMs: 1 } })
      const b = world.client('b', { ttlMs })
      // The read is quick; the write takes two seconds to arrive.
      const slowPut = a.kv.put.bind(a.kv)
      a.kv.put = (key, value, options) => {
        a.kv.put = slowPut
        a.kv.faults = { ...a.kv.faults, minimumDelayMs: 2000, maximumDelayMs: 2000 }
        const written = slowPut(key, value, options)
        a.kv.faults = { ...a.kv.faults, minimumDelayMs: 1, maximumDelayMs: 1 }
        return written
      }
      expect(await world.runtime.settle(rejection(a.locks.acquire('l', { timeoutMs: 90 })))).to.be.instanceOf(
        LockTimeoutError,
      )
      await world.runtime.advance(4000)
      expect(world.changes, 'written after all, and taken back').to.have.length(2)
      expect(world.record().holder).to.equal(null)
      const handle = await world.runtime.settle(b.locks.tryAcquire('l'))
      expect(handle?.held).to.equal(true)
    })

    it('an aborted and a timed-out waiter leave the queue, and the next one gets the lock', async () => {
      const world = new World(33)
      const [a, b, c, d] = ['a', 'b', 'c', 'd'].map((name) => world.client(name, { ttlMs }))
      await world.runtime.settle(async () => {
        const first = await a!.locks.acquire('l')
        const controller = new AbortController()
        const aborted = rejection(b!.locks.acquire('l', { signal: controller.signal }))
        await world.runtime.sleep(100)
        const timedOut = rejection(c!.locks.acquire('l', { timeoutMs: 400 }))
        await world.runtime.sleep(100)
        const last = d!.locks.acquire('l')
        await world.runtime.sleep(100)
        expect((await a!.locks.inspect('l')).waiters.map(({ label }) => label)).to.deep.equal(['b', 'c', 'd'])
        controller.abort(new Error('stop'))
        expect(await aborted).to.have.property('message', 'stop')
        expect(await timedOut).to.be.instanceOf(LockTimeoutError)
        await world.runtime.sleep(100)
        expect((await a!.locks.inspect('l')).waiters.map(({ label }) => label)).to.deep.equal(['d'])
        const releasedAtMs = world.runtime.nowMs()
        await first.release()
        expect((await last).held).to.equal(true)
        // The grant comes within the longest polling interval, without waiting for a lease to expire.
        expect(world.runtime.nowMs() - releasedAtMs).to.be.lessThan(1000)
      })
    })

    it('each waiter acquires within two round trips of the release, however long the lock was held', async () => {
      const world = new World(340)
      const [a, b, c] = ['a', 'b', 'c'].map((name) =>
        world.client(name, { ttlMs, faults: { minimumDelayMs: 5, maximumDelayMs: 5 } }),
      )
      await world.runtime.settle(async () => {
        const first = await a!.locks.acquire('l')
        const next = b!.locks.acquire('l')
        await world.runtime.sleep(50)
        const last = c!.locks.acquire('l')
        await world.runtime.sleep(40_000)
        const grantedAfterMs = async (next: Promise<LockHandle>, release: Promise<unknown>) => {
          await Promise.all([next, release])
          return world.runtime.nowMs() - world.changes.at(-1)!.atMs
        }
        // The model's watches need a notification and a fetch, sometimes twice.
        expect(await grantedAfterMs(next, first.release())).to.be.at.most(25)
        const second = await next
        await world.runtime.sleep(20_000)
        expect(await grantedAfterMs(last, second.release())).to.be.at.most(25)
        await (await last).release()
      })
    })

    it('waiters poll if the store has no watches, or if its watches fail', async () => {
      const failing = {
        ready: Promise.reject(new Error('no watch today')),
        async *[Symbol.asyncIterator]() {
          yield await Promise.reject(new Error('no watch today'))
        },
        close: async () => {},
      }
      failing.ready.catch(() => {})
      const refusing = () => {
        throw new Error('no watch at all')
      }
      for (const watch of [undefined, () => failing, refusing]) {
        const world = new World(341)
        const [a, b] = ['a', 'b'].map((name) => world.client(name, { ttlMs }))
        Object.assign(b!.kv, { watch })
        await world.runtime.settle(async () => {
          const first = await a!.locks.acquire('l')
          const next = b!.locks.acquire('l')
          await world.runtime.sleep(5000)
          const releasedAtMs = world.runtime.nowMs()
          await first.release()
          expect((await next).held).to.equal(true)
          expect(world.runtime.nowMs() - releasedAtMs).to.be.lessThan(1000)
        })
      }
    })

    it('an aborted signal acquires nothing, and a timeout of 0 acquires only a free lock', async () => {
      const world = new World(34)
      const { locks, kv } = world.client('a')
      const reason = new Error('before')
      expect(await world.runtime.settle(rejection(locks.acquire('l', { signal: AbortSignal.abort(reason) })))).to.equal(
        reason,
      )
      expect(kv.requestsSent).to.equal(0)
      const handle = await world.runtime.settle(locks.acquire('l', { timeoutMs: 0 }))
      expect(handle.held).to.equal(true)
      const startMs = world.runtime.nowMs()
      expect(await world.runtime.settle(rejection(locks.acquire('l', { timeoutMs: 0 })))).to.be.instanceOf(
        LockTimeoutError,
      )
      expect(await world.runtime.settle(locks.tryAcquire('l', { timeoutMs: 0 }))).to.equal(null)
      expect(world.runtime.nowMs() - startMs).to.be.lessThan(50)
      expect(world.record().waiters).to.deep.equal([])
    })

    it("a restarted process does not treat its predecessor's record as its own", async () => {
      const world = new World(35)
      const before = world.client('same', { ttlMs })
      const old = await world.runtime.settle(before.locks.acquire('l'))
      before.process.pause()
      const after = world.client('same', { ttlMs })
      expect(await world.runtime.settle(after.locks.tryAcquire('l'))).to.equal(null)
      const handle = await world.runtime.settle(after.locks.acquire('l'))
      expect(world.runtime.nowMs()).to.be.greaterThan(ttlMs)
      expect(handle.token > old.token).to.equal(true)
    })

    it('each release wakes only the first of 100 waiters, without flooding the store', async () => {
      const world = new World(36)
      const holder = world.client('holder', { ttlMs })
      const order: number[] = []
      const handleBefore = await world.runtime.settle(holder.locks.acquire('l'))
      const waiting: Promise<void>[] = []
      await world.runtime.settle(async () => {
        for (let number = 0; number < 100; number++) {
          const { locks } = world.client(`w${number}`, { ttlMs })
          const run = async () => {
            const handle = await locks.acquire('l')
            order.push(number)
            expect(handle.held).to.equal(true)
            await world.runtime.sleep(10)
            await handle.release()
          }
          waiting.push(run())
          // Start the waiters one by one, so that their order is known.
          while (world.record().waiters.length <= number) await world.runtime.sleep(1)
        }
      })
      const requestsBefore = world.clients.reduce((sum, { kv }) => sum + kv.requestsSent, 0)
      const startMs = world.runtime.nowMs()
      await world.runtime.settle(handleBefore.release())
      await world.runtime.settle(Promise.all(waiting))
      expect(order).to.deep.equal(Array.from({ length: 100 }, (_, number) => number))
      const requests = world.clients.reduce((sum, { kv }) => sum + kv.requestsSent, 0) - requestsBefore
      const elapsedMs = world.runtime.nowMs() - startMs
      // A handover takes at least three writes. The reads of the other waiters stay within a constant factor.
      expect(requests / 100, 'requests for each grant').to.be.lessThan(25)
      expect(elapsedMs / 100, 'milliseconds for each grant, with 10 of work').to.be.lessThan(35)
      expect(world.keys).to.equal(0)
    })

    it('100 simultaneous callers all acquire the lock in sequence', async () => {
      const world = new World(37)
      let inside = 0
      let served = 0
      await world.runtime.settle(
        Promise.all(
          Array.from({ length: 100 }, async (_, number) => {
            const { locks } = world.client(`w${number}`, { ttlMs })
            await locks.lock('l').run(async () => {
              expect(++inside).to.equal(1)
              await world.runtime.sleep(5)
              inside--
              served++
            })
          }),
        ),
      )
      expect(served).to.equal(100)
      const requests = world.clients.reduce((sum, { kv }) => sum + kv.requestsSent, 0)
      expect(requests / 100).to.be.lessThan(60)
      expect(world.keys).to.equal(0)
    })

    it('1,000 waiters wake one at a time', async () => {
      const world = new World(38)
      const first = await world.runtime.settle(world.client('holder', { ttlMs: 60_000 }).locks.acquire('crowd'))
      let served = 0
      for (let process = 0; process < 50; process++) {
        const { locks } = world.client(`${process}`, { ttlMs: 60_000 })
        for (let number = 0; number < 20; number++)
          void locks.lock('crowd').run(() => {
            served++
          })
      }
      while (world.record('crowd').waiters.length < 1000) await world.runtime.advance(100)
      await world.runtime.advance(1000)
      const requests = () => world.clients.reduce((sum, { kv }) => sum + kv.requestsSent, 0)
      const before = requests()
      await world.runtime.settle(first.release())
      while (served < 10) await world.runtime.advance(1)
      expect(requests() - before, 'for ten who were served, whoever else waits').to.be.at.most(200)
    })

    it('dead waiters are skipped, and their queue entries are removed', async () => {
      const world = new World(39)
      const holder = world.client('holder', { ttlMs })
      const first = await world.runtime.settle(holder.locks.acquire('l'))
      for (let number = 0; number < 20; number++) {
        const dead = world.client(`dead${number}`, { ttlMs })
        void dead.locks.acquire('l')
        while (world.record().waiters.length <= number) await world.runtime.advance(1)
        dead.process.pause()
      }
      const living = world.client('living', { ttlMs }).locks.acquire('l')
      await world.runtime.advance(500)
      await world.runtime.settle(first.release())
      const freeAtMs = world.runtime.nowMs()
      const handle = await world.runtime.settle(living)
      expect(world.runtime.nowMs() - freeAtMs).to.be.lessThan(ttlMs + 1000)
      expect(world.record().waiters).to.deep.equal([])
      await world.runtime.settle(handle.release())
      expect(world.keys).to.equal(0)
    })

    it('a waiter that was skipped during a stall queues again', async () => {
      const world = new World(40)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      const c = world.client('c', { ttlMs })
      const first = await world.runtime.settle(a.locks.acquire('l'))
      const second = b.locks.acquire('l')
      await world.runtime.advance(100)
      const third = c.locks.acquire('l')
      await world.runtime.advance(100)
      b.process.pause()
      await world.runtime.settle(first.release())
      const taken = await world.runtime.settle(third)
      b.process.resume()
      await world.runtime.advance(1000)
      await world.runtime.settle(taken.release())
      expect((await world.runtime.settle(second)).token > taken.token).to.equal(true)
    })
  })

  describe('run', () => {
    it('passes a token and a signal to the callback, returns its value, and releases the lock', async () => {
      const world = new World(50)
      const { locks } = world.client('a')
      const value = await world.runtime.settle(
        locks.lock('l').run(({ token, signal, handle }) => {
          expect(token).to.equal(handle.token)
          expect(signal).to.equal(handle.signal)
          expect(handle.held).to.equal(true)
          return 42
        }),
      )
      expect(value).to.equal(42)
      expect(world.keys).to.equal(0)
    })

    it('releases the lock and rethrows if the callback throws', async () => {
      const world = new World(51)
      const { locks } = world.client('a')
      const planted = new Error('planted')
      const failed = await world.runtime.settle(
        rejection(
          locks.lock('l').run(() => {
            throw planted
          }),
        ),
      )
      expect(failed).to.equal(planted)
      expect(world.keys).to.equal(0)
    })

    it('aborts the signal on a loss, and by default reports the loss even if the callback succeeds', async () => {
      for (const onLost of ['reject', 'ignore'] as const) {
        const world = new World(52)
        const a = world.client('a', { ttlMs })
        const b = world.client('b', { ttlMs })
        const work = ({ signal }: RunScope) =>
          new Promise<string>((resolve) => {
            signal.addEventListener('abort', () => resolve('stopped by the signal'))
          })
        const running = a.locks.lock('l').run(work, { onLost })
        await world.runtime.advance(100)
        a.process.pause()
        await world.runtime.settle(b.locks.acquire('l'))
        a.process.resume()
        if (onLost === 'ignore') expect(await world.runtime.settle(running)).to.equal('stopped by the signal')
        else expect(await world.runtime.settle(rejection(running))).to.be.instanceOf(LockLostError)
      }
    })

    it('hazard l1: a stale token is refused by a guarded write', async () => {
      const world = new World(53)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      let greatest = 0n
      const accepted: string[] = []
      const guardedWrite = (fence: bigint, what: string) => {
        if (fence < greatest) throw new Error(`stale token ${fence}, seen ${greatest}`)
        greatest = fence
        accepted.push(what)
      }
      const slow = await world.runtime.settle(a.locks.acquire('l'))
      // a has checked its lock, and stalls before it writes.
      expect(slow.held).to.equal(true)
      a.process.pause()
      const quick = await world.runtime.settle(b.locks.acquire('l'))
      guardedWrite(quick.token, 'b')
      expect(() => guardedWrite(slow.token, 'a')).to.throw(/stale token/)
      expect(accepted).to.deep.equal(['b'])
    })
  })

  describe('close', () => {
    it('releases held locks, ends pending waits, and refuses later calls', async () => {
      const world = new World(60)
      const a = world.client('a', { ttlMs })
      const b = world.client('b', { ttlMs })
      await world.runtime.settle(async () => {
        const handle = await a.locks.acquire('l')
        const other = await b.locks.acquire('other')
        const waiting = rejection(a.locks.acquire('other'))
        await world.runtime.sleep(200)
        await a.locks.close()
        expect(handle.signal.reason).to.include({ why: 'session-closed' })
        expect(await waiting).to.be.instanceOf(ClosedError)
        expect(world.record('l').holder).to.equal(null)
        expect(world.record('other').waiters).to.deep.equal([])
        expect(other.held).to.equal(true)
        expect(await rejection(a.locks.acquire('l'))).to.be.instanceOf(ClosedError)
        expect(await rejection(a.locks.tryAcquire('l'))).to.be.instanceOf(ClosedError)
        await a.locks[Symbol.asyncDispose]()
      })
    })

    it('does not hang if the store is unreachable', async () => {
      const world = new World(61)
      const { locks, kv } = world.client('a', { ttlMs: 60_000 })
      await world.runtime.settle(locks.acquire('l'))
      kv.cut = 'both'
      const startMs = world.runtime.nowMs()
      await world.runtime.settle(locks.close({ timeoutMs: 500 }))
      expect(world.runtime.nowMs() - startMs).to.equal(500)
    })
  })

  describe('errors', () => {
    it("acquire waits through an outage, and its timeout has the store's error as its cause", async () => {
      const world = new World(70)
      const { locks, kv } = world.client('a', { ttlMs })
      kv.cut = 'both'
      const acquiring = locks.acquire('l')
      await world.runtime.advance(30_000)
      kv.cut = 'none'
      const handle = await world.runtime.settle(acquiring)
      await world.runtime.settle(handle.release())
      kv.cut = 'both'
      const timeout = await world.runtime.settle(rejection(locks.acquire('l', { timeoutMs: 5000 })))
      expect(timeout).to.be.instanceOf(LockTimeoutError)
      expect(timeout.cause).to.be.instanceOf(UnavailableError)
    })

    it('tryAcquire reports an unavailable store and an unknown outcome', async () => {
      const world = new World(71)
      const { locks, kv } = world.client('a', { ttlMs })
      kv.cut = 'both'
      expect(await world.runtime.settle(rejection(locks.tryAcquire('l', { timeoutMs: 500 })))).to.be.instanceOf(
        UnavailableError,
      )
      kv.cut = 'none'
      world.onChange = () => {
        kv.cut = 'replies'
      }
      expect(await world.runtime.settle(rejection(locks.tryAcquire('l', { timeoutMs: 1500 })))).to.be.instanceOf(
        OutcomeUnknownError,
      )
      world.onChange = () => {}
      kv.cut = 'none'
      await world.runtime.advance(ttlMs)
      expect(world.record().holder).to.equal(null)
    })

    it('unrelated values under the lock prefix are ignored and preserved', async () => {
      const world = new World(72)
      const { locks, kv } = world.client('a')
      const place = `${queuePrefix('quorate/lock/', 'l', 'lock')}${'0'.repeat(32)}x/longer`
      const keys = ['quorate/lock/l', 'quorate/lock/m', place]
      for (const key of keys) await world.runtime.settle(kv.put(key, new Uint8Array([0x94, 1, 2, 3])))
      for (const name of ['l', 'm']) {
        const handle = await world.runtime.settle(locks.tryAcquire(name))
        expect((await world.runtime.settle(locks.inspect(name))).holder?.token).to.equal(handle!.token)
        expect((await world.runtime.settle(locks.list())).map((each) => each.name)).to.deep.equal([name])
        await world.runtime.settle(handle!.release())
      }
      expect(world.keys).to.equal(keys.length)
      const { requestsSent } = kv
      expect(await world.runtime.settle(rejection(locks.acquire('n'.repeat(5000))))).to.have.property(
        'code',
        'KEY_TOO_LARGE',
      )
      expect(kv.requestsSent).to.equal(requestsSent)
    })

    it('hazard E1.30: leases, labels, names and timeouts out of range are refused at the call', async () => {
      const world = new World(73)
      const { kv, locks } = world.client('a')
      for (const bad of [0, -1, 99, 3_600_001, 315_360_000_000, Number.NaN, Number.POSITIVE_INFINITY]) {
        expect(() => createLocks(kv, { session: { ttlMs: bad } }), `ttlMs ${bad}`).to.throw(InvalidArgumentError)
      }
      expect(() => createLocks(kv, { label: 'x'.repeat(129) })).to.throw(InvalidArgumentError)
      expect(() => locks.lock('')).to.throw(InvalidArgumentError)
      for (const call of [
        () => locks.acquire(''),
        () => locks.acquire('l', { timeoutMs: -1 }),
        () => locks.acquire('l', { timeoutMs: Number.NaN }),
        () => locks.tryAcquire('l', { label: 'é'.repeat(65) }),
      ]) {
        expect(await world.runtime.settle(rejection(call()))).to.be.instanceOf(InvalidArgumentError)
      }
      expect(kv.requestsSent).to.equal(0)
    })
  })
})
