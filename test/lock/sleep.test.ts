import { expect } from 'chai'
import { LeaseHandle } from '../../src/kv/calls/lease-handle.js'
import { type SimulatedProcess, SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { forkChild, killChild, nextMessage } from '../support/child.js'
import { withTempDirectory } from '../support/directories.js'
import { World } from './support/world.js'

const ttlMs = 3000

/** A lock or lease that a simulated process holds. */
interface Holding {
  readonly runtime: SimulatedRuntime
  readonly process: SimulatedProcess
  readonly signal: AbortSignal
}

const holdings: Record<string, () => Promise<Holding>> = {
  lock: async () => {
    const world = new World(1)
    const { runtime } = world
    const { process, locks } = world.client('a', { ttlMs })
    const { signal } = await runtime.settle(locks.acquire('l'))
    return { runtime, process, signal }
  },
  lease: async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const process = runtime.process('a')
    const lease = new LeaseHandle({ ttlMs }, { runtime: process, owner: {}, send: () => runtime.sleep(2) })
    await runtime.settle(lease.attach(1, {}))
    return { runtime, process, signal: lease.signal }
  },
}

for (const [name, hold] of Object.entries(holdings))
  describe(`a ${name} on a machine that sleeps`, () => {
    it('is lost at the first check after the sleep, however often it was renewed before', async () => {
      const { runtime, process, signal } = await hold()
      await runtime.advance(10 * ttlMs)
      expect(signal.aborted).to.equal(false)
      process.sleep()
      await runtime.advance(ttlMs)
      process.resume()
      expect(signal.aborted).to.equal(true)
      expect(() => signal.throwIfAborted()).to.throw(signal.reason)
    })

    it('aborts its signal soon after the sleep, without being polled', async () => {
      const { runtime, process, signal } = await hold()
      let told = false
      signal.addEventListener('abort', () => {
        told = true
      })
      await runtime.advance(100)
      process.sleep()
      await runtime.advance(10 * ttlMs)
      process.resume()
      await runtime.advance(200)
      expect(told).to.equal(true)
    })

    it('survives a short sleep', async () => {
      const { runtime, process, signal } = await hold()
      for (let round = 0; round < 20; round++) {
        process.sleep()
        await runtime.advance(ttlMs / 2)
        process.resume()
        await runtime.advance(ttlMs)
        expect(signal.aborted, `round ${round}`).to.equal(false)
      }
    })

    it('is kept when the wall clock is set back, and still detects a later sleep', async () => {
      const { runtime, process, signal } = await hold()
      process.setWallClock(-3_600_000)
      expect(signal.aborted).to.equal(false)
      await runtime.advance(10 * ttlMs)
      expect(signal.aborted).to.equal(false)
      process.sleep()
      await runtime.advance(ttlMs)
      process.resume()
      expect(signal.aborted).to.equal(true)
    })

    it('is lost when the wall clock jumps forward, which is indistinguishable from a sleep', async () => {
      const { process, signal } = await hold()
      process.setWallClock(ttlMs)
      expect(signal.aborted).to.equal(true)
    })
  })

it('a process paused by SIGSTOP beyond its lease sees its lock and lease as lost in its first tick', () =>
  withTempDirectory(async (directory) => {
    const child = forkChild(new URL('./support/lock-process.js', import.meta.url), [directory])
    try {
      await nextMessage(child)
      child.kill('SIGSTOP')
      const found = nextMessage(child)
      const untilMs = performance.now() + 600
      while (performance.now() < untilMs)
        await new Promise((resolve) => setTimeout(resolve, untilMs - performance.now()))
      child.kill('SIGCONT')
      expect(await found).to.deep.equal({ lock: true, lease: true, held: false })
    } finally {
      await killChild(child)
    }
  }))
