/** A feature gets the whole store, also through a proxy or from a second installation, or it refuses what it is given. */
import { inspect } from 'node:util'
import { expect } from 'chai'
import { createLocks, type Store } from '../../src/index.js'
import { QuorateLevel } from '../../src/level/index.js'
import { fromKv, toArray } from '../../src/mapreduce/index.js'
import { Queue } from '../../src/queue/index.js'
import { History, openMemory, recordHistory } from '../../src/testing/index.js'
import { failureOf } from '../support/conditions.js'

const bundled = (path: string) => import(new URL(`../../bundle/${path}/index.js`, import.meta.url).href)

function observed(kv: Store, calls: PropertyKey[] = []): Store {
  return new Proxy(kv, {
    get(target, name, receiver) {
      const member = Reflect.get(target, name, receiver)
      if (typeof member !== 'function') return member
      return (...args: unknown[]) => {
        calls.push(name)
        return member.apply(target, args)
      }
    },
  })
}

describe('a feature on a store', () => {
  type Start = (kv: Store, work: () => Promise<void>) => Promise<unknown>
  const job = async (queue: Queue<number>, work: () => Promise<void>) => {
    queue.work(work)
    await queue.add(1)
  }
  const starts: Record<string, Start> = {
    'a job on a proxy': (kv, work) => job(new Queue(observed(kv), 'mails'), work),
    'a job on a proxy that passes itself as `this`': (kv, work) => job(new Queue(new Proxy(kv, {}), 'mails'), work),
    'a job of a second installation': async (kv, work) => job(new (await bundled('queue')).Queue(kv, 'mails'), work),
    "a lock's function on a proxy": (kv, work) => createLocks(observed(kv)).lock('report').run(work),
    "a lock's function of a second installation": async (kv, work) =>
      (await bundled('lock')).createLocks(kv).lock('report').run(work),
  }
  for (const [name, start] of Object.entries(starts))
    it(`is awaited by a shutdown: ${name}`, async () => {
      const store = await openMemory()
      const [started, gate] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
      let hasWritten = false
      const running = start(store.kv, async () => {
        started.resolve()
        await gate.promise
        await store.kv.put('sent', '')
        hasWritten = true
      })
      await started.promise
      const stopping = store.shutdown()
      await store.advance(5000)
      gate.resolve()
      expect([await stopping, hasWritten]).to.deep.equal([{ finished: true }, true])
      await running
    })

  it("makes its calls through a proxy, on the store's clock and in the store's transactions", async () => {
    await using store = await openMemory()
    const calls: PropertyKey[] = []
    const queue = new Queue(observed(store.kv, calls), 'mails')
    await store.kv.transaction((transaction) => queue.add(1, { transaction, delayMs: 60_000 }))
    const runs: number[] = []
    const startMs = store.now()
    await using _worker = queue.work(() => void runs.push(store.now() - startMs))
    await store.advance(60_000)
    expect(runs).to.deep.equal([60_000])
    expect(calls).to.include('watch')
  })

  it('takes a view of a proxy for a view of the store', async () => {
    await using store = await openMemory()
    const orders = new Proxy(store.kv, {}).view<number>('orders/')
    await store.kv.transaction((tx) => tx.view(orders).put('1', 7))
    const totals = await store.totals(orders, 'cents', (cents) => ['all', { cents }])
    expect(await totals.get('all')).to.deep.equal({ cents: 7 })
    await using snapshot = await store.kv.snapshot()
    expect(await snapshot.view(orders).count()).to.equal(1)
    const job = store.mapReduce({ job: 'sort', input: fromKv(orders), output: toArray(), engine: 'inline' })
    expect((await job.result()).output.pairs).to.have.length(1)
  })

  const methods = ['get', 'put', 'scan', 'txn', 'delete', 'watch', 'lease', 'view', 'transaction'] as const
  const listed = (kv: Store) => Object.fromEntries(methods.map((name) => [name, kv[name].bind(kv)]))
  const parts: Record<string, (kv: Store) => unknown> = {
    'a wrapper that lists methods': listed,
    'a copy': (kv) => ({ ...kv, ...listed(kv) }),
    'a store of another release': (kv) => ({ ...listed(kv), context: { ...kv.context, release: '0.4.0' } }),
  }
  for (const [name, partOf] of Object.entries(parts))
    it(`refuses ${name}`, async () => {
      await using store = await openMemory()
      const kv = partOf(store.kv) as Store
      for (const create of [
        () => new Queue(kv, 'mails'),
        () => createLocks(kv),
        () => new QuorateLevel(kv, { crossShardBatch: 'atomic' }),
      ])
        expect(create)
          .to.throw('such as `store.kv`, or a proxy that forwards')
          .with.property('code', 'INVALID_ARGUMENT')
      const recorded = recordHistory(kv, new History(), 'client')
      expect(`${await failureOf(recorded.update('a', () => ''))}`).to.include('such as `store.kv`')
      expect(() => createLocks(recorded)).to.throw('such as `store.kv`')
    })

  it('refuses a recorded history if it needs transactions', async () => {
    await using store = await openMemory()
    const recorded = recordHistory(store.kv, new History(), 'client')
    await createLocks(recorded).close()
    expect(() => new Queue(recorded as Store, 'mails')).to.throw('such as `store.kv`')
  })

  it('does not show the insides of the store to a logger', async () => {
    await using store = await openMemory()
    expect(inspect(store.kv)).to.not.match(/context|backend/)
  })
})
