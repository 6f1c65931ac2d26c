/** Tests that a semaphore grants its free permits together, and still keeps its limit and the order of its waiters. */
import { expect } from 'chai'
import type { KV, Watch } from '../../src/kv/kv.js'
import type { LockHandle } from '../../src/lock/index.js'
import { seedRange } from '../support/seed.js'
import { burst } from '../support/store-operations.js'
import { sized } from '../support/thorough.js'
import { World } from './support/world.js'

/** Makes a store behave like an application's own `KV`, whose puts report no length of a queue. */
function hideQueueLengths(kv: KV): void {
  const put = kv.put.bind(kv)
  kv.put = (...args) => put(...args).then(({ version, revision }) => ({ version, revision }))
}

/** Makes each scan of a store read one entry at a time, so that it shows many different moments. */
function useTinyPages(kv: KV): void {
  const scan = kv.scan.bind(kv)
  kv.scan = (options) => scan({ ...options, pageEntries: 1 })
}

/** Follows the writes of the store, and records each permit that exceeds the limit or belongs to an earlier waiter. */
function checkGrants(world: World, permits: number) {
  const waiters: string[] = []
  const holders = new Set<string>()
  const seen = { failures: [] as string[], grants: 0, grantsBehindWaiters: 0 }
  let left = { id: '', ahead: 0, revision: 0 }
  world.onWrite = ({ key, value, revision }) => {
    const [, kind, id = ''] = /#(door|permit)\/(.*)$/.exec(Buffer.from(key).toString())!
    if (kind === 'door' && value !== undefined) waiters.push(id)
    else if (kind === 'door') {
      left = { id, ahead: waiters.indexOf(id), revision }
      waiters.splice(left.ahead, 1)
    } else if (value === undefined) holders.delete(id)
    else {
      if (left.id !== id || left.revision !== revision) seen.failures.push(`${id} has not left the queue`)
      if (holders.size + left.ahead >= permits)
        seen.failures.push(`revision ${revision} has ${holders.size} holders and ${left.ahead} earlier waiters`)
      holders.add(id)
      seen.grants++
      if (left.ahead > 0) seen.grantsBehindWaiters++
    }
  }
  return seen
}

async function runSeed(seed: number) {
  const world = new World(seed)
  const { runtime } = world
  const plan = runtime.stream('plan')
  const permits = plan.pick([1, 2, 3, 8])
  const seen = checkGrants(world, permits)
  const watches: Watch[] = []
  // With many processes, each has a small share of the waiters and watches single entries.
  const clients = Array.from({ length: plan.pick([1, 3, 60]) }, () => {
    const faults = { maximumDelayMs: plan.pick([3, 10, 40]), replyLost: plan.pick([0, 0, 0.05]) }
    const client = world.client('client', { ttlMs: 1500, faults })
    if (plan.chance(0.3)) hideQueueLengths(client.kv)
    if (permits < 8 && plan.chance(0.2)) useTinyPages(client.kv)
    const watch = client.kv.watch.bind(client.kv)
    client.kv.watch = (options) => watches[watches.push(watch(options)) - 1]!
    return client
  })
  const handles: LockHandle[] = []
  const ends = { granted: 0, gaveUp: 0, lost: 0 }
  const call = async () => {
    await runtime.sleep(plan.between(0, 2000))
    const { locks, process } = plan.pick(clients)
    const cancel = new AbortController()
    if (plan.chance(0.2)) runtime.schedule(plan.between(0, 500), () => cancel.abort())
    const options = { signal: cancel.signal, timeoutMs: plan.chance(0.3) ? plan.between(1, 1000) : undefined }
    const handle = await locks
      .semaphore('s', permits)
      [plan.chance(0.1) ? 'tryAcquire' : 'acquire'](options)
      .catch((error) => {
        expect(error.name).to.be.oneOf(['AbortError', 'LockTimeoutError', 'UnavailableError', 'OutcomeUnknownError'])
        return null
      })
    ends[handle === null ? 'gaveUp' : 'granted']++
    if (handle === null) return
    handles.push(handle)
    expect(handles.filter(({ held }) => held).length, `holders with seed ${seed}`).to.be.at.most(permits)
    if (plan.chance(0.2)) for (const watch of watches.splice(0, 3)) void watch.close()
    if (plan.chance(0.02)) {
      process.pause()
      runtime.schedule(2500, () => process.resume())
    }
    await runtime.sleep(plan.between(0, 40 * permits))
    if (!(await handle.release()).released) ends.lost++
  }
  await runtime.settle(burst(100, call), { maxSimulatedMs: 600_000 })
  await runtime.advance(5000)
  expect(seen.failures, `seed ${seed}`).to.deep.equal([])
  expect(world.keys, `keys with seed ${seed}`).to.equal(0)
  return { ...ends, grantsBehindWaiters: seen.grantsBehindWaiters }
}

describe('the permits of a semaphore', () => {
  const roundTripMs = 20
  const faults = { minimumDelayMs: roundTripMs / 2, maximumDelayMs: roundTripMs / 2 }

  it('never exceed the limit or go to a later waiter, while callers give up, watches break and leases expire', async () => {
    const outcomes = []
    for (const seed of seedRange(sized(24, 300))) outcomes.push(await runSeed(seed))
    for (const outcome of ['granted', 'gaveUp', 'lost', 'grantsBehindWaiters'] as const)
      expect(outcomes.filter((counts) => counts[outcome] > 0).length, outcome).to.be.above(3)
  })

  for (const processes of [1, 4, 40])
    for (const store of ['reports', 'does not report'])
      it(`go to 40 callers in ${processes} processes at once, if the store ${store} the lengths of queues`, async () => {
        const world = new World(1)
        const { runtime } = world
        const clients = Array.from({ length: processes }, () => world.client('client', { faults }))
        if (store !== 'reports') for (const { kv } of clients) hideQueueLengths(kv)
        const acquireAll = () => burst(40, (index) => clients[index % processes]!.locks.semaphore('s', 40).acquire())
        const roundTrips = async (work: Promise<unknown>) => {
          const startMs = runtime.nowMs()
          await runtime.settle(work)
          return (runtime.nowMs() - startMs) / roundTripMs
        }
        const first = acquireAll()
        expect(await roundTrips(first)).to.be.at.most(5)
        const waiting = acquireAll()
        await runtime.advance(500)
        for (const handle of await first) void handle.release()
        expect(await roundTrips(waiting)).to.be.at.most(5)
      })

  it('go to exactly as many concurrent calls of tryAcquire as there are', async () => {
    const world = new World(1)
    const clients = [3, 10, 30].map((maximumDelayMs) => world.client('client', { faults: { maximumDelayMs } }))
    for (const calls of [20, 50]) {
      const handles = await world.runtime.settle(
        burst(calls, (index) => clients[index % 3]!.locks.semaphore(`s${calls}`, 20).tryAcquire()),
      )
      expect(handles.filter((handle) => handle !== null)).to.have.length(20)
    }
  })

  it('are never refused to as many callers as there are, even if a scan sees each of them twice', async () => {
    const world = new World(1)
    const loop = async (index: number) => {
      const { kv, locks } = world.client('client', { faults: { maximumDelayMs: index === 0 ? 40 : 2 } })
      hideQueueLengths(kv)
      useTinyPages(kv)
      while (world.runtime.nowMs() < endMs) {
        const handle = await locks.semaphore('s', 3).tryAcquire()
        expect(handle).not.to.equal(null)
        await handle!.release()
      }
    }
    const endMs = world.runtime.nowMs() + 5000
    await world.runtime.settle(burst(3, loop))
  })

  it('stay taken between the two events in which a waiter becomes a holder', async () => {
    const world = new World(1)
    const { runtime } = world
    const seen = checkGrants(world, 1)
    const [first, slow] = [world.client('first'), world.client('slow')]
    const open = slow.kv.watch.bind(slow.kv)
    slow.kv.watch = (options) => {
      const watch = open(options)
      const events = watch[Symbol.asyncIterator]()
      const next = () => runtime.sleep(20).then(() => events.next())
      return Object.assign(watch, { [Symbol.asyncIterator]: () => ({ next }) })
    }
    const holder = await runtime.settle(first.locks.semaphore('s', 1).acquire())
    const calls = []
    for (const { locks } of [first, slow, slow]) {
      calls.push(locks.semaphore('s', 1).run(() => runtime.sleep(500)))
      await runtime.advance(200)
    }
    await runtime.settle(Promise.all([holder.release(), ...calls]))
    expect(seen).to.deep.include({ failures: [], grants: 4 })
  })

  it('pass a waiter that has stalled, and leave one for it', async () => {
    const world = new World(1)
    const { runtime } = world
    const [holder, stalled, later] = ['holder', 'stalled', 'later'].map((name) => world.client(name))
    const held = await runtime.settle(burst(2, () => holder!.locks.semaphore('s', 2).acquire()))
    const waiting = stalled!.locks.semaphore('s', 2).acquire()
    await runtime.advance(100)
    stalled!.process.pause()
    await runtime.settle(Promise.all(held.map((handle) => handle.release())))
    const semaphore = later!.locks.semaphore('s', 2)
    expect(await runtime.settle(semaphore.tryAcquire())).to.include({ held: true })
    expect(await runtime.settle(semaphore.tryAcquire())).to.equal(null)
    stalled!.process.resume()
    expect(await runtime.settle(waiting)).to.include({ held: true })
  })
})
